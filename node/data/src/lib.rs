//! The data plane: orders, replicates and copies the records of this node's partitions, and routes requests.
//!
//! [`plane`] assembles its parts. Each owns its fields, and none calls one of a later line:
//! - [`shared`]: lease, committed state, disks, damage, limits; [`ask`], [`authorize`] and [`probe`] for
//!   messages of peers; [`look_back`]: former versions of keys;
//! - [`cells`]: the partitions behind a lock each. [`execute`] executes operations, [`receive`] takes writes
//!   of primaries, [`perform`] and [`store`] do what [`crate::partition`] decides, [`turns`] wakes blocked
//!   clients, [`cold_bookkeeping`] loads journals and origins;
//! - [`walk`]: requests about many keys; [`heal`]: damaged records; [`route`]: the way of a request to its
//!   primary; [`moment`]: all partitions at one point in time;
//! - [`copy`]: makes replicas equal to their primary;
//! - [`roles`]: follows the committed state; [`maintenance`], [`clean`], [`expire`] and [`sweeper`]:
//!   periodic work; [`serve`]: peers' calls; [`publish`] and [`notify`]: messages to subscribers; [`listen`]
//!   and [`listeners`]: changes of keys, for clients that cache values; [`monitor`]: the commands of all
//!   nodes; [`front_ends`]: their scripts, subscribers and clients; [`capacity`]: the limits of databases;
//!   [`durability`]: syncs that clients ask for; [`uses`]: samples for the hot keys.

mod ask;
mod authorize;
mod backlogs;
mod capacity;
mod cells;
mod clean;
mod cold_bookkeeping;
mod copy;
mod durability;
mod execute;
mod expire;
mod front_ends;
#[cfg(any(test, feature = "internals"))]
pub mod fuzz;
mod gathered;
mod heal;
mod key_range;
mod listen;
mod listeners;
mod look_back;
mod maintenance;
mod message;
mod metering;
mod moment;
mod monitor;
mod notify;
mod numbering;
mod numbers;
mod partition;
mod perform;
mod plane;
mod probe;
mod publish;
mod publishers;
mod receive;
pub mod recovery;
mod reservations;
mod retention;
mod roles;
mod route;
mod serve;
mod shared;
mod store;
mod survey;
mod sweeper;
mod tasks;
mod tool_tasks;
mod turns;
mod uses;
mod walk;

pub use capacity::Capacity;
pub use durability::Durability;
pub use front_ends::FrontEnds;
pub use key_range::KeyRange;
pub use look_back::LookBack;
pub use message::{ChangesQuery, NewRecords};
pub use message::{DamagedPartition, DamagedRecord};
pub use message::{DatabaseSize, DatabaseSizes, Listing};
pub use moment::{Moment, MomentPage, Moments};
pub use monitor::{Absence, MONITORS_MAX, Monitor, Monitors, Sighting};
pub use notify::Notifications;
pub use numbering::Numberings;
pub use partition::{DataBug, stopped};
pub use plane::Plane;
#[cfg(any(test, feature = "internals"))]
pub use plane::samples::{Pair, Passage, serving_alone};
pub use route::{
    Abort, Alone, Blocking, Body, Delivery, Done, Driver, InFlight, Output, Part, Presence, Reading,
    Sequencer, SharedWorkspace, Slice, Together, TransactionCounts, Turn, Waiter, Work, Workspace,
    behind_failure, stops_pipeline,
};
pub use shared::{Backlogs, Confirmed, Limit, Redundancy, Waited};
pub use shared::{DamageFound, DataLimits, DiskStats, Notice, Parts, Proposals};
pub use walk::{KeysInOrder, Reach};
