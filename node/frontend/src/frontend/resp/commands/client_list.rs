//! `CLIENT`: information about connections, and commands that end, pause or configure them.

use std::sync::Arc;

use super::context::{Context, Handled, Reply, later};
use super::errors::{integer, syntax_error, timeout, wrong_subcommand};
use super::other_nodes;
use crate::access::Access;
use crate::frontend::blocked::Unblock;
use crate::frontend::clients::Registered;
use crate::frontend::resp::client::Replies;
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::Refusal;
use crate::host::instant;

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
/// LIST.
pub(super) fn printable(text: &[u8], what: &str) -> Result<String, Refusal> {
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

/// A type of clients. No client is a `master`, `slave` or `replica`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientType {
    Normal,
    /// The client has subscriptions.
    PubSub,
    Replica,
}

impl ClientType {
    /// Reads the name of a type.
    ///
    /// # Errors
    /// Redis has no client type of this name.
    fn read(name: &[u8]) -> Result<Self, Refusal> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(Self::Normal),
            b"pubsub" => Ok(Self::PubSub),
            b"master" | b"slave" | b"replica" => Ok(Self::Replica),
            _ => Err(format!("ERR Unknown client type '{}'", String::from_utf8_lossy(name)).into()),
        }
    }

    fn of(client: &Registered) -> Self {
        let shown = client.shown();
        if shown.channels + shown.patterns + shown.shards > 0 { Self::PubSub } else { Self::Normal }
    }
}

pub(super) fn list(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let option = args.get(2);
    let (mut clients, of_others) =
        (context.server.clients.all(), args.len() == 2 && !context.server.keyspace.redirects());
    if args.len() == 4 && option.eq_ignore_ascii_case(b"type") {
        let wanted = ClientType::read(args.get(3))?;
        clients.retain(|client| ClientType::of(client) == wanted);
    } else if args.len() > 3 && option.eq_ignore_ascii_case(b"id") {
        let ids: Result<Vec<i64>, Refusal> =
            args.from(3).map(|id| integer(id).map_err(|_| "ERR Invalid client ID".into())).collect();
        let ids = ids?;
        clients.retain(|client| i64::try_from(client.id).is_ok_and(|id| ids.contains(&id)));
    } else if args.len() != 2 {
        return Err(syntax_error());
    }
    context.client.show();
    let (server, own) =
        (Arc::clone(context.server), Vec::from_iter(clients.iter().map(|client| client.line())));
    let text = async move {
        let others = if of_others { other_nodes::named_clients(&server).await } else { Vec::new() };
        Ok(own.into_iter().chain(others).map(|line| line + "\n").collect::<String>())
    };
    later(context, text, |text, to| to.text(&text))
}

/// Filter of the clients that CLIENT KILL ends.
#[derive(Default)]
struct Filter {
    id: Option<i64>,
    client_type: Option<ClientType>,
    addr: Option<String>,
    laddr: Option<String>,
    user: Option<String>,
    /// Least age of the connection.
    age_s: Option<u64>,
    skip_me: bool,
}

impl Filter {
    /// Reads the filter from the arguments.
    ///
    /// # Errors
    /// Redis's error for a wrong argument, or for a user that `access` does not have.
    fn read(access: &Access, args: Args<'_>) -> Result<Self, Refusal> {
        let mut filter = Self { skip_me: true, ..Self::default() };
        let text = |index: usize| String::from_utf8_lossy(args.get(index)).into_owned();
        for index in (2..args.len()).step_by(2) {
            let value = args.get(index + 1);
            let is =
                |name: &str| index + 1 < args.len() && args.get(index).eq_ignore_ascii_case(name.as_bytes());
            if is("id") {
                let id = integer(value).ok().filter(|id| *id >= 1);
                filter.id = Some(id.ok_or("ERR client-id should be greater than 0")?);
            } else if is("maxage") {
                let age_s = integer(value).map_err(|_| "ERR maxage is not an integer or out of range")?;
                let age_s = u64::try_from(age_s).ok().filter(|age_s| *age_s > 0);
                filter.age_s = Some(age_s.ok_or("ERR maxage should be greater than 0")?);
            } else if is("type") {
                filter.client_type = Some(ClientType::read(value)?);
            } else if is("addr") {
                filter.addr = Some(text(index + 1));
            } else if is("laddr") {
                filter.laddr = Some(text(index + 1));
            } else if is("user") {
                let user = text(index + 1);
                if access.user(value).is_none() {
                    return Err(format!("ERR No such user '{user}'").into());
                }
                filter.user = Some(user);
            } else if is("skipme") && value.eq_ignore_ascii_case(b"yes") {
                filter.skip_me = true;
            } else if is("skipme") && value.eq_ignore_ascii_case(b"no") {
                filter.skip_me = false;
            } else {
                return Err(syntax_error());
            }
        }
        Ok(filter)
    }

    fn fits(&self, client: &Registered, me: u64) -> bool {
        self.id.is_none_or(|id| u64::try_from(id) == Ok(client.id))
            && self.client_type.is_none_or(|wanted| wanted == ClientType::of(client))
            && self.addr.as_ref().is_none_or(|addr| *addr == client.peer.to_string())
            && self.laddr.as_ref().is_none_or(|addr| *addr == client.local)
            && self.user.as_ref().is_none_or(|user| *user == client.shown().user)
            && self.age_s.is_none_or(|age_s| (instant() - client.since).as_secs() >= age_s)
            && !(self.skip_me && client.id == me)
    }
}

pub(super) fn kill(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let me = context.client.id;
    let by_address = args.len() == 3;
    let filter = match by_address {
        true => Filter { addr: Some(String::from_utf8_lossy(args.get(2)).into_owned()), ..Filter::default() },
        false => Filter::read(context.server.access(), args)?,
    };
    let clients = context.server.clients.all();
    let clients: Vec<&Arc<Registered>> = clients.iter().filter(|client| filter.fits(client, me)).collect();
    if by_address && clients.is_empty() {
        return Err("ERR No such client".into());
    }
    for client in clients.iter().filter(|client| client.id != me) {
        client.end();
    }
    match by_address {
        true => context.to.ok(),
        false => context.to.integer(clients.len() as i64),
    }
    // If the client kills its own connection, the reply is still written before it closes.
    Ok(if clients.iter().any(|client| client.id == me) { Reply::Close } else { Reply::Written })
}

pub(super) fn pause(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let all = match args.len() {
        3 => true,
        4 if args.get(3).eq_ignore_ascii_case(b"all") => true,
        4 if args.get(3).eq_ignore_ascii_case(b"write") => false,
        4 => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL".into()),
        _ => return Err(wrong_subcommand(args)),
    };
    context.server.clients.pause(timeout(args.get(2))?, all);
    let server = Arc::clone(context.server);
    // Only loaded libraries tell which functions may run meanwhile. Without them all wait.
    let loaded = async move {
        drop(server.libraries.present(&server).await);
        Ok(())
    };
    later(context, loaded, |(), to| to.ok())
}

pub(super) fn unpause(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.server.clients.unpause();
    context.ok()
}

/// `CLIENT UNBLOCK id [TIMEOUT | ERROR]`
pub(super) fn unblock(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let reason = args.get(3);
    let known = |name: &str| reason.eq_ignore_ascii_case(name.as_bytes());
    if args.len() == 4 && !known("timeout") && !known("error") {
        return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into());
    }
    if args.len() > 4 {
        return Err(wrong_subcommand(args));
    }
    let id = u64::try_from(integer(args.get(2))?).unwrap_or(0);
    let client = context.server.clients.all().into_iter().find(|client| client.id == id);
    let blocked = client.and_then(|client| client.blocked()).filter(|blocked| blocked.reason().is_none());
    blocked.iter().for_each(|it| it.unblock(if known("error") { Unblock::Error } else { Unblock::TimeOut }));
    context.to.integer(blocked.is_some().into());
    Ok(Reply::Written)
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
