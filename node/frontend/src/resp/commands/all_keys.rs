//! Commands on all keys of a database, or of the cluster. Those that read cover the node's [`Reach`].
//!
//! In a transaction or a script they see the effects of the commands before them (see `walk`).

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::databases::{Namespace, name_of};
use caskade_commands::spec::flags;
use caskade_data::{Listing, Reach};
use caskade_kv::ScanPage;
use caskade_kv::collection::Kind;

use super::command::Command;
use super::context::{Context, Handled, Within, later};
use super::databases;
use super::errors::{integer, syntax_error};
use super::stopping::ClientStopper;
use super::walk::Walk;
use crate::databases::flush::flush;
use crate::resp::encoder::Encoder;
use crate::resp::number::parse_u64;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;

/// Maximum keys that one SCAN examines, to bound its memory and time.
// docs/limits.md#keys-and-values: Keys of one SCAN call | the next call continues
const SCAN_COUNT_MAX: usize = 10_000;
/// Keys that one SCAN examines without COUNT.
const SCAN_COUNT: usize = 10;
/// Size to which that doubles within a script. Lua can still unpack such a page.
const LOOPED_SCAN_COUNT_MAX: usize = 1000;

/// Returns whether a command is one of these.
pub(super) fn concerns(command: &Command) -> bool {
    command.has(flags::ALL_KEYS) || command.name == "scan"
}

/// Returns the walk over all keys of the selected database.
fn walk_of(context: &Context<'_>) -> Walk {
    let (plane, limits) = (context.server.plane.clone(), &context.server.front_end.limits);
    let listing = Listing { namespace: context.client.database.namespace(), type_flags: None };
    let (bytes_max, pool) = (limits.message_bytes_max(), limits.pool.clone());
    let has_locks = context.within.is_some();
    let listed = match context.within {
        Some(Within::Transaction(collected)) => Some(Arc::clone(&collected.lock().listed)),
        _ => None,
    };
    let numbering = Arc::clone(context.client.database.numbering());
    let stopper = ClientStopper { node: Arc::clone(&context.server.node), numbering };
    Walk {
        reach: context.server.reach(),
        plane,
        listing,
        patterns: Vec::new(),
        listed,
        stopper: Arc::new(stopper),
        vacant: None,
        bytes_max,
        pool,
        has_locks,
    }
}

/// `DBSIZE`
pub(super) fn dbsize(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let walk = walk_of(context);
    let write = |count: u64, to: &mut Encoder<'_>| to.integer(i64::try_from(count).unwrap_or(i64::MAX));
    match context.within {
        None => later(context, async { Ok(walk.count().await?) }, write),
        Some(within) => within.read(context, move |workspace| walk.count_in(workspace), write),
    }
}

/// Returns the flags by which a [`Listing`] selects a type; for an unknown one, flags that no key has.
fn flags_of_type(name: &[u8]) -> u64 {
    let kind = Kind::ALL.into_iter().find(|kind| name.eq_ignore_ascii_case(kind.name().as_bytes()));
    kind.map_or(if name.eq_ignore_ascii_case(b"string") { 0 } else { u64::MAX }, Kind::flags)
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type] [NODES ALL]`
pub(super) fn scan(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let cursor = parse_u64(args.get(1)).ok_or_else(|| Refusal::from("ERR invalid cursor"))?;
    let (mut walk, mut count) = (walk_of(context), SCAN_COUNT);
    if let Some(Within::Script(_)) = context.within {
        // Each page costs a script a round trip. One that takes a single page gets the usual size.
        count = SCAN_COUNT
            .saturating_mul(2_usize.saturating_pow(context.client.scans))
            .min(LOOPED_SCAN_COUNT_MAX);
        context.client.scans = context.client.scans.saturating_add(1);
    }
    for index in (2..args.len()).step_by(2) {
        let (option, value) = (args.get(index), args.get(index + 1));
        let is = |name: &str| index + 1 < args.len() && option.eq_ignore_ascii_case(name.as_bytes());
        if is("count") {
            let given = usize::try_from(integer(value)?).ok().filter(|count| *count > 0);
            count = given.ok_or_else(syntax_error)?.min(SCAN_COUNT_MAX);
        } else if is("match") {
            walk.patterns = Vec::from_iter((value != b"*").then(|| args.bytes(index + 1)));
        } else if is("type") {
            walk.listing.type_flags = Some(flags_of_type(value));
        } else if is("nodes") && value.eq_ignore_ascii_case(b"all") {
            walk.reach = Reach::Cluster;
        } else {
            return Err(syntax_error());
        }
    }
    let (namespace, mark) = databases::to_scan(context)?;
    walk.listing.namespace = namespace;
    let cursor = mark.place(cursor);
    let write = move |page: ScanPage, to: &mut Encoder<'_>| {
        to.array(2);
        to.bulk(mark.cursor(page.next).to_string().as_bytes());
        write_names(page, to);
    };
    match context.within {
        None => {
            let number = context.client.database.number();
            let page = async move {
                let mut page = walk.clone().page(cursor, count).await?;
                if page.next == 0 {
                    page.next = mark.after_end(&walk.plane, number, cursor);
                }
                Ok(page)
            };
            later(context, page, write)
        }
        Some(within) => within.read(context, move |workspace| walk.page_in(workspace, cursor, count), write),
    }
}

fn write_names(page: ScanPage, to: &mut Encoder<'_>) {
    to.array(page.keys.len());
    page.keys.iter().for_each(|key| to.bulk(name_of(key)));
}

/// `KEYS pattern`
pub(super) fn keys(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let walk = Walk { patterns: vec![args.bytes(1)], ..walk_of(context) };
    if let Some(listed) = &walk.listed {
        listed.lock().push((walk.listing.namespace, args.bytes(1)));
    }
    match context.within {
        None => later(context, walk.all(), write_names),
        Some(within) => within.read(context, move |workspace| walk.all_in(workspace), write_names),
    }
}

/// `RANDOMKEY`
pub(super) fn randomkey(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let (walk, random) =
        (walk_of(context), context.seed_of_script().unwrap_or_else(|| context.server.random()));
    let write = |key: Option<Bytes>, to: &mut Encoder<'_>| to.value_or_null(key.as_deref().map(name_of));
    match context.within {
        None => later(context, walk.any(random), write),
        Some(within) => within.read(context, move |workspace| walk.any_in(workspace, random), write),
    }
}

/// `FLUSHALL [ASYNC | SYNC]`: removes the keys, and replies when all are removed. ASYNC does the
/// same: in Redis, too, no key is visible after it, only the memory is freed later.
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
    let stored = namespace.map(|namespace| namespace.stored);
    if let Some(Within::Transaction(collected)) = context.within {
        let flushed = collected.lock().add_flush(stored, context.client.database.numbering());
        return later(context, async move { flushed.get().cloned().unwrap_or(Ok(())) }, |(), to| to.ok());
    }
    let node = context.server.node.clone();
    let flushed = async move { flush(node.as_ref(), stored).await.map_err(|it| Refusal::of_write(&it)) };
    later(context, flushed, |_, to| to.ok())
}
