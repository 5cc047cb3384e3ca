//! The connection of the shell: it returns every reply as the node sent it, also those to no request.

use std::collections::VecDeque;
use std::io::{self, Read};

use caskade_client::stream::{self, Stream};
use futures::FutureExt as _;
use redis::{Cmd, Parser, RedisError, Value};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::reply::error_of;
use crate::client::{ANSWER_TIMEOUT, Addr, CONNECT_TIMEOUT, ClientError, not_greeted, not_let_in};

/// Bytes that are read at once.
const READ_BYTES: usize = 64 << 10;
/// Maximum number of messages that wait to be printed; older ones are dropped.
const MESSAGES_MAX: usize = 1024;

/// A connection to one node.
pub(super) struct Link {
    pub(super) addr: Addr,
    /// Messages of RESP3 that arrived between replies, such as those of CLIENT TRACKING.
    pub(super) messages: VecDeque<Value>,
    /// Whether the database could not be selected yet, because the user has not logged in.
    pub(super) lacks_database: bool,
    stream: Box<dyn Stream>,
    parser: Parser,
    received: Received,
}

/// Bytes that the parser has not taken yet. It keeps its state when they run out.
#[derive(Default)]
struct Received(VecDeque<u8>);

impl Read for Received {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.0.is_empty() { Err(io::ErrorKind::WouldBlock.into()) } else { self.0.read(into) }
    }
}

impl Link {
    /// Connects to exactly one node, logs in, and selects the database. The node has answered then.
    pub(super) async fn connect(addr: Addr) -> Result<Self, ClientError> {
        let mut link = Self::log_in(addr.clone()).await?;
        let Some(select) = addr.login().selection() else { return Ok(link) };
        let reply = link.ask(&select).await.map_err(|it| not_greeted(&addr, &it.cause()))?;
        match reply.extract_error() {
            Ok(_) => Ok(link),
            Err(error) if error.code() == Some("NOAUTH") => Ok(Self { lacks_database: true, ..link }),
            Err(error) => Err(ClientError::of(&addr, &error)),
        }
    }

    async fn log_in(addr: Addr) -> Result<Self, ClientError> {
        let opened = timeout(CONNECT_TIMEOUT, stream::open(addr.address(), addr.login())).await;
        let stream = opened.map_err(io::Error::from).flatten().map_err(|it| not_let_in(&addr, &it.into()))?;
        let (messages, parser, received) = Default::default();
        let mut link = Self { addr: addr.clone(), messages, lacks_database: false, stream, parser, received };
        let login = addr.login();
        let greeting = match login.password() {
            Some(password) => redis::cmd("AUTH").arg(login.user().as_slice()).arg(password).to_owned(),
            None => redis::cmd("PING"),
        };
        let reply = timeout(CONNECT_TIMEOUT, link.ask(&greeting)).await;
        let reply = reply.map_err(|late| not_let_in(&addr, &io::Error::from(late).into()))?;
        let reply = reply.map_err(|it| not_greeted(&addr, &it.cause()))?;
        // Without a password, the user can still type AUTH.
        let may_log_in = |error: String| error.starts_with("NOAUTH") || error.starts_with("NOPERM");
        if login.password().is_none() && error_of(&reply).is_some_and(may_log_in) {
            return Ok(link);
        }
        match reply.extract_error() {
            Ok(_) => Ok(link),
            Err(error) if error.code().is_some() => Err(refusal(&addr, &error)),
            Err(error) => Err(not_let_in(&addr, &error)),
        }
    }

    /// Sends a command and returns its reply, which may be an error. After a failure, or if the call is
    /// cancelled, the link is useless.
    pub(super) async fn ask(&mut self, command: &Cmd) -> Result<Value, ClientError> {
        let asking = async {
            self.stream.write_all(&command.get_packed_command()).await.map_err(|it| self.lost(&it))?;
            self.stream.flush().await.map_err(|it| self.lost(&it))?;
            loop {
                match self.receive().await? {
                    Value::Push { kind, data } if !kind.to_string().ends_with("subscribe") => {
                        self.keep(Value::Push { kind, data });
                    }
                    reply => return Ok(reply),
                }
            }
        };
        let late = format!("no answer within {} s", ANSWER_TIMEOUT.as_secs());
        timeout(ANSWER_TIMEOUT, asking).await.unwrap_or_else(|_| Err(self.lost(&late)))
    }

    /// Waits for the next reply or message, without a time limit. Cancelling the call loses nothing.
    pub(super) async fn receive(&mut self) -> Result<Value, ClientError> {
        loop {
            match self.parser.parse_value(&mut self.received) {
                Ok(reply) => return Ok(reply),
                Err(error) if error.is_io_error() => {}
                Err(error) => {
                    return Err(ClientError::Unreadable {
                        addr: self.addr.clone(),
                        cause: error.to_string(),
                    });
                }
            }
            let mut bytes = Vec::with_capacity(READ_BYTES);
            if self.stream.read_buf(&mut bytes).await.map_err(|it| self.lost(&it))? == 0 {
                return Err(self.lost(&"the connection was closed"));
            }
            self.received.0.extend(bytes);
        }
    }

    /// Checks, without waiting, that the node has not closed the connection since the last reply.
    pub(super) fn check(&mut self) -> Result<(), ClientError> {
        for _ in 0..MESSAGES_MAX {
            let Some(message) = self.receive().now_or_never() else { break };
            self.keep(message?);
        }
        Ok(())
    }

    fn keep(&mut self, message: Value) {
        if self.messages.len() == MESSAGES_MAX {
            self.messages.pop_front();
        }
        self.messages.push_back(message);
    }

    fn lost(&self, cause: &dyn std::fmt::Display) -> ClientError {
        ClientError::NoAnswer { addr: self.addr.clone(), cause: cause.to_string() }
    }
}

/// Returns the error of a node that answers, and does not let this client in.
fn refusal(addr: &Addr, error: &RedisError) -> ClientError {
    match not_let_in(addr, error) {
        ClientError::NoConnection { .. } => ClientError::of(addr, error),
        refused => refused,
    }
}
