//! State of a connection's client, and the fate of its last command.

use std::any::Any;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use caskade_base::channels::Subscriber;
use caskade_base::pool::weight_of;
use caskade_base::tracking::Tracker;
use caskade_data::Monitor;
use parking_lot::Mutex;

use super::caching::{Caching, Seen};
use super::commands::Command;
use super::encoder::Protocol;
use super::parser::OwnedArgs;
use super::watched::Watched;
use super::written::Written;
use crate::access::Session;
use crate::clients::blocked::OwnBlocked;
use crate::clients::{Clients, Guard};
use crate::connection::order::Order;
use crate::databases::Selected;
use crate::monitor::ScriptLines;
use crate::node::masters::Candidate;

/// The commands of the port that is only a sentinel.
const SENTINEL_COMMANDS: &str = "auth client command hello info ping psubscribe punsubscribe quit reset \
    role sentinel subscribe unsubscribe";

/// Replies that a client wants (CLIENT REPLY).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replies {
    /// All replies.
    On,
    /// No replies.
    Off,
    /// No reply to the running command.
    Skip,
    /// No reply to the running command and to the next one.
    SkipNext,
}

/// Fate of a command before its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The command was rejected before any of it ran.
    Rejected,
    /// The command is queued in a transaction.
    Queued,
    /// The command was run.
    Run,
}

/// Names of the commands that EXEC ran, and whether each failed.
pub(super) type Executed = Arc<Mutex<Vec<(&'static str, bool)>>>;

/// The open transaction of a connection.
#[derive(Debug, Default)]
pub(super) struct Queue {
    pub(super) commands: Vec<(&'static Command, OwnedArgs)>,
    pub(super) bytes: usize,
    pub(super) arguments: usize,
    /// Whether a command could not be queued: EXEC then discards the transaction.
    pub(super) spoiled: bool,
}

impl Queue {
    /// Returns the memory that it has now.
    pub(super) fn memory_bytes(&self) -> u64 {
        (self.bytes + self.commands.capacity() * size_of::<(&Command, OwnedArgs)>()) as u64
    }

    /// Returns the memory that its execution needs.
    pub(super) fn weight(&self) -> u64 {
        weight_of(self.commands.len(), self.arguments, self.bytes)
    }
}

/// State of a connection's client.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) id: u64,
    pub(super) peer: SocketAddr,
    /// Address of this node to which the client connected.
    pub(super) local: Option<IpAddr>,
    /// Whether it has connected to the port that is only a sentinel.
    pub(super) is_of_sentinel: bool,
    /// Whether it has asked for the master or the replicas.
    pub(super) has_asked_sentinel: bool,
    /// Entry in the registry of clients.
    pub(super) registered: Guard,
    /// Name of the last command.
    pub(super) last_command: &'static str,
    pub(super) replies: Replies,
    pub(super) name: String,
    pub(super) library: String,
    pub(super) library_version: String,
    pub(super) protocol: Protocol,
    pub(super) database: Selected,
    /// Whether the client accepts stale reads (READONLY).
    pub(super) readonly: bool,
    /// Whether the reads of the running command follow writes of their keys that are in flight.
    pub(super) follows_writes: bool,
    /// Whether its reads shall not count as uses of their keys (CLIENT NO-TOUCH).
    pub(super) no_touch: bool,
    /// Whether the records that it reads show which expiries are relative (CASK.EXPIRIES).
    pub(super) marks_relative: bool,
    /// Whether that applies to the running command. No other command is in flight then.
    pub(super) is_untouched: bool,
    pub(super) order: Order,
    /// The blocking command that has no reply yet. No other command is in flight.
    pub(super) blocked: Option<OwnBlocked>,
    /// Fate of the last command.
    pub(super) fate: Fate,
    /// Commands that the last EXEC ran, until they are counted.
    pub(super) executed: Executed,
    /// The open transaction (MULTI).
    pub(super) queue: Option<Queue>,
    /// The watched keys (WATCH).
    pub(super) watched: Watched,
    /// Partitions to which the client has written (WAIT, WAITAOF).
    pub(super) written: Written,
    /// The client's subscriptions, if it has any.
    pub(super) subscriber: Option<Subscriber>,
    /// The name in its last SENTINEL GET-MASTER-ADDR-BY-NAME, and the answer, until it subscribes.
    pub(super) named_master: Option<Arc<(Bytes, OnceLock<Candidate>)>>,
    /// Set if the client has sent MONITOR.
    pub(super) monitor: Option<Monitor>,
    /// Of the client within a script: the commands of this run, for monitors.
    pub(super) called: ScriptLines,
    /// Of that client: the number of the SCAN commands of this run.
    pub(super) scans: u32,
    /// Set if the client caches values (CLIENT TRACKING).
    pub(super) caching: Option<Box<Caching>>,
    /// Set while it has turned that off: its earlier reads count again when it turns it on.
    pub(super) former_tracker: Option<Tracker>,
    /// Keys of the command that begins, if the client caches values.
    pub(super) seen: Option<Box<Seen>>,
    /// State of a script that `scripting` keeps for the next one of this client.
    pub(super) calls: Option<Arc<dyn Any + Send + Sync>>,
    /// The user, and whether the client has logged in.
    pub(super) session: Session,
}

impl Client {
    /// Creates a client that has sent nothing.
    pub(super) fn new(registered: Guard, database: Selected, session: Session) -> Self {
        Self {
            id: registered.id,
            peer: registered.peer,
            local: None,
            is_of_sentinel: false,
            has_asked_sentinel: false,
            registered,
            last_command: "NULL",
            replies: Replies::On,
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
            protocol: Protocol::Resp2,
            database,
            readonly: false,
            follows_writes: false,
            no_touch: false,
            marks_relative: false,
            is_untouched: false,
            order: Order::default(),
            blocked: None,
            fate: Fate::Rejected,
            executed: Executed::default(),
            queue: None,
            watched: Watched::default(),
            written: Written::default(),
            subscriber: None,
            named_master: None,
            monitor: None,
            called: ScriptLines::default(),
            scans: 0,
            caching: None,
            former_tracker: None,
            seen: None,
            calls: None,
            session,
        }
    }

    /// Returns whether its port has a command.
    #[inline]
    pub(super) fn knows(&self, command: &Command) -> bool {
        !self.is_of_sentinel || SENTINEL_COMMANDS.split(' ').any(|name| name == command.name)
    }

    /// Ends its invalidations.
    pub(super) fn end_caching(&mut self) {
        if let Some(caching) = self.caching.take() {
            caching.tracker.switch(false);
            self.former_tracker = Some(caching.tracker);
        }
    }

    /// Sends the invalidations that are due once the reply to a command is written.
    pub(super) fn end_tracked(&self, seen: Option<Box<Seen>>, failed: bool) {
        if let (Some(caching), Some(seen)) = (&self.caching, seen) {
            caching.end(*seen, failed);
        }
    }

    /// Makes the client a monitor, or ends that.
    pub(super) fn set_monitor(&mut self, monitor: Option<Monitor>) {
        self.registered.show_as_monitor(monitor.is_some());
        self.monitor = monitor;
    }

    /// Updates the entry in the registry of clients.
    pub(super) fn show(&self) {
        self.registered.show(|shown| {
            shown.command = self.last_command;
            shown.protocol = self.protocol.number();
            shown.readonly = self.readonly;
            shown.caches = self.caching.as_ref().map(|caching| caching.redirect);
            shown.patterns = self.subscriber.as_ref().map_or(0, Subscriber::patterns);
            shown.shards = self.subscriber.as_ref().map_or(0, Subscriber::shards);
            let topics = self.subscriber.as_ref().map_or(0, |subscriber| subscriber.topics().len());
            shown.channels = topics - shown.patterns - shown.shards;
            for (from, to) in [
                (&self.session.user().name, &mut shown.user),
                (&self.name, &mut shown.name),
                (&self.library, &mut shown.library),
                (&self.library_version, &mut shown.library_version),
            ] {
                // Comparing two empty strings calls memcmp with a dangling pointer. The masked load of glibc
                // takes hundreds of cycles there.
                if !(from.is_empty() && to.is_empty()) && from != to {
                    to.clone_from(from);
                }
            }
        });
    }

    /// Returns the client of the commands in a script that this client runs: the same user, in no list of
    /// clients.
    pub(super) fn within_script(&self) -> Self {
        let registered = Arc::<Clients>::default().register(self.id, self.peer, String::new());
        Self {
            local: self.local,
            name: self.name.clone(),
            protocol: self.protocol,
            fate: Fate::Run,
            written: self.written.clone(),
            ..Self::new(registered, self.database.clone(), self.session.clone())
        }
    }

    /// Returns whether the command that was just run gets no reply, and advances the state to the next
    /// command.
    pub(super) fn mute(&mut self, command: Option<&Command>) -> bool {
        let muted = self.replies != Replies::On && !command.is_some_and(Command::pushes);
        self.replies = match self.replies {
            Replies::SkipNext => Replies::Skip,
            Replies::Skip => Replies::On,
            lasting => lasting,
        };
        muted
    }
}
