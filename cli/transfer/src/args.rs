//! The arguments of this crate's commands, and the syntax of their values.

/// The examples at the end of a command's help.
#[macro_export]
macro_rules! examples {
    ($first:literal, $second:literal) => {
        concat!("Examples:\n  caskctl ", $first, "\n  caskctl ", $second)
    };
}

mod backup;
pub mod moment;
mod standby;
mod store;
mod transfer;
pub mod values;

pub use self::backup::{BackupCommand, BucketUrl, CreateArgs, Place, RestoreArgs, TransferArgs};
pub use self::moment::{Moment, time_with_zone};
pub use self::standby::StandbyArgs;
pub use self::store::{SnapshotArgs, StoreCommand};
pub use self::transfer::{ExportArgs, Form, ImportArgs, UndoArgs, WatchArgs};
pub use self::values::{Rate, Throttle};
