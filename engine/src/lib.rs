//! Caskade's storage engine: a Bitcask (Sheehy and Smith, "Bitcask: A Log-Structured Hash Table for Fast
//! Key/Value Data", 2010). It keeps one log of records on disk. An index in memory locates the newest record
//! of each key.
//!
//! A store is **a map that keeps, for each key, the record with the highest version**. Applying records in
//! any order, any number of times, yields the same map. So recovery, migration and repair are the same
//! operation.
//!
//! Two types open a store. [`Engine`] is for a program that embeds it: the engine draws versions from a
//! counter and decides when a key has expired ([`Engine::get`], [`Engine::put`], [`Engine::delete`],
//! [`Engine::write`], [`Engine::put_if_version`]). [`replicated::Store`] is for an owner that replicates the
//! store, such as a node of a cluster: the owner assigns the versions (`term << 40 | sequence`), decides when
//! a key has expired, appends and publishes. The files are the same: a closed store may be opened as the
//! other type.
//!
//! ```
//! # let directory = tempfile::tempdir()?;
//! use caskade_engine::{Engine, Options};
//!
//! let (engine, recovery) = Engine::open(Options::new(directory.path()))?;
//! assert!(!recovery.is_damaged());
//! engine.put(b"greeting", b"hello")?;
//! assert_eq!(engine.get(b"greeting")?.as_deref(), Some(&b"hello"[..]));
//! engine.delete(b"greeting")?;
//! assert!(!engine.contains(b"greeting")?);
//! engine.close()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Guarantees:
//! - an append that was acknowledged under [`SyncPolicy::Always`] survives any crash;
//! - the engine never returns a record whose checksum or key does not match;
//! - after a crash either all records of one append are present, or none;
//! - the index takes about 29 bytes of memory per key, whatever the key's length, and 16 more for an
//!   expiry; it holds the keys themselves only if an ordered index was requested ([`options::Index`]);
//! - at most one engine has a directory open.
//!
//! The engine has no network, cluster or async runtime code; every call is synchronous.
//!
//! The root has the names that a program which embeds the store needs. The rest is behind it:
//! [`replicated`] has the operations of an owner that replicates the store; [`options`], [`slots`], [`scan`],
//! [`snapshot`], [`mod@inspect`], [`task`], [`stats`] and [`error`] have the types of their subjects, and
//! [`testing`] the file systems on which a store can be opened.
//!
//! Private modules: `format` defines the byte layout; `directory` manages file names, ids and the lock;
//! `data_file` reads records; `log` appends and commits; `keydir` is the index (built of `table`s, with
//! `length` codes, `file_stats` and `ordered` keys); `recovery` opens a store; `scrub` finds damage
//! while the store is open; `conflict` finds records that contradict it; `changes` lists what is new
//! since a version; `embedded` is the interface for a program that embeds the store.

mod clock;
pub mod cold;
mod core;
mod data_file;
mod directory;
mod embedded;
mod engine;
pub mod error;
pub mod expiry;
mod file_system;
mod format;
#[cfg(any(test, feature = "internals"))]
#[doc(hidden)]
pub mod fuzz;
mod hints;
pub mod history;
pub mod inheritance;
pub mod inspect;
mod keydir;
mod log;
mod merge;
#[cfg(all(feature = "mutations", debug_assertions))]
pub mod mutation;
#[cfg(not(all(feature = "mutations", debug_assertions)))]
mod mutation;
mod open;
pub mod options;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod parts;
pub mod past;
mod read_ahead;
mod record;
mod recovery;
pub mod replicated;
pub mod scan;
pub mod slots;
pub mod snapshot;
pub mod spaces;
pub mod stats;
mod stretches;
pub mod task;
pub mod testing;

pub use crate::embedded::{Batch, Conditional};
pub use crate::engine::Engine;
pub use crate::engine::iter::Iter;
pub use crate::error::{AppendError, OpenError, ReadError, StoreError};
#[doc(hidden)]
pub use crate::file_system::uring;
pub use crate::format::HEAD;
#[doc(hidden)]
pub use crate::mutation::{BugSwitch, Flaw, test_stages_copy};
pub use crate::options::{Options, SyncPolicy};
pub use crate::record::{ContentSum, Record, USER_FLAGS_MAX, Version};
pub use crate::recovery::Recovery;
pub use crate::snapshot::{Snapshot, restore};
