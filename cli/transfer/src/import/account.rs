//! The account of a source: which keys it has, and what the import leaves out of it.
//!
//! Invariant: every part of the source is a key that was seen, is counted under a kind, or is named as a gap.
//! Memory holds a hash of each key that was seen.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use caskade_api::escape;
use caskade_engine::Record;
use caskade_engine::spaces::Database;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::libraries::Libraries;
use crate::args::ImportArgs;
use crate::output::{count, json_bytes};

/// Keys of each kind that the report names.
// docs/limits.md#import: Report: keys named for each kind of omission | further keys are only counted
pub(super) const NAMED_MAX: usize = 20;
/// Bytes of a key that the report shows.
// docs/limits.md#import: Report: length of a key | truncated
const NAMED_BYTES_MAX: usize = 200;
/// Kinds that the report counts separately; a source chooses the names of some.
// docs/limits.md#import: Report: kinds of omissions | further kinds are counted together
const KINDS_MAX: usize = 100;
/// Kind of a string that exceeds the limit of every node.
pub(super) const LONG_VALUE: &str = "string over 64 MiB";
/// Kind of a key of memcached that `get` cannot name.
pub(super) const BINARY_KEY: &str = "binary key";

/// Kind of the part of a stream that no node holds.
pub(super) const PRODUCERS: &str = "ids by which a stream recognises repeated entries (IDMP)";

/// 128 bits of a hash of a key, which stand for the key in memory and in a state file.
pub(super) type Name = u128;

pub(super) fn name_of(key: &[u8]) -> Name {
    Sha256::digest(key).iter().take(size_of::<Name>()).fold(0, |name, byte| name << 8 | Name::from(*byte))
}

/// Returns a key with its value as a record. `expiry_ms`: in milliseconds since 1970; 0: none.
pub(super) fn record(key: Vec<u8>, value: Vec<u8>, expiry_ms: u64, user_flags: u64) -> Record {
    Record { key: key.into(), version: 0, expiry_ms, user_flags, value: Some(value.into()) }
}

/// Reason for which a part of the source is not imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Why {
    /// The cluster holds no key of this type.
    Type,
    /// The key is in a database of a file that is not imported.
    FileDatabase,
    /// The key is in a database of a server that is not imported.
    ServerDatabase,
    /// It is a library of functions, or data of a module.
    NoKey,
    /// The key cannot be read, or the cluster rejects it.
    Key,
    /// The effect of this command of an append-only file is unknown.
    Command,
}

/// A number of keys, and the first ones.
#[derive(Debug, Default)]
pub(super) struct Counted {
    pub(super) count: u64,
    named: Vec<Vec<u8>>,
}

impl Counted {
    pub(super) fn add(&mut self, key: &[u8]) {
        self.count += 1;
        if self.named.len() < NAMED_MAX {
            self.named.push(key.iter().take(NAMED_BYTES_MAX).copied().collect());
        }
    }

    /// Returns a line with the first keys, after a line break; nothing without keys.
    pub(super) fn text(&self) -> String {
        if self.named.is_empty() {
            return String::new();
        }
        let keys: Vec<String> = self.named.iter().map(|key| escape::quoted(key)).collect();
        let more = if self.count > keys.len() as u64 { ", ..." } else { "" };
        format!("\n  {}{more}", keys.join(", "))
    }

    pub(super) fn json(&self) -> Value {
        self.named.iter().map(|key| json_bytes(key)).collect()
    }
}

/// Returns text of a source for a message, cut to [`NAMED_BYTES_MAX`].
pub(super) fn shown(text: &[u8]) -> String {
    escape::line(text.get(..NAMED_BYTES_MAX).unwrap_or(text)).into_owned()
}

/// The parts of a source that were seen, and those that are left out.
#[derive(Default)]
pub(super) struct Account {
    /// Number of the database that is imported, or of the first one.
    pub(super) database: u64,
    /// Whether every database of the source goes into the cluster's database of the same number.
    pub(super) takes_all: bool,
    /// The database of the cluster that the present keys are for.
    pub(super) into: Database,
    /// The databases of the cluster for which the source has keys.
    pub(super) filled: BTreeSet<Database>,
    pub(super) prefix: Vec<u8>,
    /// Whether a key of the imported database has the prefix.
    has_match: bool,
    /// Whether the imported database is known to have keys.
    pub(super) has_keys: bool,
    /// Whether the user has chosen the database, and so accepts that the others are left out.
    pub(super) has_chosen: bool,
    skips_types: bool,
    /// Keys of the source that are selected and have not expired.
    seen: HashSet<Name>,
    /// Keys that an earlier run has written, and this one has not met yet.
    pub(super) done: HashSet<Name>,
    /// Number of keys that an earlier run has written, and that still equal those of the source.
    pub(super) resumed: u64,
    skipped: BTreeMap<String, (Why, Counted)>,
    /// The keys that are counted, for an import that meets a key many times.
    counted: Option<HashSet<(Name, Why)>>,
    /// Parts of the source whose keys are unknown, each as a sentence.
    gaps: Vec<String>,
    /// Whether the source is the file of one server of a cluster.
    pub(super) is_shard: bool,
    /// Whether the source is JSON lines, which look whole if they are cut between two lines.
    pub(super) is_lines: bool,
    pub(super) libraries: Libraries,
    /// Facts for the report that are no failure.
    pub(super) notes: Vec<String>,
}

impl Account {
    /// Begins an account. `into`: the database of the cluster, if the user has named one.
    pub(super) fn new(args: &ImportArgs, into: Option<Database>) -> Self {
        Self {
            takes_all: args.database.is_none() && into.is_none_or(|number| number == 0),
            into: into.unwrap_or(0),
            database: args.database.unwrap_or(0),
            prefix: args.prefix.as_encoded_bytes().to_vec(),
            has_chosen: args.database.is_some(),
            skips_types: args.skip_types,
            counted: args.follow.is_some().then(HashSet::new),
            ..Self::default()
        }
    }

    /// Returns the name of a key in the present database.
    pub(super) fn name(&self, key: &[u8]) -> Name {
        name_of(key).wrapping_add(self.into.into())
    }

    /// Returns whether a key of the imported database has the prefix.
    pub(super) fn selects(&mut self, key: &[u8]) -> bool {
        let is_selected = key.starts_with(&self.prefix);
        self.has_keys = true;
        self.has_match |= is_selected;
        is_selected
    }

    /// Returns whether the source has keys, and none with the prefix.
    pub(super) fn prefix_misses(&self) -> bool {
        self.has_keys && !self.has_match
    }

    /// Returns whether a key is selected, and this run has not handled it.
    pub(super) fn wants(&mut self, key: &[u8]) -> bool {
        self.selects(key) && self.is_new(self.name(key))
    }

    /// Returns whether this run has not handled a key.
    pub(super) fn is_new(&self, name: Name) -> bool {
        !self.seen.contains(&name)
    }

    /// Notes a key as seen, and returns whether that is the first time.
    pub(super) fn see(&mut self, name: Name) -> bool {
        self.filled.insert(self.into);
        self.seen.insert(name)
    }

    /// Counts a key that is left out, unless it is not selected.
    pub(super) fn skip(&mut self, why: Why, kind: &str, key: &[u8]) {
        let is_selected =
            if why == Why::FileDatabase { key.starts_with(&self.prefix) } else { self.selects(key) };
        let name = self.name(key);
        if !is_selected || self.counted.as_mut().is_some_and(|counted| !counted.insert((name, why))) {
            return;
        }
        // The source has this key, so the cluster's key of that name is not superfluous.
        if why == Why::Key || [LONG_VALUE, BINARY_KEY].contains(&kind) {
            self.see(name);
        }
        match self.into {
            number @ 1.. if self.takes_all && why != Why::FileDatabase => {
                self.kind(why, &format!("{kind} in database {number}")).add(key);
            }
            _ => self.kind(why, kind).add(key),
        }
    }

    /// Returns the counter of a kind.
    pub(super) fn kind(&mut self, why: Why, kind: &str) -> &mut Counted {
        let has_room = self.skipped.len() < KINDS_MAX || self.skipped.contains_key(kind);
        let kind = if has_room { kind.to_owned() } else { format!("further kinds ({why:?})") };
        &mut self.skipped.entry(kind).or_insert((why, Counted::default())).1
    }

    /// Adds a fact to the report, once.
    pub(super) fn note(&mut self, sentence: String) {
        if self.notes.len() < KINDS_MAX && !self.notes.contains(&sentence) {
            self.notes.push(sentence);
        }
    }

    /// Names a part of the source whose keys are unknown.
    pub(super) fn gap(&mut self, sentence: String) {
        self.gaps.push(sentence);
    }

    fn accepts(&self, why: Why) -> bool {
        match why {
            Why::Type | Why::NoKey => self.skips_types,
            Why::FileDatabase => self.skips_types || self.has_chosen,
            Why::ServerDatabase => self.has_chosen,
            Why::Key | Why::Command => false,
        }
    }

    fn lacks(&self, whys: &[Why]) -> bool {
        self.skipped.values().any(|(why, _)| whys.contains(why) && !self.accepts(*why))
    }

    /// Returns whether the source may have keys that were not seen.
    pub(super) fn has_gaps(&self) -> bool {
        !self.gaps.is_empty() || self.lacks(&[Why::Command])
    }

    /// Returns the reason for which a key that only the cluster has must not be deleted, if there is one.
    pub(super) fn forbids_deletion(&self) -> Option<&'static str> {
        if self.has_gaps() || self.lacks(&[Why::FileDatabase, Why::ServerDatabase]) {
            Some("a part of the source was not read")
        } else if self.is_shard {
            Some("the file has the keys of one server of a cluster only")
        } else {
            self.seen.is_empty().then_some("the source has no key to import")
        }
    }

    /// Returns what the user can do about the parts that are left out and not accepted.
    pub(super) fn remedies(&self) -> Vec<&'static str> {
        let remedies = [
            (
                self.lacks(&[Why::Type, Why::NoKey]),
                "--skip-types accepts that the cluster cannot hold some of them",
            ),
            (
                self.lacks(&[Why::FileDatabase, Why::ServerDatabase]),
                "--database N imports one database, and accepts that the others are left out",
            ),
            (self.lacks(&[Why::Command]), "run BGREWRITEAOF on the source, or import the running server"),
            (self.lacks(&[Why::Key]) || !self.gaps.is_empty(), "the report names what is missing"),
        ];
        remedies.into_iter().filter_map(|(applies, remedy)| applies.then_some(remedy)).collect()
    }

    /// Returns whether keys were left out that `--skip-types` accepts. Scripts rely on exit code 2 for these.
    pub(super) fn lacks_skippable(&self) -> bool {
        self.lacks(&[Why::Type, Why::FileDatabase])
    }

    /// Returns the lines of the report, each after a line break.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for (kind, (why, keys)) in &self.skipped {
            let (number, kind) = (count(keys.count), shown(kind.as_bytes()));
            text.push_str(&match why {
                Why::ServerDatabase => {
                    format!("\n{number} keys {} were skipped", kind.trim_start_matches("any "))
                }
                Why::Type | Why::FileDatabase => {
                    format!("\n{number} keys of type {kind} were skipped")
                }
                Why::NoKey => format!("\n{number} parts that are no keys were skipped: {kind}"),
                Why::Key => format!("\n{number} keys were skipped: {kind}"),
                Why::Command => {
                    format!("\n{number} commands were skipped, and their writes are missing: {kind}")
                }
            });
            text.push_str(&keys.text());
        }
        text.extend(self.gaps.iter().map(|gap| format!("\nnot read: {gap}")));
        text.extend(self.notes.iter().map(|note| format!("\n{note}")));
        text
    }

    /// Adds the report to the fields of a JSON object.
    pub(super) fn add_to(&self, object: &mut Value) {
        let kinds = || self.skipped.iter().map(|(kind, (_, keys))| (kind.clone(), keys));
        object["skipped"] = kinds().map(|(kind, keys)| (kind, json!(keys.count))).collect();
        object["skipped_examples"] = kinds().map(|(kind, keys)| (kind, keys.json())).collect();
        object["not_read"] = json!(self.gaps);
        object["notes"] = json!(self.notes);
        object["resumed"] = self.resumed.into();
    }
}
