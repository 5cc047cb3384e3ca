//! Texts that all nodes share, as parts of the committed state: what operators define once for the whole
//! cluster.

mod settings;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::settings::SharedSettings;
use crate::id::{Epoch, NodeId};

/// Maximum length of a document, in bytes. Each state that a node saves or sends contains all documents.
// docs/limits.md#administration-and-monitoring: Size of all shared users, of all functions, or of all shared
// settings | error
pub const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// Name of the setting `min_replicas_to_write` in Redis, and among the shared settings.
pub const MIN_REPLICAS: &str = "min-replicas-to-write";

/// Name of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DocumentName {
    /// The users, in the form of an ACL file.
    Users,
    /// The libraries of functions, in the form of FUNCTION DUMP.
    Libraries,
    /// The end of the last complete backup: milliseconds since 1970, in decimal.
    LastBackup,
    /// The settings of the cluster: a JSON object of numbers, by the names of CONFIG SET.
    Settings,
    /// The operations on the topology that wait for their common commit, as a list in JSON.
    StagedPlan,
    /// From version 2 of the peer protocol on: a part of the state that the nodes themselves write.
    Part {
        /// Number of the part, which determines its layout.
        number: u16,
        /// The member that the part is about; `None`: the cluster.
        node: Option<NodeId>,
    },
}

impl DocumentName {
    /// The numbering of the databases.
    pub const DATABASES: Self = Self::Part { number: 16, node: None };
    /// The limits of the databases. Only written under version 3 of the peer protocol.
    pub const LIMITS: Self = Self::Part { number: 17, node: None };
    /// The pause of the clients. Only written under version 7 of the peer protocol.
    pub const PAUSE: Self = Self::Part { number: 21, node: None };

    /// Returns the content of the document, for messages.
    pub const fn content(self) -> &'static str {
        match self {
            Self::Users => "users",
            Self::Libraries => "functions",
            Self::LastBackup => "time of the last backup",
            Self::Settings => "settings",
            Self::StagedPlan => "staged operations",
            Self::PAUSE => "pause of the clients",
            Self::Part { .. } => "part of the committed state",
        }
    }
}

/// A document. The default is one that was never written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Document {
    /// Epoch in which it was written; 0 if it never was.
    pub since: Epoch,
    /// Its text.
    pub text: Bytes,
}

impl Document {
    /// Returns the number that the text is; 0 if the document was never written.
    pub fn number(&self) -> u64 {
        std::str::from_utf8(&self.text).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
    }
}

/// All documents that were written.
pub type Documents = BTreeMap<DocumentName, Document>;
