//! One row for each command that has a handler in the front end, in one file for each group of Redis.
//!
//! A row names its handler, in `frontend::resp::commands`, and describes the command. Flags, categories, key
//! specifications and tips are those of `redis-server` 7.0; a test in `tests/` compares them with one.
//! Summaries and notes state in our own words what a node does; another test rejects Redis's sentences. The
//! rows of pure commands are in `caskade_commands`.

use caskade_commands::Spec;

/// Defines `SPECS`, and the macro `handlers` for the handlers in the same order. Only the dispatcher expands
/// that macro: handlers depend on the ACLs, so the ACLs must not depend on them.
macro_rules! rows {
    ($($module:ident::$handler:ident => $spec:expr,)*) => {
        pub(crate) const SPECS: &[Spec] = &[$($spec),*];
        macro_rules! handlers {
            () => { &[$($module::$handler),*] };
        }
        pub(crate) use handlers;
    };
}

pub(crate) mod bitmap;
pub(crate) mod caskade;
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod generic;
pub(crate) mod hyperloglog;
pub(crate) mod pubsub;
pub(crate) mod scripting;
pub(crate) mod server;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod transactions;
pub(crate) mod unserved;

/// Returns all commands and subcommands that ACL rules may name.
pub(crate) fn specs() -> impl Iterator<Item = &'static Spec> {
    const GROUPS: &[&[Spec]] = &[
        bitmap::SPECS,
        caskade::SPECS,
        cluster::SPECS,
        connection::SPECS,
        generic::SPECS,
        hyperloglog::SPECS,
        pubsub::SPECS,
        scripting::SPECS,
        server::SPECS,
        stream::SPECS,
        string::SPECS,
        transactions::SPECS,
        unserved::SPECS,
    ];
    GROUPS.iter().copied().flatten().chain(caskade_commands::all().map(|command| &command.spec))
}
