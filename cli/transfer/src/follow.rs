//! The parts that `import --follow` and `export --follow` share.
//!
//! Both keep a copy of their source in a [`directory`], note its [`changes`], and [`push`] these to their
//! target. They send values, never commands, so every write may be repeated.
//! `docs/design/tools.md#following` has the reasons.

pub(crate) mod audit;
pub(crate) mod changes;
pub(crate) mod circle;
pub(crate) mod cluster;
pub(crate) mod directory;
pub(crate) mod push;
pub(crate) mod repairs;
pub(crate) mod store;
pub(crate) mod time;
