//! `CLIENT`: information about connections, and commands that end, pause or configure them.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::databases::Pause;
use futures::FutureExt as _;
use futures::future::OptionFuture;

use super::bodies::encoded;
use super::context::{Context, GoOn, Handled, Reply, later};
use super::errors::{syntax_error, timeout, wrong_subcommand};
use super::selection::{self, Effect};
use super::{other_nodes, pausing};
use crate::resp::client::Replies;
use crate::resp::encoder::Encoder;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;

/// Length of a client's name, and of the name and the version of its library.
// docs/limits.md#connections: Length of a client's name, and of its library's name and version | error
const NAME_BYTES_MAX: usize = 1024;

/// The libraries whose CLIENT LIST shows only the node that they ask, because they ask each node.
const TOOLS: [&str; 2] = ["caskctl", "casktop"];

pub(super) fn id(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.to.integer(i64::try_from(context.client.id).unwrap_or(i64::MAX));
    Ok(Reply::Written)
}

pub(super) fn getname(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    match context.client.name.is_empty() {
        true => context.to.null(),
        false => context.to.bulk(context.client.name.as_bytes()),
    }
    Ok(Reply::Written)
}

pub(super) fn setname(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    context.client.name = printable(args.get(2), "Client names")?;
    context.ok()
}

pub(super) fn setinfo(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let option = args.get(2);
    if option.eq_ignore_ascii_case(b"lib-name") {
        context.client.library = printable(args.get(3), "lib-name")?;
    } else if option.eq_ignore_ascii_case(b"lib-ver") {
        context.client.library_version = printable(args.get(3), "lib-ver")?;
    } else {
        return Err(format!("ERR Unrecognized option '{}'", String::from_utf8_lossy(option)).into());
    }
    context.ok()
}

/// Returns `text` if it consists of printable characters without blanks, so that it fits a line of CLIENT
/// LIST, and has at most [`NAME_BYTES_MAX`].
pub(super) fn printable(text: &[u8], what: &str) -> Result<String, Refusal> {
    if text.len() > NAME_BYTES_MAX {
        return Err(format!("ERR {what} cannot be longer than {NAME_BYTES_MAX} bytes.").into());
    }
    match text.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        true => Ok(String::from_utf8_lossy(text).into_owned()),
        false => Err(format!("ERR {what} cannot contain spaces, newlines or special characters.").into()),
    }
}

/// Returns the line of this connection for CLIENT LIST and ACL LOG.
pub(super) fn describe(context: &Context<'_>) -> String {
    context.client.show();
    context.client.registered.line()
}

pub(super) fn info(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let line = format!("{}\n", describe(context));
    context.to.text(&line);
    Ok(Reply::Written)
}

/// `CLIENT LIST [TYPE type | ID id ...]`
pub(super) fn list(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    context.client.show();
    let (server, own) = (Arc::clone(context.server), selection::lines(context.server, args)?);
    let of_others = !server.redirects() && !TOOLS.contains(&context.client.library.as_str());
    let words = of_others.then(|| words_of(args));
    let text = async move {
        let others = OptionFuture::from(words.map(|words| other_nodes::clients(&server, words))).await;
        Ok(own.into_iter().chain(others.unwrap_or_default()).map(|line| line + "\n").collect::<String>())
    };
    later(context, text, |text, to| to.text(&text))
}

fn words_of(args: Args<'_>) -> Vec<Bytes> {
    (0..args.len()).map(|index| args.bytes(index)).collect()
}

/// `CLIENT KILL address`, or `CLIENT KILL option value ...`
pub(super) fn kill(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (effect, by_address) = (selection::kill(context.server, args, context.client.id)?, args.len() == 3);
    with_other_nodes(context, args, effect, move |count, to| match count {
        0 if by_address => Err("ERR No such client".into()),
        _ => {
            if by_address {
                to.ok()
            } else {
                to.integer(count)
            };
            Ok(())
        }
    })
}

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`
pub(super) fn unblock(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    with_other_nodes(context, args, selection::unblock(context.server, args)?, |count, to| {
        to.integer(count);
        Ok(())
    })
}

/// Runs a command on the other nodes that it concerns. `write` gets the number of all selected clients.
fn with_other_nodes(
    context: &mut Context<'_>,
    args: Args<'_>,
    own: Effect,
    write: impl FnOnce(i64, &mut Encoder<'_>) -> Result<(), Refusal> + Send + 'static,
) -> Handled {
    // If the client kills its own connection, the reply is still written before it closes.
    let end = if own.has_sender { Reply::Close } else { Reply::Written };
    if !own.concerns_others || context.server.redirects() {
        return write(own.count, &mut context.to).map(|()| end);
    }
    let (server, words, protocol) = (Arc::clone(context.server), words_of(args), context.to.protocol);
    let counted = async move { Ok(own.count + other_nodes::select(&server, words, own.names_one).await?) };
    if context.within.is_some() {
        let reply =
            counted.map(move |count: Result<_, Refusal>| encoded(protocol, |to, _| write(count?, to)));
        return Ok(Reply::Later(Box::pin(reply)));
    }
    let has_sender = own.has_sender;
    Ok(Reply::Then(Box::pin(counted.map(move |count| -> Box<GoOn> {
        Box::new(move |context| {
            write(count?, &mut context.to).map(|()| if has_sender { Reply::Close } else { Reply::Written })
        })
    }))))
}

pub(super) fn pause(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let all = match args.len() {
        3 => true,
        4 if args.get(3).eq_ignore_ascii_case(b"all") => true,
        4 if args.get(3).eq_ignore_ascii_case(b"write") => false,
        4 => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL".into()),
        _ => return Err(wrong_subcommand(args)),
    };
    let time = timeout(args.get(2))?;
    let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let pause = Pause { until_ms: context.server.plane.cluster_ms().saturating_add(time_ms), all };
    let paused = pausing::begin(Arc::clone(context.server), pause, context.within.is_some());
    later(context, paused, |(), to| to.ok())
}

pub(super) fn unpause(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    later(context, pausing::end(Arc::clone(context.server)), |(), to| to.ok())
}

fn switch(args: Args<'_>) -> Result<bool, Refusal> {
    match args.get(2).to_ascii_lowercase().as_slice() {
        b"on" => Ok(true),
        b"off" => Ok(false),
        _ => Err(syntax_error()),
    }
}

pub(super) fn no_evict(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let on = switch(args)?;
    context.client.registered.show(|shown| shown.no_evict = on);
    context.ok()
}

pub(super) fn no_touch(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let on = switch(args)?;
    context.client.no_touch = on;
    context.client.registered.show(|shown| shown.no_touch = on);
    context.ok()
}

/// `CLIENT REPLY`: has no reply of its own unless it switches replies on.
pub(super) fn reply(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let replies = &mut context.client.replies;
    match args.get(2).to_ascii_lowercase().as_slice() {
        b"on" => {
            *replies = Replies::On;
            return context.ok();
        }
        b"off" => *replies = Replies::Off,
        b"skip" if *replies != Replies::Off => *replies = Replies::SkipNext,
        b"skip" => {}
        _ => return Err(syntax_error()),
    }
    Ok(Reply::Written)
}
