//! `SLOWLOG` and `LATENCY`: slow commands.

use bytes::Bytes;
use caskade_commands::spec::flags;

use super::command::Command;
use super::context::{Context, Handled, Reply};
use super::errors::{integer, wrong_subcommand};
use super::monitor::is_secret;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;

/// Entries of SLOWLOG GET without a count.
const SLOWLOG_COUNT: usize = 10;
/// The only latency event.
const EVENT: &[u8] = b"command";

/// Returns the first key of a command that is about to start; for EXEC, that of its transaction.
#[inline]
pub(in crate::resp) fn key_for_slowlog(
    context: &Context<'_>,
    command: &Command,
    args: Args<'_>,
) -> Option<Bytes> {
    let first_key = |command: &Command, args: Args<'_>| {
        let place = command.keys.of(args).next()?;
        // No other command has both keys and a password.
        let is_hidden = command.name == "migrate" && is_secret(context.table, command, args, place);
        (!is_hidden).then(|| args.bytes(place))
    };
    match &context.client.queue {
        Some(queue) if command.has(flags::EXECUTES) => {
            queue.commands.iter().find_map(|(command, args)| first_key(command, args.as_args()))
        }
        _ => first_key(command, args),
    }
}

pub(super) fn slowlog_get(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let wrong = || Refusal::from("ERR count should be greater than or equal to -1");
    let count = match args.len() {
        2 => SLOWLOG_COUNT,
        3 => match integer(args.get(2)).map_err(|_| wrong())? {
            -1 => usize::MAX,
            count => usize::try_from(count).map_err(|_| wrong())?,
        },
        _ => return Err(wrong_subcommand(args)),
    };
    let entries = context.server.slowlog.newest_with_keys(count);
    let to = &mut context.to;
    to.array(entries.len());
    for (entry, key) in entries {
        to.array(6);
        [entry.id, entry.at_s, entry.took_us]
            .iter()
            .for_each(|number| to.integer(i64::try_from(*number).unwrap_or(i64::MAX)));
        let others = entry.arguments.saturating_sub(key.is_some().into());
        let others = (others > 0).then(|| format!("... ({others} more arguments)"));
        to.array(1 + key.iter().chain(&others).count());
        to.bulk(entry.command.as_bytes());
        key.iter().chain(&others).for_each(|word| to.bulk(word.as_bytes()));
        to.bulk(entry.peer.as_bytes());
        to.bulk(entry.client.as_bytes());
    }
    Ok(Reply::Written)
}

pub(super) fn slowlog_len(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.to.integer(context.server.slowlog.len() as i64);
    Ok(Reply::Written)
}

pub(super) fn slowlog_reset(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.server.slowlog.clear();
    context.ok()
}

/// Writes the event, the second of its newest sample, the longest time of that second, and the longest time
/// of all.
pub(super) fn latest(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let (samples, longest) = (context.server.slowlog.samples(), context.server.slowlog.longest_ms());
    let to = &mut context.to;
    to.array(usize::from(!samples.is_empty()));
    if let Some((second, took_ms)) = samples.last() {
        to.array(4);
        to.bulk(EVENT);
        [*second, *took_ms, longest]
            .iter()
            .for_each(|number| to.integer(i64::try_from(*number).unwrap_or(i64::MAX)));
    }
    Ok(Reply::Written)
}

/// `LATENCY HISTOGRAM [command ...]`: for each command the number of its calls by time, cumulative. The name
/// of a command includes its subcommands.
pub(super) fn histogram(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let asked: Vec<String> =
        args.from(2).map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()).collect();
    let is_asked = |name: &str| {
        let command = name.split_once('|').map_or(name, |(command, _)| command);
        asked.is_empty() || asked.iter().any(|asked| asked == name || asked == command)
    };
    let mut calls = context.server.front_end.stats.calls();
    calls.retain(|(name, calls)| calls.begun > 0 && is_asked(name));
    let to = &mut context.to;
    to.map(calls.len());
    for (name, calls) in &calls {
        to.name(name);
        to.map(2);
        to.name("calls");
        to.integer(i64::try_from(calls.begun).unwrap_or(i64::MAX));
        to.name("histogram_usec");
        to.map(calls.cumulative().count());
        let figures = calls.cumulative().flat_map(|(micros, calls)| [micros, calls]);
        figures.for_each(|figure| to.integer(i64::try_from(figure).unwrap_or(i64::MAX)));
    }
    Ok(Reply::Written)
}

pub(super) fn history(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let samples = match args.get(2) == EVENT {
        true => context.server.slowlog.samples(),
        false => Vec::new(),
    };
    context.to.array(samples.len());
    for (second, took_ms) in samples {
        context.to.array(2);
        [second, took_ms]
            .iter()
            .for_each(|number| context.to.integer(i64::try_from(*number).unwrap_or(i64::MAX)));
    }
    Ok(Reply::Written)
}

pub(super) fn reset(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let asked = args.len() == 2 || args.from(2).any(|event| event == EVENT);
    context.to.integer(i64::from(asked && context.server.slowlog.clear_samples()));
    Ok(Reply::Written)
}

pub(super) fn doctor(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let (log, now) = (&context.server.slowlog, context.server.front_end.stats.snapshot());
    let seconds = log.samples().len();
    let text = format!(
        "Latency of the last one to two seconds: median {} us, 99th percentile {} us. {seconds} seconds had \
         a command over latency-monitor-threshold; the longest took {} ms. SLOWLOG GET lists the slow \
         commands; `caskctl tasks` lists the background work.\n",
        now.latency_p50_us,
        now.latency_p99_us,
        log.longest_ms(),
    );
    context.to.text(&text);
    Ok(Reply::Written)
}
