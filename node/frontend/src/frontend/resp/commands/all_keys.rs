//! Commands on all keys of a database, or of the cluster. Those that read cover the node's [`Reach`].
//!
//! In EXEC they run after the transaction, so that its writes are one. They see the keys that the transaction
//! names as these were at their place among its commands, and all others as they are after it. In a
//! script they see its keys as it has left them, and all others as they are.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;
use caskade_commands::flags;

use super::command::{Command, IN_FLIGHT_MAX};
use super::context::{Collected, Context, Handled, Within, later};
use super::databases;
use super::errors::{integer, syntax_error};
use crate::data::{Listing, Reach};
use crate::databases::Namespace;
use crate::exchange::Ticket;
use crate::frontend::flush::{flush, flush_database};
use crate::frontend::keyspace::Keyspace;
use crate::frontend::resp::number::parse_u64;
use crate::frontend::resp::parser::{Args, OwnedArgs};
use crate::frontend::resp::reply::Refusal;
use crate::glob;
use crate::kv::collection::Kind;
use crate::kv::{Action, CURSOR_MAX, Failure, Operation, Outcome, STEPS_MAX, ScanPage, Step, is_head};

/// Maximum keys that one SCAN examines, to bound its memory and time.
const SCAN_COUNT_MAX: usize = 10_000;
/// Keys that one SCAN examines without COUNT.
const SCAN_COUNT: usize = 10;

/// Returns whether a command needs the keys of its transaction. SCAN does not: it has to return only keys
/// that exist during the whole walk.
pub(super) fn concerns(command: &Command) -> bool {
    command.has(flags::ALL_KEYS)
}

/// Prepares the steps of a transaction of these commands.
///
/// # Errors
/// Those on all keys need too many steps together: one for each key of the transaction.
pub(super) fn prepare(
    context: &Context<'_>,
    commands: &[(&'static Command, OwnedArgs)],
) -> Result<Collected, Refusal> {
    let on_all = commands.iter().filter(|(command, _)| concerns(command)).count();
    let mut keys = BTreeSet::new();
    if on_all > 0 {
        let mut selected = context.client.database.clone();
        for (command, args) in commands {
            keys.extend(databases::keys_of(context.server, &mut selected, command, args.as_args()));
        }
    }
    if keys.len().saturating_mul(on_all) > STEPS_MAX {
        return Err(
            "ERR too many keys for the commands on all keys of one transaction; nothing was executed".into(),
        );
    }
    Ok(Collected { keys: keys.into_iter().collect(), ..Collected::default() })
}

/// The stored keys of the selected database that a transaction names, as it leaves them before a command on
/// all keys. There are none outside of transactions.
#[derive(Default)]
struct OwnKeys {
    reach: Reach,
    namespace: Namespace,
    tickets: Vec<(Bytes, Ticket)>,
    others_removed: bool,
}

/// The same keys, with their states.
struct Seen {
    reach: Reach,
    namespace: Namespace,
    /// The flags of each that is present.
    own: BTreeMap<Bytes, Option<u64>>,
    others_removed: bool,
}

impl OwnKeys {
    fn here(context: &Context<'_>) -> Self {
        let (reach, namespace) = (context.server.keyspace.reach(), context.client.database.namespace());
        let collected = match context.within {
            None => return Self { reach, namespace, ..Self::default() },
            Some(Within::Transaction(collected)) => collected,
            Some(Within::Script(copies)) => {
                let mut copies = copies.lock();
                let keys =
                    Vec::from_iter(copies.keys().filter(|key| namespace.name_of(key).is_some()).cloned());
                let inspect =
                    |key: Bytes| (key.clone(), Ticket::Ready(copies.execute(on(key, Action::Inspect))));
                return Self {
                    reach,
                    namespace,
                    tickets: keys.into_iter().map(inspect).collect(),
                    others_removed: false,
                };
            }
        };
        let mut collected = collected.lock();
        let keys =
            Vec::from_iter(collected.keys.iter().filter(|key| namespace.name_of(key).is_some()).cloned());
        let others_removed = [None, Some(namespace.stored)].iter().any(|it| collected.flushed.contains(it));
        let inspect = |key: Bytes| (key.clone(), collected.add(on(key, Action::Inspect)));
        Self { reach, namespace, tickets: keys.into_iter().map(inspect).collect(), others_removed }
    }

    /// Waits for the transaction.
    async fn seen(self) -> Result<Seen, Refusal> {
        let mut own = BTreeMap::new();
        for (key, ticket) in self.tickets {
            let meta = if let Outcome::Meta(meta) = ticket.wait().await? { meta } else { None };
            own.insert(key, meta.map(|meta| if is_head(meta.user_flags) { meta.user_flags } else { 0 }));
        }
        Ok(Seen { reach: self.reach, namespace: self.namespace, own, others_removed: self.others_removed })
    }
}

impl Seen {
    /// Returns the names of the keys that are present.
    fn present(&self) -> impl Iterator<Item = Bytes> {
        self.present_of(None)
    }

    /// Returns the names of those of a type, as in [`Listing`].
    fn present_of(&self, type_flags: Option<u64>) -> impl Iterator<Item = Bytes> {
        let present =
            self.own.iter().filter(move |(_, flags)| flags.is_some() && type_flags.or(**flags) == **flags);
        present.filter_map(|(key, _)| self.namespace.name_of(key))
    }

    /// Returns the next page of the names of the keys that the transaction does not name.
    async fn others(&self, keyspace: &dyn Keyspace, cursor: u64, limit: usize) -> Result<ScanPage, Refusal> {
        if self.others_removed {
            return Ok(ScanPage::default());
        }
        let listing = Listing { namespace: self.namespace, type_flags: None };
        let mut page = page_of(keyspace, self.reach, listing, (cursor, limit)).await?;
        page.keys.retain(|key| !self.own.contains_key(key));
        Ok(with_names(self.namespace, page))
    }

    /// Counts the keys that the transaction does not name.
    async fn count_others(&self, keyspace: &dyn Keyspace) -> Result<u64, Refusal> {
        if self.others_removed {
            return Ok(0);
        }
        let all = match self.reach {
            Reach::Cluster => keyspace.count_of(self.namespace).await?,
            Reach::OwnPartitions => keyspace.count_own(self.namespace).await?,
        };
        // One by one: a transaction would wait for the locks of the script that asks.
        let inspect = |key: &Bytes| keyspace.submit(Operation { key: key.clone(), action: Action::Inspect });
        let mut own = 0;
        for keys in Vec::from_iter(self.own.keys()).chunks(IN_FLIGHT_MAX) {
            for ticket in Vec::from_iter(keys.iter().copied().map(inspect)) {
                own += u64::from(ticket.wait().await? != Outcome::Meta(None));
            }
        }
        Ok(all.saturating_sub(own))
    }
}

async fn page_of(
    keyspace: &dyn Keyspace,
    reach: Reach,
    listing: Listing,
    (cursor, limit): (u64, usize),
) -> Result<ScanPage, Failure> {
    match reach {
        Reach::Cluster => keyspace.scan_of(listing, cursor, limit).await,
        Reach::OwnPartitions => keyspace.scan_own(listing, cursor, limit).await,
    }
}

/// Replaces the stored keys of a page by the client's names.
fn with_names(namespace: Namespace, page: ScanPage) -> ScanPage {
    ScanPage { keys: page.keys.iter().filter_map(|key| namespace.name_of(key)).collect(), ..page }
}

fn on(key: Bytes, action: Action) -> Step {
    Step::One(Operation { key, action })
}

/// `DBSIZE`
pub(super) fn dbsize(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let (keyspace, own) = (context.server.keyspace.clone(), OwnKeys::here(context));
    let count = async move {
        let seen = own.seen().await?;
        Ok(seen.present().count() as u64 + seen.count_others(keyspace.as_ref()).await?)
    };
    later(context, count, |count, to| to.integer(i64::try_from(count).unwrap_or(i64::MAX)))
}

/// Parsed arguments of SCAN.
struct Scan {
    cursor: u64,
    count: usize,
    pattern: Option<Vec<u8>>,
    /// As in [`Listing`].
    type_flags: Option<u64>,
    reach: Reach,
}

impl Scan {
    fn read(args: Args<'_>, reach: Reach) -> Result<Self, Refusal> {
        let cursor = parse_u64(args.get(1)).ok_or_else(|| Refusal::from("ERR invalid cursor"))?;
        let mut scan = Self { cursor, count: SCAN_COUNT, pattern: None, type_flags: None, reach };
        for index in (2..args.len()).step_by(2) {
            let (option, value) = (args.get(index), args.get(index + 1));
            let is = |name: &str| index + 1 < args.len() && option.eq_ignore_ascii_case(name.as_bytes());
            if is("count") {
                let count = usize::try_from(integer(value)?).ok().filter(|count| *count > 0);
                scan.count = count.ok_or_else(syntax_error)?.min(SCAN_COUNT_MAX);
            } else if is("match") {
                scan.pattern = (value != b"*").then(|| value.to_vec());
            } else if is("type") {
                scan.type_flags = Some(flags_of_type(value));
            } else if is("nodes") && value.eq_ignore_ascii_case(b"all") {
                scan.reach = Reach::Cluster;
            } else {
                return Err(syntax_error());
            }
        }
        Ok(scan)
    }

    fn wants(&self, key: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key, false))
    }
}

/// Returns the flags by which a [`Listing`] selects a type; for an unknown one, flags that no key has.
fn flags_of_type(name: &[u8]) -> u64 {
    let kind = Kind::ALL.into_iter().find(|kind| name.eq_ignore_ascii_case(kind.name().as_bytes()));
    kind.map_or(if name.eq_ignore_ascii_case(b"string") { 0 } else { u64::MAX }, Kind::flags)
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [NODES ALL]`
pub(super) fn scan(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let scan = Scan::read(args, context.server.keyspace.reach())?;
    let keyspace = context.server.keyspace.clone();
    let mut room = context.room();
    let listing = Listing { namespace: databases::present(context)?, type_flags: scan.type_flags };
    let own = if matches!(context.within, Some(Within::Script(_))) {
        OwnKeys::here(context)
    } else {
        OwnKeys::default()
    };
    let page = async move {
        let seen = own.seen().await?;
        let mut page = page_of(keyspace.as_ref(), scan.reach, listing, (scan.cursor, scan.count)).await?;
        page.keys.retain(|key| !seen.own.contains_key(key));
        let mut page = with_names(listing.namespace, page);
        page.keys.extend(seen.present_of(scan.type_flags).filter(|_| scan.cursor == 0));
        page.keys.retain(|key| scan.wants(key));
        room.take_all(&page.keys)?;
        Ok(page)
    };
    later(context, page, |page: ScanPage, to| {
        to.array(2);
        to.bulk(page.next.to_string().as_bytes());
        to.array(page.keys.len());
        page.keys.iter().for_each(|key| to.bulk(key));
    })
}

/// Maximum keys in a reply of KEYS.
const KEYS_MAX: usize = 1_000_000;
/// Keys of one page of a walk.
const WALK_STEP: usize = 1000;

/// `KEYS pattern`: a whole walk.
pub(super) fn keys(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (keyspace, pattern) = (context.server.keyspace.clone(), args.bytes(1));
    let (mut room, own) = (context.room(), OwnKeys::here(context));
    let found = async move {
        let (seen, matches) = (own.seen().await?, |key: &Bytes| glob::matches(&pattern, key, false));
        let (mut cursor, mut found) = (0, Vec::from_iter(seen.present().filter(matches)));
        loop {
            let mut page = seen.others(keyspace.as_ref(), cursor, WALK_STEP).await?;
            page.keys.retain(matches);
            room.take_all(&page.keys)?;
            found.extend(page.keys);
            if found.len() > KEYS_MAX {
                return Err("ERR more than 1000000 keys match the pattern: use SCAN".into());
            }
            cursor = page.next;
            if cursor == 0 {
                return Ok(found);
            }
        }
    };
    later(context, found, |found: Vec<Bytes>, to| {
        to.array(found.len());
        found.iter().for_each(|key| to.bulk(key));
    })
}

/// `RANDOMKEY`: a random one of the first keys after a random cursor.
pub(super) fn randomkey(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let (keyspace, own) = (context.server.keyspace.clone(), OwnKeys::here(context));
    let found = async move {
        let seen = own.seen().await?;
        let mut cursor = rand::random_range(0..=CURSOR_MAX);
        // Walks from the random cursor to the end, then from the beginning.
        for _ in 0..2 {
            loop {
                let page = seen.others(keyspace.as_ref(), cursor, SCAN_COUNT).await?;
                if let Some(key) = page.keys.get(rand::random_range(0..page.keys.len().max(1))) {
                    return Ok(Some(key.clone()));
                }
                cursor = page.next;
                if cursor == 0 {
                    break;
                }
            }
        }
        Ok(seen.present().next())
    };
    later(context, found, |key: Option<Bytes>, to| to.value_or_null(key.as_deref()))
}

/// `FLUSHALL [ASYNC | SYNC]`: removes the keys, and replies when all are removed. ASYNC does the
/// same: in Redis, too, no key is visible after it, only the memory is freed later. In EXEC the keys of the
/// transaction change at one moment, and all others are removed after it.
pub(super) fn flush_all(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    remove_keys(context, args, None)
}

/// `FLUSHDB [ASYNC | SYNC]`: as FLUSHALL, in the selected database.
pub(super) fn flush_db(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    remove_keys(context, args, Some(context.client.database.namespace()))
}

/// Removes the keys of a database; `None`: of all.
fn remove_keys(context: &Context<'_>, args: Args<'_>, namespace: Option<Namespace>) -> Handled {
    let is = |name: &str| args.len() == 2 && args.get(1).eq_ignore_ascii_case(name.as_bytes());
    if !(args.len() == 1 || is("async") || is("sync")) {
        return Err(syntax_error());
    }
    let keyspace = context.server.keyspace.clone();
    let mut kept = HashSet::new();
    if let Some(Within::Transaction(collected)) = context.within {
        let mut collected = collected.lock();
        let is_in = |key: &&Bytes| namespace.is_none_or(|namespace| namespace.name_of(key).is_some());
        kept.extend(collected.keys.iter().filter(is_in).cloned());
        kept.iter().for_each(|key| drop(collected.add(on(key.clone(), Action::Delete))));
        collected.flushed.insert(namespace.map(|namespace| namespace.stored));
    }
    let flushed = async move {
        let flushed = match namespace {
            Some(namespace) => flush_database(keyspace.as_ref(), namespace.stored, &kept).await,
            None => flush(keyspace.as_ref(), &kept).await,
        };
        flushed.map_err(|failure| {
            tracing::warn!(%failure, "FLUSHALL or FLUSHDB removed only a part of the keys");
            Refusal::from(Failure::Refused(format!("some keys were removed, not all: {failure}")))
        })
    };
    later(context, flushed, |_, to| to.ok())
}
