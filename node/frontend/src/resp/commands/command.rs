//! A command with its handler, and the lookup in the table of all commands.

use std::ops::Deref;

use bytes::Bytes;
use caskade_base::databases::Namespace;
pub(super) use caskade_commands::Kind;
use caskade_commands::Spec;
use caskade_commands::spec::flags;
use caskade_commands::spec::keys::Arguments;
use caskade_commands::string::bit_sets::SetOperation;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{DATABASE_PREFIX_BYTES_MAX, push_stored_key};
use caskade_kv::Call;
use smallvec::SmallVec;

use super::context::{Context, Handled};
use super::errors::unknown_subcommand;
use crate::resp::parser::Args;
use crate::resp::written::Written;
use crate::stats::Tally;

/// Maximum in-flight operations of one command. A command with more keys runs in steps. It is then alone on
/// its connection.
pub(super) const IN_FLIGHT_MAX: usize = 512;

/// Function that runs a command.
pub(in crate::resp) type Handler = fn(&mut Context<'_>, Args<'_>) -> Handled;

/// The place where a command is evaluated.
#[derive(Clone, Copy)]
pub(super) enum Runs {
    /// In the front end.
    Handler(Handler),
    /// Where its keys are, as a pure function.
    Call,
}

/// A command or subcommand: its row, which it dereferences to, and its handler.
pub(in crate::resp) struct Command {
    spec: Spec,
    runs: Runs,
    /// Whether it can read or write keys, so that it and a change of the databases wait for each other.
    pub(in crate::resp) uses_databases: bool,
    /// Whether it starts all its operations through its context, and uses no version of a record.
    pub(in crate::resp) joins_slices: bool,
    /// Whether it is a pure command that only reads.
    pub(in crate::resp) is_pure_read: bool,
}

impl Deref for Command {
    type Target = Spec;

    fn deref(&self) -> &Spec {
        &self.spec
    }
}

impl std::fmt::Debug for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Command {
    pub(super) fn of(spec: Spec, runs: Runs) -> Self {
        let uses_databases = spec.keys.are_any() || spec.has(flags::ALL_KEYS | flags::EXECUTES);
        let joins_slices = spec.name != "migrate" && (spec.group != "caskade" || spec.name == "cask.load");
        let is_pure_read = matches!(runs, Runs::Call) && spec.kind == Kind::Read && !spec.writes();
        Self { spec, runs, uses_databases, joins_slices, is_pure_read }
    }

    /// Returns whether it is evaluated where its keys are, as a pure function.
    pub(super) fn is_pure(&self) -> bool {
        matches!(self.runs, Runs::Call)
    }

    /// Returns whether the command sends a message.
    pub(in crate::resp) fn publishes(&self) -> bool {
        self.name.ends_with("publish")
    }

    /// Returns whether the command has to run alone.
    pub(in crate::resp) fn is_barrier(&self, args: Args<'_>) -> bool {
        self.kind == Kind::Barrier && !self.runs_script()
            || args.len() > IN_FLIGHT_MAX
            || self.keys.may_read_others(args)
            || self.name == "bitop" && SetOperation::named(args.get(1)).is_some()
    }

    /// Returns whether the command runs a script, which may read and write the keys that it names.
    pub(in crate::resp) fn runs_script(&self) -> bool {
        self.has(flags::SCRIPT)
    }

    /// Returns whether other commands on its keys wait as for a write.
    pub(in crate::resp) fn orders_as_write(&self) -> bool {
        self.writes() || self.runs_script()
    }

    /// Returns whether the command only reads keys of one partition, and its reply shows no version.
    pub(in crate::resp) fn may_follow_writes(&self, args: Args<'_>) -> bool {
        let mut partitions = self.keys.of(args).map(|index| partition_of(args.get(index)));
        let first = partitions.next();
        self.kind == Kind::Read && !self.has(flags::SHOWS_VERSION) && partitions.all(|it| Some(it) == first)
    }

    /// Returns whether its replies are pushes, which a client also gets after CLIENT REPLY OFF.
    pub(in crate::resp) fn pushes(&self) -> bool {
        self.name.ends_with("subscribe")
    }

    /// Returns whether the command may wait for other clients.
    #[inline]
    pub(in crate::resp) fn blocks(&self, args: Args<'_>) -> bool {
        let has_option = || args.from(1).any(|word| word.eq_ignore_ascii_case(b"block"));
        self.has(flags::BLOCKING) && (self.group != "stream" || has_option())
    }

    /// Returns whether the command has subcommands.
    pub(super) fn may_have_subcommands(&self) -> bool {
        self.has(flags::SUBCOMMANDS)
    }

    pub(in crate::resp) fn arity_fits(&self, args: Args<'_>) -> bool {
        self.takes(args.len())
    }

    /// Runs the command, which was admitted.
    pub(super) fn run(&self, context: &mut Context<'_>, args: Args<'_>) -> Handled {
        context.client.last_command = self.name;
        self.count(context.tally);
        self.start(context, args)
    }

    pub(super) fn count(&self, tally: &mut Tally) {
        match self.kind {
            Kind::Read => tally.gets += 1,
            Kind::Write => tally.sets += 1,
            Kind::Delete => tally.deletes += 1,
            Kind::Other | Kind::Barrier => {}
        }
    }

    /// Returns the call of a pure command on the stored keys of a database, with one copy of its arguments.
    /// Returns `None` if it has no key, or an unfit one.
    pub(super) fn stored_call(&self, namespace: Namespace, args: impl Arguments) -> Option<Call> {
        let key_places = Vec::from_iter(self.keys.of(args).map(|place| place as u32));
        if key_places.is_empty() || !key_places.is_sorted() {
            return None;
        }
        let bytes: usize = (1..args.count()).map(|place| args.at(place).len()).sum();
        let mut block = Vec::with_capacity(bytes + DATABASE_PREFIX_BYTES_MAX * key_places.len());
        let (mut keys, mut ends) = (key_places.iter().peekable(), SmallVec::<usize, 16>::new());
        for place in 1..args.count() {
            if keys.next_if(|key| **key as usize == place).is_some() {
                namespace.check(args.at(place)).ok()?;
                push_stored_key(&mut block, namespace.stored, namespace.placement(), args.at(place));
            } else {
                block.extend_from_slice(args.at(place));
            }
            ends.push(block.len());
        }
        let (block, mut start) = (Bytes::from(block), 0);
        let texts = ends.iter().map(|end| block.slice(std::mem::replace(&mut start, *end)..*end));
        let args = std::iter::once(self.name.into()).chain(texts).collect();
        Some(Call { args, key_places, writes: self.writes(), ..Call::default() })
    }

    /// Returns the call of a pure command.
    pub(super) fn call_of(&self, args: Args<'_>) -> Call {
        self.call((0..args.len()).map(|index| args.bytes(index)).collect())
    }

    fn start(&self, context: &mut Context<'_>, args: Args<'_>) -> Handled {
        match self.runs {
            Runs::Handler(handler) => {
                if self.has(flags::WRITE) {
                    self.note_written(&context.client.written, args);
                }
                handler(context, args)
            }
            Runs::Call => Ok(context.call(self.call_of(args))),
        }
    }

    /// Notes the partitions of a write. A handler adds those of the keys that its row does not name.
    #[inline]
    fn note_written(&self, written: &Written, args: Args<'_>) {
        if !self.keys.are_any() {
            written.note_all();
        }
        self.keys.of(args).for_each(|index| written.note(args.get(index)));
    }
}

/// All commands and subcommands, each sorted by name.
#[derive(Debug)]
pub(in crate::resp) struct CommandTable {
    pub(super) commands: Vec<Command>,
    pub(super) subcommands: Vec<Command>,
    /// The places of the commands, by [`bucket_of`] their names.
    buckets: [Vec<usize>; 256],
}

/// Returns a hash of a name that ignores its case.
fn bucket_of(name: &[u8]) -> usize {
    name.iter().take(24).fold(0_u8, |hash, byte| hash.wrapping_mul(37).wrapping_add(byte | 0x20)).into()
}

impl CommandTable {
    pub(super) fn new(commands: Vec<Command>, subcommands: Vec<Command>) -> Self {
        let mut buckets = [const { Vec::new() }; 256];
        for (place, command) in commands.iter().enumerate() {
            buckets[bucket_of(command.name.as_bytes())].push(place);
        }
        Self { commands, subcommands, buckets }
    }

    /// Returns the command that the arguments name; `None` if it is unknown.
    pub(in crate::resp) fn find(&'static self, args: Args<'_>) -> Option<&'static Command> {
        self.by_name(args.get(0))
    }

    /// Returns the command of this name, ignoring case.
    pub(in crate::resp) fn by_name(&'static self, name: &[u8]) -> Option<&'static Command> {
        let mut alike = self.buckets[bucket_of(name)].iter().map(|place| &self.commands[*place]);
        alike.find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// Returns the subcommands of a command.
    pub(super) fn subcommands_of<'n>(
        &'static self,
        command: &'n str,
    ) -> impl Iterator<Item = &'static Command> + use<'n> {
        self.subcommands.iter().filter(move |sub| sub.name.starts_with(command) && sub.command() == command)
    }

    /// Returns the subcommand with these two names, ignoring case.
    pub(super) fn subcommand(&'static self, command: &[u8], name: &[u8]) -> Option<&'static Command> {
        // Most rows differ in their length, which costs less to compare than the names.
        let fits = |sub: &&Command| {
            sub.name.len() == command.len() + "|".len() + name.len()
                && sub.own_name().as_bytes().eq_ignore_ascii_case(name)
                && sub.command().as_bytes().eq_ignore_ascii_case(command)
        };
        self.subcommands.iter().find(fits)
    }

    /// Returns the name under which calls are counted: that of the subcommand if there is one, else the
    /// command's.
    pub(in crate::resp) fn name_of(&'static self, command: &Command, args: Args<'_>) -> &'static str {
        let sub =
            if command.may_have_subcommands() { self.subcommand(args.get(0), args.get(1)) } else { None };
        sub.map_or(command.name, |sub| sub.name)
    }

    /// Returns whether the arguments do not name an unknown subcommand.
    pub(in crate::resp) fn is_whole(&'static self, command: &Command, args: Args<'_>) -> bool {
        args.len() < 2
            || !command.may_have_subcommands()
            || self.subcommand(args.get(0), args.get(1)).is_some()
    }
}

/// Runs the subcommand that the arguments name, which was admitted.
pub(super) fn run_subcommand(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let sub = context.table.subcommand(args.get(0), args.get(1)).ok_or_else(|| unknown_subcommand(args))?;
    context.client.last_command = sub.name;
    sub.start(context, args)
}
