//! The ports for clients while the node starts. A request gets an error with the cause of the wait, unless
//! Redis would serve it while it loads: such a *handshake* gets its [`forecast`], or is held until the front
//! end takes over.
//!
//! Invariants: no request has an effect here. The texts name no node, address or path, because no client can
//! log in before the node has its users. A start that is stuck refuses handshakes, too. Such a connection
//! ends with the start, because its commands must not run without their AUTH, SELECT or MULTI. During an
//! ordinary short start no request gets an error.

mod forecast;

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::BytesMut;
use caskade_api::advice::STILL_STARTING;
use caskade_base::supervise::contained;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::forecast::Forecast;
use super::connection::{OK, stopped};
use super::resp::Early;
use super::security::{EarlyInput, Held, Security, Stream};
use crate::connection::server::{ACCEPT_PAUSE, refuse};

/// Time from the opening of the ports for which connections wait for a start that makes progress. It covers
/// an election, and is shorter than the time limit of `caskctl`. Then clients get errors.
const HOLD_MAX: Duration = Duration::from_secs(4);
/// The same time if the node waits for a node that is missing, and may have been started with it.
const HOLD_FOR_OTHERS_MAX: Duration = Duration::from_secs(2);
/// Time from the opening of the ports after which handshakes are answered. Some clients wait only a second.
const FORECAST_AFTER: Duration = Duration::from_millis(700);
/// Time in which a node of a healthy cluster joins or gets its lease, also during an election.
const LEASE_PATIENCE: Duration = Duration::from_secs(12);
/// Time after the start in which a request that is on its way still gets its error.
const LINGER: Duration = Duration::from_millis(250);
/// Pause in the input that counts as the end of a pipeline.
const PIPELINE_GAP: Duration = Duration::from_millis(20);
/// Time that a client gets to read one error.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes that are read at one time.
const READ_BYTES: usize = 4096;

/// The reason why a start has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The node checks its files and opens its store.
    Store,
    /// The node seeks, founds or joins a cluster, and knows of no obstacle.
    Joining,
    /// A new node has found no bootstrap peer that has a cluster or founds one.
    Bootstrap,
    /// A bootstrap peer that may have a cluster prevents the founding.
    SilentPeer,
    /// Fewer nodes answer than a founding needs.
    EmptyNodes {
        /// Number of nodes that answer, including this one.
        answering: usize,
        /// The setting `bootstrap_expect`, or else the number of the listed nodes.
        expected: usize,
    },
    /// The only voter waits for the node that may have taken over (rule R10).
    Partner,
    /// The node has given up its topology log, and no member answers.
    Members,
    /// The node has no lease yet.
    Majority,
}

impl Wait {
    /// Returns the code that Redis has for such a state.
    fn code(self) -> &'static str {
        match self {
            Self::Partner | Self::Members | Self::Majority => "MASTERDOWN",
            _ => "LOADING",
        }
    }

    /// Returns the time after which this wait shows that another node is missing.
    fn patience(self) -> Option<Duration> {
        match self {
            Self::Store => None,
            Self::Joining | Self::Majority => Some(LEASE_PATIENCE),
            _ => Some(HOLD_MAX),
        }
    }

    /// Returns whether only the start of another node ends this wait.
    pub fn lacks_others(self) -> bool {
        !matches!(self, Self::Store | Self::Joining | Self::Majority)
    }

    fn hold(self) -> Duration {
        if self.lacks_others() { HOLD_FOR_OTHERS_MAX } else { HOLD_MAX }
    }
}

/// Cause and remedy, in one line.
impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Store => "it reads its data directory, which takes longer with more keys; retry later",
            Self::Joining => {
                "it seeks its cluster; if this lasts, start the other nodes, and read the logs of its \
                 bootstrap peers"
            }
            Self::Bootstrap => {
                "it is new, and no bootstrap peer with a cluster answers; start the first node of its \
                 bootstrap list, or correct that list"
            }
            Self::SilentPeer => {
                "it creates no cluster while a bootstrap peer neither answers nor refuses the connection; \
                 start the peer that its log names, or correct its bootstrap list"
            }
            Self::EmptyNodes { answering, expected } => {
                return write!(
                    f,
                    "it is new, and has found no cluster and {answering} of the {expected} empty nodes that \
                     a new cluster needs (bootstrap_expect); start the other nodes of its bootstrap list"
                );
            }
            Self::Partner => {
                "it waits for the other node of its pair, which may have taken over; start that node, or if \
                 it is lost for good or has run no takeover, restart this node with --serve-alone"
            }
            Self::Members => {
                "another node has taken over, and no member of the cluster answers; start them, and check \
                 the network between the nodes"
            }
            Self::Majority => {
                "it waits for its lease, which needs a majority of the voters; start the nodes that are \
                 down, and check the network between the nodes"
            }
        })
    }
}

/// The progress of one start. Its clones share it.
#[derive(Clone, Debug)]
pub struct Start {
    began: Instant,
    /// The reason of the wait, and its beginning.
    wait: watch::Sender<(Wait, Instant)>,
    has_ended: watch::Sender<bool>,
}

impl Start {
    /// Creates a start that begins now.
    pub fn begin() -> Self {
        Self {
            began: Instant::now(),
            wait: watch::Sender::new((Wait::Store, Instant::now())),
            has_ended: watch::Sender::new(false),
        }
    }

    /// Records the present reason of the wait.
    pub fn waits_for(&self, wait: Wait) {
        self.wait.send_modify(|(present, since)| {
            if std::mem::replace(present, wait) != wait {
                *since = Instant::now();
            }
        });
    }

    /// Returns the present reason of the wait.
    pub fn wait(&self) -> Wait {
        self.wait.borrow().0
    }

    /// Records that the front ends take the ports over.
    pub fn end(&self) {
        self.has_ended.send_replace(true);
    }

    /// Returns a flag that [`Self::end`] sets.
    pub fn has_ended(&self) -> watch::Receiver<bool> {
        self.has_ended.subscribe()
    }

    /// Waits until the start has lasted longer than an ordinary one.
    async fn has_lasted(&self) {
        let mut waits = self.wait.subscribe();
        loop {
            let hold = waits.borrow_and_update().0.hold();
            tokio::select! {
                biased;
                Ok(()) = waits.changed() => {}
                () = sleep_until(self.began + hold) => return,
            }
        }
    }

    /// Returns whether the start waits for a node that is missing.
    fn is_stuck(&self) -> bool {
        let (wait, since) = *self.wait.borrow();
        wait.patience().is_some_and(|patience| since.elapsed() >= patience)
    }

    /// Returns the reply to a command. Clients such as ioredis keep their commands while INFO has
    /// `loading:1`, and fail them all if INFO fails.
    fn reply(&self, is_info: bool) -> String {
        if !is_info {
            return self.error_line(Protocol::Redis);
        }
        let text = format!("# Persistence\r\nloading:1\r\ncaskade_starting:{}\r\n", self.wait());
        format!("${}\r\n{text}\r\n", text.len())
    }

    fn error_line(&self, protocol: Protocol) -> String {
        let wait = self.wait();
        let code = match protocol {
            Protocol::Redis if !self.is_stuck() => "-LOADING".to_owned(),
            Protocol::Redis => format!("-{}", wait.code()),
            Protocol::Memcached => "SERVER_ERROR".to_owned(),
        };
        format!("{code} {STILL_STARTING}: {wait}\r\n")
    }
}

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2 and RESP3, which have the same errors.
    Redis,
    /// The text protocol of memcached.
    Memcached,
}

/// The parts that the ports share while the node starts.
#[derive(Clone, Debug)]
pub struct WaitingRoom {
    start: Start,
    security: Security,
    /// One permit for each connection that may stay open.
    places: Arc<Semaphore>,
    /// The connections for the front end, once the start has ended.
    held: Arc<Mutex<Vec<Held>>>,
    forecast: Option<Arc<Forecast>>,
}

impl WaitingRoom {
    /// Creates one that keeps at most `connections_max` connections open.
    pub fn new(start: Start, security: Security, connections_max: usize) -> Self {
        Self {
            start,
            security,
            places: Arc::new(Semaphore::new(connections_max)),
            held: Arc::default(),
            forecast: None,
        }
    }

    /// Lets it answer handshakes, by the node's own users and those that its cluster had.
    #[must_use]
    pub fn knowing(self, users_of_cluster: &[u8], databases: u32) -> Self {
        let access = &self.security.access;
        let users = access.draft(&[&access.text(), users_of_cluster].concat()).ok();
        Self { forecast: users.map(|users| Arc::new(Forecast { users: Arc::new(users), databases })), ..self }
    }

    /// Answers the clients of a port until the start ends. Accepts no connection after it has returned.
    pub async fn serve(self, protocol: Protocol, listener: TcpListener) {
        let mut has_ended = self.start.has_ended();
        let mut connections = JoinSet::new();
        tokio::select! {
            biased;
            () = stopped(&mut has_ended) => {}
            () = self.accept(protocol, &listener, &mut connections) => {}
        }
        while connections.join_next().await.is_some() {}
    }

    /// Returns the connections that the front end continues, after [`Self::serve`] has returned.
    pub fn take_held(&self) -> Vec<Held> {
        std::mem::take(&mut self.held.lock())
    }

    async fn accept(&self, protocol: Protocol, listener: &TcpListener, connections: &mut JoinSet<()>) {
        sleep_until(self.start.began + FORECAST_AFTER).await;
        loop {
            if protocol == Protocol::Memcached || self.places.available_permits() == 0 {
                self.start.has_lasted().await;
            }
            let accepted = listener.accept().await;
            while connections.try_join_next().is_some() {}
            let Ok((stream, _)) = accepted else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
                if self.security.tls.is_none() {
                    // The error is sent if the socket's buffer has room for it; nothing waits.
                    drop(socket2::SockRef::from(&stream).send(self.start.error_line(protocol).as_bytes()));
                }
                continue;
            };
            let room = self.clone();
            connections.spawn(contained(async move {
                let _place = place;
                tokio::select! {
                    biased;
                    () = room.closes() => {}
                    _ = room.converse(protocol, stream) => {}
                }
            }));
        }
    }

    async fn closes(&self) {
        stopped(&mut self.start.has_ended()).await;
        sleep(LINGER).await;
    }

    async fn converse(&self, protocol: Protocol, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut stream = self.security.encrypt(stream).await?;
        match protocol {
            Protocol::Redis => {
                if let Some(input) = self.answer_commands(&mut stream).await? {
                    self.held.lock().push(Held { stream, input });
                    return Ok(());
                }
            }
            // A request may ask for no reply. After an error that ends the connection, no client can take
            // it for the reply to its next request.
            Protocol::Memcached => drop(stream.read_u8().await?),
        }
        refuse(stream, &self.start.error_line(protocol)).await;
        Ok(())
    }

    /// Answers each command, and returns the input when the start has ended. Returns `None` at
    /// input that a client may not send before its log-in, which needs one last error.
    async fn answer_commands(&self, stream: &mut Stream) -> io::Result<Option<EarlyInput>> {
        let mut input = EarlyInput::default();
        let mut has_ended = self.start.has_ended();
        let mut is_spoiled = false;
        let mut follows_write = false;
        loop {
            let may_continue = !is_spoiled && !follows_write;
            let (next, bytes) = Early::first_of(&input.unanswered);
            let succeeds = tokio::select! {
                biased;
                () = stopped(&mut has_ended), if may_continue => return Ok(Some(input)),
                succeeds = self.wait_for_turn(stream, &mut input, &next, may_continue) => succeeds?,
            };
            let command = input.unanswered.split_to(bytes);
            match next {
                Early::Rejected => return Ok(None),
                Early::Incomplete => continue,
                Early::Handshake(_) if succeeds => input.answered.extend_from_slice(&command),
                Early::Handshake(_) => is_spoiled = true,
                Early::Write => follows_write = true,
                Early::Info | Early::Other => {}
            }
            if follows_write && input.unanswered.is_empty() {
                // A pipeline may arrive in parts. Only what is sent after this reply can know of the error.
                let read = timeout(PIPELINE_GAP, read_more(stream, &mut input.unanswered)).await;
                follows_write = matches!(read, Ok(Ok(())));
            }
            let reply = if succeeds { OK.to_owned() } else { self.start.reply(matches!(next, Early::Info)) };
            timeout(WRITE_TIMEOUT, stream.write_all(reply.as_bytes())).await??;
            timeout(WRITE_TIMEOUT, stream.flush()).await??;
        }
    }

    /// Waits until the next command has more bytes, or its reply is due. Returns whether that is `OK`.
    async fn wait_for_turn(
        &self,
        stream: &mut Stream,
        input: &mut EarlyInput,
        next: &Early,
        may_continue: bool,
    ) -> io::Result<bool> {
        match next {
            Early::Incomplete => read_more(stream, &mut input.unanswered).await?,
            Early::Handshake(words) if may_continue && !self.start.is_stuck() => {
                let peer = stream.tcp().peer_addr()?.ip();
                if let Some(forecast) = self.forecast.as_ref().filter(|_| input.answered.len() < READ_BYTES)
                    && forecast.succeeds(words, peer, !input.answered.is_empty()).await
                {
                    return Ok(true);
                }
                self.hold(stream, &mut input.unanswered).await?;
            }
            _ => self.start.has_lasted().await,
        }
        Ok(false)
    }

    /// Waits until the start is stuck. Reads on, so that a client that gives up frees its place.
    async fn hold(&self, stream: &mut Stream, input: &mut BytesMut) -> io::Result<()> {
        while !self.start.is_stuck() {
            tokio::select! {
                biased;
                read = read_more(stream, input), if input.len() < READ_BYTES => read?,
                () = sleep(LINGER) => {}
            }
        }
        Ok(())
    }
}

async fn read_more(stream: &mut Stream, input: &mut BytesMut) -> io::Result<()> {
    input.reserve(READ_BYTES);
    if stream.read_buf(input).await? == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connections_wait_longer_for_an_ordinary_start_than_for_a_missing_node() {
        for (wait, hold) in [(Wait::Majority, HOLD_MAX), (Wait::Partner, HOLD_FOR_OTHERS_MAX)] {
            let start = Start::begin();
            let progress = async {
                sleep(Duration::from_secs(1)).await;
                start.waits_for(wait);
            };
            tokio::join!(start.has_lasted(), progress);
            assert!((hold..hold + LINGER).contains(&start.began.elapsed()), "{wait:?}");
        }
    }
}
