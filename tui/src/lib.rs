//! `casktop`: the terminal dashboard of a Caskade cluster.
//!
//! [`source`] asks the nodes, [`update`] applies answers and keys to the [`model`], [`view`] draws it. The
//! [`dashboard`] adds the key browser, the plan screen and the panel of a [`playground`]. Only
//! [`source`], [`collected`], [`recording`], [`feed`], [`shell`], [`login`], [`target`], [`private`] and
//! [`terminal`] do I/O; the rest is pure and tested on buffers. The dashboard reads (`CASK.*`), and sends an
//! [`order`] only after the operator has confirmed it.

mod browser;
pub mod consequence;
pub mod dashboard;
pub mod details;
pub mod feed;
pub mod health;
pub mod keymap;
pub mod look;
pub mod lookup;
mod members;
pub mod model;
pub mod order;
mod panel;
mod plan;
pub mod playground;
mod prompt;
pub mod recording;
pub mod shell;
pub mod source;
pub mod svg;
pub mod table;
pub mod table_state;
pub mod terminal;
pub mod theme;
pub mod update;
pub mod view;

pub use caskade_client::redis_flags;
pub use caskade_client::{collected, login, private, target, units};
pub use shell::{Options, frame, once, run};
