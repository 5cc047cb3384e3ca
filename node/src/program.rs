//! The program `caskd`: arguments, log, signals, the node, and the exit code.
//!
//! In the library and not in `main.rs`: the futures of the whole node are compiled in the crate that first
//! polls them, and would be compiled in each program that does.

mod ports;

use std::io::{ErrorKind, Write as _};
use std::ops::ControlFlow;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use caskade_api::doctor::Severity;
use caskade_api::manual::{self, Shell};
use caskade_api::{EXIT_NO_MEMBER, arguments};
use caskade_base::identity::ClusterSecret;
use caskade_base::machine;
use caskade_base::platform::own_program;
use caskade_base::supervise::{EXIT_PART_ENDED, Part, PartEnded, Supervisor};
use caskade_config::logging::{self, Level, Log};
use caskade_config::{CommandLine, Loaded, LogFormat, Problem, ServerArgs, Settings};
use caskade_frontend::connection::port::Port;
use caskade_frontend::security::Security;
use caskade_frontend::starting::{Start, WaitingRoom};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, ok};
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use self::ports::{Ports, listen_if_set};
use crate::lifecycle::Refusal;
use crate::redis_flags::with_counterpart;
use crate::runtime::check::examine;
use crate::runtime::listener::further_ports;
use crate::runtime::memory::{fit_allocator, within_memory};
use crate::runtime::preflight::{self, NotStarted, Preflight};
use crate::runtime::reload::Reload;
use crate::runtime::{Node, chosen_ports, founded, known_users, note_last_words, service_manager};

/// Time limit for the process to stop after a part of the node has ended.
const FORCED_END: Duration = Duration::from_secs(5);
/// Time limit for writing the queued log lines before the process exits. Later ones are lost.
const FLUSH_MAX: Duration = Duration::from_secs(1);
/// Target of the log lines of this module: the name of the program.
const LOG: &str = "caskd";

const EXAMPLES: &str = "\
Examples (--help lists all settings):
  caskd
  caskd --data-dir n2 --bootstrap 7901
  caskd --data-dir n3 --bootstrap 7901";

const AFTER_HELP: &str = "\
Signals:
  SIGTERM, SIGINT  hand over partitions to other nodes, answer the clients'
                   open requests, and stop; waits up to 4 minutes while other
                   nodes copy partitions that only this one has
  SIGHUP           reopen the log file; read the settings file, the ACL file
                   and the certificates again; settings that --help marks as
                   changing do so at once; the log names those that need a
                   restart

Exit codes:
  0   stopped on request, and can start again; or left the cluster, and then
      needs --join-afresh
  1   not started, or stopped for a reason that a restart alone does not
      remove: see standard error
  2   wrong arguments
  70  a part of the node ended unexpectedly: start it again
  78  no member of its cluster any more: start it with --join-afresh, or not
      at all";

/// One node of a Caskade cluster: a Bitcask store, a share of the ring, and a possible coordinator.
#[derive(Parser)]
#[command(name = "caskd", version, after_help = EXAMPLES)]
#[command(after_long_help = format!("{EXAMPLES}\n\n{AFTER_HELP}"))]
struct Args {
    #[command(flatten)]
    server: ServerArgs,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Prints the effective settings of this command line, the variables, the file and the saved values,
    /// with the source of each.
    Config {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Examines settings, ports, files and the machine before a start, and prints causes of trouble with
    /// their remedies. Changes nothing. Exit code 1: the node would not start, or would reject writes.
    Check {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Prints the completions for a shell.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Writes the manual pages into a directory.
    Man {
        /// The directory; it must exist.
        directory: PathBuf,
    },
}

/// Runs `caskd` with the arguments of this process; blocks until the node has stopped. Returns the exit code.
pub fn main() -> ExitCode {
    main_with_version(env!("CARGO_PKG_VERSION"))
}

/// Runs `caskd` as [`main`] does. `--version` prints `version`.
pub fn main_with_version(version: &'static str) -> ExitCode {
    fit_allocator();
    let line = ServerArgs::join_switches(arguments::take());
    // Only this user may read the files that the process creates: data files hold the data that ACLs protect.
    rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
    let matches = Args::command().long_version(version).try_get_matches_from(line);
    let matches = matches.unwrap_or_else(|error| with_counterpart(error).exit());
    let args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if let Some(done) = args.command.as_ref().and_then(manual_of) {
        return done;
    }
    let program = std::env::args_os().next().unwrap_or_else(|| "caskd".into());
    let command_line = CommandLine::new(&program, &args.server, std::env::vars());
    let Loaded { settings, warnings } =
        match caskade_config::load_with_conflicts(&args.server, std::env::vars()) {
            Ok((loaded, conflicts)) if conflicts.is_empty() => loaded,
            Ok((loaded, conflicts)) if args.command.is_none() => {
                return fail(&format!("{}\n", with_obstacles(&loaded.settings, conflicts, command_line)), 1);
            }
            Ok((_, problems)) | Err(problems) => {
                return fail(&format!("{}\n", NotStarted::from(problems)), 1);
            }
        };
    if let Some(Command::Config { json }) = args.command {
        return show_settings(&settings, &warnings, json);
    }
    if let Some(Command::Check { json }) = args.command {
        return check(&settings, warnings, json);
    }
    // Before the first thread.
    machine::fit_address_space();
    let (log, level) = start_log(&settings);
    for warning in warnings {
        tracing::warn!(target: LOG, "{warning}");
    }
    let supervisor = Supervisor::default();
    supervisor.watch_panics();
    force_end(&supervisor);
    let logs_to_file = settings.log_file.is_some();
    let reload = Reload::new(args.server, settings.clone(), log.clone(), level);
    let ended = run(within_memory(within_open_files(settings)), command_line, &supervisor, reload);
    if let Err(error) = &ended
        && logs_to_file
    {
        // The log is a file: `fail` below prints the reason to standard error as well.
        tracing::error!(target: LOG, "caskd stops: {error:#}");
    }
    log.flush(FLUSH_MAX);
    match ended {
        Ok(End::Stopped) => ExitCode::SUCCESS,
        // `exec` replaces this process, which releases every port and the store.
        Ok(End::Restart) => {
            let error = std::process::Command::new(own_program()).args(std::env::args_os().skip(1)).exec();
            fail(
                &format!(
                    "caskd cannot start itself again ({error}); no data was changed; start it by hand\n"
                ),
                1,
            )
        }
        Err(error) if error.is::<NotStarted>() => fail(&format!("{error}\n"), 1),
        Err(error) => {
            let code = match error.downcast_ref() {
                Some(Refusal::Removed(_)) => EXIT_NO_MEMBER,
                _ if error.is::<PartEnded>() => EXIT_PART_ENDED,
                _ => 1,
            };
            fail(&format!("caskd stops: {error:#}\n"), code)
        }
    }
}

/// Returns the report of a start whose settings conflict, with the other obstacles that it would meet.
fn with_obstacles(settings: &Settings, conflicts: Vec<Problem>, command_line: CommandLine) -> NotStarted {
    let Ok(runtime) = tokio::runtime::Runtime::new() else { return conflicts.into() };
    let settings: &Settings = &preflight::settings_to_check(settings);
    runtime.block_on(preflight::reject(Preflight::begin(settings), settings, &conflicts, command_line))
}

/// Ends the process at most [`FORCED_END`] after a part of the node has ended, even if other parts hang.
fn force_end(supervisor: &Supervisor) {
    let due = Arc::new(AtomicBool::new(false));
    let wait = {
        let due = Arc::clone(&due);
        move || {
            while !due.load(Ordering::Acquire) {
                thread::park();
            }
            thread::sleep(FORCED_END);
            std::process::exit(EXIT_PART_ENDED.into());
        }
    };
    match thread::Builder::new().name("forced-end".to_owned()).spawn(wait) {
        Ok(waits) => supervisor.on_end(move || {
            due.store(true, Ordering::Release);
            waits.thread().unpark();
        }),
        Err(error) => tracing::warn!(target: LOG,
            %error,
            "cannot start the thread that ends this process if a part of it hangs: it would have to be \
             killed by hand"
        ),
    }
}

/// Returns the settings with `max_clients` and `max_open_files` lowered to what the system's limit of open
/// files allows.
fn within_open_files(mut settings: Settings) -> Settings {
    let files = machine::OpenFiles::ask(settings.max_clients.into(), settings.max_open_files);
    settings.max_open_files = settings.max_open_files.min(files.data_files);
    if let Ok(clients) = u32::try_from(files.clients)
        && clients < settings.max_clients
    {
        tracing::warn!(target: LOG,
            "the system allows {} open files, too few for max_clients = {}: {clients} clients can connect at \
             one time, {} data files stay open, and {} more connections are reserved for operators. Raise \
             the limit (ulimit -Hn, or LimitNOFILE of the service), or lower max_clients",
            files.allowed,
            settings.max_clients,
            files.data_files,
            machine::OPERATOR_CONNECTIONS
        );
        settings.max_clients = clients;
    }
    settings
}

/// Prints the reason to standard error, and returns the exit code.
fn fail(text: &str, code: u8) -> ExitCode {
    print_error(text);
    ExitCode::from(code)
}

/// Prints a text to standard error, waiting at most [`FLUSH_MAX`].
fn print_error(text: &str) {
    let stderr = Log::start(LogFormat::Human);
    stderr.line(caskade_api::escape::lines(text).as_bytes());
    stderr.flush(FLUSH_MAX);
}

/// Runs `caskd config`. The warnings about saved values are a part of the answer, on standard error.
fn show_settings(settings: &Settings, warnings: &[String], json: bool) -> ExitCode {
    for warning in warnings.iter().filter(|warning| warning.contains(caskade_config::SAVED_FILE)) {
        print_error(&format!("warning: {warning}\n"));
    }
    let text = if json {
        format!("{:#}\n", caskade_config::render_json(settings))
    } else {
        caskade_config::render(settings)
    };
    print(text.as_bytes())
}

/// Runs `caskd check`.
fn check(settings: &Settings, warnings: Vec<String>, json: bool) -> ExitCode {
    let found = examine(settings, warnings);
    let text = match json {
        true => format!("{:#}\n", serde_json::json!(found)),
        false if found.is_empty() => "nothing is in the way of a start\n".to_owned(),
        false => found.iter().map(|finding| format!("{finding}\n")).collect(),
    };
    let printed = print(text.as_bytes());
    if found.iter().any(|finding| finding.severity == Severity::Error) { ExitCode::from(1) } else { printed }
}

/// Prints completions or writes manual pages; `None`: the command is another one.
fn manual_of(command: &Command) -> Option<ExitCode> {
    let directory = match command {
        Command::Completions { shell } => return Some(print(&manual::completions(Args::command(), *shell))),
        Command::Man { directory } => directory,
        Command::Config { .. } | Command::Check { .. } => return None,
    };
    Some(match manual::write_pages(Args::command(), directory) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&format!("cannot write manual pages into {}: {error}\n", directory.display()), 1),
    })
}

/// Writes a text to standard output. A closed pipe (`caskd config | head`) is no error.
fn print(text: &[u8]) -> ExitCode {
    match std::io::stdout().write_all(text) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            fail(&format!("cannot write to standard output: {error}\n"), 1)
        }
        _ => ExitCode::SUCCESS,
    }
}

/// Starts the log with the output, format and level of the settings. Returns no level if the filter is
/// invalid.
fn start_log(settings: &Settings) -> (Log, Option<Level>) {
    let log = Log::start(settings.log_format);
    if settings.log_file.is_some() {
        log.write_to(settings.log_file.clone());
    }
    match logging::install(&log, settings.log_format, &settings.log_level) {
        Ok(level) => (log, Some(level)),
        Err(error) => {
            log.line(format!("caskd logs nothing: {error}\n").as_bytes());
            (log, None)
        }
    }
}

fn run(
    settings: Settings,
    command_line: CommandLine,
    supervisor: &Supervisor,
    reload: Arc<Reload>,
) -> anyhow::Result<End> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if settings.worker_threads > 0 {
        builder.worker_threads(settings.worker_threads as usize);
    }
    let runtime = builder.enable_all().build().context("cannot start the threads of the node")?;
    let data_dir = settings.data_dir.clone();
    let ended = runtime.block_on(serve(settings, command_line, supervisor, reload));
    if let Err(error) = &ended
        && let Some(part) = error.downcast_ref()
    {
        // Write the note before the runtime is dropped: the drop waits for tasks, which may hang now.
        note_last_words(&data_dir, part);
    }
    ended
}

/// Reason for the end of the process.
enum End {
    /// A signal asked the process to stop.
    Stopped,
    /// The process must start again at once, because the node changed to another topology log.
    Restart,
}

/// Signals that ask the node to stop.
struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    fn new() -> anyhow::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate()).context("cannot wait for SIGTERM")?,
            interrupt: signal(SignalKind::interrupt()).context("cannot wait for SIGINT")?,
        })
    }

    async fn wait(&mut self) {
        let name = tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        };
        tracing::info!(target: LOG, signal = name, "stopping");
    }

    /// Returns the end of a process that must start again, unless a signal has arrived meanwhile: the new
    /// process would not know of it.
    fn restart_unless_received(&mut self) -> End {
        self.wait().now_or_never().map_or(End::Restart, |()| End::Stopped)
    }

    /// Waits for a start, or for its end by a signal or a restart.
    async fn unless_ended<T>(
        &mut self,
        starting: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<ControlFlow<End, T>> {
        tokio::select! {
            started = starting => match started {
                Err(error) if matches!(error.downcast_ref(), Some(Refusal::Restart(_))) => {
                    tracing::warn!(target: LOG, "{error:#}");
                    Ok(ControlFlow::Break(self.restart_unless_received()))
                }
                started => started.map(ControlFlow::Continue),
            },
            () = self.wait() => Ok(ControlFlow::Break(End::Stopped)),
        }
    }
}

/// A start that can open its ports.
struct Prepared {
    settings: Settings,
    security: Security,
    /// The remaining checks, which return the cluster secret. They read the disk, which may be slow, so the
    /// node answers health checks meanwhile.
    secret: LocalBoxFuture<'static, Result<Option<ClusterSecret>, NotStarted>>,
    /// The open port for clients, if the node has chosen it at this start.
    chosen: Option<TcpListener>,
}

/// Makes the first checks. A node that chooses its ports makes all checks, and waits for its cluster.
async fn prepare(settings: Settings, command_line: CommandLine, reload: &Reload) -> anyhow::Result<Prepared> {
    let checked: Settings = preflight::settings_to_check(&settings);
    let checks: Preflight = Preflight::begin(&checked);
    let Some(security) = checks.security() else {
        return Err(preflight::reject(checks, &checked, &[], command_line).await.into());
    };
    reload.set_security(security.clone());
    let has_checked_ports: bool = checked.listen == settings.listen;
    let remaining = async move { preflight::finish(checks, &checked, command_line).await };
    if has_checked_ports {
        return Ok(Prepared { settings, security, secret: remaining.boxed_local(), chosen: None });
    }
    // Before any port opens, so that a directory in use is reported, and not the ports of its node.
    let secret: Option<ClusterSecret> = remaining.await?;
    if !chosen_ports::are_to_choose(&settings) {
        return Ok(Prepared { settings, security, secret: ok(secret).boxed_local(), chosen: None });
    }
    let (settings, clients): (Settings, TcpListener) =
        chosen_ports::choose(&settings, secret.clone()).await?;
    Ok(Prepared { settings, security, secret: ok(secret).boxed_local(), chosen: Some(clients) })
}

async fn serve(
    settings: Settings,
    command_line: CommandLine,
    supervisor: &Supervisor,
    reload: Arc<Reload>,
) -> anyhow::Result<End> {
    let mut stop_signals = StopSignals::new()?;
    let hangup = signal(SignalKind::hangup()).context("cannot wait for SIGHUP")?;
    tokio::spawn(supervisor.essential(Part::Reload, reload_at(hangup, Arc::clone(&reload))));
    let Prepared { settings, security, secret, chosen } =
        match stop_signals.unless_ended(prepare(settings, command_line, &reload)).await? {
            ControlFlow::Continue(prepared) => prepared,
            ControlFlow::Break(end) => return Ok(end),
        };
    let (mut ports, given) = (Ports::open(&settings, chosen, supervisor)?, settings.clone());
    let start = Start::begin();
    let room = WaitingRoom::new(start.clone(), security.clone(), settings.max_clients as usize)
        .knowing(&known_users::read(&settings.data_dir), settings.databases);
    let waiting_rooms = ports.answer_while_starting(&start, &security, room.clone())?;
    let starting = async {
        let node = Node::start_with_secret(settings, secret.await?, &ports.redis, supervisor, &start).await?;
        node.confirm_requirepass(&security.access).await
    };
    let node = match stop_signals.unless_ended(starting).await? {
        ControlFlow::Continue(node) => node,
        ControlFlow::Break(end) => return Ok(end),
    };
    node.wait_for_protocol().await;
    node.adopt_agreed_settings();
    start.end();
    // From here on, only the front ends accept clients.
    waiting_rooms.join_all().await;
    reload.set_node(node.clone());
    let (stop, stopping) = watch::channel(false);
    // Only now, so that a starting node keeps no client from asking another sentinel.
    ports.further.extend(listen_if_set("Sentinel", given.sentinel_listen, &given)?.map(Port::Sentinel));
    ports.further.extend(further_ports(&given)?);
    let mut front_ends = ports.serve(&node, &room, &security, supervisor, &stopping);
    let stopped = async {
        let refusal = tokio::select! {
            () = stop_signals.wait() => None,
            refusal = node.lifecycle.refused() => Some(refusal),
            never = announce_when_ready(&node) => match never {},
            never = service_manager::report(&node) => match never {},
        };
        if !matches!(refusal, Some(Refusal::Restart(_))) {
            service_manager::stopping();
        }
        // Serve clients until `leave` is done: the node can still forward requests for partitions it handed
        // over.
        node.member.leave().await;
        stop.send_replace(true);
        while let Some(ended) = front_ends.join_next().await {
            ended.context("a front end ended abnormally")?;
        }
        node.stop().await;
        tracing::info!(target: LOG, "stopped");
        match refusal {
            None => Ok(End::Stopped),
            Some(Refusal::Restart(_)) => Ok(stop_signals.restart_unless_received()),
            // The end of a `plan leave`, `replace` or `remove`: nothing failed.
            Some(Refusal::Removed(_)) => Ok(End::Stopped),
            Some(refusal) => Err(refusal.into()),
        }
    };
    tokio::select! {
        biased;
        ended = supervisor.ended() => {
            tracing::error!(target: LOG, "{ended}");
            node.member.end_at_once().await;
            Err(ended.into())
        }
        stopped = stopped => stopped,
    }
}

/// Reloads settings, ACL file and certificates at every SIGHUP; never returns.
async fn reload_at(mut hangup: Signal, reload: Arc<Reload>) {
    while hangup.recv().await.is_some() {
        let reload = Arc::clone(&reload);
        if let Err(error) = tokio::task::spawn_blocking(move || reload.reload()).await {
            tracing::error!(
                target: LOG,
                %error,
                "SIGHUP: the reload stopped before its end; send SIGHUP again"
            );
        }
    }
}

/// Prints the ready line to standard output once the node serves; never returns.
async fn announce_when_ready(node: &Node) -> ! {
    node.member.wait_until_serving().await;
    founded::warn_of_ignored(node);
    let line = node.ready_line() + "\n";
    // A separate thread, which nothing waits for: standard output may be a pipe that nobody reads.
    let write = move || {
        let mut stdout = std::io::stdout();
        stdout.write_all(line.as_bytes()).and_then(|()| stdout.flush()).ok();
    };
    if let Err(error) = thread::Builder::new().name("ready".to_owned()).spawn(write) {
        tracing::warn!(
            target: LOG,
            %error,
            "the node serves, but cannot start the thread that prints the ready line"
        );
    }
    std::future::pending().await
}
