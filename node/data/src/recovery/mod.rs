//! Decides which copy's record wins when a partition has lost its complete copy. Pure: no I/O, no clock.
//!
//! [`term`] has what a copy records and keeps beforehand. [`plan`] compares the inventories of the remaining
//! copies, and [`strays`] takes back the writes that a later primary never had. A reassembly, a give-up and a
//! store that has lost its unsynced writes share them. [`by_value`] judges a copy that returns afterwards.
//! [`whole`] names the state to which a broken collection returns.
//! The data plane performs the decisions, and so does the simulator's exhaustive search.

mod by_value;
mod ids;
mod plan;
mod strays;
mod term;
mod whole;

pub use self::by_value::{LocalKey, MergeRule, MergeVerdict, TombstoneHorizon};
pub(crate) use self::by_value::{has_same_content, head_of};
pub use self::ids::{KeyPosition, ListedRecord, RecordVersion};
pub use self::plan::{Inventories, NewerRecord, RecoveryPlan};
pub use self::strays::{Evidence, FormerLookup, StrayReversal, WaitReason};
pub use self::term::{check_unshared_tails, kept_states, tail_of};
pub(crate) use self::whole::WholeState;
