//! The data plane: orders, replicates and copies the records of this node's partitions, and routes requests.
//!
//! [`partition`] and [`recovery`] decide, without I/O or clock. The other modules perform that, and [`plane`]
//! assembles them:
//! - [`shared`]: lease, committed state, disks, damage, limits; [`look_back`]: former versions of keys;
//! - [`cells`]: the partitions behind a lock each, and the operations and frames that they execute;
//! - [`route`]: the way of a request to its primary; [`walk`]: requests about many keys; [`moment`]: all
//!   partitions at one point in time;
//! - [`copy`]: makes replicas equal to their primary; [`heal`]: damaged records;
//! - [`roles`]: follows the committed state; [`maintenance`], [`expire`] and [`sweeper`]: periodic work;
//! - [`peers`]: calls between nodes; [`subscribers`]: messages and changes of keys for clients; [`monitor`]:
//!   the commands of all nodes; [`capacity`]: the limits of databases.

mod capacity;
mod cells;
mod copy;
mod expire;
#[cfg(any(test, feature = "internals"))]
pub mod fuzz;
mod heal;
mod look_back;
mod maintenance;
mod message;
mod moment;
mod monitor;
mod partition;
mod peers;
mod plane;
pub mod recovery;
mod roles;
mod route;
mod shared;
mod subscribers;
mod sweeper;
mod walk;

pub use capacity::Capacity;
pub use look_back::LookBack;
pub use message::{ChangesQuery, NewRecords};
pub use message::{DamagedPartition, DamagedRecord};
pub use message::{DatabaseSize, DatabaseSizes, Listing};
pub use moment::{Moment, MomentPage, Moments};
pub use monitor::{Absence, MONITORS_MAX, Monitor, Monitors, Sighting};
pub use partition::{DataBug, stopped};
pub use peers::durability::Durability;
pub use peers::front_ends::FrontEnds;
pub use plane::Plane;
pub use plane::numbering::Numberings;
#[cfg(any(test, feature = "internals"))]
pub use plane::samples::{Pair, Passage, serving_alone};
pub use route::{
    Abort, Alone, Blocking, Body, Committed, Delivery, Done, Driver, Execution, InFlight, Intake, Output,
    Part, Presence, Reading, Sequencer, SharedWorkspace, Slice, Stopper, Together, TransactionCounts, Turn,
    Waiter, Work, Workspace, behind_failure, commit_serially, stops_pipeline,
};
pub use shared::{Backlogs, Confirmed, Limit, Redundancy, Waited};
pub use shared::{DamageFound, DataLimits, DiskStats, Notice, Parts, Proposals};
pub use subscribers::notify::Notifications;
pub use walk::key_range::KeyRange;
pub use walk::scan::memory_of_keys;
pub use walk::{KeysInOrder, Reach};
