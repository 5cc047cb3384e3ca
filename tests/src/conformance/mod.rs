//! Compares Caskade with a real `redis-server`: the same commands to both, the replies compared byte for
//! byte.
//!
//! [`forms`] has the form of every command and the rule for its replies; [`grammar`] draws valid and invalid
//! commands of a form; [`sequence`] draws sequences and shrinks those that fail; [`pair`] runs them;
//! [`differences`] lists known differences with reasons; [`page`] renders `docs/commands.md`. The test asks
//! the node for its commands and skips those that the node does not have: a new command is compared as soon
//! as the node has it. [`families`] has the forms that are compared with Redis 8, and [`themed`] their
//! sequences. [`options`] tries the options that Redis 8 documents.

pub mod catalog;
pub mod compare;
pub mod described;
pub mod differences;
mod events;
pub mod families;
pub mod forms;
pub mod grammar;
pub mod options;
pub mod page;
pub mod pair;
pub mod reference;
pub mod reply;
mod scripts;
pub mod sequence;
mod suites;
pub mod themed;
mod varying;
pub mod wire;
