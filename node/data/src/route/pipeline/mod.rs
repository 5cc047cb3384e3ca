//! Executes the commands of a pipeline in their order.
//!
//! A connection hands its commands to its [`mod@slice`], each as an [`item`]. Those that can run [`here`] at
//! once do. The others are [`running`] in the pieces that the [planner](super::way) cuts; their [`reads`]
//! take no locks. Scripts may follow pieces that are still [`unpublished`]. The [`intake`] of a slow
//! client holds further pieces back.

mod here;
mod intake;
mod item;
mod reads;
mod running;
mod slice;
mod unpublished;

pub use here::Sequencer;
pub use intake::Intake;
pub use item::{Alone, behind_failure};
pub use slice::{InFlight, Slice};
