//! Questions of the key browser and of the plan screen, and their answers.
//!
//! They are asked beside the rounds, so that a long search never delays the figures, and are never recorded.

use caskade_api::{PlanAnswer, PlanPreview};

/// Which keys to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyQuery {
    /// Pattern as of SCAN; empty: all keys.
    pub pattern: String,
    /// Slot of the keys; `None`: any.
    pub slot: Option<u16>,
    /// Cursor of SCAN at which the page begins. A slot has one page.
    pub cursor: u64,
}

/// A key of a page. A fact is `None` if the node has not answered the question for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListedKey {
    /// The key.
    pub name: Vec<u8>,
    /// Answer to TYPE.
    pub kind: Option<String>,
    /// Answer to MEMORY USAGE: the bytes of one copy.
    pub bytes: Option<u64>,
    /// Answer to PTTL: -1 for a key that does not expire.
    pub ttl_ms: Option<i64>,
}

/// One page of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPage {
    /// The keys, sorted.
    pub keys: Vec<ListedKey>,
    /// Cursor at which the next page begins; `None`: this is the last one.
    pub next: Option<u64>,
    /// Whether the slot has further keys, which were not read.
    pub is_cut: bool,
}

/// The plans that a node knows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plans {
    /// The running plan, the last one, and the staged operations.
    pub status: PlanAnswer,
    /// Preview of the staged operations, or the reason why they have none; `None`: nothing is staged.
    pub staged: Option<Result<PlanPreview, String>>,
}

/// A question to the asked node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lookup {
    /// A page of keys.
    Keys(KeyQuery),
    /// The running plan and the staged one.
    Plans,
}

/// The answer to a [`Lookup`] or to an approval, or the reason why it failed.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Reply {
    /// The page of this query.
    Keys(KeyQuery, Result<KeyPage, String>),
    /// The plans.
    Plans(Result<Box<Plans>, String>),
    /// The node's words on the commit of a staged plan.
    Committed(Result<String, String>),
}

/// An answer, and the model's time at which it arrived.
#[derive(Clone, Debug)]
pub(crate) struct Dated<T> {
    pub(crate) answer: Result<T, String>,
    pub(crate) at_ms: u64,
}
