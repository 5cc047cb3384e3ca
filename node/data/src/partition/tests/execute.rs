//! Traces of operations at a primary, with a map as the published state.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::{self, Display, Write as _};

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::receipt_key;
use caskade_kv::{
    Action, Condition, Deadline, Effect, Evaluated, EventClasses, ExpireCondition, ExpiryPolicy, Failure,
    Once, Operation, Outcome, Purpose, Share, Step, Transaction, TransactionId, TwoPhase,
};
use goldenscript::{ArgumentConsumer, Command, Context, Runner};

use super::primary::{copies, event, show_action};
use super::{Fallible, number_or, positional, run_all};
use crate::partition::{
    Conditions, Executed, Need, Primary, PrimaryAction, PrimaryEvent, Surroundings, Unknown, Waiter,
    journal_key,
};

/// A node with a map in place of the store.
#[derive(Default)]
struct Map {
    published: BTreeMap<Bytes, Record>,
    /// Whether the lease ends when the next record is read.
    lease_ends: bool,
    lost_lease: Cell<bool>,
    is_full: bool,
    dropped_receipts_until_ms: u64,
}

impl Surroundings for Map {
    type Damage = ();

    fn published(&self, key: &[u8]) -> Result<Option<Record>, Unknown<()>> {
        self.lost_lease.set(self.lease_ends);
        Ok(self.published.get(key).cloned())
    }

    fn dropped_receipts_until_ms(&self) -> u64 {
        self.dropped_receipts_until_ms
    }

    fn stage_ms(&self) -> u64 {
        1000
    }

    fn functions(&self) -> caskade_kv::Functions {
        |_| None
    }

    fn kept_lease(&self) -> bool {
        !self.lost_lease.get()
    }

    fn check_in_flight(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn check_room<A, W, D>(&self, _: &Primary<A, W, D>, need: Need) -> Result<(), Failure> {
        if need != Need::Nothing && self.is_full {
            Err(Failure::NoRoom("no room".to_owned()))
        } else {
            Ok(())
        }
    }
}

struct Trace {
    primary: Primary<u64, Waiter<String>, String>,
    node: Map,
    /// Records of each append, by the last sequence.
    appends: BTreeMap<u64, Vec<Record>>,
}

impl Default for Trace {
    fn default() -> Self {
        Self { primary: Primary::new(1, None, 0), node: Map::default(), appends: BTreeMap::default() }
    }
}

impl Trace {
    /// Reads a key without locks, and returns the operation that confirms this read.
    fn read_as_script(
        &self,
        now: &Conditions,
        reply: &str,
        args: &mut ArgumentConsumer<'_>,
        out: &mut String,
    ) -> Fallible<Option<Operation>> {
        let key = bytes(&positional(args, "the key")?);
        let Some(entries) = self.primary.read_unlocked(&self.node, now, std::slice::from_ref(&key)) else {
            return Ok(None);
        };
        writeln!(out, "{reply} sees {:?}", entries[0].as_ref().map(|entry| &entry.value))?;
        let read = vec![(key.clone(), entries[0].as_ref().map_or(0, |entry| entry.version))];
        let follows_term = args.take_key("follows").map(str::parse).transpose()?;
        let evaluated = Evaluated { read, follows_term, ..Evaluated::default() };
        Ok(Some(Operation { key, action: Action::Evaluated(Box::new(evaluated)) }))
    }
}

impl Runner for Trace {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let mut out = String::new();
        match command.name.as_str() {
            "primary" => {
                self.primary = Primary::new(5, None, 0);
                self.primary.on_event(PrimaryEvent::Assigned(copies(&mut args)?));
            }
            "disk" => self.node.is_full = positional(&mut args, "full or free")? == "full",
            "empty" => writeln!(out, "agrees: {}", self.primary.stop_to_empty(None, 0, 0))?,
            "emptied" => self.node = emptied(number_or(&mut args, "until", 0)?),
            "stop" => self.primary.stop(),
            "rewrite-journal" => {
                let key = journal_key(partition_of(b"{p}"));
                let journal = self.primary.newest_pending(&key).cloned().ok_or("nothing is pending")?;
                self.primary.order(vec![journal], 0, None, None);
            }
            name @ ("appended" | "acknowledged") => {
                let event = event(name, &mut args)?;
                self.primary.on_event(event);
            }
            name => {
                let reply = positional(&mut args, "the waiter")?;
                let now = Conditions {
                    correction: caskade_kv::Correction::NONE,
                    leased: args.take_key("lease") != Some("none"),
                    now_ms: number_or(&mut args, "at", 0)?,
                    cluster_ms: number_or(&mut args, "now", 0)?,
                    pending_max: 4,
                    value_bytes_max: 1024,
                    is_paused: args.take_key("paused").is_some(),
                    gives_times: false,
                    notified: EventClasses::parse(args.take_key("notified").unwrap_or("").as_bytes())
                        .ok_or("unknown events")?,
                };
                self.node.lease_ends = args.take_key("lease-ends").is_some();
                self.node.lost_lease.set(false);
                let operation = match name {
                    "script-reads" => match self.read_as_script(&now, &reply, &mut args, &mut out)? {
                        Some(operation) => operation,
                        None => return Ok(format!("{reply} has to read by an operation\n")),
                    },
                    name => operation(name, &mut args)?,
                };
                out += &match self.primary.execute(&self.node, &now, &operation, reply) {
                    Executed::Done(result, reply) => {
                        format!("answer {}\n", Waiter::of(result, reply, Vec::new()))
                    }
                    Executed::Ordered => String::new(),
                    Executed::Damaged(_, (), reply) => format!("{reply} needs a damaged record\n"),
                    Executed::Cold(_, reply) => format!("{reply} needs a cold record\n"),
                    Executed::Locked(reply) => format!("{reply} waits for a transaction\n"),
                    Executed::NotPrimary(reply) => format!("{reply} is not served\n"),
                };
            }
        }
        args.reject_next()?;
        let mut actions = self.primary.take_actions();
        for action in actions.drain(..) {
            writeln!(out, "{}", show_action(&self.primary, &action))?;
            self.perform(&action);
        }
        self.primary.reuse(actions);
        Ok(out)
    }
}

impl Trace {
    fn perform(&mut self, action: &PrimaryAction<u64, Waiter<String>, String>) {
        match action {
            PrimaryAction::Append(writes) => {
                let appends = self.primary.pending(*writes);
                self.appends.extend(appends.map(|(sequence, records, _)| (sequence, records.to_vec())));
            }
            PrimaryAction::Publish(sequence) => {
                let records = self.appends.remove(sequence).unwrap_or_default();
                self.node.published.extend(records.into_iter().map(|record| (record.key.clone(), record)));
            }
            _ => {}
        }
    }
}

fn emptied(dropped_receipts_until_ms: u64) -> Map {
    Map { dropped_receipts_until_ms, ..Map::default() }
}

/// Returns the operation of a line such as `set w1 a=1 until=500`.
fn operation(name: &str, args: &mut ArgumentConsumer<'_>) -> Fallible<Operation> {
    let until = args.take_key("until").map(str::parse).transpose()?.map(Deadline::At);
    let pairs = |args: &mut ArgumentConsumer<'_>| {
        let pair = std::iter::from_fn(|| args.next_key().map(|(key, value)| (bytes(key), bytes(value))));
        pair.collect::<Vec<_>>()
    };
    let (key, action) = match name {
        "set" | "set-if-absent" => {
            let (key, value) = pairs(args).pop().ok_or("a pair is missing")?;
            let expiry = until.map_or(ExpiryPolicy::Clear, ExpiryPolicy::Until);
            let condition = if name == "set" { Condition::Always } else { Condition::Absent };
            (key, Action::Set { value, user_flags: 0, expiry, condition, return_old: false })
        }
        "set-all-if-absent" => {
            let pairs = pairs(args);
            let (key, _) = pairs.first().cloned().ok_or("a pair is missing")?;
            (key, Action::Transaction(Transaction::of(Step::SetAllIfAbsent(pairs))))
        }
        "repeat" => {
            let transaction = Transaction::of(Step::SetAllIfAbsent(vec![(bytes("{p}a"), bytes("1"))]));
            let purpose = Purpose::Execute { transaction, is_repeat: true, undo: None };
            let (key, until_ms) =
                (receipt_key(partition_of(b"p"), b"lane").into(), number_or(args, "ends", 0)?);
            (bytes("{p}a"), Action::Once(Box::new(Once { key, number: 1, until_ms, purpose })))
        }
        "lock" | "prepare" | "commit" | "finish" | "resolve" | "forget" => {
            let id = TransactionId(number_or(args, "id", 1)?.into());
            (journal_key(partition_of(b"{p}")), Action::TwoPhase(id, two_phase(name, args)))
        }
        _ => {
            let action = match name {
                "get" => Action::Read,
                "delete" => Action::Delete,
                "increment" => Action::Add(1),
                "expire" => Action::Expire(until.ok_or("until= is missing")?, ExpireCondition::Always),
                other => return Err(format!("unknown command {other}").into()),
            };
            (bytes(&positional(args, "the key")?), action)
        }
    };
    Ok(Operation { key, action })
}

/// Returns the message of a line such as `prepare w1 "{p}a"=1`. The keys are of the partition of `{p}`.
fn two_phase(name: &str, args: &mut ArgumentConsumer<'_>) -> TwoPhase {
    let mut share = || {
        let write = |value| Effect::Write { value, user_flags: 0, expiry_ms: 0 };
        let pairs =
            std::iter::from_fn(|| args.next_key().map(|(key, value)| (bytes(key), write(bytes(value)))));
        Share { writes: pairs.collect(), events: Vec::new() }
    };
    match name {
        "prepare" => TwoPhase::Prepare { decider: 9, decider_keys: Vec::new(), share: share() },
        "commit" => TwoPhase::Commit { participants: vec![9], share: share() },
        "resolve" => TwoPhase::Resolve { keys: std::iter::from_fn(|| args.next_pos().map(bytes)).collect() },
        "forget" => TwoPhase::Forget,
        "finish" => TwoPhase::Finish { committed: args.next_pos() == Some("committed") },
        _ => {
            let keys = std::iter::from_fn(|| args.next_pos().map(bytes)).collect();
            TwoPhase::Acquire { keys, blind: Vec::new(), waits: false, bytes_max: 1024 }
        }
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

impl Display for Waiter<String> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let events = self.events.iter();
        let names = events.map(|(key, event)| format!("{} {}, ", event.name(), String::from_utf8_lossy(key)));
        write!(out, "{}{} ", names.collect::<String>(), self.reply)?;
        match &self.result {
            Ok(Outcome::Entry(Some(entry))) => write!(out, "{}", String::from_utf8_lossy(&entry.value)),
            Ok(Outcome::Entry(None)) => write!(out, "absent"),
            Ok(Outcome::Set { version: Some(_), .. }) => write!(out, "ok"),
            Ok(Outcome::Set { version: None, .. }) => write!(out, "not set"),
            Ok(Outcome::Integer(number)) => write!(out, "{number}"),
            Ok(Outcome::Transaction(Some(outcomes))) => write!(out, "{outcomes:?}"),
            Ok(outcome) => write!(out, "{outcome:?}"),
            Err(failure) => write!(out, "failed: {failure}"),
        }
    }
}

#[test]
fn operations_are_executed_as_their_traces_show() {
    run_all::<Trace>("execute");
}
