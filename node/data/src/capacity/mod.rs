//! Keeps databases within their limits (docs/design/requests.md#eviction).
//!
//! [`limits`] follows and changes them. The coordinator runs [`rounds`]: it sends each node a [`message`]
//! with its allowance and its excess, and gets a count back. The [`budget`] decides these figures. On each
//! node, the [`steward`] counts, keeps the order of use in a [`ladder`], and moves the [`hand`] that evicts.
//! Without a limit none of this runs.

mod budget;
mod first_count;
mod hand;
mod ladder;
mod limits;
mod message;
mod rounds;
mod steward;

pub use self::limits::Capacity;
pub(super) use self::message::{CapacityRequest, Report};
