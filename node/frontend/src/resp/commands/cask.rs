//! `CASK.*`: administrative commands that Redis does not have. Replies are JSON of the types in
//! [`caskade_api`].

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use caskade_api::{Task, TaskOrder};

use super::context::{Context, Handled, later};
use super::errors::{integer, syntax_error, wrong_arity};
use crate::node::AdminRequest;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;

/// Events of CASK.EVENTS without a count.
const EVENTS: usize = 100;
/// Lines of CASK.LOGS without a count.
const LOG_LINES: usize = 100;
/// Keys of CASK.HOT without a count.
const HOT_KEYS: usize = 20;
/// Longest kind and id of a task that reports, in bytes.
const TASK_NAME_BYTES_MAX: usize = 64;

pub(super) fn status(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Status)
}

pub(super) fn nodes(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Nodes)
}

pub(super) fn ring(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Ring)
}

pub(super) fn files(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Files)
}

pub(super) fn partitions(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Partitions)
}

pub(super) fn tasks(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Tasks)
}

/// `CASK.TASK REPORT kind id done total`: progress of a backup or restore, in partitions. Returns the order
/// of the operator. `CASK.TASK PAUSE|RESUME|CANCEL id` changes it, and returns whether the task reports to
/// this node.
pub(super) fn task(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let is = |name: &str| args.get(1).eq_ignore_ascii_case(name.as_bytes());
    let order = match args.len() {
        6 if is("report") => return report_task(context, args),
        3 if is("pause") => TaskOrder::Pause,
        3 if is("resume") => TaskOrder::Run,
        3 if is("cancel") => TaskOrder::Cancel,
        _ => return Err(syntax_error()),
    };
    ask(context, AdminRequest::OrderTask { id: text(args.get(2)), order })
}

fn report_task(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let name = |at| Some(text(args.get(at))).filter(|name| name.len() <= TASK_NAME_BYTES_MAX);
    let (kind, id) = name(2).zip(name(3)).ok_or("ERR kind and id of a task have at most 64 bytes")?;
    let partitions = |at| integer(args.get(at)).map(|count| u32::try_from(count).unwrap_or(0));
    let task = Task {
        cause: format!("caskctl at {}", context.client.peer.ip()),
        kind,
        id,
        partitions_done: partitions(4)?,
        partitions_total: partitions(5)?,
        ..Task::default()
    };
    ask(context, AdminRequest::ReportTask { task: Box::new(task) })
}

pub(super) fn digests(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Digests)
}

/// `CASK.EVENTS [count]`
pub(super) fn events(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let limit = count(args, EVENTS, "cask.events")?;
    ask(context, AdminRequest::Events { limit })
}

/// `CASK.FIGURES [SECONDS | MINUTES]`
pub(super) fn figures(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let by_minute = match args.len() {
        1 => false,
        2 if args.get(1).eq_ignore_ascii_case(b"seconds") => false,
        2 if args.get(1).eq_ignore_ascii_case(b"minutes") => true,
        _ => return Err("ERR CASK.FIGURES takes SECONDS or MINUTES".into()),
    };
    ask(context, AdminRequest::LoadHistory { by_minute })
}

/// `CASK.HOT [count]`
pub(super) fn hot(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let limit = count(args, HOT_KEYS, "cask.hot")?;
    ask(context, AdminRequest::Hot { limit })
}

/// `CASK.LOGS [count]`
pub(super) fn logs(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let limit = count(args, LOG_LINES, "cask.logs")?;
    ask(context, AdminRequest::Logs { limit })
}

/// Returns the count that a command has as its only argument; without an argument, `default`.
fn count(args: Args<'_>, default: usize, command: &'static str) -> Result<usize, Refusal> {
    match args.len() {
        1 => Ok(default),
        2 => usize::try_from(integer(args.get(1))?).map_err(|_| "ERR count must not be negative".into()),
        _ => Err(wrong_arity(command)),
    }
}

/// `CASK.SNAPSHOT directory`
pub(super) fn snapshot(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let directory = OsStr::from_bytes(args.get(1)).into();
    ask(context, AdminRequest::Snapshot { directory })
}

/// `CASK.REBUILD node`
pub(super) fn rebuild(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Rebuild { node: text(args.get(1)) })
}

/// `CASK.DRAIN node`
pub(super) fn drain(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Drain { node: text(args.get(1)) })
}

/// `CASK.UNDRAIN node`
pub(super) fn undrain(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Undrain { node: text(args.get(1)) })
}

/// `CASK.WORK kind [NOW]`
pub(super) fn work(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let now = match args.len() {
        2 => false,
        3 if args.get(2).eq_ignore_ascii_case(b"now") => true,
        _ => return Err("ERR CASK.WORK takes MERGE, SCRUB or REPAIR, and NOW to begin it".into()),
    };
    ask(context, AdminRequest::Work { kind: text(args.get(1)), now })
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// `CASK.TAKEOVER [YES]`
pub(super) fn takeover(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let confirmed = match args.len() {
        1 => false,
        2 if args.get(1).eq_ignore_ascii_case(b"yes") => true,
        _ => return Err("ERR CASK.TAKEOVER takes YES, or no argument for a preview".into()),
    };
    ask(context, AdminRequest::TakeOver { confirmed })
}

/// `CASK.GIVEUP partitions [CONFIRM words ...]`
pub(super) fn giveup(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let confirmation = match args.len() {
        2 => None,
        4.. if args.get(2).eq_ignore_ascii_case(b"confirm") => Some(words(args)[2..].join(" ")),
        _ => {
            let usage = "ERR CASK.GIVEUP takes partitions (17, 3,5-9, ALL), and CONFIRM and the words it \
                         asks for to do it";
            return Err(usage.into());
        }
    };
    ask(context, AdminRequest::GiveUp { partitions: text(args.get(1)), confirmation })
}

/// `CASK.PLAN what ...`
pub(super) fn plan(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Plan { words: words(args) })
}

/// `CASK.COMMIT operation ... token`
pub(super) fn commit(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    ask(context, AdminRequest::Commit { words: words(args) })
}

/// Returns the arguments after the command's name, as text.
fn words(args: Args<'_>) -> Vec<String> {
    (1..args.len()).map(|at| String::from_utf8_lossy(args.get(at)).into_owned()).collect()
}

fn ask(context: &mut Context<'_>, request: AdminRequest) -> Handled {
    let (node, local) = (context.server.node.clone(), context.client.local);
    let answer =
        async move { node.admin(request, local).await.map_err(|text| Refusal::from(format!("ERR {text}"))) };
    later(context, answer, |json, to| to.bulk(json.as_bytes()))
}
