//! Requests about the pages of a collection, to the primary of its key. Protocol 2.
//!
//! Reads take no lock, so their caller checks each page by its checksum. A patch changes the key's tree. The
//! other requests build a [`Stage`](crate::collection::Stage): a tree that no key has yet, and that one write
//! gives to its key.

use bytes::Bytes;
use caskade_engine::spaces::TreeId;
use serde::{Deserialize, Serialize};

use crate::NewEntry;

/// A request about the pages of the operation's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PageRequest {
    /// Reads a page and its neighbours in the tree. Answers [`Outcome::Pages`](crate::Outcome::Pages), this
    /// page first.
    Near {
        /// Key of the page.
        page: Bytes,
        /// About as many bytes of neighbours are read.
        bytes_max: u64,
    },
    /// Reads pages. Answers [`Outcome::Pages`](crate::Outcome::Pages) in the same order.
    Read {
        /// Their tree.
        id: TreeId,
        /// Their numbers.
        numbers: Vec<u64>,
    },
    /// Begins a stage. Answers its tree id, big-endian, as [`Outcome::Value`](crate::Outcome::Value).
    Begin,
    /// Adds pages to a stage, and renews it. Answers [`Outcome::Changed`](crate::Outcome::Changed), or
    /// [`Outcome::Absent`](crate::Outcome::Absent) if the key has no such stage, or if that is sealed and
    /// there are pages.
    Put {
        /// The stage.
        id: TreeId,
        /// The pages, by number.
        pages: Vec<(u64, Bytes)>,
        /// Whether the stage takes no page after these.
        seals: bool,
    },
    /// Leaves a stage to the sweeper. Answers as `Put` does.
    Abandon(TreeId),
    /// Gives a sealed stage to its key, or abandons it if the key keeps its value. Answers as a transaction
    /// of one [`Step::Load`](crate::Step::Load) does, [`Outcome::Absent`](crate::Outcome::Absent) if there is
    /// no such stage, or [`Outcome::Unmet`](crate::Outcome::Unmet) if it has another number of pages.
    Attach {
        /// The stage.
        id: TreeId,
        /// The head.
        entry: NewEntry,
        /// Number of the pages that the head reaches. The caller has found them all in the stage.
        pages: u64,
        /// Whether to overwrite a key that is present.
        replace: bool,
    },
    /// Gives the key a head by one write, and keeps the pages that its tree has in common with the stored
    /// one. Answers as a transaction of one [`Step::Load`](crate::Step::Load) does. Writes nothing if it
    /// answers the numbers of further pages that it needs, [`Outcome::Integers`](crate::Outcome::Integers),
    /// or [`Outcome::Unmet`](crate::Outcome::Unmet) because only a stage can make the change. Protocol 4.
    Patch {
        /// The head.
        entry: NewEntry,
        /// Pages of its tree, by number.
        pages: Vec<(u64, Bytes)>,
    },
}

impl PageRequest {
    /// Returns whether it can write.
    pub fn writes(&self) -> bool {
        !matches!(self, Self::Near { .. } | Self::Read { .. })
    }

    /// Returns the bytes of its keys and values.
    pub fn bytes(&self) -> u64 {
        let bytes_of = |pages: &[(u64, Bytes)]| pages.iter().map(|(_, page)| page.len() as u64).sum::<u64>();
        match self {
            Self::Near { page, .. } => page.len() as u64,
            Self::Read { numbers, .. } => size_of_val(&numbers[..]) as u64,
            Self::Put { pages, .. } => bytes_of(pages),
            Self::Patch { entry, pages } => entry.value.len() as u64 + bytes_of(pages),
            Self::Attach { entry, .. } => entry.value.len() as u64,
            Self::Begin | Self::Abandon(_) => 0,
        }
    }

    /// Returns the operation that sends it to the primary of a key.
    pub fn about(self, key: Bytes) -> crate::Operation {
        crate::Operation { key, action: crate::Action::Pages(Box::new(self)) }
    }
}
