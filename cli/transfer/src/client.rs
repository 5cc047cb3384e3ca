//! A connection to one node, and the meaning of its errors. Every wait is bounded.
//!
//! An [`Addr`] of a whole cluster leads to the first of its nodes that answers. If that node fails, a read is
//! repeated at the next one. A write is not, because it may have been applied (R7).

mod choice;
mod databases;
pub mod info;
mod reads;
pub mod scan;
mod sentinels;
mod url;
pub(crate) mod wire;

use std::fmt;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caskade_api::advice::STILL_STARTING;
use caskade_api::escape;
use caskade_client::login::Login;
use caskade_client::target::{Address, Target};
use caskade_client::{members, stream};
use caskade_kv::refusals::Refused;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, FromRedisValue, RedisError, Value};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{sleep, timeout};

use self::choice::Choice;
pub use self::reads::is_read;
use self::sentinels::Sentinels;
use crate::clock::in_ms;
use crate::output::note;

/// Time limit of a connection attempt.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit of an answer: longer than a node itself waits for a partition without a primary.
pub const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

const LOG_IN: &str =
    "; log in with --askpass or CASKADE_PASSWORD, and --user for a user other than the default";
/// End of the cause if a connection was accepted, and then closed or answered in another protocol.
const FOREIGN: &str = "; something listens there that does not speak the Redis protocol, or that wants TLS";

/// Time without an answer after which a node is checked for a sign of life, and between two checks.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// The same time for a stream of messages, in which silence is usual.
const STREAM_CHECK_EVERY: Duration = Duration::from_secs(10);
/// The command of a check: it needs no login and no right.
const GREETING: &[&str] = &["QUIT"];
/// The command of a check that MONITOR does not show. Its rejection is a sign of life, too.
const UNSEEN_GREETING: &[&str] = &["SLOWLOG", "LEN"];
/// Bytes of the answer to a check that show whether the node is still starting.
const CHECKED_BYTES: usize = 64;
/// Maximum number of further nodes at which one read is repeated.
pub const MOVES_MAX: u32 = 4;

/// Client address of a node, or of any node of a cluster, and the login to use there.
#[derive(Clone, Debug)]
pub struct Addr {
    address: Address,
    login: Arc<Login>,
    /// The nodes that serve equally well; `None`: only the node at `address` does.
    choice: Option<Arc<Choice>>,
    /// Whether it is one member of a cluster that was reached at another address.
    is_member: bool,
    /// Whether it has the certificates of a `rediss://` URL, and not those of the flags.
    has_tls_of_url: bool,
    /// The sentinels of a source that is named by them. Only [`Addr::primary`] leads to its server.
    sentinels: Option<Arc<Sentinels>>,
    /// Set by a router of this address when the outcome of a command is unknown; `None`: nobody asks.
    doubt: Option<Arc<AtomicBool>>,
}

impl PartialEq for Addr {
    fn eq(&self, other: &Self) -> bool {
        (&self.address, &self.login) == (&other.address, &other.login)
    }
}

impl Eq for Addr {}

impl Addr {
    pub fn new(address: Address, login: Login) -> Self {
        let login = Arc::new(login);
        Self {
            address,
            login,
            choice: None,
            is_member: false,
            has_tls_of_url: false,
            sentinels: None,
            doubt: None,
        }
    }

    /// Returns the address of any node of a cluster, beginning with the first one that answers.
    pub async fn of(target: Target) -> Self {
        let choice = Arc::new(Choice::new([target.first.clone()].into_iter().chain(target.others)));
        let first = Self::new(target.first, target.login);
        let mut address = first.address.clone();
        if choice.has_several() {
            let answering = choice.first(|address| {
                let node = first.at(address);
                async move { node.check(GREETING).await.map(|()| node.address) }
            });
            address = answering.await.unwrap_or(address);
        }
        Self { address, choice: Some(choice), ..first }
    }

    /// Returns the address of exactly one node, with the same login.
    pub fn at(&self, address: Address) -> Self {
        let login = Arc::clone(&self.login);
        Self { address, login, choice: None, is_member: true, sentinels: None, doubt: None, ..*self }
    }

    /// Returns the same address for work whose latency is not that of clients.
    pub fn in_background(&self) -> Self {
        Self { login: Arc::new(self.login.in_background()), ..self.clone() }
    }

    /// Returns the same address for work that writes records back to their cluster. Their expiries must pass
    /// [`caskade_kv::unmarked`] before they are compared with a time.
    pub fn marking_relative(&self) -> Self {
        self.with_login(self.login.marking_relative())
    }

    /// Returns the same nodes, with a new record for [`Addr::has_doubt`].
    pub fn noting_doubts(&self) -> Self {
        Self { doubt: Some(Arc::default()), ..self.clone() }
    }

    /// Notes a failed command, if it may have been executed or may still be.
    pub fn note_failure(&self, error: &ClientError) {
        if let Some(doubt) = self.doubt.as_ref().filter(|_| error.is_unknown()) {
            doubt.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether a router has sent a command whose outcome is unknown, even if a repetition succeeded.
    pub fn has_doubt(&self) -> bool {
        self.doubt.as_ref().is_some_and(|doubt| doubt.load(Ordering::Relaxed))
    }

    /// Returns the address of exactly the node that is tried first.
    pub fn present(&self) -> Self {
        self.at(self.addresses().into_iter().next().unwrap_or_else(|| self.address.clone()))
    }

    /// Returns the addresses in the order in which they are tried.
    pub fn addresses(&self) -> Vec<Address> {
        self.choice.as_ref().map_or_else(|| vec![self.address.clone()], |choice| choice.order())
    }

    /// Returns whether another node can take the place of one that fails.
    pub fn has_others(&self) -> bool {
        self.choice.as_ref().is_some_and(|choice| choice.has_several())
    }

    /// Adds members of the cluster to the nodes that are tried.
    pub fn learn(&self, members: impl IntoIterator<Item = Address>) {
        if let Some(choice) = &self.choice {
            choice.learn(members);
        }
    }

    /// Keeps the members for later runs, if this is the cluster at the usual address.
    pub async fn remember_members(&self) {
        members::remember(&self.addresses(), &self.login).await;
    }

    /// Makes later connections try this node first.
    pub fn prefer(&self, node: &Address) {
        if let Some(choice) = &self.choice {
            choice.prefer(node);
        }
    }

    /// Makes later connections try this node last. Returns whether it was the first of several.
    pub fn pass_over(&self, node: &Self) -> bool {
        self.choice.as_ref().is_some_and(|choice| choice.pass_over(&node.address))
    }

    /// Passes over a node whose connection has failed, and reports that once.
    pub fn leave(&self, node: &Self, error: &ClientError) {
        if self.pass_over(node) {
            note(&format!("{node} does not answer ({}); using another node", error.cause()));
        }
    }

    /// Returns the same nodes with another login.
    pub fn with_login(&self, login: Login) -> Self {
        Self { login: Arc::new(login), ..self.clone() }
    }

    /// Returns the connection that `connect` makes to the first node that answers, or its refusal.
    pub async fn reach<T, F>(&self, connect: impl Fn(Self) -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let Some(choice) = &self.choice else { return connect(self.clone()).await };
        let attempt = |address| {
            let connecting = connect(self.at(address));
            async move {
                match connecting.await {
                    Err(ClientError::NoConnection { addr, cause }) => Err((addr, cause)),
                    answer => Ok(answer),
                }
            }
        };
        choice.first(attempt).await.unwrap_or_else(|errors| {
            let mut errors = errors.into_iter();
            let (addr, mut cause) = errors.next().unwrap_or_else(|| (self.clone(), String::new()));
            cause.extend(errors.map(|(other, cause)| format!(", nor to {other}: {cause}")));
            Err(ClientError::NoConnection { addr: Self { is_member: false, ..addr }, cause })
        })
    }

    /// Checks that the node has started, and answers on a new connection. The system accepts one for a
    /// stopped process, too.
    async fn check(&self, greeting: &[&str]) -> io::Result<()> {
        let asking = async {
            let mut stream = stream::open(&self.address, &self.login).await?;
            stream.write_all(&Cmd::new().arg(greeting).get_packed_command()).await?;
            stream.flush().await?;
            let mut answer = Vec::with_capacity(CHECKED_BYTES);
            if stream.read_buf(&mut answer).await? == 0 || is_starting(&String::from_utf8_lossy(&answer)) {
                return Err(io::ErrorKind::NotConnected.into());
            }
            Ok(())
        };
        timeout(CONNECT_TIMEOUT, asking).await?
    }

    /// Returns when the node has stopped answering new connections. A node that refuses them may be
    /// stopping, and still answers the requests that it has.
    pub async fn hangs(&self) -> ClientError {
        self.check_until_silent(CHECK_EVERY, GREETING).await
    }

    /// Returns as [`Self::hangs`] does, with checks that are rare and add no line to MONITOR.
    pub async fn hangs_in_stream(&self) -> ClientError {
        self.check_until_silent(STREAM_CHECK_EVERY, UNSEEN_GREETING).await
    }

    async fn check_until_silent(&self, pause: Duration, greeting: &[&str]) -> ClientError {
        loop {
            sleep(pause).await;
            if Box::pin(self.check(greeting))
                .await
                .is_err_and(|error| error.kind() == io::ErrorKind::TimedOut)
            {
                return ClientError::NoAnswer { addr: self.clone(), cause: "it hangs".to_owned() };
            }
        }
    }

    /// Returns the address of the node.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Returns the host name or IP address, without brackets.
    pub fn host(&self) -> &str {
        &self.address.host
    }

    /// Returns the login to use.
    pub fn login(&self) -> &Login {
        &self.login
    }
}

impl fmt::Display for Addr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.sentinels {
            Some(sentinels) => sentinels.fmt(f),
            None => self.present().address.fmt(f),
        }
    }
}

/// Failure of a request. Each text states the consequence for the data and what to do.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// No connection was established; nothing was sent.
    #[error("cannot connect to {addr}: {cause}; nothing was sent; {}", remedy(addr, cause))]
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

/// Returns whether a text begins with the error of a node that has not finished its start. Such a node
/// executes nothing, and later closes the connection, so it counts as one that cannot be reached.
pub fn is_starting(answer: &str) -> bool {
    answer.split_once(' ').is_some_and(|(_, text)| text.starts_with(STILL_STARTING))
}

/// Returns what to do about a failed connection.
fn remedy(addr: &Addr, cause: &str) -> String {
    if is_starting(cause) {
        "`caskctl wait healthy` waits until the cluster serves".to_owned()
    } else if let Some(remedy) = addr.remedy_in_url(cause) {
        remedy.to_owned()
    } else if addr.is_member {
        "check that this member runs and that this machine can reach it; `caskctl nodes` shows its state"
            .to_owned()
    } else if cause.contains(FOREIGN) {
        "give --addr the node's `listen` address, not that for peers or HTTP; add --tls if it uses TLS"
            .to_owned()
    } else {
        // A new node without --bootstrap would found a second cluster at the address of a lost member.
        "if a node ran there, name another node of its cluster with --addr, or start it again if its data \
         directory exists; for a first cluster, run `caskctl playground`"
            .to_owned()
    }
}

/// A connection to one node.
#[derive(Clone)]
pub struct Client {
    connection: MultiplexedConnection,
    addr: Addr,
    /// The nodes that it may lead to.
    any: Addr,
    /// Whether the connection has asked for the order of bulk loads.
    orders_by_key: Arc<AtomicBool>,
}

impl Client {
    /// Connects and logs in, within 10 s for each node.
    pub async fn connect(addr: &Addr) -> Result<Self, ClientError> {
        let (connection, node) = Box::pin(addr.reach(log_in)).await?;
        Ok(Self { connection, addr: node, any: addr.clone(), orders_by_key: Arc::default() })
    }

    /// Sends one command and returns its answer. An error of the node is an error.
    pub async fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, ClientError> {
        let mut moves_left = if self.any.has_others() && is_read(command) { MOVES_MAX } else { 0 };
        let answer = loop {
            let answer = tokio::select! {
                biased;
                sent = self.connection.send_packed_command(command) => {
                    sent.map_err(|error| ClientError::of(&self.addr, &error))
                }
                error = self.addr.hangs(), if moves_left > 0 => Err(error),
            };
            match answer {
                Err(error) if error.is_silence() && moves_left > 0 => self.any.leave(&self.addr, &error),
                answer => break answer?,
            }
            moves_left -= 1;
            *self = Self::connect(&self.any).await?;
        };
        let answer = answer.extract_error().map_err(|error| self.explain(&error))?;
        redis::from_redis_value(answer).map_err(|error| self.unreadable(&error))
    }

    /// Returns the node that this connection leads to.
    pub fn addr(&self) -> &Addr {
        &self.addr
    }

    /// Returns the server's time, in milliseconds since 1970.
    pub async fn time_ms(&mut self) -> Result<u64, ClientError> {
        self.ask(&redis::cmd("TIME")).await.map(in_ms)
    }

    /// Sends a pipeline like [`Client::ask_all`]. Only its commands on the same key keep their order.
    pub async fn ask_in_bulk(&mut self, commands: &redis::Pipeline) -> Result<Vec<Value>, ClientError> {
        if commands.len() > 1 && !self.orders_by_key.swap(true, Ordering::Relaxed) {
            // A refusal only costs speed, and older nodes know no other order.
            self.ask_all(redis::pipe().cmd("CASK.ORDER").arg("KEY")).await?;
        }
        self.ask_all(commands).await
    }

    /// Sends several commands in one pipeline. A rejected one is a [`Value::ServerError`] among the answers.
    pub async fn ask_all(&mut self, commands: &redis::Pipeline) -> Result<Vec<Value>, ClientError> {
        let can_move = self.any.has_others() && commands.cmd_iter().all(is_read);
        tokio::select! {
            biased;
            sent = self.connection.send_packed_commands(commands, 0, commands.len()) => {
                sent.map_err(|error| ClientError::of(&self.addr, &error))
            }
            error = self.addr.hangs(), if can_move => Err(error),
        }
    }

    /// Sends a `CASK.*` command and returns the JSON text unchanged.
    pub async fn question(&mut self, command: &Cmd) -> Result<String, ClientError> {
        self.ask(command).await
    }

    /// Parses an answer of [`Client::question`].
    pub fn read<T: DeserializeOwned>(&self, json: &str) -> Result<T, ClientError> {
        serde_json::from_slice(json.as_bytes()).map_err(|error| self.unreadable(&error))
    }

    /// Returns the error for an answer that this build cannot read.
    pub fn unreadable(&self, cause: &dyn fmt::Display) -> ClientError {
        ClientError::Unreadable { addr: self.addr.clone(), cause: cause.to_string() }
    }

    fn explain(&self, error: &RedisError) -> ClientError {
        ClientError::of(&self.addr, error)
    }
}

impl ClientError {
    /// Returns the cause alone, without consequence and remedy.
    pub fn cause(&self) -> String {
        match self {
            Self::NoConnection { cause, .. }
            | Self::NoAnswer { cause, .. }
            | Self::Unreadable { cause, .. } => cause.clone(),
            Self::Refused { answer, .. } => escape::line(answer).into_owned(),
        }
    }

    /// Returns the error of a request to this node.
    pub fn of(addr: &Addr, error: &RedisError) -> Self {
        let addr = addr.clone();
        if error.is_io_error() || error.is_timeout() || error.is_connection_dropped() {
            return Self::NoAnswer { addr, cause: words(error) };
        }
        let answer = words(error);
        if is_starting(&answer) {
            return Self::NoConnection { addr, cause: escape::line(&answer).into_owned() };
        }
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
    pub fn is_silence(&self) -> bool {
        matches!(self, Self::NoConnection { .. } | Self::NoAnswer { .. })
    }

    /// Returns whether a server has answered with an error that begins with this code.
    pub fn has_code(&self, code: &str) -> bool {
        matches!(self, Self::Refused { answer, .. } if answer.starts_with(code))
    }

    /// Returns whether a server has answered with this kind of refusal.
    pub fn is(&self, kind: Refused) -> bool {
        matches!(self, Self::Refused { answer, .. } if kind.is_in(answer))
    }

    /// Returns whether a server lacks the command, or the user may not run it.
    pub fn is_not_offered(&self) -> bool {
        self.is(Refused::UNKNOWN_COMMAND) || self.has_code("NOPERM")
    }

    /// Returns whether another attempt, or another node, may succeed.
    pub fn may_pass(&self) -> bool {
        self.is_silence()
            || self.has_code("TRYAGAIN")
            || self.has_code("UNKNOWN")
            || self.is(Refused::UNCONFIRMED)
    }

    /// Returns whether the command may have been executed.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::NoAnswer { .. } | Self::Unreadable { .. }) || self.has_code("UNKNOWN")
    }
}

/// Connects to exactly one node, and logs in.
async fn log_in(addr: Addr) -> Result<(MultiplexedConnection, Addr), ClientError> {
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(CONNECT_TIMEOUT))
        .set_response_timeout(Some(ANSWER_TIMEOUT));
    // The library's own time limit does not include resolving the host name.
    let connecting = async {
        let mut connection = addr.login.connect(&addr.address.host, addr.address.port, &config).await?;
        // The library ignores the replies to its greeting, so only AUTH would show that the node is starting.
        if addr.login.password().is_none() {
            let greeting = redis::cmd("CLIENT").arg(&["SETINFO", "LIB-NAME", "caskctl"]).to_owned();
            let reply = connection.send_packed_command(&greeting).await?;
            if let Some(error) = reply.extract_error().err().filter(|error| is_starting(&words(error))) {
                return Err(error);
            }
        }
        Ok(connection)
    };
    match timeout(2 * CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(connection)) => Ok((connection, addr)),
        Ok(Err(error)) => match not_let_in(&addr, &error) {
            failure if failure.is_silence() && !error.is_timeout() => {
                Err(Box::pin(addr.demand_of_certificate()).await.unwrap_or(failure))
            }
            failure => Err(failure),
        },
        Err(_) => Err(ClientError::NoConnection { addr, cause: "no connection within 10 s".to_owned() }),
    }
}

/// Returns the error of a failed connection: no node answers there, or the node rejects the login.
pub fn not_let_in(addr: &Addr, error: &RedisError) -> ClientError {
    if error.is_timeout() {
        let cause = format!("no answer within {} s", CONNECT_TIMEOUT.as_secs());
        return ClientError::NoConnection { addr: addr.clone(), cause };
    }
    let answer = words(error);
    if is_starting(&answer) {
        return ClientError::of(addr, error);
    }
    if let Some(database) = addr.database().filter(|_| Refused::NO_DATABASE.is_in(&answer)) {
        let hint = "; the setting `databases` must exceed that number on every node";
        return ClientError::Refused {
            addr: addr.clone(),
            answer: format!("{answer} (database {database})"),
            hint,
        };
    }
    let hint = if answer.contains("NOAUTH") || answer.contains("NOPERM") {
        LOG_IN
    } else if answer.contains("WRONGPASS")
        && addr.login.password().is_some_and(|it| it.ends_with(['\n', '\r']))
    {
        "; the given password ends with a newline; remove that, unless the node's password has it too"
    } else if answer.contains("WRONGPASS") {
        "; check the password (--askpass prompts for it) and the user (--user)"
    } else if matches!(error.kind(), redis::ErrorKind::Server(_)) {
        ""
    } else if is_foreign(error) {
        return not_greeted(addr, &answer);
    } else {
        return ClientError::NoConnection { addr: addr.clone(), cause: answer };
    };
    ClientError::Refused { addr: addr.clone(), answer, hint }
}

/// Returns whether the other side has accepted a connection, and has not answered in the Redis protocol.
fn is_foreign(error: &RedisError) -> bool {
    matches!(error.kind(), redis::ErrorKind::Parse | redis::ErrorKind::UnexpectedReturnType)
        || (error.is_connection_dropped() && !error.is_connection_refusal())
}

/// Returns the error of a connection that was accepted, and whose first command got no readable answer.
pub fn not_greeted(addr: &Addr, cause: &str) -> ClientError {
    let cause = cause.lines().next().unwrap_or_default();
    ClientError::NoConnection { addr: addr.clone(), cause: format!("{cause}{FOREIGN}") }
}

/// Returns the text of an error: the node's own words if it sent any.
pub fn words(error: &RedisError) -> String {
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
        let error = Client::connect(&addr.at(addr.address.clone())).await.err().unwrap().to_string();
        assert!(error.contains("caskctl nodes") && !error.contains("caskctl playground"), "{error}");
    }

    #[tokio::test]
    async fn port_of_another_protocol_is_named_as_such() {
        for answer in ["", "HTTP/1.1 400 Bad Request\r\n\r\n"] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string().parse().unwrap();
            let addr = Addr::new(address, Login::default());
            let serving = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.read_u8().await.unwrap();
                stream.write_all(answer.as_bytes()).await.unwrap();
            };
            let (connected, ()) = tokio::join!(Client::connect(&addr), serving);
            let error = connected.err().unwrap().to_string();
            assert!(error.contains(FOREIGN) && error.contains("`listen`"), "{error}");
        }
    }

    #[tokio::test]
    async fn error_names_every_node_that_was_tried() {
        let closed = [closed_port(), closed_port()];
        let [first, other] = closed.each_ref().map(|port| port.local_addr().unwrap().to_string());
        let others = vec![other.parse().unwrap()];
        let addr = Addr::of(Target { first: first.parse().unwrap(), others, login: Login::default() }).await;
        let error = Client::connect(&addr).await.err().unwrap().to_string();
        assert!(error.starts_with(&format!("cannot connect to {first}")), "{error}");
        assert!(error.contains(&format!("nor to {other}")), "{error}");
    }
}
