//! Joins the rows of all groups with their handlers, adds the pure commands, and sorts them by name.

use std::sync::LazyLock;

use caskade_api::sorting::IndexSort;
use caskade_commands::Spec;
use caskade_commands::spec::flags;

use super::command::{self, Command, CommandTable, Handler, Runs};
use super::{
    acl, all_keys, auth, backup, bits, blocking, cask, changes, client, client_list, cluster, config,
    databases, describe, dump, durability, expiry, functions, history, hyperloglog, increase, info, keys,
    latency, memory, migrate, moment, monitor, pubsub, range, record, rehearsal, roles, scripting, sentinel,
    sort, stage, strings, tracking, transactions, tuning, values, wait, watch,
};
use crate::rows;

const GROUPS: &[(&[Spec], &[Handler])] = &[
    (rows::bitmap::SPECS, rows::bitmap::handlers!()),
    (rows::caskade::SPECS, rows::caskade::handlers!()),
    (rows::cluster::SPECS, rows::cluster::handlers!()),
    (rows::connection::SPECS, rows::connection::handlers!()),
    (rows::generic::SPECS, rows::generic::handlers!()),
    (rows::hyperloglog::SPECS, rows::hyperloglog::handlers!()),
    (rows::pubsub::SPECS, rows::pubsub::handlers!()),
    (rows::scripting::SPECS, rows::scripting::handlers!()),
    (rows::server::SPECS, rows::server::handlers!()),
    (rows::stream::SPECS, rows::stream::handlers!()),
    (rows::string::SPECS, rows::string::handlers!()),
    (rows::transactions::SPECS, rows::transactions::handlers!()),
];

/// All commands and subcommands.
pub(in crate::resp) static TABLE: LazyLock<CommandTable> = LazyLock::new(|| {
    let rows = GROUPS.iter().flat_map(|(specs, handlers)| specs.iter().zip(*handlers));
    let mut all: Vec<_> = rows.map(|(spec, handler)| Command::of(*spec, Runs::Handler(*handler))).collect();
    let runs =
        |spec: &Spec| if spec.has(flags::BLOCKING) { Runs::Handler(blocking::run) } else { Runs::Call };
    all.extend(caskade_commands::all().map(|command| Command::of(command.spec, runs(&command.spec))));
    all.index_sort_by_key(|command| command.name);
    let (subcommands, commands) = all.into_iter().partition(|command| command.name.contains('|'));
    CommandTable::new(commands, subcommands)
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_in_the_order_of_names() {
        assert!(TABLE.commands.windows(2).all(|pair| pair[0].name < pair[1].name));
        for command in &TABLE.commands {
            let upper = command.name.to_ascii_uppercase();
            assert_eq!(TABLE.by_name(upper.as_bytes()).map(|found| found.name), Some(command.name));
        }
        assert!(TABLE.by_name(b"").is_none() && TABLE.by_name(b"getx").is_none());
    }

    #[test]
    fn a_subcommand_is_found_in_any_case_and_only_of_its_command() {
        assert!(TABLE.subcommands.windows(2).all(|pair| pair[0].name < pair[1].name));
        assert_eq!(TABLE.subcommand(b"CLIENT", b"sEtName").map(|sub| sub.name), Some("client|setname"));
        assert!(
            TABLE.subcommand(b"config", b"setname").is_none() && TABLE.subcommand(b"client", b"").is_none()
        );
    }

    #[test]
    fn keys_of_a_subcommand_are_keys_of_its_command_where_they_become_stored_keys() {
        for sub in TABLE.subcommands.iter().filter(|sub| sub.keys.are_any()) {
            let command = TABLE.by_name(sub.command().as_bytes()).unwrap();
            assert_eq!((command.keys.first, command.keys.last), (sub.keys.first, sub.keys.last), "{sub:?}");
        }
    }

    #[test]
    fn every_command_has_keys_or_subcommands_or_a_scope() {
        let rows =
            GROUPS.iter().flat_map(|(specs, _)| *specs).chain(caskade_commands::all().map(|it| &it.spec));
        let lacks = |row: &&Spec| row.scope.is_none() && !row.keys.are_any() && row.syntax != "subcommand";
        assert_eq!(Vec::from_iter(rows.filter(lacks).map(|row| row.name)), [""; 0]);
    }

    #[test]
    fn every_row_has_its_texts_and_its_subcommands() {
        for command in TABLE.commands.iter().chain(&TABLE.subcommands) {
            let names = command.name.split('|').count() as i32;
            assert!(command.summary.ends_with('.'), "{command:?}");
            assert!(!command.syntax.is_empty() || command.arity.abs() == names, "{command:?}");
            let has_subcommands = TABLE.subcommands_of(command.name).next().is_some();
            assert_eq!(command.may_have_subcommands(), has_subcommands, "{command:?}");
        }
    }
}
