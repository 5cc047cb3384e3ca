//! The description of a command, from which the dispatcher, the ACLs, `COMMAND` and the manual derive.
//!
//! A row states what Redis states: flags, key specifications and the category of a type. The other
//! categories, the positions of keys and the access to them follow by Redis's rules. A row overrides them
//! where its command is an exception.

pub mod acl;
pub mod flags;
pub mod keys;

use bytes::Bytes;
use caskade_kv::{Call, Function};

use self::flags::{ADMIN, FAST, PUBSUB, READONLY, SCRIPT, WRITE};
use self::keys::{KeyAccess, KeySpec, Keys};

/// Effect of a command on its keys, for the counters and the order within a pipeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Reads keys.
    Read,
    /// Writes keys.
    Write,
    /// Deletes keys.
    Delete,
    /// Accesses no key, and may complete while others are in flight.
    Other,
    /// Runs alone: depends on all commands before it, or affects the replies to those after it.
    Barrier,
}

/// The state that a command without keys shows or changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// That of the connection which sends it.
    Connection,
    /// That of the node which receives it: its statistics, its tuning, and what an operator does to one node.
    Node,
    /// The same on every node. A command that names a connection or a user has this scope.
    Cluster,
}

/// A command or subcommand, without its function.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Lower-case name; for a subcommand, `command|subcommand`.
    pub name: &'static str,
    /// Number of arguments, including the names. Negative: the minimum.
    pub arity: i32,
    /// Redis's group of the command.
    pub group: &'static str,
    /// Bits of [`flags`].
    pub flags: u32,
    /// Bits of [`acl`].
    pub categories: u32,
    /// Effect on the keys.
    pub kind: Kind,
    /// Positions of the keys.
    pub keys: Keys,
    /// Specifications of the keys, as COMMAND INFO reports them.
    pub key_specs: &'static [KeySpec],
    /// Access to the first key, and to the others.
    pub access: (KeyAccess, KeyAccess),
    /// Tips for clients and proxies.
    pub tips: &'static [&'static str],
    /// For a command of `@read` that can also change something: the first arguments of the forms that only
    /// read. Every other form counts as an unknown command. The forms are no subcommands: stored rules may
    /// name any first argument of these commands, and nodes of every version must read the same rules.
    pub reading_forms: &'static [&'static str],
    /// The arguments after the names.
    pub syntax: &'static str,
    /// Description in one sentence.
    pub summary: &'static str,
    /// The release of Redis that added the command, if it is newer than 7.2; else empty.
    pub since: &'static str,
    /// `None` if it has keys or subcommands, which determine that.
    pub scope: Option<Scope>,
}

/// A command that is a pure function of its arguments and a view of its keys.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The description.
    pub spec: Spec,
    /// The function.
    pub function: Function,
}

/// Begins a row: a command without keys, which runs alone.
pub const fn spec(name: &'static str, arity: i32, group: &'static str, flags: u32) -> Spec {
    Spec {
        name,
        arity,
        group,
        flags,
        categories: categories_of(flags),
        kind: Kind::Barrier,
        keys: Keys::NONE,
        key_specs: &[],
        access: (KeyAccess::None, KeyAccess::None),
        tips: &[],
        reading_forms: &[],
        syntax: "",
        summary: "",
        since: "",
        scope: None,
    }
}

/// Returns the ACL categories that follow from flags.
const fn categories_of(flags: u32) -> u32 {
    const fn when(holds: bool, categories: u32) -> u32 {
        if holds { categories } else { 0 }
    }
    when(flags & WRITE != 0, acl::WRITE)
        | when(flags & (READONLY | SCRIPT) == READONLY, acl::READ)
        | when(flags & ADMIN != 0, acl::ADMIN | acl::DANGEROUS)
        | when(flags & PUBSUB != 0, acl::PUBSUB)
        | if flags & FAST != 0 { acl::FAST } else { acl::SLOW }
}

impl Spec {
    /// Sets the keys. The command then reads or writes them, as its flags state, beside others in flight.
    pub const fn on(self, key_specs: &'static [KeySpec]) -> Self {
        let ([first, ..], [.., last]) = (key_specs, key_specs) else { return self };
        let kind = match self.flags & (WRITE | READONLY | SCRIPT) {
            WRITE => Kind::Write,
            READONLY => Kind::Read,
            _ => Kind::Barrier,
        };
        Self {
            key_specs,
            kind,
            keys: Keys::of_specs(key_specs),
            access: (first.access(), last.access()),
            ..self
        }
    }

    /// Adds ACL categories to those that follow from the flags.
    pub const fn acl(self, categories: u32) -> Self {
        Self { categories: self.categories | categories, ..self }
    }

    /// Sets the syntax of the arguments and the summary.
    pub const fn docs(self, syntax: &'static str, summary: &'static str) -> Self {
        Self { syntax, summary, ..self }
    }

    /// Sets the release of Redis that added the command.
    pub const fn since(self, since: &'static str) -> Self {
        Self { since, ..self }
    }

    /// Sets the scope of a command without keys.
    pub const fn of(self, scope: Scope) -> Self {
        Self { scope: Some(scope), ..self }
    }

    /// Sets the tips.
    pub const fn tips(self, tips: &'static [&'static str]) -> Self {
        Self { tips, ..self }
    }

    /// Sets the forms that only read.
    pub const fn reading_forms(self, reading_forms: &'static [&'static str]) -> Self {
        Self { reading_forms, ..self }
    }

    /// Overrides the kind that follows from flags and keys.
    pub const fn kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }

    /// Overrides the access that follows from the keys.
    pub const fn access(self, access: KeyAccess) -> Self {
        Self { access: (access, access), ..self }
    }

    /// Sets the position of the key of its subcommands.
    pub const fn key_at(self, index: i32) -> Self {
        Self { keys: Keys::at(index, index, 1), ..self }
    }

    /// Ends the row of a pure command.
    pub const fn runs(self, function: Function) -> Command {
        Command { spec: self, function }
    }

    /// Returns the call of a pure command with these arguments, its name first.
    pub fn call(&self, mut args: Vec<Bytes>) -> Call {
        if let Some(name) = args.first_mut() {
            *name = self.name.into();
        }
        let key_places = self.keys.of(&args[..]).map(|place| place as u32).collect();
        Call { args, key_places, writes: self.writes(), ..Call::default() }
    }

    /// Returns whether the command has one of these flags.
    #[inline]
    pub fn has(&self, flags: u32) -> bool {
        self.flags & flags != 0
    }

    /// Returns the names of the flags that Redis knows.
    pub fn flag_names(&self) -> Vec<&'static str> {
        let mut names = flags::names_of(&flags::NAMES, self.flags);
        if self.has(flags::BLOCKING) {
            names.insert((self.flags & (2 * flags::NOSCRIPT - 1)).count_ones() as usize, "blocking");
        }
        if self.has(flags::NO_ASYNC_LOADING) {
            names.push("no_async_loading");
            names.extend(self.has(flags::NO_MULTI).then_some("no_multi"));
        }
        names
    }

    /// Returns whether the command can change a key.
    #[inline]
    pub fn writes(&self) -> bool {
        matches!(self.kind, Kind::Write | Kind::Delete)
    }

    /// Returns whether the command takes this number of arguments, including the names.
    #[inline]
    pub fn takes(&self, count: usize) -> bool {
        let count = i32::try_from(count).unwrap_or(i32::MAX);
        if self.arity < 0 { count >= -self.arity } else { count == self.arity }
    }

    /// Returns the name of the command that a subcommand belongs to.
    pub fn command(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(command, _)| command)
    }

    /// Returns the name of a subcommand without its command's.
    pub fn own_name(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(_, name)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::keys::{ACCESS, OW, RO, UPDATE, many, one};
    use super::*;

    #[test]
    fn categories_positions_and_access_follow_from_flags_and_keys() {
        const COMBINE: Spec =
            spec("combine", -4, "bitmap", WRITE).on(&[one(2, OW | UPDATE), many(3, -1, 1, RO | ACCESS)]);
        assert_eq!(COMBINE.acl(acl::BITMAP).categories, acl::WRITE | acl::SLOW | acl::BITMAP);
        assert_eq!((COMBINE.keys.first, COMBINE.keys.last, COMBINE.keys.step), (2, -1, 1));
        assert_eq!((COMBINE.kind, COMBINE.access), (Kind::Write, (KeyAccess::Write, KeyAccess::Read)));
        assert!(COMBINE.takes(4) && COMBINE.takes(9) && !COMBINE.takes(3));
    }
}
