//! Finds and restores damaged records of this node's store.
//!
//! [`scrub`] verifies the data files in the order of a [`round`], [`healer`] restores records from other
//! copies, [`missing`] notes those that no copy has, and [`give_up`] deletes the keys of such records when an
//! operator gives them up.

mod give_up;
mod healer;
mod missing;
pub(crate) mod names;
mod round;
mod scrub;

pub(crate) use healer::Healer;
