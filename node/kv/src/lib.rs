//! The effect of commands on keys. Pure: the primary evaluates commands under the partition's lock.
//!
//! An [`Action`] is a command on one key, and [`evaluate()`] returns its effect and its answer. A
//! [`Transaction`] has several actions on keys, and [`conclude()`] evaluates it as one. If the keys lie in
//! several partitions, [`TwoPhase`] has the messages to them. A [`Call`] is a step that runs a [`Function`].
//! Keys that are no strings are in [`collection`].

mod action;
mod alarm;
mod bits;
mod budget;
mod bugs;
mod call;
#[cfg(test)]
mod call_tests;
pub mod collection;
mod conclude;
mod draft;
mod effects;
mod evaluate;
mod evaluated;
mod event;
mod expiry;
mod float;
mod footprint;
mod growth;
mod increase;
mod key_map;
mod limit;
mod marks;
mod nesting;
mod number;
mod outcome;
mod page_request;
pub mod paged;
#[doc(hidden)]
pub mod refusals;
mod results;
pub mod staging;
mod stop;
mod transaction;
mod tree;
mod two_phase;
mod varint;
mod view;
mod wait;
mod window;

pub use action::{Action, Comparison, Condition, ExpireCondition, Once, Operation, Purpose, digest};
pub use alarm::{ALARM_FUNCTION, answer_alarm};
pub use bits::combine as combine_bits;
pub use bits::{BitRange, BitRangeUnit, Bitwise, Field, FieldAction, Overflow};
pub use budget::{SHORT_COST_MAX, is_long, sized, use_small_sizes};
pub use bugs::DraftBug;
pub use call::{Call, Tuning};
pub use caskade_engine::Flaw;
pub use collection::string::REDIS_STRING_BYTES;
pub use conclude::{Concluded, check_created, conclude, conclude_as, conclude_with};
pub use draft::{Draft, Expected};
pub use effects::At;
pub use evaluate::evaluate;
pub use evaluate::events;
pub use evaluated::Evaluated;
pub use event::{Event, EventClasses, KeyEvent};
pub use expiry::{Correction, Deadline, ExpiryPolicy, Fresh, marked_relative, unmarked};
pub use float::compare as compare_decimals;
pub use float::{NoSum, add as add_decimals};
pub use footprint::DraftMeter;
pub use growth::adds_no_elements;
pub use increase::{Amount, Increase};
pub use key_map::{KeyHasher, KeyMap};
pub use limit::{TOO_LARGE_TO_COPY, beyond_limit};
pub use limit::{check_not_refused, shrink_limits, shrunk};
pub use marks::{CLIENT_FLAGS, Fetch, Recache, STALE, WIN_SENT, WON};
pub use number::parse_integer;
pub use outcome::{ActionError, Effect, Entry, Failure, Meta, NewEntry, Outcome, Reply, Stamped, is_head};
pub use page_request::PageRequest;
pub use results::{Answer, CURSOR_MAX, ScanPage};
pub use stop::Stop;
pub use stop::TOO_LARGE_TO_DUMP;
pub use transaction::{KEYS_MAX, STEPS_MAX, Step, Transaction};
pub use two_phase::{Share, TransactionId, TwoPhase};
pub use view::{ELEMENTS_MAX, Function, Functions, PAGES_READ_BYTES_MAX, View};
pub use wait::{RETURN_FUNCTION, Wait, Wanted};
