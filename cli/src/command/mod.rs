//! The commands of `caskctl`, one file per family.

pub(crate) mod bench;
pub(crate) mod call;
pub(crate) mod cert;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod copies;
pub(crate) mod database;
pub(crate) mod debug;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod hash_password;
pub(crate) mod health;
pub(crate) mod keys;
pub(crate) mod node;
pub(crate) mod outliers;
pub(crate) mod partition;
pub(crate) mod plan;
pub(crate) mod playground;
pub(crate) mod redact;
pub(crate) mod scan;
pub(crate) mod shell;
pub(crate) mod slowlog;
pub(crate) mod top;
pub(crate) mod upgrade;
