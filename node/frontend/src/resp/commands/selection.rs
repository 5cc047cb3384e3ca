//! The clients of this node that CLIENT LIST, CLIENT KILL and CLIENT UNBLOCK select, for a client of any
//! node.

use caskade_base::host::instant;

use super::errors::{integer, syntax_error, wrong_subcommand};
use crate::access::Access;
use crate::clients::Registered;
use crate::clients::blocked::Unblock;
use crate::resp::parser::Args;
use crate::resp::reply::Refusal;
use crate::resp::state::ServerState;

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

/// The effect of CLIENT KILL or CLIENT UNBLOCK on this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Effect {
    /// Number of the selected clients.
    pub(super) count: i64,
    /// Whether the sender is among them.
    pub(super) has_sender: bool,
    /// Whether the command names one connection.
    pub(super) names_one: bool,
    /// Whether it names a connection or a user that other nodes may have.
    pub(super) concerns_others: bool,
}

/// Returns the lines of `CLIENT LIST [TYPE type | ID id ...]`.
pub(super) fn lines(server: &ServerState, args: Args<'_>) -> Result<Vec<String>, Refusal> {
    let (option, mut clients) = (args.get(2), server.clients.all());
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
    Ok(clients.iter().map(|client| client.line()).collect())
}

/// Runs `CLIENT KILL`, but leaves its sender to the caller.
pub(super) fn kill(server: &ServerState, args: Args<'_>, sender: u64) -> Result<Effect, Refusal> {
    let filter = match args.len() {
        3 => Filter { addr: Some(String::from_utf8_lossy(args.get(2)).into_owned()), ..Filter::default() },
        _ => Filter::read(server.access(), args)?,
    };
    let mut clients = server.clients.all();
    let names_one = filter.id.is_some() || filter.addr.is_some();
    let is_here = |it: &Registered| {
        filter.id == i64::try_from(it.id).ok() || filter.addr.as_ref() == Some(&it.peer.to_string())
    };
    // An operator's script that closes all clients of a type, or of an age, means those of one node.
    let concerns_others =
        if names_one { !clients.iter().any(|it| is_here(it)) } else { filter.user.is_some() };
    clients.retain(|client| filter.fits(client, sender));
    clients.iter().filter(|client| client.id != sender).for_each(|client| client.end());
    let has_sender = clients.iter().any(|client| client.id == sender);
    Ok(Effect { count: clients.len() as i64, has_sender, names_one, concerns_others })
}

/// Runs `CLIENT UNBLOCK id [TIMEOUT | ERROR]`.
pub(super) fn unblock(server: &ServerState, args: Args<'_>) -> Result<Effect, Refusal> {
    let reason = args.get(3);
    let known = |name: &str| reason.eq_ignore_ascii_case(name.as_bytes());
    if args.len() == 4 && !known("timeout") && !known("error") {
        return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into());
    }
    if args.len() > 4 {
        return Err(wrong_subcommand(args));
    }
    let id = u64::try_from(integer(args.get(2))?).unwrap_or(0);
    let client = server.clients.all().into_iter().find(|client| client.id == id);
    let concerns_others = client.is_none();
    let blocked = client.and_then(|client| client.blocked()).filter(|blocked| blocked.reason().is_none());
    blocked.iter().for_each(|it| it.unblock(if known("error") { Unblock::Error } else { Unblock::TimeOut }));
    Ok(Effect { count: blocked.is_some().into(), has_sender: false, names_one: true, concerns_others })
}
