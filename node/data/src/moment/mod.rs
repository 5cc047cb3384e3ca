//! A *moment*: the state of all partitions at one point in time, for backups and exports
//! (docs/design/tools.md#one-moment).
//!
//! The entry node takes a moment and serves its reader ([`take`]). Each primary pauses, cuts its partitions
//! and keeps them readable ([`local`]). [`message`] has what they send each other. Invariant: a moment holds
//! each transaction whole or not at all, and with each write all that were acknowledged before it began.

mod local;
mod message;
mod take;

pub use message::{Moment, MomentPage};
pub(crate) use message::{MomentAnswer, MomentRequest};
pub use take::Moments;
