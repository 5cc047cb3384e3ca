//! Runs seeds, each in a process of its own, on all cores, until one fails or all are done.

#![expect(clippy::print_stdout, reason = "the results of seeds are the output of this program")]

use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use caskade_base::mutation::Mutation;
use caskade_sim::faults::{Attack, Profile};
use caskade_sim::run::{Failed, Report, run, run_scene};
use caskade_sim::schedule::Scene;
use caskade_sim::sequences::{LAYOUTS, Layout, search};
use caskade_sim::settings::{self, Choice};
use caskade_sim::{FORMER_BUGS, FormerBug, together};
use clap::{Parser, ValueEnum};
use parking_lot::Mutex;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

/// Simulates clusters from seeds and checks that nothing is lost.
#[derive(Parser)]
struct Args {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Seeds at one time; the number of processors by default.
    #[arg(long)]
    jobs: Option<usize>,
    /// Kind of faults; by default all kinds, or those that show the planted bug.
    #[arg(long, value_enum)]
    faults: Option<Profile>,
    /// Scene that half of the faults are replaced by; by default none, or the one that shows the planted bug.
    #[arg(long, value_enum)]
    scene: Option<Scene>,
    /// Puts the clients' keys into databases that are kept together.
    #[arg(long)]
    together: bool,
    /// Gives each seed exactly these choices, or none, instead of drawing them. A planted bug gets none.
    #[arg(long, value_enum, num_args = 0..)]
    choices: Option<Vec<Choice>>,
    /// Runs one seed, and logs every step of every node (RUST_LOG sets the detail).
    #[arg(long)]
    replay: Option<u64>,
    /// Plants a bug: a name that `--list` prints.
    #[arg(long)]
    plant: Option<String>,
    /// Prints the bugs that can be planted.
    #[arg(long)]
    list: bool,
    /// Plays the scene of a former bug: a name that `--list-former-bugs` prints.
    #[arg(long, value_parser = former_bug)]
    #[arg(conflicts_with_all = ["faults", "scene", "together", "choices", "plant"])]
    former_bug: Option<&'static FormerBug>,
    /// Plants the former bug, so that its scene must fail.
    #[arg(long, requires = "former_bug")]
    unmended: bool,
    /// Prints the former bugs.
    #[arg(long)]
    list_former_bugs: bool,
    /// Runs one seed in this process, as every seed is run.
    #[arg(long, hide = true)]
    one: Option<u64>,
    /// Continues after a failure, and prints all seeds that failed.
    #[arg(long)]
    keep_going: bool,
    /// Measures the costs that depend on the number of nodes, up to 1,000, and writes the figures into the
    /// page and the curve in this folder (`docs`).
    #[arg(long, value_name = "FOLDER")]
    scale: Option<std::path::PathBuf>,
    /// Searches all short sequences of stops, crashes and lost disks, instead of running seeds.
    #[arg(long)]
    search: bool,
    /// Events that each sequence may have beyond the usual ones.
    #[arg(long, requires = "search", default_value_t = 0)]
    deeper: usize,
    /// Searches only the cluster with this number, counted from 1.
    #[arg(long, requires = "search", value_parser = clap::value_parser!(u8).range(1..=LAYOUTS.len() as i64))]
    cluster: Option<u8>,
}

fn former_bug(name: &str) -> Result<&'static FormerBug, &'static str> {
    FORMER_BUGS.iter().find(|bug| bug.name == name).ok_or("--list-former-bugs prints all names")
}

impl Args {
    fn run(&self, seed: u64) -> Result<Report, Failed> {
        self.former_bug.map_or_else(|| run(seed, self.attack()), |bug| run_scene(seed, bug))
    }

    fn attack(&self) -> Attack {
        let planted = self.plant.as_deref();
        let scene = match planted {
            Some("AcknowledgePastFailure") => Some(Scene::FailedWrites),
            Some("HeadBeforePages") => Some(Scene::UnheardFailures),
            Some("ForgetfulVoter") => Some(Scene::ForgetfulVoter),
            Some("Gaps") => Some(Scene::BrokenConnections),
            Some("LeaseFromAnswer") => Some(Scene::SlowThenSilent),
            Some("SplitBatch") => Some(Scene::SlowThenDead),
            Some("HideAbandoned") => Some(Scene::DeposedThenLast),
            Some("LateLock") => Some(Scene::LateMessages),
            Some("MomentWithoutPause" | "MomentWithoutShares" | "ShareAtOwnTime") => Some(Scene::SlowMoments),
            _ => None,
        };
        Attack { profile: self.faults.unwrap_or(faults_that_show(planted)), scene: self.scene.or(scene) }
    }

    /// Returns the arguments that select the same faults and databases.
    fn flags(&self) -> Vec<String> {
        if let Some(bug) = self.former_bug {
            let flags = ["--former-bug", bug.name].into_iter().chain(self.unmended.then_some("--unmended"));
            return flags.map(str::to_owned).collect();
        }
        let Attack { profile, scene } = self.attack();
        let mut flags = vec!["--faults".to_owned(), name(&profile)];
        flags.extend(scene.iter().flat_map(|scene| ["--scene".to_owned(), name(scene)]));
        flags.extend(self.together.then(|| "--together".to_owned()));
        if let Some(choices) = self.fixed_choices() {
            flags.push("--choices".to_owned());
            flags.extend(choices.iter().map(name));
        }
        flags
    }

    /// Returns the choices unless each seed draws its own. A new choice so moves no seed of a planted bug.
    fn fixed_choices(&self) -> Option<&[Choice]> {
        self.choices.as_deref().or(self.plant.is_some().then_some(&[]))
    }
}

fn faults_that_show(planted: Option<&str>) -> Profile {
    match planted {
        Some("TrustDamage") => Profile::Damage,
        Some("NoTail" | "CleanWhileAway" | "AgedTombstones" | "HideGap") => Profile::Weak,
        Some("TrustOlderDirectory") => Profile::Restored,
        Some("RestoredVoterDenies") => Profile::RestoredVotes,
        Some("EmptyOnPrimaryOnly") => Profile::Flush,
        Some(
            "EvictRewritten"
            | "EvictLocked"
            | "EvictPersistent"
            | "LimitFollowsNumber"
            | "CountOnlyHeads"
            | "CountEvictedPages"
            | "ForgetPagesAtFailover"
            | "ReadIsNoUse"
            | "OutrunEviction"
            | "SharesIgnoreLimit"
            | "LimitStopsReturn"
            | "EndlessTombstones"
            | "EvictUsedUnderPressure",
        ) => Profile::Caches,
        Some("ExpireByWalk" | "ScrubFollowsWrites" | "TombstonesAwaitDeadNode") => Profile::Soak,
        Some("KeepRebuiltCopy" | "VotersStayPut") => Profile::Absences,
        Some("SwitchPastWrite" | "SwitchPastPop" | "MoverKeepsDeleted") => Profile::Moves,
        Some("VersionsOfNewPartition" | "CursorOutlivesSwitch") => Profile::Moves,
        Some("FinishWithoutPull") => Profile::Standby,
        Some("HistoryEndsAtLimit") => Profile::History,
        Some("TimeOfOwnNode" | "TurnIsStall" | "LockHidesPages") => Profile::Sharing,
        Some("RefuseAfterOrdering" | "StaysFull") => Profile::Disk,
        Some("VoteWithoutRoom") => Profile::Full,
        Some("KeepHungDisk" | "TrustSilence") => Profile::Half,
        Some(
            "HeadApart" | "TreeIdOfKey" | "OnlyDeleteFrees" | "SweepStage" | "ExpiringPages" | "MergePages"
            | "PublishedPages" | "LostPageIsEmpty" | "EntryIdOfClock" | "HideExpiredField"
            | "PointerToVersion" | "HeadBeforePages" | "IgnoreReceipt",
        ) => Profile::Collections,
        Some("StepsInPlace" | "SweepShadows" | "NoReserve") => Profile::Steps,
        Some("PagingDropsExpiry") => Profile::Large,
        _ => faults_for_losses(planted),
    }
}

fn faults_for_losses(planted: Option<&str>) -> Profile {
    match planted {
        Some(
            "ForgetStandIn"
            | "EmptyAdoptedStandIn"
            | "ReleaseUnreplaced"
            | "AloneWithoutMajority"
            | "LastStandInOnly"
            | "TrustReturnedBase"
            | "TrustOlderBase",
        ) => Profile::Sequences,
        Some(
            "AloneUnrecorded"
            | "PendingPastStandIn"
            | "UnsharedTail"
            | "StandInDropsTombstones"
            | "ReassembleWithoutJournal",
        ) => Profile::LostDisk,
        Some(
            "IgnoreStrays"
            | "KeepStrayOfBase"
            | "KeepStrayOfStandIn"
            | "ReassembleBesidePrimary"
            | "ReassembleUnflushed",
        ) => Profile::Reassembly,
        Some("KeepStrayPage") => Profile::GiveUp,
        Some(
            "OlderBaseDecides"
            | "ForgetOrigins"
            | "InheritedShareIsNew"
            | "ExpiryIsNew"
            | "ReturnIsNew"
            | "MergeDropsPop"
            | "ShareOutlivesDeletion",
        ) => Profile::OlderBase,
        Some("AnyAssignment") => Profile::Membership,
        Some("ReconcileOlderGeneration" | "OverwriteUnmerged" | "TermsOfTheLostSide" | "ServeUncompared") => {
            Profile::Takeover
        }
        _ => faults_for_transactions(planted),
    }
}

fn faults_for_transactions(planted: Option<&str>) -> Profile {
    match planted {
        Some(
            "PieceAfterLostPiece"
            | "PublishBeforeDurable"
            | "ReplyAtOrdering"
            | "UnlockAtOrdering"
            | "EndlessOrderedGroups"
            | "DeliverOvertaken"
            | "UndeclaredPublisher",
        ) => Profile::Bursts,
        Some(
            "PopWithoutReceipt" | "ConfirmEarly" | "ReadOnce" | "AbsentUnlocked" | "CommitGuess"
            | "LateLockWaits" | "ColdReadUnchecked" | "KeepUndelivered" | "ReportLineOnce"
            | "CommitAfterRefusal" | "PopForGoneClient" | "ScanAgainAtRerun",
        ) => Profile::Scripts,
        Some(
            "AbortAlone"
            | "UnlockAtPrepare"
            | "WalkPastPrepared"
            | "FinishWithoutNote"
            | "JournalWithoutShare"
            | "PollKeepsLock"
            | "PollUnpublished"
            | "AbortUnpublished"
            | "MomentIgnoresVotes"
            | "TimeOfFirstLock"
            | "ContinueAfterUnknown",
        ) => Profile::Votes,
        Some(
            "ReadPastShare"
            | "RevealPrepared"
            | "WatchWithinGroup"
            | "UnlockBeforeMessages"
            | "ReadBeforeOwnWrites"
            | "TrustKeyOrder"
            | "ReadsStartEarly"
            | "FollowBeforeLog",
        ) => Profile::Order,
        Some("LocksOvertake") => Profile::Counts,
        Some(
            "ReadPastLock"
            | "TrustEarlyReads"
            | "TrimUnderLocks"
            | "RepeatAbandonedLock"
            | "PatientLocks"
            | "PatientVotes"
            | "PermitsWhileStalled"
            | "NoPermits",
        ) => Profile::Strangers,
        _ => Profile::Mixed,
    }
}

/// Allocator of the program: a seed allocates and frees many small objects, and mimalloc is fast at that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Prefix of each log line: virtual time, and the node whose task runs.
struct Clock;

impl FormatTime for Clock {
    fn format_time(&self, w: &mut Writer<'_>) -> std::fmt::Result {
        let node = caskade_sim::machine::current();
        write!(w, "{:>10} {:3}", caskade_sim::machine::virtual_us(), node.as_deref().unwrap_or("-"))
    }
}

/// Plants a bug, if this build has them.
#[cfg(debug_assertions)]
fn plant(mutation: Mutation) {
    caskade_base::mutation::plant(mutation);
}

/// Plants nothing: programs built to be used have no planted bugs.
#[cfg(not(debug_assertions))]
fn plant(_: Mutation) {}

fn main() -> ExitCode {
    let args = Args::parse();
    let attack = args.attack();
    if args.list {
        Mutation::ALL.iter().for_each(|mutation| println!("{mutation:?}"));
        return ExitCode::SUCCESS;
    }
    if args.list_former_bugs {
        FORMER_BUGS.iter().for_each(|bug| println!("{}", bug.name));
        return ExitCode::SUCCESS;
    }
    if (args.unmended || args.plant.is_some()) && !cfg!(debug_assertions) {
        println!(
            "this build has no bugs to plant: build the simulator with debug assertions (the dev profile)"
        );
        return ExitCode::FAILURE;
    }
    args.former_bug.iter().filter(|_| args.unmended).for_each(|bug| (bug.plant)());
    if let Some(docs) = &args.scale {
        return match caskade_sim::scale::page::write(docs) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                println!("{error:#}");
                ExitCode::FAILURE
            }
        };
    }
    if let Some(name) = &args.plant {
        let Some(mutation) = Mutation::ALL.into_iter().find(|mutation| format!("{mutation:?}") == *name)
        else {
            println!("there is no bug with the name {name}: --list prints all names");
            return ExitCode::FAILURE;
        };
        plant(mutation);
    }
    if args.search {
        return print_searches(&args);
    }
    if args.together {
        if !together::fits(attack.profile) {
            println!(
                "--faults {} needs keys with different primaries: omit --together",
                name(&attack.profile)
            );
            return ExitCode::FAILURE;
        }
        together::turn_on();
    }
    args.fixed_choices().into_iter().for_each(settings::fix);
    if let Some(seed) = args.one {
        return print_result(seed, &args, args.run(seed));
    }
    if let Some(seed) = args.replay {
        let filter = tracing_subscriber::EnvFilter::try_from_default_env();
        let filter = filter.unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("debug"));
        tracing_subscriber::fmt().with_env_filter(filter).with_timer(Clock).with_ansi(false).init();
        return print_result(seed, &args, args.run(seed));
    }
    let jobs = args.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let began = Instant::now();
    let (total, failed) = run_all(&args, jobs);
    println!("{total} in {:.0} s", began.elapsed().as_secs_f64());
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn print_searches(args: &Args) -> ExitCode {
    for (_, layout) in
        (1..).zip(LAYOUTS).filter(|(number, _)| args.cluster.is_none_or(|only| only == *number))
    {
        match search(Layout { depth: layout.depth + args.deeper, ..layout }) {
            Ok(searched) => println!("{searched}"),
            Err(Failed { why, trace }) => {
                println!("FAILED after {}\n{why}", trace.join(", "));
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

/// Runs every seed in a process of its own. Returns the sum of the reports, and whether a seed failed.
fn run_all(args: &Args, jobs: usize) -> (Totals, bool) {
    let (next, failed) = (AtomicU64::new(args.from), AtomicBool::new(false));
    let totals = Mutex::new(Totals::default());
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while args.keep_going || !failed.load(Ordering::SeqCst) {
                    let seed = next.fetch_add(1, Ordering::SeqCst);
                    if seed >= args.from + args.seeds {
                        return;
                    }
                    match run_apart(args, seed) {
                        Ok(report) => totals.lock().add(&report),
                        Err(text) => {
                            failed.store(true, Ordering::SeqCst);
                            println!("{text}");
                        }
                    }
                }
            });
        }
    });
    (totals.into_inner(), failed.load(Ordering::SeqCst))
}

/// Runs a seed in another process. Returns the output of that process if the seed failed.
fn run_apart(args: &Args, seed: u64) -> Result<Report, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let output = Command::new(program)
        .args(["--one", &seed.to_string()])
        .args(args.flags())
        .args(args.plant.iter().flat_map(|name| ["--plant", name]))
        .env_remove("RUST_LOG")
        .output()
        .map_err(|error| format!("seed {seed} was not run: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let report = text.lines().find_map(Report::parse).filter(|_| output.status.success());
    report.ok_or_else(|| {
        let errors = String::from_utf8_lossy(&output.stderr);
        let tail: Vec<&str> = errors.lines().rev().take(30).collect();
        let tail: Vec<&str> = tail.into_iter().rev().collect();
        format!("{text}{}\nseed {seed}: {}", tail.join("\n"), output.status)
    })
}

fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Sum of the reports of all clean seeds.
#[derive(Default)]
struct Totals {
    seeds: u64,
    sum: Report,
}

impl Totals {
    fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.sum.operations += report.operations;
        self.sum.unknown += report.unknown;
        self.sum.acknowledged += report.acknowledged;
        self.sum.faults += report.faults;
        self.sum.simulated_ms += report.simulated_ms;
        self.sum.elections += report.elections;
        self.sum.takeovers += report.takeovers;
        self.sum.former += report.former;
        self.sum.changes += report.changes;
        self.sum.gaps += report.gaps;
        self.sum.give_ups += report.give_ups;
    }
}

impl std::fmt::Display for Totals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { seeds, sum } = self;
        write!(
            f,
            "{seeds} seeds clean: {} faults, {} operations ({} of unknown outcome), {} writes acknowledged, \
             {} elections, {} takeovers, {} former values compared, {} changes followed with {} gaps, \
             {} give-ups, {:.2} hours simulated",
            sum.faults,
            sum.operations,
            sum.unknown,
            sum.acknowledged,
            sum.elections,
            sum.takeovers,
            sum.former,
            sum.changes,
            sum.gaps,
            sum.give_ups,
            sum.simulated_ms as f64 / 3_600_000.0,
        )
    }
}

fn print_result(seed: u64, args: &Args, result: Result<Report, Failed>) -> ExitCode {
    match result {
        Ok(report) => {
            println!("{report}");
            ExitCode::SUCCESS
        }
        Err(Failed { why, trace }) => {
            println!("\nseed {seed} FAILED\n{}\n\n{why}", trace.join("\n"));
            println!("\nreplay it: cargo run -p caskade-sim -- {} --replay {seed}\n", args.flags().join(" "));
            ExitCode::FAILURE
        }
    }
}
