//! The numbered databases: the commands that name one, and the stored keys of a command's arguments.
//!
//! Invariant: permissions, redirections, the order of a pipeline and monitors see the client's names. A
//! handler sees stored keys, except that of a script.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caskade_api::capacity::read_limit;
use caskade_api::databases::Databases;
use caskade_base::databases::{DirectoryUser, KeyError, Namespace, Numbering, name_of};
use caskade_commands::spec::flags;
use caskade_data::Limit;
use caskade_engine::slots::{all_partitions, partition_of};
use caskade_kv::refusals::Refused;
use caskade_kv::{Failure, KEYS_MAX, Step};
use smallvec::SmallVec;

use super::command::Command;
use super::context::{Context, Handled, Reply, later};
use super::errors::{integer, syntax_error};
use crate::databases::capacity::set_limit;
use crate::databases::continuity::Mark;
use crate::databases::flush::check_unflushed;
use crate::databases::moves::{self, Bar};
use crate::databases::{Change, ChangeError, Selected, change};
use crate::resp::client::Client;
use crate::resp::parser::{Args, OwnedArgs};
use crate::resp::reply::{Refusal, Shape};
use crate::resp::state::ServerState;
use crate::resp::watched::Watches;

const SAME: &str = "ERR source and destination objects are the same";
/// A version that no record has: a key that is watched with it has changed.
const CHANGED: u64 = u64::MAX;

impl From<KeyError> for Refusal {
    fn from(error: KeyError) -> Self {
        format!("ERR {error}").into()
    }
}

impl From<Bar> for Refusal {
    fn from(bar: Bar) -> Self {
        format!("ERR {bar}").into()
    }
}

impl From<ChangeError> for Refusal {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::NotEmpty(number, keys) => format!(
                "ERR database {number} {} {keys}); nothing was changed; with --move, \
                 `caskctl database together` and `spread` copy its keys while its clients continue",
                Refused::NOT_EMPTY.0
            )
            .into(),
            ChangeError::Unfit(why) => format!("ERR {why}").into(),
            ChangeError::Failed(failure) => Self::of_write(&failure),
        }
    }
}

/// Returns the arguments with stored keys in place of the client's; `None` if they stay as they are.
///
/// # Errors
/// The connection's SELECT was refused, a move or a flush bars it, or a key does not fit into its database.
pub(super) fn with_stored_keys(
    selected: &Selected,
    command: &Command,
    args: Args<'_>,
) -> Result<Option<OwnedArgs>, Refusal> {
    let has_keys = command.keys.of(args).next().is_some();
    if !selected.is_usable() && (has_keys || command.has(flags::ALL_KEYS)) {
        check(selected, selected.numbering())?;
        check_unflushed(selected.numbering(), selected.number())?;
    }
    if !has_keys || command.runs_script() {
        return Ok(None);
    }
    let stored = command.keys.of(args).map(|index| selected.namespace().stored_key(args.get(index)));
    let stored: SmallVec<_, 4> = stored.collect::<Result<_, _>>()?;
    let mut all: SmallVec<&[u8], 16> = args.from(0).collect();
    for (index, key) in command.keys.of(args).zip(&stored) {
        if let Some(arg) = all.get_mut(index) {
            *arg = key;
        }
    }
    Ok(Some(OwnedArgs::of(all.iter().copied())))
}

/// Returns the connection's database by the present numbering, for a command that does not keep a change of
/// the numbering waiting.
///
/// # Errors
/// The connection's SELECT was refused, or a move bars it.
pub(super) fn present(context: &Context<'_>) -> Result<Namespace, Refusal> {
    to_scan(context).map(|(namespace, _)| namespace)
}

/// Returns the same, with the mark of the cursors that belong to these keys.
pub(super) fn to_scan(context: &Context<'_>) -> Result<(Namespace, Mark), Refusal> {
    let numbering = context.server.directory.present();
    check(&context.client.database, &numbering)?;
    let number = context.client.database.number();
    Ok((numbering.namespace(number), Mark::of(&numbering, number)))
}

fn check(selected: &Selected, numbering: &Numbering) -> Result<(), Refusal> {
    Ok(selected.check_in(numbering)?)
}

/// Returns the stored keys that a command uses, in other databases too, and follows a SELECT. Leaves out
/// those for which the command will be rejected.
pub(super) fn keys_of(
    server: &ServerState,
    selected: &mut Selected,
    command: &Command,
    args: Args<'_>,
) -> Vec<Bytes> {
    let stored = |namespace: Namespace, index: usize| namespace.stored_key(args.get(index)).ok();
    let target = match command.name {
        "select" => {
            drop(select_in(server, selected, args.get(1)));
            None
        }
        "move" => number(server, args.get(2)).ok().map(|number| (number, 1)),
        "copy" => copy_options(server, args).ok().and_then(|(number, _)| Some((number?, 2))),
        _ => None,
    };
    // The second key of COPY is in the named database only.
    let own = command.keys.of(args).filter(|index| *index == 1 || target.is_none());
    let target = target.and_then(|(number, index)| stored(selected.numbering().namespace(number), index));
    own.filter_map(|index| stored(selected.namespace(), index)).chain(target).collect()
}

/// Returns the database of a connection after a command, which monitors show as in Redis.
pub(super) fn after(server: &ServerState, before: u16, command: &Command, args: Args<'_>) -> u16 {
    if command.name == "select" { number(server, args.get(1)).unwrap_or(before) } else { before }
}

/// Gives a connection without commands in flight the present numbering.
///
/// # Errors
/// A change of the numbering does not end.
pub(in crate::resp) async fn renew(client: &mut Client, user: &mut DirectoryUser) -> Result<(), Failure> {
    let former = Arc::clone(client.database.numbering());
    client.database.renew(user).await?;
    follow_watched(client, &former);
    Ok(())
}

/// Makes the watched keys follow a change of the numbering. As in Redis, a key counts as changed if it exists
/// in its former database or in its new one. An absent key must stay absent in the new one, which its stamp
/// can prove only in the same partition, because each partition counts its own versions.
fn follow_watched(client: &Client, former: &Numbering) {
    let present = client.database.numbering();
    let Watches { versions, absences, .. } = &mut *client.watched.lock();
    let stamps: BTreeMap<_, _> = absences.iter().cloned().collect();
    let mut added = Vec::new();
    for (key, version) in versions.iter_mut() {
        let Some((number, name)) = former.place_of(key) else { continue };
        match (present.namespace(number).stored_key(name), stamps.get(key)) {
            _ if was_replaced(former, present, number) => *version = CHANGED,
            (Ok(new), _) if new == *key => {}
            (Ok(new), Some(stamp)) if *version == 0 && partition_of(&new) == partition_of(key) => {
                added.push((new, stamp.clone()));
            }
            _ => *version = CHANGED,
        }
    }
    for (key, stamp) in added {
        if !versions.contains_key(&key) {
            versions.insert(key.clone(), 0);
            absences.push((key, stamp));
        }
    }
    if versions.len() > KEYS_MAX {
        *versions = versions.pop_first().map(|(key, _)| (key, CHANGED)).into_iter().collect();
        absences.clear();
    }
}

/// Returns whether a number may have stood for keys that neither numbering shows: after a move, or after
/// several changes. Nodes of release 0.3.0 do not count these, so there only a reversed one shows.
fn was_replaced(former: &Numbering, present: &Numbering, number: u16) -> bool {
    let changes = |of: &Numbering| of.changes.get(&number).copied().unwrap_or(0);
    if changes(present) > changes(former) + 1 {
        return true;
    }
    let former = &former.databases;
    let present = &present.databases;
    if former.epoch == present.epoch {
        return false;
    }
    let moved_ms = |databases: &Databases| databases.moved_after(0, |moved| moved == number);
    let mut unchanged = former.clone();
    unchanged.epoch = present.epoch;
    unchanged.swapped_ms = present.swapped_ms;
    moved_ms(former) != moved_ms(present) || unchanged == *present
}

/// Reads the number of a database.
fn number(server: &ServerState, text: &[u8]) -> Result<u16, Refusal> {
    let number = integer(text)?;
    if i32::try_from(number).is_err() {
        return Err(
            format!("ERR value is out of range, value must between {} and {}", i32::MIN, i32::MAX).into()
        );
    }
    u16::try_from(number)
        .ok()
        .filter(|number| *number < server.databases)
        .ok_or_else(|| Refused::NO_DATABASE.0.into())
}

/// Returns the stored key of the same name as `key` in another database.
fn in_database(context: &Context<'_>, number: u16, key: &[u8]) -> Result<Bytes, Refusal> {
    let numbering = context.client.database.numbering();
    moves::check_access(&numbering.databases, number, None).map_err(|bar| context.abort(bar))?;
    check_unflushed(numbering, number).map_err(|failure| context.abort(failure))?;
    numbering.namespace(number).stored_key(name_of(key)).map_err(|error| context.abort(error))
}

/// `SELECT db`
pub(super) fn select(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    select_in(context.server, &mut context.client.database, args.get(1))?;
    context.client.registered.show_database(context.client.database.number());
    context.ok()
}

fn select_in(server: &ServerState, selected: &mut Selected, text: &[u8]) -> Result<(), Refusal> {
    let number = match number(server, text) {
        Ok(number) => number,
        Err(refusal) => {
            let moving = server.directory.present().databases.moving();
            selected.select_spare(moving.filter(|it| pass(text).ok() == Some(it.pass)).ok_or(refusal)?);
            return Ok(());
        }
    };
    selected.select(number);
    Ok(())
}

/// `MOVE key db`
pub(super) fn move_key(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let to = in_database(context, number(context.server, args.get(2))?, args.get(1))?;
    give(context, args.bytes(1), to, (true, false))
}

/// `COPY source destination [DB db] [REPLACE]`
pub(super) fn copy(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (number, replace) = copy_options(context.server, args)?;
    let to = number.map_or_else(|| Ok(args.bytes(2)), |number| in_database(context, number, args.get(2)))?;
    give(context, args.bytes(1), to, (false, replace))
}

/// Returns the database of the target, if one is named, and whether the target is replaced.
fn copy_options(server: &ServerState, args: Args<'_>) -> Result<(Option<u16>, bool), Refusal> {
    let (mut database, mut replace, mut index) = (None, false, 3);
    while index < args.len() {
        if args.get(index).eq_ignore_ascii_case(b"replace") {
            replace = true;
        } else if args.get(index).eq_ignore_ascii_case(b"db") && index + 1 < args.len() {
            index += 1;
            database = Some(number(server, args.get(index))?);
        } else {
            return Err(syntax_error());
        }
        index += 1;
    }
    Ok((database, replace))
}

fn give(context: &Context<'_>, from: Bytes, to: Bytes, (remove, replace): (bool, bool)) -> Handled {
    if from == to {
        return Err(SAME.into());
    }
    context.client.written.note(&to);
    Ok(Reply::One(context.submit_step(Step::Give { from, to, remove, replace }), Shape::Copied))
}

/// `SWAPDB db db`
pub(super) fn swap(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let read = |index: usize, which: &str| {
        let number = integer(args.get(index)).ok().and_then(|number| i32::try_from(number).ok());
        number.ok_or_else(|| Refusal::from(format!("ERR invalid {which} DB index")))
    };
    read(1, "first").and(read(2, "second"))?;
    let (one, other) = (number(context.server, args.get(1))?, number(context.server, args.get(2))?);
    renumber(context, Change::Swap(one, other))
}

/// `CASK.DATABASES [TOGETHER db | SPREAD db | LIMITS | LIMIT db size policy | LIMIT db OFF]`, or a step of
/// a move
pub(super) fn databases(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let is = |word: &str| args.get(1).eq_ignore_ascii_case(word.as_bytes());
    let json = match args.len() {
        1 => {
            let mut databases = context.server.directory.present().databases.clone();
            databases.count = context.server.databases;
            let correction = context.server.plane.correction();
            databases.times_ms().for_each(|time_ms| *time_ms = correction.to_unix_ms(*time_ms));
            serde_json::to_string(&databases)
        }
        2 if is("limits") => serde_json::to_string(&context.server.plane.capacity().limits()),
        3 if is("together") || is("spread") => {
            let number = number(context.server, args.get(2))?;
            return renumber(context, Change::Place { number, is_together: is("together") });
        }
        4 | 5 if is("limit") => return limit(context, args),
        _ => return step_of_move(context, args),
    };
    context.to.bulk(json.map_err(|error| format!("ERR {error}"))?.as_bytes());
    Ok(Reply::Written)
}

/// `CASK.DATABASES MOVE db spare | PAUSE pass | SWITCH pass versions | END pass`
fn step_of_move(context: &Context<'_>, args: Args<'_>) -> Handled {
    let node = context.server.node.clone();
    let step = match (&args.get(1).to_ascii_lowercase()[..], args.len()) {
        (b"move", 4) => {
            let database = number(context.server, args.get(2))?;
            let spare = number(context.server, args.get(3))?;
            check_alone(context)?;
            let begin = Change::Move(moves::Step::Begin { database, spare });
            let begun = async move { Ok(change(node.as_ref(), begin).await?) };
            return later(context, begun, |after: Databases, to| {
                to.integer(after.moving().map_or(0, |moving| i64::from(moving.pass)));
            });
        }
        (b"pause", 3) => {
            let pass = pass(args.get(2))?;
            check_alone(context)?;
            let paused = async move { Ok(moves::pause(node.as_ref(), pass).await?) };
            return later(context, paused, |(), to| to.ok());
        }
        (b"switch", 4) => moves::Step::Switch { pass: pass(args.get(2))?, versions: versions(args.get(3))? },
        (b"end", 3) => moves::Step::End { pass: pass(args.get(2))? },
        _ => return Err(syntax_error()),
    };
    renumber(context, Change::Move(step))
}

fn pass(text: &[u8]) -> Result<u16, Refusal> {
    u16::try_from(integer(text)?).map_err(|_| Bar::Ended.into())
}

/// Reads a version of each partition, with commas between them.
fn versions(text: &[u8]) -> Result<Vec<u64>, Refusal> {
    let count = all_partitions().len();
    let read = |version: &[u8]| u64::try_from(integer(version).ok()?).ok();
    let versions: Option<Vec<u64>> = text.split(|byte| *byte == b',').take(count + 1).map(read).collect();
    versions.filter(|versions| versions.len() == count).ok_or_else(|| {
        format!("ERR SWITCH takes {count} versions with commas between them; nothing was changed").into()
    })
}

fn limit(context: &Context<'_>, args: Args<'_>) -> Handled {
    if context.within.is_some() {
        return Err(context.abort("ERR a transaction or script cannot change a limit; nothing was done"));
    }
    let (number, text) = (number(context.server, args.get(2))?, |at| String::from_utf8_lossy(args.get(at)));
    let wrong = |why: &str| Refusal::from(format!("ERR {why}; nothing was changed"));
    let limit = match (text(3).eq_ignore_ascii_case("off"), args.len()) {
        (true, 4) => None,
        (false, 5) => {
            let bytes = read_limit(&text(3)).map_err(|why| wrong(&why))?;
            Some(Limit { bytes, policy: text(4).parse().map_err(wrong)? })
        }
        _ => return Err(wrong("a limit is a size and a policy, or the word OFF alone")),
    };
    let node = context.server.node.clone();
    let set = async move {
        set_limit(node.as_ref(), number, limit).await.map_err(|why| format!("ERR {why}").into())
    };
    later(context, set, |(), to| to.ok())
}

/// Checks that a command may change the numbering.
fn check_alone(context: &Context<'_>) -> Result<(), Refusal> {
    if context.within.is_some() {
        return Err(context.abort(
            "ERR this command waits for all transactions and scripts, so it cannot be a part of one",
        ));
    }
    Ok(())
}

fn renumber(context: &Context<'_>, wanted: Change) -> Handled {
    check_alone(context)?;
    let node = context.server.node.clone();
    later(context, async move { Ok(change(node.as_ref(), wanted).await?) }, |_, to| to.ok())
}
