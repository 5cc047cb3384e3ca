//! A connection to one node, and the meaning of its errors. Every wait is bounded.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use caskade_api::escape;
use caskade_client::login::Login;
use caskade_client::target::{Address, Target};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, FromRedisValue, RedisError, Value};
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;

/// Time limit of a connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit of an answer: longer than a node itself waits for a partition without a primary.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

const LOG_IN: &str =
    "; log in with --askpass or CASKADE_PASSWORD, and --user for a user other than the default";

/// Time limit of a trial connection, by which a node is chosen among several.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Client address of a node, and the login to use there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Addr {
    address: Address,
    login: Arc<Login>,
}

impl Addr {
    pub(crate) fn new(address: Address, login: Login) -> Self {
        Self { address, login: Arc::new(login) }
    }

    /// Returns the first node of a cluster that accepts a connection; if none does, the first of all.
    pub(crate) async fn of(target: Target) -> Self {
        let first = Self::new(target.first, target.login);
        if target.others.is_empty() || first.accepts().await {
            return first;
        }
        for other in target.others.into_iter().map(|address| first.at(address)) {
            if other.accepts().await {
                return other;
            }
        }
        first
    }

    async fn accepts(&self) -> bool {
        let trial = TcpStream::connect((self.host(), self.address.port));
        tokio::time::timeout(TRIAL_TIMEOUT, trial).await.is_ok_and(|connected| connected.is_ok())
    }

    /// Returns the address of another node with the same login.
    pub(crate) fn at(&self, address: Address) -> Self {
        Self { address, login: Arc::clone(&self.login) }
    }

    /// Returns the host name or IP address, without brackets.
    pub(crate) fn host(&self) -> &str {
        &self.address.host
    }

    /// Returns the login to use.
    pub(crate) fn login(&self) -> &Login {
        &self.login
    }
}

impl fmt::Display for Addr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

/// Failure of a request. Each text states the consequence for the data and what to do.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// No connection was established; nothing was sent.
    #[error(
        "cannot connect to {addr}: {cause}; nothing was sent; start a node there with \
         `caskd --data-dir DIR --listen {addr}`, start a local cluster with `caskctl playground`, or name \
         another node with --addr"
    )]
    NoConnection {
        /// The node that was called.
        addr: Addr,
        /// The error of the operating system.
        cause: String,
    },
    /// The connection was lost, or no answer arrived in time.
    #[error(
        "{addr} did not answer: {cause}; a write may or may not have been applied: read the key before you \
         try again; `caskctl status` at another node shows the state of the cluster"
    )]
    NoAnswer {
        /// The node that was asked.
        addr: Addr,
        /// The error of the connection.
        cause: String,
    },
    /// The node answered with an error.
    #[error("{addr} refused: {}{hint}", escape::line(answer))]
    Refused {
        /// The node that answered.
        addr: Addr,
        /// The error text of the node.
        answer: String,
        /// The remedy, or empty.
        hint: &'static str,
    },
    /// The answer has a form that this build cannot read.
    #[error(
        "cannot read the answer of {addr}: {cause}; a write may have been applied; use caskctl and caskd of \
         the same version"
    )]
    Unreadable {
        /// The node that answered.
        addr: Addr,
        /// The error of the parser.
        cause: String,
    },
}

/// A connection to one node.
#[derive(Clone)]
pub(crate) struct Client {
    connection: MultiplexedConnection,
    addr: Addr,
}

impl Client {
    /// Connects and logs in, within 10 s.
    pub(crate) async fn connect(addr: &Addr) -> Result<Self, ClientError> {
        let refused = |cause: String| ClientError::NoConnection { addr: addr.clone(), cause };
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(CONNECT_TIMEOUT))
            .set_response_timeout(Some(ANSWER_TIMEOUT));
        // The library's own time limit does not include resolving the host name.
        let connecting = addr.login.connect(&addr.address.host, addr.address.port, &config);
        let connection = tokio::time::timeout(2 * CONNECT_TIMEOUT, connecting)
            .await
            .map_err(|_| refused("no connection within 10 s".to_owned()))?
            .map_err(|error| not_let_in(addr, &error))?;
        Ok(Self { connection, addr: addr.clone() })
    }

    /// Sends one command and returns its answer. An error of the node is an error.
    pub(crate) async fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, ClientError> {
        let answer: Value =
            self.connection.send_packed_command(command).await.map_err(|error| self.explain(&error))?;
        let answer = answer.extract_error().map_err(|error| self.explain(&error))?;
        redis::from_redis_value(answer).map_err(|error| self.unreadable(&error))
    }

    /// Returns the node that this connection leads to.
    pub(crate) fn addr(&self) -> &Addr {
        &self.addr
    }

    /// Returns the server's time, in milliseconds since 1970. A node returns cluster time.
    pub(crate) async fn time_ms(&mut self) -> Result<u64, ClientError> {
        let (seconds, micros): (u64, u64) = self.ask(&redis::cmd("TIME")).await?;
        Ok(seconds * 1000 + micros / 1000)
    }

    /// Sends several commands in one pipeline. A rejected one is a [`Value::ServerError`] among the answers.
    pub(crate) async fn ask_all(&mut self, commands: &redis::Pipeline) -> Result<Vec<Value>, ClientError> {
        let sent = self.connection.send_packed_commands(commands, 0, commands.len()).await;
        sent.map_err(|error| self.explain(&error))
    }

    /// Sends a `CASK.*` command and returns the JSON text unchanged.
    pub(crate) async fn question(&mut self, command: &Cmd) -> Result<String, ClientError> {
        self.ask(command).await
    }

    /// Parses an answer of [`Client::question`].
    pub(crate) fn read<T: DeserializeOwned>(&self, json: &str) -> Result<T, ClientError> {
        serde_json::from_str(json).map_err(|error| self.unreadable(&error))
    }

    /// Returns the error for an answer that this build cannot read.
    pub(crate) fn unreadable(&self, cause: &dyn fmt::Display) -> ClientError {
        ClientError::Unreadable { addr: self.addr.clone(), cause: cause.to_string() }
    }

    fn explain(&self, error: &RedisError) -> ClientError {
        ClientError::of(&self.addr, error)
    }
}

impl ClientError {
    /// Returns the cause alone, without consequence and remedy.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::NoConnection { cause, .. }
            | Self::NoAnswer { cause, .. }
            | Self::Unreadable { cause, .. } => cause.clone(),
            Self::Refused { answer, .. } => escape::line(answer).into_owned(),
        }
    }

    /// Returns the error of a request to this node.
    pub(crate) fn of(addr: &Addr, error: &RedisError) -> Self {
        let addr = addr.clone();
        if error.is_io_error() || error.is_timeout() || error.is_connection_dropped() {
            return Self::NoAnswer { addr, cause: words(error) };
        }
        let answer = words(error);
        let hint = if answer.to_ascii_lowercase().contains("unknown command 'cask.") {
            "; this server is not a Caskade node: name one with --addr"
        } else if answer.contains("NOAUTH") {
            LOG_IN
        } else {
            ""
        };
        Self::Refused { addr, answer, hint }
    }

    /// Returns whether the node did not answer at all.
    pub(crate) fn is_silence(&self) -> bool {
        matches!(self, Self::NoConnection { .. } | Self::NoAnswer { .. })
    }

    /// Returns whether a node rejected a command because its keys are in several slots; it changed nothing
    /// then.
    pub(crate) fn is_cross_slot(&self) -> bool {
        matches!(self, Self::Refused { answer, .. } if answer.starts_with("CROSSSLOT"))
    }

    /// Returns whether another attempt, or another node, may succeed.
    pub(crate) fn may_pass(&self) -> bool {
        match self {
            Self::NoConnection { .. } | Self::NoAnswer { .. } => true,
            Self::Refused { answer, .. } => answer.starts_with("TRYAGAIN") || answer.starts_with("UNKNOWN"),
            Self::Unreadable { .. } => false,
        }
    }

    /// Returns whether the command may have been executed.
    pub(crate) fn is_unknown(&self) -> bool {
        match self {
            Self::NoAnswer { .. } | Self::Unreadable { .. } => true,
            Self::Refused { answer, .. } => answer.starts_with("UNKNOWN"),
            Self::NoConnection { .. } => false,
        }
    }
}

/// Returns the error of a failed connection: no node listens there, or the node rejects the login.
fn not_let_in(addr: &Addr, error: &RedisError) -> ClientError {
    let answer = words(error);
    let hint = if answer.contains("NOAUTH") || answer.contains("NOPERM") {
        LOG_IN
    } else if answer.contains("WRONGPASS") {
        "; check the password (--askpass prompts for it) and the user (--user)"
    } else if matches!(error.kind(), redis::ErrorKind::Server(_)) {
        ""
    } else {
        return ClientError::NoConnection { addr: addr.clone(), cause: answer };
    };
    ClientError::Refused { addr: addr.clone(), answer, hint }
}

/// Returns the text of an error: the node's own words if it sent any.
pub(crate) fn words(error: &RedisError) -> String {
    if error.is_timeout() {
        return format!("no answer within {} s", ANSWER_TIMEOUT.as_secs());
    }
    match (error.code(), error.detail()) {
        (Some(code), Some(detail)) => format!("{code} {detail}"),
        (Some(code), None) => code.to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Binds a port without listening: it refuses connections, and no other test's server gets it.
    fn closed_port() -> tokio::net::TcpSocket {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        socket
    }

    #[tokio::test]
    async fn refused_connection_explains_how_to_start_a_node() {
        let closed = closed_port();
        let address = closed.local_addr().unwrap().to_string().parse().unwrap();
        let addr = Addr::new(address, Login::default());
        let error = Client::connect(&addr).await.err().unwrap().to_string();
        assert!(error.contains("refused") && error.contains("caskctl playground"), "{error}");
    }

    #[tokio::test]
    async fn first_node_that_answers_is_chosen() {
        let (closed, listening) = (closed_port(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let [gone, up] = [closed.local_addr(), listening.local_addr()].map(|addr| addr.unwrap().to_string());
        let target = |first: &str, others: &[&str]| Target {
            first: first.parse().unwrap(),
            others: others.iter().map(|other| other.parse().unwrap()).collect(),
            login: Login::default(),
        };
        assert_eq!(Addr::of(target(&gone, &[&gone, &up])).await.to_string(), up);
        assert_eq!(Addr::of(target(&gone, &[&gone])).await.to_string(), gone);
    }
}
