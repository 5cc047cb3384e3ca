//! `MEMORY`, and small commands about the server: TIME, LASTSAVE, ROLE, MODULE, LOLWUT, DEBUG.

use std::time::Duration;

use caskade_base::exchange::Ticket;
use caskade_kv::{Action, Answer, Outcome};

use super::context::{Context, Handled, Reply, Within, later};
use super::errors::{integer, syntax_error, unfitting, unknown_subcommand};
use crate::resp::REDIS_VERSION;
use crate::resp::encoder::Encoder;
use crate::resp::parser::Args;

/// Memory of the hash index for one key, in bytes (docs/performance.md#memory).
const INDEX_BYTES: i64 = 29;
/// Bytes of a record on disk in addition to key and value.
const RECORD_BYTES: i64 = 36;
/// Longest DEBUG SLEEP.
const SLEEP_MAX_S: f64 = 600.0;

/// `MEMORY USAGE key [SAMPLES count]`: the bytes of one copy of a key, in memory and on disk: key, value,
/// index entry and record overhead.
pub(super) fn usage(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    for index in (3..args.len()).step_by(2) {
        let given = args.get(index).eq_ignore_ascii_case(b"samples") && index + 1 < args.len();
        if !given || integer(args.get(index + 1))? < 0 {
            return Err(syntax_error());
        }
    }
    let key_bytes = args.get(2).len() as i64;
    let size = move |answer: Answer| match answer? {
        Outcome::Meta(meta) => {
            Ok(meta.map(|meta| key_bytes + i64::from(meta.value_len) + INDEX_BYTES + RECORD_BYTES))
        }
        outcome => Err(unfitting(&outcome)),
    };
    let write = |size: Option<i64>, to: &mut Encoder<'_>| match size {
        Some(size) => to.integer(size),
        None => to.null(),
    };
    match context.submit(args.bytes(2), Action::Inspect) {
        // A script cannot wait.
        Ticket::Ready(answer) if matches!(context.within, Some(Within::Script(_))) => {
            write(size(answer)?, &mut context.to);
            Ok(Reply::Written)
        }
        ticket => later(context, async move { size(ticket.wait().await) }, write),
    }
}

/// `MEMORY STATS`: the figures of Redis's that a node has, under Redis's names.
pub(super) fn stats(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let store = context.server.plane.store_stats();
    let buffers = context.server.front_end.limits.buffer_bytes();
    let figures = [
        ("total.allocated", caskade_base::machine::memory().own),
        ("clients.normal", buffers),
        ("keys.count", store.live_keys),
        ("keys.bytes-per-key", INDEX_BYTES.unsigned_abs()),
        ("dataset.bytes", store.live_bytes),
    ];
    context.to.map(figures.len());
    for (name, figure) in figures {
        context.to.name(name);
        context.to.integer(i64::try_from(figure).unwrap_or(i64::MAX));
    }
    Ok(Reply::Written)
}

pub(super) fn doctor(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let text = format!(
        "This node uses {} bytes of memory. Values are on disk; memory holds about {INDEX_BYTES} bytes a \
         key, client buffers, and commands in flight.\n",
        caskade_base::machine::memory().own
    );
    context.to.text(&text);
    Ok(Reply::Written)
}

/// `MEMORY MALLOC-STATS`: the reply of Redis with any other allocator than jemalloc.
pub(super) fn malloc_stats(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.to.text("Stats not supported for the current allocator");
    Ok(Reply::Written)
}

/// `MEMORY PURGE`: has no effect, as in Redis with any other allocator than jemalloc.
pub(super) fn purge(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.ok()
}

/// `TIME`: the cluster's Unix time, as seconds and microseconds within the second. Expiries that clients
/// derive from it (EXPIREAT, PXAT) are compared with the same clock on every node. Each reply is later than
/// the one before, unless most wall clocks were set back.
pub(super) fn time(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let now_us = match context.within {
        Some(Within::Script(workspace)) => workspace.lock().show_time_us(),
        _ => context.server.driver.show_time_us(),
    };
    let unix_ms = context.server.plane.correction().to_unix_ms(now_us / 1000);
    context.to.array(2);
    context.to.bulk((unix_ms / 1000).to_string().as_bytes());
    context.to.bulk((now_us % 1_000_000).to_string().as_bytes());
    Ok(Reply::Written)
}

/// `LASTSAVE`: now, in seconds since 1970. Every acknowledged write is in the log.
pub(super) fn last_save(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.to.integer(i64::try_from(caskade_base::clock::wall_ms() / 1000).unwrap_or(i64::MAX));
    Ok(Reply::Written)
}

/// `MODULE LIST`: none.
pub(super) fn modules(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.to.array(0);
    Ok(Reply::Written)
}

/// `LOLWUT`: the version, for which tools look, under a small picture.
pub(super) fn lolwut(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.to.text(&format!(
        "   ____\n  (____)\n  |o  o|   a cask of keys\n  (____)\nCaskade ver. {}, \
         compatible with Redis ver. {REDIS_VERSION}\n",
        env!("CARGO_PKG_VERSION")
    ));
    Ok(Reply::Written)
}

/// `DEBUG SLEEP seconds`, if the settings allow it: only this connection waits.
pub(super) fn debug(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if !context.server.front_end.limits.debug_commands {
        return Err(
            "ERR DEBUG command not allowed. Start the node with debug_commands = true to allow it.".into()
        );
    }
    #[cfg(all(feature = "mutations", debug_assertions))]
    if args.len() == 4 && args.get(1).eq_ignore_ascii_case(b"end-part") {
        let (name, how) = (String::from_utf8_lossy(args.get(2)), args.get(3));
        return match context.server.node.end_part(&name, how.eq_ignore_ascii_case(b"panic")) {
            true => context.ok(),
            false => Err("ERR a node has no such part".into()),
        };
    }
    #[cfg(all(feature = "mutations", debug_assertions))]
    if args.get(1).eq_ignore_ascii_case(b"allocations") {
        context.to.array(4);
        caskade_base::pool::audit::take_peaks()
            .into_iter()
            .flatten()
            .for_each(|bytes| context.to.integer(bytes));
        return Ok(Reply::Written);
    }
    #[cfg(all(feature = "mutations", debug_assertions))]
    assert!(!args.get(1).eq_ignore_ascii_case(b"panic"), "a test asked for it");
    if args.len() != 3 || !args.get(1).eq_ignore_ascii_case(b"sleep") {
        return Err(unknown_subcommand(args));
    }
    let seconds = std::str::from_utf8(args.get(2)).ok().and_then(|text| text.parse::<f64>().ok());
    let seconds = seconds.filter(|seconds| (0.0..=SLEEP_MAX_S).contains(seconds));
    let seconds = seconds.ok_or("ERR value is not a valid float, or not from 0 to 600")?;
    let nap = async move {
        tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
        Ok(())
    };
    later(context, nap, |(), to| to.ok())
}
