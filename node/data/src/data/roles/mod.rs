//! The roles of this node for its partitions, by the committed state: [`follow`]. [`assignments`] records
//! which assignment the data belong to, [`recovery`] prepares a new primary, [`hand_over`] ends one with its
//! consent.

mod assignments;
mod follow;
mod hand_over;
mod recovery;
mod tail;

pub(crate) use follow::Roles;
