//! The list of the families of pure commands, and the lookup in their rows.

use std::sync::LazyLock;

use caskade_kv::ALARM_FUNCTION;
use caskade_kv::{Function, KeyHasher};
use indexmap::IndexMap;

use crate::hash::fields::answer_alarm;
use crate::spec::Command;
use crate::string;

const FAMILIES: &[&[Command]] = &[
    string::COMMANDS,
    crate::hash::COMMANDS,
    crate::list::COMMANDS,
    crate::set::COMMANDS,
    crate::sorted_set::COMMANDS,
    crate::geo::COMMANDS,
    crate::hyperloglog::COMMANDS,
    crate::stream::COMMANDS,
    crate::blocking::COMMANDS,
];

/// Returns all pure commands.
pub fn all() -> impl Iterator<Item = &'static Command> {
    FAMILIES.iter().copied().flatten()
}

/// Returns the pure commands, and those that a handler of the front end calls.
pub(crate) fn callable() -> impl Iterator<Item = &'static Command> {
    all().chain(crate::dump::COMMANDS)
}

/// Returns the function of the command with this lower-case name.
pub fn function(name: &[u8]) -> Option<Function> {
    static BY_NAME: LazyLock<IndexMap<&[u8], Function, KeyHasher>> = LazyLock::new(|| {
        let commands = callable().map(|command| (command.spec.name.as_bytes(), command.function));
        let unnamed = crate::sort::FUNCTIONS.into_iter().chain(crate::blocking::FUNCTIONS);
        let unnamed = unnamed.map(|(name, function)| (name.as_bytes(), function));
        commands.chain([(ALARM_FUNCTION.as_bytes(), answer_alarm as Function)]).chain(unnamed).collect()
    });
    BY_NAME.get(name).copied()
}
