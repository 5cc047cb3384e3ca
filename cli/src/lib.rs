//! `caskctl`: commands for keys and for the cluster, a benchmark, and a local playground cluster.
//!
//! `main` validates the arguments, runs one command and returns its result as the exit code: 0 done, 1 the
//! answer is no (absent key, condition not met, damaged store), 2 failed; `exit` has those of `health`.
//! Commands use the port of Redis clients of the first node of `--addr` that answers and follow its
//! redirections (`router`). `caskctl store` reads files instead. Only the history of
//! `shell` and the members of the cluster at the usual address are kept between runs.

mod args;
mod command;
mod waiting;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use caskade_api::manual;
use caskade_client::collected::Collected;
use caskade_client::target::TargetArgs;
use caskade_transfer::{
    advice, backup, client, clock, collections, delay, exit, export, import, members, output, partitions,
    platform, router, store, undo, watch,
};
use clap::CommandFactory as _;

use crate::args::{
    Args, AskingCommand, ClusterCommand, Command, ConfigCommand, DebugCommand, DoctorArgs, KeyCommand,
    KeysCommand, LocalCommand, StoreCommand, UpgradeCommand, WholeCommand,
};
use crate::client::Addr;
use crate::exit::Exit;
use crate::output::Output;
use crate::waiting::repeat;

/// Runs `caskctl` with the arguments of this process. `--version` prints `version`.
pub fn main(version: &'static str) -> ExitCode {
    let args = args::parse(version);
    let result = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime; nothing was sent")
        .and_then(|runtime| runtime.block_on(run(args)));
    exit::report(result)
}

async fn run(args: Args) -> anyhow::Result<Exit> {
    let out = &mut Output::new(args.json);
    if is_job(&args.command) {
        out.outlast_reader();
    }
    match args.command {
        Command::Asking(command) => {
            let target = match &args.collected {
                None if concerns_one_node(&command) => args.target.read()?,
                None => args.target.find().await?,
                Some(file) => Collected::open(file)?
                    .with_context(|| format!("{} is no file of `caskctl debug collect`", file.display()))?
                    .try_into()?,
            };
            let addr: Addr = Addr::of(target).await;
            let exit: Exit = ask(&addr, command, out).await?;
            // Afterwards, because the command may have waited for nodes to join.
            addr.remember_members().await;
            Ok(exit)
        }
        Command::Local(LocalCommand::Shell(_)) if args.collected.is_some() => {
            bail!("the shell needs a running cluster, and so cannot use --from")
        }
        Command::Local(_) if args.collected.is_some() => {
            bail!("this command asks no cluster, and so cannot use --from")
        }
        Command::Local(command) => run_here(command, &args.target, out).await,
    }
}

/// Returns whether a command tests or changes the asked node itself, so that no remembered member may stand
/// in for that node.
fn concerns_one_node(command: &AskingCommand) -> bool {
    matches!(
        command,
        AskingCommand::Keys(KeysCommand::Ping)
            | AskingCommand::Doctor(DoctorArgs { local: true, .. })
            | AskingCommand::Snapshot(_)
            | AskingCommand::Config { command: ConfigCommand::Set { all: false, .. } }
            | AskingCommand::Config { command: ConfigCommand::Reset { saved: true, .. } }
            | AskingCommand::Cluster(ClusterCommand::Cluster { command: WholeCommand::Takeover { .. } })
    )
}

/// Returns whether the exit code of a command vouches for work or a check, and its output only reports on it.
fn is_job(command: &Command) -> bool {
    match command {
        Command::Asking(command) => matches!(
            command,
            AskingCommand::Doctor(_)
                | AskingCommand::Key { command: KeyCommand::Restore { .. } }
                | AskingCommand::Restore(_)
                | AskingCommand::Snapshot(_)
                | AskingCommand::Upgrade { .. }
                | AskingCommand::Verify
        ),
        Command::Local(LocalCommand::Store { command }) => !matches!(command, StoreCommand::Dump { .. }),
        Command::Local(command) => {
            matches!(command, LocalCommand::Backup { .. } | LocalCommand::Export(_) | LocalCommand::Import(_))
        }
    }
}

async fn ask(addr: &Addr, command: AskingCommand, out: &mut Output) -> anyhow::Result<Exit> {
    use AskingCommand as Asking;
    match command {
        Asking::Keys(command) => command::keys::run(addr, command, out).await,
        Asking::Health(watch) => {
            repeat(watch.every_ms, out, async |out| command::health::health(addr, out).await).await
        }
        Asking::Doctor(args) => command::doctor::run(addr, &args, out).await,
        Asking::Upgrade { command: UpgradeCommand::Check } => command::upgrade::check(addr, out).await,
        Asking::Wait { command, timeout_ms } => {
            command::health::wait(addr, &command, timeout_ms.map(Duration::from_millis), out).await
        }
        Asking::Cluster(command) => {
            repeat(command.every_ms(), out, async |out| command::cluster::run(addr, &command, out).await)
                .await
        }
        Asking::Node { command } => command::node::run(addr, &command, out).await,
        Asking::Logs(logs) => command::node::logs(addr, &logs, out).await,
        Asking::Plan(plan) => {
            repeat(plan.every_ms(), out, async |out| command::plan::run(addr, &plan, out).await).await
        }
        Asking::Partition { command } => command::partition::run(addr, &command, out).await,
        Asking::Key { command } => match command {
            KeyCommand::Where { key } => command::copies::key(addr, &key, out).await,
            KeyCommand::History { key } => undo::history(addr, &key, out).await,
            KeyCommand::Restore { key, at } => undo::restore_key(addr, &key, at, out).await,
        },
        Asking::Restore(args) => undo::restore(addr, args, out).await,
        Asking::Hotkeys { args, watch } => {
            repeat(watch.every_ms, out, async |out| command::outliers::hotkeys(addr, &args, out).await).await
        }
        Asking::Bigkeys(args) => command::outliers::bigkeys(addr, &args, out).await,
        Asking::Verify => command::copies::verify(addr, out).await,
        Asking::Config { command } => command::config::run(addr, &command, out).await,
        Asking::Database { command } => command::database::run(addr, &command, out).await,
        Asking::Call(call) => command::call::run(addr, &call, out).await,
        Asking::Slowlog(args) => command::slowlog::run(addr, &args, out).await,
        Asking::Scan(scan) => command::scan::run(addr, &scan, out).await,
        Asking::Events(events) => command::events::run(addr, &events, out).await,
        Asking::Bench(bench) => command::bench::run(addr, &bench, out).await,
        Asking::Snapshot(snapshot) => store::snapshot(addr, &snapshot, out).await,
        Asking::Debug { command: DebugCommand::Collect { file, redact } } => {
            command::debug::collect(addr, &file, redact, out).await
        }
        Asking::Top => command::top::run(addr).await,
        Asking::Watch(watch) => watch::run(addr, &watch, out).await,
    }
}

/// Runs a command that connects to no running node, or only for a part of its work.
async fn run_here(command: LocalCommand, target: &TargetArgs, out: &mut Output) -> anyhow::Result<Exit> {
    match command {
        LocalCommand::Backup { command } => backup::run(&command, target, out).await,
        LocalCommand::Export(args) => export::run(&args, target, out).await,
        LocalCommand::Import(args) => import::run(&args, target, out).await,
        LocalCommand::Store { command } => tokio::task::block_in_place(|| store::run(&command, out)),
        LocalCommand::Cert { command } => command::cert::run(&command, out),
        LocalCommand::HashPassword => command::hash_password::run(&target.read_login()?, out),
        LocalCommand::Playground(playground) => command::playground::run(&playground, out).await,
        LocalCommand::Shell(args) => command::shell::run(&args, target, out).await,
        LocalCommand::Completions { shell } => {
            out.raw(&manual::completions(Args::command(), shell))?;
            Ok(Exit::Done)
        }
        LocalCommand::Man { directory } => {
            manual::write_pages(Args::command(), &directory)?;
            Ok(Exit::Done)
        }
    }
}
