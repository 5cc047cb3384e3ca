//! The protocol of one partition as pure state machines: events in, actions out.
//!
//! Invariants: a machine reads no clock, does no I/O, takes no lock and knows neither the engine nor the
//! network. Times are arguments; where the time decides nothing, an event carries none. A machine's
//! fields are private: only its methods, named by the protocol, change them. `crate` holds the
//! locks, the links and the engine. It passes each event on under the partition's lock and performs the
//! actions in their order before it unlocks.
//!
//! [`assignment`] is what the committed state assigns, and [`role`] what follows from it. [`primary`] orders
//! writes and hands the partition over, [`recovery`] has the steps before it serves, [`execute`] decides what
//! an operation writes and answers ([`transaction`] for several keys, [`two_phase`] for several
//! partitions, whose [`locks`] it keeps), [`cut`] is its part of a moment, [`pending`] is a write that waits
//! for its copies, [`follower`] is a replica as its primary sees it, [`replica`] accepts frames, [`event`]
//! has the inputs and [`action`] the outputs, [`mod@version`] is the layout of a record's version. The traces
//! in `node/data/tests/scripts/partition` show each machine. [`surroundings`] is their view of the node.
//!
//! [`receipts`] lets a repeated request take effect once, and [`waiters`] gives blocked clients their turns.
//! [`look`] answers a read of several keys, and [`empty`] stops a primary for a flush.
//! For collections, [`pages`] reads and stages their pages, and [`sweep`] removes the pages that no key
//! needs. [`grant`] gives locks, [`votes`] is the parallel commit, and [`journal`] stores its votes.
//! [`capacity`] applies the limits of databases, and [`room`] those of the disks. [`doubt`] judges the denial
//! of a transaction after a loss of data, and [`origin`] marks the writes that are no changes then.

mod action;
mod assignment;
mod bugs;
mod capacity;
mod cut;
mod doubt;
mod empty;
mod evaluated;
mod event;
mod execute;
mod expire;
mod follower;
mod grant;
mod journal;
mod locks;
mod look;
mod merged_journal;
mod need;
mod open;
mod origin;
mod pages;
mod pending;
mod primary;
mod receipts;
mod recovery;
mod replica;
mod role;
mod room;
pub mod stopped;
mod surroundings;
mod sweep;
#[cfg(test)]
mod tests;
mod transaction;
mod two_phase;
mod version;
mod votes;
mod waiters;

pub(crate) use action::{PrimaryAction, ReplicaAction, Writes};
pub(crate) use assignment::Assignment;
pub use bugs::DataBug;
pub(crate) use capacity::{
    Census, Denial, Evicted, Gate, OLDEST, RANKS, READ, Rank, Threshold, Unseen, Victim, WRITTEN, Wanted,
    shifted,
};
pub(crate) use cut::Cut;
#[cfg(test)]
pub(crate) use doubt::early_denial;
pub(crate) use doubt::{Certainty, Doubt, fingerprint_of_losses, is_early_denial, transaction_id};
pub(crate) use event::{AppendFailure, Appends, Frame, PrimaryEvent, Rejection, ReplicaEvent};
pub(crate) use execute::{Executed, Waiter, entry, entry_node_can_wait, is_blind, only_outcome, record};
pub(crate) use follower::{AssignedFollower, Follower, Place};
pub(crate) use grant::needs_of_lock;
pub(crate) use journal::{
    all_slot_keys, fit_journal, is_slot, names_slot, slot_keys, urgency_of, with_slots_inline,
};
pub(crate) use locks::UNFINISHED_MS;
pub(crate) use locks::{gate_name, guard_of, is_journal, journal_key};
pub(crate) use look::{Look, Looks, Seen};
#[cfg(test)]
pub(crate) use merged_journal::journal_with_vote;
pub(crate) use merged_journal::{
    Vote, keys_of_paged_shares, keys_of_shares, keys_of_staged_shares, locked_keys, open_transactions,
    take_paged, take_voted, united, votes_in, without_writes,
};
pub(crate) use need::{KeptRoom, Need};
pub(crate) use origin::{Origin, position_of_share};
pub(crate) use pending::records_bytes;
pub(crate) use primary::{Phase, Primary};
pub(crate) use receipts::{RECEIPT_BYTES_MAX, bars_request, popped, receipt_of, returns_to};
pub(crate) use recovery::{RecoveryStep, StepFailure};
pub(crate) use replica::ReplicaLog;
pub(crate) use role::{LocalCopy, Role};
pub(crate) use surroundings::{Conditions, Surroundings, Unknown};
pub(crate) use sweep::{Owned, Swept};
pub(crate) use transaction::{
    BATCH_BYTES_MAX, OUTCOME_BYTES_MAX, READ_BYTES_MAX, SENT_BYTES_MAX, TOO_MUCH, batch_bytes,
    check_key_count, check_size, check_step_count, only_deletes,
};
pub(crate) use two_phase::{Unfinished, check_share};
pub(crate) use version::{SEQUENCE_MAX, first_reversal, is_reversal, reversal_version, term_of, version};
pub(crate) use votes::Awaits;
pub(crate) use waiters::{RENEWAL_MS, Waiters};
