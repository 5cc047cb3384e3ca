//! A protocol of clients, as accepting and the connection loop use it.
//!
//! A front end implements [`ClientProtocol`]: it parses, starts and encodes. `server` accepts, `connection`
//! runs one client, `pipeline` holds its pending replies. All calls are dispatched statically.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::BytesMut;
use caskade_base::databases::DirectoryUser;
use caskade_data::Slice;

use super::pipeline::{Pending, PendingReply, Pipeline};
use crate::clients::departure::Departure;
use crate::context::FrontEndContext;
use crate::node::Node;

/// Kind of place that an accepted connection occupies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// A place within the limit on clients.
    Client,
    /// A place beyond the limit on clients, for an operator only.
    Operator,
    /// A place within the limit, at the port that is only a sentinel.
    Sentinel,
}

/// Ends and place of an accepted connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accepted {
    /// Address of the client.
    pub(crate) peer: SocketAddr,
    /// Address of this node to which the client connected; `None` if the system does not report it.
    pub(crate) local: Option<SocketAddr>,
    pub(crate) place: Place,
}

/// Reason why no further request was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Halt {
    /// Every request that was read is started.
    OutOfInput,
    /// The next request must wait for pending replies.
    MustWait,
    /// The same, but input is still read, because the waiting requests will start or fail together.
    Gathering,
    /// The output must be written before further requests are started.
    GoOn,
    /// The next request must complete before any other starts. No request is in flight.
    Alone,
    /// The next request must wait until the pause of the clients ends.
    Paused,
    /// The next requests must wait for their memory.
    NoMemory,
    /// A request waits for other clients. Input is still read, so that the client's end is noticed.
    Blocked,
}

/// Event outside the connection's input and replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interrupt {
    /// An operator closes the connection: it ends without further replies.
    Killed,
    /// The client has not proved in time that it may use its place.
    Unproven,
    /// Requests that had to wait may start, or messages have arrived for the client.
    Resume,
}

/// A protocol for clients, and the state of one connection that depends on the protocol.
pub(crate) trait ClientProtocol: Send + Sized + 'static {
    /// Name in the log.
    const NAME: &'static str;
    /// Error reply to a client beyond the limit on connections.
    const TOO_MANY: &'static str;
    /// Whether operators may connect beyond the limit on connections.
    const OPERATORS: bool;
    /// Error reply to a client that protected mode rejects.
    const PROTECTED: &'static str;

    /// State that all connections of the protocol share.
    type State: Send + Sync + 'static;
    /// Source of a pending reply.
    type Reply: PendingReply + Send;

    /// Creates the state that all connections of the protocol share.
    fn state(node: Arc<dyn Node>, context: FrontEndContext) -> Self::State;

    /// Returns the part of the state that all front ends share.
    fn context(state: &Self::State) -> &FrontEndContext;

    /// Creates the state of a connection.
    fn new(state: Arc<Self::State>, accepted: Accepted) -> Self;

    /// Returns whether the client's session has ended, for instance because its user was deleted: the
    /// connection starts nothing more and closes.
    fn has_ended(&self) -> bool;

    /// Returns whether the client has logged in, or needs no password.
    fn is_admitted(&self) -> bool;

    /// Returns whether the client is a tool whose requests are background work.
    fn is_background(&self) -> bool {
        false
    }

    /// Returns whether commands on different keys run concurrently.
    fn orders_by_key(&self) -> bool {
        true
    }

    /// Waits until an operator closes the connection. Cancel safe.
    fn killed(&self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Waits for an event outside the connection's input and replies. `may_read`: the connection waits for
    /// input. Cancel safe.
    fn interrupted(&mut self, _halt: Halt, _may_read: bool) -> impl Future<Output = Interrupt> + Send {
        std::future::pending()
    }

    /// Prepares a wake-up, in which requests are parsed and started.
    fn begin(&mut self) {}

    /// Returns whether a write has failed, so that the requests behind it are refused.
    fn has_failed_write(&self) -> bool {
        false
    }

    /// Lets further requests run normally: those that have arrived with a failed one are answered.
    fn forget_failures(&mut self) {}

    /// Ends the starts of a wake-up, after the complete replies are encoded. Returns the halt that holds
    /// then.
    fn end(&mut self, halt: Halt) -> Halt {
        halt
    }

    /// Returns how many more bytes the next request needs, as far as that is known.
    fn wanted(&self, input: &BytesMut) -> usize;

    /// Parses the next request, if none is parsed and not started yet. Returns whether there is one. Input
    /// that cannot be parsed is refused: see [`ClientProtocol::refuse`].
    fn parse(&mut self, input: &mut BytesMut, pipeline: &mut Pipeline<Self::Reply>) -> bool;

    /// Starts the parsed request, or an operation of it, and adds its reply to the pipeline. `Break`: nothing
    /// was started, because the request must wait or run alone.
    fn start(&mut self, pipeline: &mut Pipeline<Self::Reply>) -> ControlFlow<Halt>;

    /// Runs the parsed request to its end, after `start` has returned [`Halt::Alone`].
    fn run_alone(&mut self, pipeline: &mut Pipeline<Self::Reply>) -> impl Future<Output = ()> + Send;

    /// Encodes a pending reply to the output. Its answers have arrived.
    fn encode(&mut self, pending: Pending<Self::Reply>, pipeline: &mut Pipeline<Self::Reply>);

    /// Returns whether a reply has popped elements, which return to their key unless the client gets them.
    fn has_popped(&self) -> bool {
        false
    }

    /// Notes that the client gets the output so far.
    fn sent(&mut self) {}

    /// Ends a request that waits for other clients. If it gets no reply, the connection closes.
    fn hang_up(&mut self, _departure: Departure) {}

    /// Returns whether the messages for the client must wait for [`ClientProtocol::check_listener`].
    fn holds_messages(&self) -> bool {
        false
    }

    /// Waits until the node has the present rights of a client that listens, or closes the connection.
    fn check_listener(&mut self, _pipeline: &mut Pipeline<Self::Reply>) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Appends messages to the output that are no replies, as many as fit.
    fn push_messages(&mut self, _pipeline: &mut Pipeline<Self::Reply>) {}

    /// Returns whether the client waits for such messages, so that its silence does not count.
    fn is_listening(&self) -> bool {
        false
    }

    /// Adds an error reply behind the pending replies, and closes the connection after it.
    fn refuse(&mut self, error: &str, pipeline: &mut Pipeline<Self::Reply>);

    /// Rejects a client that may not use its place, in the same way.
    fn refuse_client(&mut self, _pipeline: &mut Pipeline<Self::Reply>) {}

    /// Returns the bytes of parsed requests and of pending replies in memory, without input and output.
    fn bytes(&self, pipeline: &Pipeline<Self::Reply>) -> usize;

    /// Returns the memory that the parsed requests and those in flight need, with all their copies. Their
    /// large answers count by themselves.
    fn weight(&self, pipeline: &Pipeline<Self::Reply>) -> u64;

    /// Returns the weight of the requests that are parsed and have not started.
    fn parsed_weight(&self) -> u64;

    /// Returns that weight until the caller has reserved it and sets it to 0. Until then these requests count
    /// in [`Self::held_bytes`], and not in [`Self::weight`].
    fn unreserved(&mut self) -> &mut u64;

    /// Returns the memory of the requests that may not run yet, without the input.
    fn held_bytes(&self) -> u64;

    /// Returns whether such requests wait for further ones of their client.
    fn is_in_transaction(&self) -> bool {
        false
    }

    /// Returns whether the client has chosen to wait, in a request that has started or is about to run alone.
    fn is_blocked(&self, _halt: Halt) -> bool {
        false
    }

    /// Returns the slice, by which requests that wait learn that the client is slow or has left.
    fn slice(&self) -> &Slice;

    /// Returns the bytes of complete replies that wait behind another one.
    fn waiting_bytes(&self, pipeline: &Pipeline<Self::Reply>) -> usize;

    /// Frees the unused buffers of an idle connection.
    fn release(&mut self) {}

    /// Returns the connection as a change of the databases sees it.
    fn user(&self) -> &DirectoryUser;

    /// Updates the connection's entry in the list of clients, before the connection waits. `input_bytes`:
    /// bytes read and not yet parsed.
    fn show(&self, _input_bytes: usize, _pipeline: &Pipeline<Self::Reply>) {}
}
