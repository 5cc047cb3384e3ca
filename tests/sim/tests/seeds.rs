//! Seeds that must be clean, and planted bugs that must be found.
//!
//! The gate runs the first quarter of the seeds of each kind of faults. With `CASKADE_SIM_REST`, as in the
//! long tier, the others run. `CASKADE_SIM_SEEDS` sets the number of seeds of each kind, `CASKADE_SIM_FROM`
//! the first one.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::Command;

/// Numbers of seeds with all kinds of faults, and with each kind alone.
const MIXED: u64 = 200;
const MEMBERSHIP: u64 = 80;
const HISTORY: u64 = 8;
const DAMAGE: u64 = 30;
const WEAK: u64 = 30;
const TAKEOVER: u64 = 30;
const RESTORED: u64 = 30;
const RESTORED_VOTES: u64 = 21;
const DISK: u64 = 40;
const FULL: u64 = 18;
const HALF: u64 = 40;
const COLLECTIONS: u64 = 11;
const LARGE: u64 = 11;
const STEPS: u64 = 200;
const RESP: u64 = 44;
const FLUSH: u64 = 30;
const CACHES: u64 = 14;
const ORDER: u64 = 24;
const VOTES: u64 = 48;
const COUNTS: u64 = 4;
const STRANGERS: u64 = 32;
const SENTINELS: u64 = 20;
const TRACKING: u64 = 16;
const DELIVERIES: u64 = 40;
const MOVES: u64 = 12;
const AT_ONCE: u64 = 32;
const PACES: u64 = 32;
const STANDBY: u64 = 10;
const SOAK: u64 = 3;
const ABSENCES: u64 = 24;
const LOST_DISK: u64 = 30;
const GIVE_UP: u64 = 4;
const OLDER_BASE: u64 = 17;
const REASSEMBLY: u64 = 8;
const BURSTS: u64 = 12;
const SHARING: u64 = 4;
const TOGETHER: [(&str, u64); 8] = [
    ("lost-disk", 10),
    ("older-base", 4),
    ("mixed", 16),
    ("membership", 8),
    ("resp", 8),
    ("caches", 7),
    ("collections", 6),
    ("order", 8),
];
/// Fewest seeds of a kind that the gate runs, if it has as many. Several kinds choose a scene by the seed.
const GATE_SEEDS_MIN: u64 = 8;
/// Seeds with which each scene of a former bug is played.
const SCENE_SEEDS: &str = "3";
/// Seeds within which every planted bug must be found.
const BUG_SEEDS_MAX: u64 = 2_000;
/// Each planted bug with a seed that shows it, which is tried before a search. A change of the node's timing
/// moves these seeds, and the searches then take minutes.
const BUG_TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/planted_bugs.txt");
const REWRITE_TABLE: &str =
    "CASKADE_BLESS=1 cargo test --workspace --profile optimized --test seeds planted_bugs -- --ignored";

fn simulate(args: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_caskade-sim")).args(args).output();
    let output = output.unwrap_or_else(|error| panic!("the simulator does not start: {error}"));
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Prints a figure, also if the test succeeds: the test framework would capture the output of `println!`.
fn print_figure(text: &str) {
    if let Err(error) = writeln!(std::io::stderr(), "{text}") {
        panic!("a figure cannot be printed: {error}");
    }
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is '{text}', and should be a number")))
}

/// Runs seeds that must be clean, and returns the output. `faults`: their kind, and further flags.
fn run_clean(faults: &str, from: &str, seeds: &str) -> String {
    let arguments = format!("--faults {faults} --from {from} --seeds {seeds}");
    let (clean, output) = simulate(&Vec::from_iter(arguments.split(' ')));
    assert!(clean, "{output}");
    output
}

fn must_be_clean(faults: &str, seeds: u64) {
    let first = number("CASKADE_SIM_FROM").unwrap_or(1);
    let of_gate = seeds.div_ceil(4).max(GATE_SEEDS_MIN).min(seeds);
    let (from, seeds) = match number("CASKADE_SIM_SEEDS") {
        Some(seeds) => (first, seeds),
        None if std::env::var_os("CASKADE_SIM_REST").is_some() => (first + of_gate, seeds - of_gate),
        None => (first, of_gate),
    };
    let output = run_clean(faults, &from.to_string(), &seeds.to_string());
    print_figure(&format!(
        "{faults}: {output}more of them: \
         cargo run -p caskade-sim --profile seeds -- --faults {faults} --from 10000 --seeds 20000"
    ));
}

#[test]
fn nothing_is_lost_or_split_whatever_goes_wrong() {
    must_be_clean("mixed", MIXED);
}

#[test]
fn nothing_is_lost_or_split_while_nodes_come_and_go() {
    must_be_clean("membership", MEMBERSHIP);
}

#[test]
fn history_at_its_size_limit_loses_only_its_oldest_files() {
    must_be_clean("history", HISTORY);
}

#[test]
fn damage_on_one_disk_is_healed_and_never_shown() {
    must_be_clean("damage", DAMAGE);
}

#[test]
fn with_weak_sync_a_power_loss_takes_nothing_that_another_node_was_sent() {
    must_be_clean("weak", WEAK);
}

#[test]
fn takeover_loses_nothing_silently_and_the_lost_side_serves_no_more_once_it_restarts() {
    must_be_clean("takeover", TAKEOVER);
}

#[test]
fn directory_that_went_back_loses_no_key_that_another_node_has() {
    must_be_clean("restored", RESTORED);
}

#[test]
fn acknowledged_transaction_stays_whole_across_a_restored_directory() {
    must_be_clean("restored-votes", RESTORED_VOTES);
}

#[test]
fn full_disks_refuse_writes_and_nothing_else_and_recover_without_a_restart() {
    must_be_clean("disk", DISK);
}

#[test]
fn full_disks_let_clients_read_and_delete_all_that_was_acknowledged() {
    must_be_clean("full", FULL);
}

#[test]
fn every_key_takes_writes_despite_hung_and_slow_disks_and_silent_connections() {
    must_be_clean("half", HALF);
}

#[test]
fn collections_follow_their_model_and_their_trees_are_whole_and_leave_no_garbage() {
    must_be_clean("collections", COLLECTIONS);
}

#[test]
fn commands_in_steps_and_strings_in_pages_take_effect_whole_or_not_at_all() {
    must_be_clean("large", LARGE);
    must_be_clean("steps", STEPS);
}

#[test]
fn redis_clients_see_one_sequential_server() {
    must_be_clean("resp", RESP);
}

#[test]
fn seed_replays_with_equal_bytes_at_equal_times() {
    let replay = |seed: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_caskade-sim"));
        command.args(["--faults", "resp", "--replay", seed]).env("RUST_LOG", "caskade_sim::socket=trace");
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    };
    for seed in ["1", "2", "3", "4"] {
        let (first, second) = (replay(seed), replay(seed));
        assert!(first.contains("EVAL") && first.contains("+QUEUED"), "seed {seed} shows no bytes");
        assert_eq!(first.lines().zip(second.lines()).find(|(one, other)| one != other), None, "seed {seed}");
        assert_eq!(first.len(), second.len());
    }
}

#[test]
fn flush_removes_every_earlier_key_and_no_later_one() {
    must_be_clean("flush", FLUSH);
}

#[test]
fn database_stays_within_its_limit_and_loses_only_what_its_policy_allows() {
    must_be_clean("caches", CACHES);
}

#[test]
fn pipelines_and_messages_keep_their_order() {
    must_be_clean("order", ORDER);
}

#[test]
fn parallel_commit_takes_effect_once_whichever_step_fails() {
    must_be_clean("votes", VOTES);
}

#[test]
fn transaction_waits_for_one_sync_and_shares_it() {
    must_be_clean("counts", COUNTS);
}

#[test]
fn client_waits_only_for_its_own_keys_and_reads_without_locks_keep_their_order() {
    must_be_clean("strangers", STRANGERS);
}

#[test]
fn all_nodes_name_one_live_master_to_a_host() {
    must_be_clean("sentinels", SENTINELS);
}

#[test]
fn no_listener_of_redirected_tracking_keeps_a_stale_key() {
    must_be_clean("tracking", TRACKING);
}

/// A node that leaves closes a reader, and runs for a long time afterwards.
#[test]
fn listener_loses_its_keys_when_its_reader_is_dismissed() {
    let (is_clean, output) = simulate(&["--faults", "tracking", "--from", "70742", "--seeds", "1"]);
    assert!(is_clean, "{output}");
}

/// A node that has just started names another master, and is the master itself before its first announcement.
#[test]
fn jedis_leaves_a_master_that_was_named_between_two_announcements() {
    let (is_clean, output) = simulate(&["--faults", "sentinels", "--from", "71672", "--seeds", "1"]);
    assert!(is_clean, "{output}");
}

#[test]
fn failure_of_another_node_fails_no_write_and_returns_no_delivered_job() {
    must_be_clean("deliveries", DELIVERIES);
}

#[test]
fn command_on_several_keys_or_on_all_acts_at_one_moment() {
    must_be_clean("at-once", AT_ONCE);
}

#[test]
fn no_client_sets_the_pace_for_a_bystander() {
    must_be_clean("paces", PACES);
}

#[test]
fn database_that_moves_loses_no_write_and_no_job() {
    must_be_clean("moves", MOVES);
}

#[test]
fn standby_that_is_finished_equals_its_source() {
    must_be_clean("standby", STANDBY);
}

#[test]
fn background_work_keeps_up_with_a_steady_load_also_while_a_node_is_away() {
    must_be_clean("soak", SOAK);
}

#[test]
fn long_absence_keeps_no_tombstone_revives_no_key_and_leaves_the_voters_spread() {
    must_be_clean("absences", ABSENCES);
}

#[test]
fn clients_of_three_nodes_share_a_queue_a_clock_and_a_channel() {
    must_be_clean("sharing", SHARING);
    must_be_clean("bursts", BURSTS);
}

#[test]
fn one_lost_disk_loses_nothing_whenever_it_is_lost() {
    must_be_clean("lost-disk", LOST_DISK);
    must_be_clean("reassembly", REASSEMBLY);
    must_be_clean("give-up", GIVE_UP);
}

#[test]
fn newest_complete_copy_decides_after_an_older_one_became_the_base() {
    must_be_clean("older-base", OLDER_BASE);
}

#[test]
fn no_short_sequence_loses_a_write() {
    let (clean, output) = simulate(&["--search"]);
    assert!(clean, "{output}");
    print_figure(&output);
}

#[test]
fn no_short_sequence_hides_a_wrong_recovery() {
    let of_compactions = ["CompactsUnconfirmed", "NewTermConfirmsStrays"];
    let planted = of_compactions.map(|bug| format!("--former-bug {bug} --unmended"));
    for bug in planted.iter().map(String::as_str).chain(["--plant IgnoreStrays"]) {
        let (clean, output) = simulate(&Vec::from_iter(format!("--search --cluster 6 {bug}").split(' ')));
        assert!(!clean && output.contains("FAILED after"), "{bug}: {output}");
    }
}

#[test]
fn no_short_sequence_hides_a_write_on_one_disk_or_an_idle_witness() {
    for bug in ["OneDiskSuffices", "WitnessStandsAside"] {
        let (clean, output) = simulate(&["--search", "--cluster", "4", "--former-bug", bug, "--unmended"]);
        assert!(!clean && output.contains("FAILED after"), "{bug}: {output}");
    }
}

#[test]
fn nothing_is_lost_in_a_database_that_is_kept_together() {
    TOGETHER.iter().for_each(|(faults, seeds)| must_be_clean(&format!("{faults} --together"), *seeds));
}

#[test]
fn scene_of_each_former_bug_is_clean_and_fails_with_that_bug() {
    let from = number("CASKADE_SIM_FROM").unwrap_or(1).to_string();
    for bug in caskade_sim::FORMER_BUGS {
        let scene = ["--former-bug", bug.name, "--from", &from, "--seeds", SCENE_SEEDS];
        let (clean, output) = simulate(&scene);
        assert!(clean, "{}: {output}", bug.name);
        let (clean, output) = simulate(&[&scene[..], &["--unmended"]].concat());
        assert!(!clean && output.contains(" FAILED"), "the scene of {} misses its bug: {output}", bug.name);
    }
}

/// Returns a seed that shows a planted bug, or the output of the search that found none.
fn find(bug: &str, from: u64, seeds: u64) -> Result<u64, String> {
    let (clean, output) =
        simulate(&["--plant", bug, "--from", &from.to_string(), "--seeds", &seeds.to_string()]);
    let failed = |line: &str| line.strip_prefix("seed ")?.strip_suffix(" FAILED")?.parse().ok();
    output.lines().find_map(failed).filter(|_| !clean).ok_or(output)
}

#[test]
#[ignore = "a search for moved seeds takes minutes; the long tier runs it"]
fn planted_bugs_are_found() {
    let table = std::fs::read_to_string(BUG_TABLE).unwrap();
    let rows = table.lines().filter_map(|line| line.split_once(' '));
    let recorded: BTreeMap<&str, u64> = rows.map(|(bug, seed)| (bug, seed.parse().unwrap())).collect();
    let (_, names) = simulate(&["--list"]);
    let bugs: BTreeSet<&str> = names.lines().collect();
    let rewrites = std::env::var_os("CASKADE_BLESS").is_some();
    assert!(rewrites || recorded.keys().eq(&bugs), "{BUG_TABLE} has other bugs; run: {REWRITE_TABLE}");

    let mut found = String::new();
    for bug in &bugs {
        let known = recorded.get(bug).filter(|seed| **seed <= BUG_SEEDS_MAX);
        let seed = known.and_then(|seed| find(bug, *seed, 1).ok()).unwrap_or_else(|| {
            print_figure(&format!("{bug}: searching for a seed; to record it, run: {REWRITE_TABLE}"));
            let searched = find(bug, 1, BUG_SEEDS_MAX);
            searched
                .unwrap_or_else(|output| panic!("{bug} was not found within {BUG_SEEDS_MAX} seeds: {output}"))
        });
        if known != Some(&seed) {
            print_figure(&format!("{bug}: seed {seed} shows it"));
        }
        found.push_str(&format!("{bug} {seed}\n"));
    }
    print_figure(&format!("{} planted bugs were found", bugs.len()));
    if rewrites {
        std::fs::write(BUG_TABLE, found).unwrap();
    }
}

#[test]
fn no_walk_or_job_needs_a_disk_read_for_each_key_or_reads_under_a_lock() {
    // A test of `caskctl` shows that the groups of its help have all its commands.
    let source = include_str!("../../../cli/src/args.rs");
    let groups = source.split_once("const GROUPS").unwrap().1.split_once("];").unwrap().0;
    let names = groups.split('"').skip(1).step_by(2).filter(|name| name.starts_with(char::is_lowercase));
    let tools = Vec::from_iter(names.map(str::to_owned));
    assert!(tools.contains(&"backup".to_owned()), "{tools:?}");
    for is_together in [false, true] {
        let failure = caskade_sim::run::run_cold_walks(is_together, tools.clone()).err();
        assert_eq!(failure.map(|failed| failed.why), None, "together: {is_together}");
    }
}
