//! Authentication and permissions of memcached clients, with the users and rules of all front ends.
//!
//! If the default user needs a password, the first command must be a `set` of any key. Its value is
//! `username password`, as in memcached's own authentication for the text protocol. The binary protocol has
//! SASL. Until then every other command is rejected. The gate checks each later request as the Redis command
//! with the same effect.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use caskade_kv::{Action, Operation};

use super::form::{Code, Form};
use super::reply::Shape;
use super::request::{Mode, Request, counts_until, refuse};
use super::stats;
use crate::access::{Access, Asked, KeyAccess, Login, LoginError, Session};
use crate::connection::shared_state::Need;

/// Session of a connection, and the checks on its requests.
pub(super) struct Gate {
    access: Arc<Access>,
    session: Session,
    peer: SocketAddr,
}

impl Gate {
    pub(super) fn new(access: &Arc<Access>, peer: SocketAddr) -> Self {
        Self { access: Arc::clone(access), session: access.session(), peer }
    }

    /// Returns the address of the client.
    pub(super) fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Returns whether the session has ended, for instance because its user was deleted: the connection must
    /// close.
    pub(super) fn has_ended(&self) -> bool {
        self.session.has_ended()
    }

    /// Returns whether the client has logged in or does not need to.
    pub(super) fn is_admitted(&self) -> bool {
        self.access.is_admitted(&self.session)
    }

    /// Returns the dependence of a request on the shared state. `reads_stale`: all clients get stale reads.
    pub(super) fn need(&self, request: &Request, reads_stale: bool) -> Need {
        match request {
            Request::LogIn { .. } => Need::Attempt,
            Request::One(..) if !self.is_admitted() => Need::Attempt,
            _ if !self.is_admitted() => Need::Nothing,
            Request::Fetch(fetch) if reads_stale && fetch.touch.is_none() => Need::UnlessIsolated,
            Request::One(operation, _) if reads_stale && !operation.action.writes() => Need::UnlessIsolated,
            Request::Fetch(_) | Request::One(..) | Request::Flush { .. } | Request::List(_) => Need::Present,
            _ => Need::Nothing,
        }
    }

    /// Returns the request if it is allowed, else the request that replies with the refusal.
    pub(super) fn pass(&self, request: Request, form: Form) -> Request {
        if self.access.is_free(&self.session) {
            return request;
        }
        if !self.is_admitted() {
            return log_in(request, form);
        }
        let checked = match &request {
            Request::Say(_) | Request::Refuse(_) | Request::Close(_) | Request::Http => Ok(()),
            Request::LogIn { .. } => Ok(()),
            Request::Fetch(fetch) => {
                let command = if fetch.touch.is_some() { "getex" } else { "get" };
                self.check(command, fetch.keys.iter())
            }
            Request::One(operation, _) => {
                let key = std::iter::once(&operation.key[..]);
                let checked = self.check(command(&operation.action), key.clone());
                checked.and_then(|()| {
                    if counts_until(&operation.action) { self.check("expire", key) } else { Ok(()) }
                })
            }
            Request::Flush { .. } => self.check("flushall", std::iter::empty()),
            Request::List(_) => self.check("keys", std::iter::empty()),
            Request::Stats(name) if name == stats::RESET => {
                self.check("config|resetstat", std::iter::empty())
            }
            Request::Stats(_) => self.check("info", std::iter::empty()),
        };
        checked.map_or_else(
            |why| Request::Refuse(form.error(Code::Denied, format!("CLIENT_ERROR {why}"))),
            |()| request,
        )
    }

    fn check<'k>(
        &self,
        command: &'static str,
        keys: impl Iterator<Item = &'k [u8]> + Clone,
    ) -> Result<(), String> {
        let (name, subcommand) = command.split_once('|').unwrap_or((command, ""));
        let asked = Asked::new(name, subcommand.as_bytes());
        // No memcached command that maps to `set` returns the former value.
        let access = if command == "set" { KeyAccess::Write } else { asked.key_access(0) };
        let keys = keys.map(|key| (key, access));
        let client = || format!("addr={} memcached", self.peer);
        self.access.check(&self.session, &asked, keys, client).map_err(|denied| denied.to_string())
    }

    /// Authenticates the client.
    ///
    /// # Errors
    /// The client is not authenticated; the session stays as it was.
    pub(super) async fn log_in(&mut self, user: Vec<u8>, password: Vec<u8>) -> Result<(), LoginError> {
        let login = Login {
            user,
            password,
            peer: self.peer.ip(),
            command: "set",
            client: format!("addr={} memcached", self.peer),
        };
        self.session = self.access.authenticate(login).await?;
        Ok(())
    }
}

/// Turns a request of a client that has not logged in into its log-in, or into a refusal.
fn log_in(request: Request, form: Form) -> Request {
    match request {
        Request::One(
            Operation { action: Action::Set { value, .. }, .. },
            Shape::Stored { mode: Mode::Set, cas: false, noreply },
        ) => {
            let mut parts = value.splitn(2, |byte| *byte == b' ');
            let user = parts.next().unwrap_or_default().to_vec();
            let password = parts.next().unwrap_or_default().trim_ascii_end().to_vec();
            Request::LogIn { user, password, noreply }
        }
        Request::LogIn { .. } | Request::Close(_) | Request::Http | Request::Refuse(_) => request,
        // Clients ask for the version and for the mechanisms of SASL first.
        Request::Say(_) if form != Form::Text => request,
        _ => match form {
            Form::Text => refuse("CLIENT_ERROR unauthenticated"),
            Form::Binary(head) => Request::Close(head.error(Code::Denied)),
        },
    }
}

/// Returns the Redis command with the effect of `action`, for the rules.
fn command(action: &Action) -> &'static str {
    match action {
        Action::IfVersion(_, action) => command(action),
        Action::Read | Action::Inspect => "get",
        Action::Fetch(_) if !action.writes() => "get",
        Action::ReadUntil(_) | Action::Fetch(_) => "getex",
        Action::Extend { .. } => "append",
        Action::Count { down: false, .. } | Action::CountUntil { down: false, .. } => "incrby",
        Action::Count { down: true, .. } | Action::CountUntil { down: true, .. } => "decrby",
        Action::Delete | Action::Invalidate(_) => "del",
        Action::Expire(..) => "expire",
        _ => "set",
    }
}

/// Returns the reply to a failed log-in.
pub(super) fn refusal(error: &LoginError, form: Form) -> Bytes {
    match (error, form) {
        (LoginError::Wrong, Form::Text) => Bytes::from_static(b"CLIENT_ERROR authentication failure"),
        (LoginError::Wrong, Form::Binary(head)) => head.error(Code::Denied),
        (other, _) => form.error(Code::Denied, format!("CLIENT_ERROR {other}")),
    }
}
