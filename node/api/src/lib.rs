//! All that `caskctl`, `casktop` and the black-box tests share with a Caskade node.
//!
//! The root has the answers of the `CASK.*` commands, names that are visible outside of a node, and sizes
//! as text. [`glob`] has Redis's patterns, [`dump`] the format of DUMP and RESTORE, [`rdb`] that of Redis's
//! files. [`password`], behind the feature of that name, has the hashes of passwords; `machine`, likewise,
//! reads the facts about this machine. Nothing else opens files. This crate depends on no other crate of the
//! workspace, so that the programs for operators do not build the node.
//!
//! [`saved`] decodes the text files of users, and [`escape`] prepares their text for terminals and logs.

pub mod advice;
mod answers;
pub mod arguments;
pub mod backlog;
pub mod capacity;
mod condition;
pub mod databases;
pub mod doctor;
pub mod dump;
pub mod escape;
pub mod feed;
pub mod glob;
mod health;
#[cfg(feature = "machine")]
pub mod machine;
#[cfg(feature = "manual")]
pub mod manual;
mod naming;
mod own;
pub mod pacer;
mod part;
#[cfg(feature = "password")]
pub mod password;
pub mod pressure;
pub mod rdb;
pub mod saved;
mod size;
pub mod sorting;
mod text;

pub use answers::*;
pub use condition::NodeCondition;
pub use health::{CLOCK_OFFSET_MS_MAX, Condition, DISK_OVERDUE, DISK_SLOW, Health};
pub use naming::name_order;
pub use own::{KeyHistory, KeyVersion, LoadHistory, PartitionLoads, SettingValue, StoreFile};
pub use part::{EXIT_NO_MEMBER, EXIT_PART_ENDED, Part};
pub use size::{read_size, show_size};
pub use text::{seconds, short};

/// Name of the store's folder, within the data directory of a node.
pub const STORE_FOLDER: &str = "store";
/// Lowest version of the peer protocol that this build supports: that of the last release.
pub const PROTOCOL_MIN: u16 = 6;
/// Highest version of the peer protocol that this build supports.
pub const PROTOCOL_MAX: u16 = 7;
