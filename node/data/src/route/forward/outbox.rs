//! The requests that this node forwards leave together, at the end of the thread's batch: [`Outbox`].

use std::cell::RefCell;
use std::sync::Arc;

use caskade_base::exchange::{self, Sleeper};
use parking_lot::ReentrantMutex;

/// Upper bound of the keys of one call.
pub(crate) const CALL_KEYS_MAX: usize = 256;

/// The requests of one call, with the receivers of their results.
pub(crate) struct Call<T, Q, R> {
    pub(crate) to: T,
    pub(crate) requests: Vec<Q>,
    pub(crate) receivers: Vec<R>,
    keys: usize,
}

impl<T, Q, R> Call<T, Q, R> {
    pub(crate) fn new(to: T) -> Self {
        Self { to, requests: Vec::new(), receivers: Vec::new(), keys: 0 }
    }
}

/// The order in which the requests of different threads reach their link.
#[derive(PartialEq, Eq)]
pub(crate) enum Order {
    Any,
    OfArrival,
}

type Calls<T, Q, R> = RefCell<Vec<Call<T, Q, R>>>;
type Sender<T, Q, R> = Box<dyn Fn(Call<T, Q, R>) + Send + Sync>;

/// The calls that are not sent yet.
pub(crate) struct Outbox<T, Q, R> {
    /// Reentrant, because a call that fails at once may add the next write of its key.
    unsent: ReentrantMutex<Calls<T, Q, R>>,
    order: Order,
    send: Sender<T, Q, R>,
}

impl<T: PartialEq + Send + 'static, Q: Send + 'static, R: Send + 'static> Outbox<T, Q, R> {
    pub(crate) fn new(order: Order, send: impl Fn(Call<T, Q, R>) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { unsent: ReentrantMutex::default(), order, send: Box::new(send) })
    }

    /// Adds a request with so many keys to the next call with this target.
    pub(crate) fn add(self: &Arc<Self>, to: T, keys: usize, request: Q, receiver: R) {
        {
            let unsent = self.unsent.lock();
            let mut calls = unsent.borrow_mut();
            match calls.iter_mut().find(|call| call.to == to && call.keys + keys <= CALL_KEYS_MAX) {
                Some(call) => {
                    call.keys += keys;
                    call.requests.push(request);
                    call.receivers.push(receiver);
                }
                None => calls.push(Call { to, requests: vec![request], receivers: vec![receiver], keys }),
            }
        }
        exchange::wake(self);
    }

    /// Sends all calls now.
    pub(crate) fn flush(&self) {
        let unsent = self.unsent.lock();
        let calls = unsent.take();
        let _turn = (self.order == Order::OfArrival).then_some(unsent);
        calls.into_iter().for_each(&self.send);
    }
}

impl<T: PartialEq + Send + 'static, Q: Send + 'static, R: Send + 'static> Sleeper for Outbox<T, Q, R> {
    fn wake(&self) {
        exchange::batch(|| self.flush());
    }
}
