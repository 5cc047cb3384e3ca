//! The roles of this node for its partitions, by the committed state: [`follow`]. [`assignments`] records
//! which assignment the data belong to, [`recovery`] prepares a new primary, [`hand_over`] ends one with its
//! consent. [`term_start`] and [`reassembly`] act while a copy is absent, and [`fetch`] takes newer records
//! from other copies. [`whole_state`] records the last state that each copy has had without a gap.

mod assignments;
mod fetch;
mod follow;
mod hand_over;
mod reassembly;
mod recovery;
mod tail;
mod term_start;
mod whole_state;

pub(crate) use follow::Roles;
