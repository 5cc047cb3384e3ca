//! Exchange of work between threads, by batches.
//!
//! A thread that handles several requests or answers in a row would wake the next thread (of the log, of a
//! link, of a client) with the first of them. That thread would find little to do, sleep, and be woken again
//! for the second. So within a batch the wake-ups are put off to its end, and each happens once. A batch is
//! the work of one call of [`batch`]; on a thread of clients, it is what all connections do that are ready at
//! one time.
//!
//! Answers to operations that were started on a thread of clients are left in the mail of that thread, so
//! that one wake-up delivers many. The task that started an operation holds its [`Ticket`].

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use caskade_kv::{Answer, Failure};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use crate::pool::Arrival;

/// A thread or task that sleeps while it has nothing to do, or a queue that is sent at the end of a batch.
pub trait Sleeper: Send + Sync + 'static {
    /// Wakes it. Must be cheap if it is awake.
    fn wake(&self);
}

/// Calls of [`wake`] after which a batch wakes its sleepers before its end, so that what waits for them stays
/// bounded.
const PUT_OFF_MAX: usize = 256;

/// Both ends of the way of an answer.
type Channel = (oneshot::Sender<Answer>, oneshot::Receiver<Answer>);

thread_local! {
    /// This thread's batch. `None` outside a batch.
    static BATCH: RefCell<Option<Batch>> = const { RefCell::new(None) };
    /// The mail of this thread, if it is a thread of clients.
    static HOME: RefCell<Option<Arc<Home>>> = const { RefCell::new(None) };
    /// A channel that the last operation did not need. Most reads are answered at once, so the next one takes
    /// this channel and allocates none.
    static SPARE: Cell<Option<Channel>> = const { Cell::new(None) };
}

/// Wake-ups that are put off.
#[derive(Default)]
struct Batch {
    sleepers: Vec<Arc<dyn Sleeper>>,
    /// Calls of [`wake`] since the sleepers were woken last.
    calls: usize,
}

/// Wakes a sleeper: now, or at the end of this thread's batch.
pub fn wake<S: Sleeper>(sleeper: &Arc<S>) {
    let calls = BATCH.with_borrow_mut(|batch| {
        let Batch { sleepers, calls } = batch.as_mut()?;
        if !sleepers.iter().any(|other| std::ptr::addr_eq(Arc::as_ptr(other), Arc::as_ptr(sleeper))) {
            sleepers.push(Arc::clone(sleeper) as Arc<dyn Sleeper>);
        }
        *calls += 1;
        Some(*calls)
    });
    match calls {
        None => sleeper.wake(),
        // On a thread of clients, a task ends the batch. It runs after all tasks that are ready now.
        Some(1) => HOME.with_borrow(|home| home.iter().for_each(|home| home.ready.notify_one())),
        Some(PUT_OFF_MAX) => begin_next_batch(),
        Some(_) => {}
    }
}

/// Runs `work` as one batch, or as a part of the batch in which it is called.
pub fn batch<T>(work: impl FnOnce() -> T) -> T {
    let begins = BATCH.with_borrow_mut(|batch| {
        let begins = batch.is_none();
        batch.get_or_insert_default();
        begins
    });
    let _end = begins.then(|| EndOfBatch);
    work()
}

/// Ends the batch, also after a panic.
struct EndOfBatch;

impl Drop for EndOfBatch {
    fn drop(&mut self) {
        end_batch();
    }
}

/// Wakes the sleepers of this thread's batch. They run outside a batch, so their own wake-ups happen at once.
fn end_batch() {
    BATCH.take().into_iter().flat_map(|batch| batch.sleepers).for_each(|sleeper| sleeper.wake());
}

fn begin_next_batch() {
    end_batch();
    BATCH.set(Some(Batch::default()));
}

/// The mail of a thread of clients: answers that other threads left for its connections.
#[derive(Default)]
pub struct Home {
    mail: Mutex<Vec<(oneshot::Sender<Answer>, Answer)>>,
    /// Signals mail, or wake-ups that were put off.
    ready: Notify,
}

impl Home {
    /// Makes the present thread one of clients, and serves it: delivers its mail and ends its batches. Never
    /// returns. The thread must poll no tasks but those of one runtime.
    pub async fn run() {
        let home = Arc::new(Self::default());
        HOME.set(Some(Arc::clone(&home)));
        BATCH.set(Some(Batch::default()));
        loop {
            home.ready.notified().await;
            // Requests that arrived during this batch join it: the runtime polls the sockets once more.
            tokio::task::yield_now().await;
            let mail = std::mem::take(&mut *home.mail.lock());
            for (channel, answer) in mail {
                // The send fails if the client has disconnected.
                let _ = channel.send(answer);
            }
            begin_next_batch();
        }
    }

    /// Returns whether the present thread is one of clients.
    pub fn exists() -> bool {
        HOME.with_borrow(Option::is_some)
    }

    fn is_here(self: &Arc<Self>) -> bool {
        HOME.with_borrow(|home| home.as_ref().is_some_and(|home| Arc::ptr_eq(home, self)))
    }
}

impl Sleeper for Home {
    fn wake(&self) {
        self.ready.notify_one();
    }
}

/// Sends the answer to an operation to the task that waits for it.
pub struct AnswerSender {
    channel: oneshot::Sender<Answer>,
    /// The mail of the thread on which the task runs. `None`: it is no thread of clients.
    home: Option<Arc<Home>>,
    /// The place of the operation if it has to wait for memory.
    pub arrival: Arrival,
}

impl AnswerSender {
    /// Creates a sender for a task of this thread.
    #[inline]
    pub fn new() -> (Self, oneshot::Receiver<Answer>) {
        let (channel, answer) = SPARE.take().unwrap_or_else(oneshot::channel);
        (Self { channel, home: HOME.with_borrow(Clone::clone), arrival: Arrival::default() }, answer)
    }

    /// Takes back a sender that was not used, with its receiver.
    #[inline]
    pub fn give_back(self, answer: oneshot::Receiver<Answer>) {
        SPARE.set(Some((self.channel, answer)));
    }

    /// Returns whether nobody waits for the answer any more.
    pub fn is_closed(&self) -> bool {
        self.channel.is_closed()
    }

    /// Sends the answer. Does nothing if the client has disconnected.
    pub fn send(self, answer: Answer) {
        match self.home {
            Some(home) if !home.is_here() => {
                home.mail.lock().push((self.channel, answer));
                wake(&home);
            }
            _ => drop(self.channel.send(answer)),
        }
    }
}

/// An operation in flight. Cheap if the answer is available at once.
#[derive(Debug)]
pub enum Ticket {
    /// The answer is available.
    Ready(Answer),
    /// The answer is outstanding.
    Waiting {
        /// Receives the answer; a dropped sender means [`Failure::Unknown`].
        answer: oneshot::Receiver<Answer>,
        /// Whether the operation has its place in the order of its key. The same connection may then submit
        /// later writes without waiting for the answer.
        ordered: bool,
    },
}

impl Ticket {
    /// Returns the bytes of the answer; 0 while it is outstanding.
    #[inline]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Ready(Ok(outcome)) => outcome.bytes(),
            Self::Ready(Err(_)) | Self::Waiting { .. } => 0,
        }
    }

    /// Waits for the answer.
    ///
    /// # Errors
    /// The failure of the operation; [`Failure::Unknown`] if the node dropped the operation without an
    /// answer.
    pub async fn wait(self) -> Answer {
        match self {
            Self::Ready(answer) => answer,
            Self::Waiting { answer, .. } => answer.await.unwrap_or_else(|_| Err(abandoned())),
        }
    }
}

/// Returns the failure that a dropped sender means.
pub fn abandoned() -> Failure {
    Failure::Unknown("the node gave the operation up before it was answered".to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use caskade_kv::Outcome;

    use super::*;

    #[derive(Default)]
    struct Counting(AtomicUsize);

    impl Sleeper for Counting {
        fn wake(&self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Counting {
        fn count(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn a_batch_wakes_each_sleeper_once_at_its_end() {
        let (one, other) = (Arc::new(Counting::default()), Arc::new(Counting::default()));
        wake(&one);
        assert_eq!(one.count(), 1, "outside a batch nothing is put off");
        batch(|| {
            wake(&one);
            batch(|| wake(&other));
            wake(&one);
            assert_eq!((one.count(), other.count()), (1, 0), "the inner batch is a part of the outer one");
        });
        assert_eq!((one.count(), other.count()), (2, 1));
        let panicked = std::panic::catch_unwind(|| {
            batch(|| {
                wake(&one);
                panic!("as the test wants");
            })
        });
        assert!(panicked.is_err());
        assert_eq!(one.count(), 3, "a panic ends the batch, too");
        wake(&one);
        assert_eq!(one.count(), 4);
    }

    #[test]
    fn a_long_batch_wakes_before_its_end() {
        let one = Arc::new(Counting::default());
        batch(|| {
            (0..PUT_OFF_MAX).for_each(|_| wake(&one));
            assert_eq!(one.count(), 1);
        });
        assert_eq!(one.count(), 1, "nothing was put off since");
    }

    #[test]
    fn answers_of_other_threads_reach_the_tasks_of_a_thread_of_clients() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.spawn(Home::run());
        let sleeper = Arc::new(Counting::default());
        let answers = runtime.block_on(async {
            tokio::task::yield_now().await;
            let (senders, answers): (Vec<_>, Vec<_>) = (0..100).map(|_| AnswerSender::new()).unzip();
            assert!(senders.iter().all(|sender| sender.home.is_some()));
            wake(&sleeper);
            assert_eq!(sleeper.count(), 0, "the thread's batch ends after all ready tasks");
            let other = std::thread::spawn(|| {
                batch(|| senders.into_iter().for_each(|sender| sender.send(Ok(Outcome::Changed(true)))));
            });
            let answers = futures::future::join_all(answers).await;
            other.join().unwrap();
            answers
        });
        assert!(answers.iter().all(|answer| matches!(answer, Ok(Ok::<_, Failure>(Outcome::Changed(true))))));
        assert_eq!(sleeper.count(), 1);
    }
}
