//! Takes one operation to the primary of its partition, which may be this node: [`router`].
//!
//! Small [`reads`] and the writes of [`shared_calls`] leave through an [`outbox`], and [`forwards`] bounds
//! the wait for answers. [`runs`] keeps the order of the writes of one key. [`once`] repeats writes with
//! receipts. At its primary, an operation may be [`parked`] behind a lock, wait for a [`cold`] record, or be
//! refused as [`long`].

mod cold;
mod cold_queue;
pub(super) mod forwards;
pub(super) mod lanes;
mod long;
pub(super) mod once;
pub(super) mod outbox;
mod own_loads;
mod parked;
pub(super) mod reads;
pub(super) mod router;
pub(super) mod runs;
pub(super) mod shared_calls;
