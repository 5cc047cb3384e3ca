//! Locks and commits of the transactions that enter through this node: [`committer`].
//!
//! A transaction locks keys by a [`hold`], within the limits of [`contention`], and spares round trips by
//! [`guesses`]. It commits by [`two_phase`] after [`staged`] pages, and in [`parallel`] if it can. It sends
//! its messages in [`rounds`], leaves [`forgets`] to later ones, and may stay [`unfinished`]. [`counts`]
//! shows all that. Wide ones on hot keys form a [`crowd`], and pass a [`gate`]. One of a single partition
//! needs only [`permits`]. Its [`events`] keep their order. One without locks is ordered [`here`].

pub(super) mod committer;
pub(super) mod contention;
pub(super) mod counts;
pub(super) mod crowd;
mod events;
mod forgets;
pub(super) mod gate;
mod guesses;
pub(super) mod here;
pub(super) mod hold;
pub(super) mod ordered;
pub(super) mod parallel;
pub(super) mod permits;
mod placement;
mod recent;
pub(super) mod rounds;
mod staged;
pub(super) mod two_phase;
mod unfinished;
