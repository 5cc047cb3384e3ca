//! The limits of databases in one partition (docs/design/requests.md#eviction). Pure.
//!
//! [`usage`] is what a primary keeps about each limited database, and [`recency`] has the order of use.
//! The primary's decisions are in [`admit`] for writes, [`count`] for the bytes, and [`evict`] for victims.
//! They reach the node through a [`gate`].

mod admit;
mod count;
mod evict;
mod gate;
mod recency;
mod usage;

pub(crate) use self::evict::{Evicted, Threshold, Victim, Wanted};
pub(crate) use self::gate::{Denial, Gate};
pub(crate) use self::recency::{Census, OLDEST, RANKS, READ, Rank, Unseen, WRITTEN, shifted};
pub(super) use self::usage::Usage;
