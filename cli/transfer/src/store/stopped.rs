//! Opens the store of a node that does not run, as its clients would see it after a start.
//!
//! The records alone are not enough: the node's last transactions may be only votes, and its committed state
//! has the numbers of the databases. Invariants: no file changes, and each known reason for which the keys
//! may differ from those of the cluster is a gap.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, ensure};
use caskade_api::databases::Databases;
use caskade_api::{STORE_FOLDER, dump};
use caskade_base::databases::Numbering;
use caskade_base::documents::DocumentName;
use caskade_base::id::NodeId;
use caskade_cluster::topology::last_state;
use caskade_data::stopped::{Open, OpenShare};
use caskade_engine::replicated::Store;
use caskade_engine::slots::{PARTITIONS, Partition, all_partitions, partition_of};
use caskade_engine::{Record, Version};
use caskade_kv::Correction;

use crate::collections::names::{Key, Keys};
use crate::output::count;
use crate::read_only;

/// The lowest version that a cluster assigns. The embedded engine counts from 1.
const FIRST_OF_CLUSTERS: Version = 1 << 40;

/// The store of a stopped node, with the writes of its open transactions.
pub(crate) struct Stopped {
    pub(crate) store: Store,
    pub(crate) is_damaged: bool,
    pub(crate) databases: Databases,
    /// The distance of Unix time from the times in the records.
    pub(crate) correction: Correction,
    /// The code of each library of functions.
    pub(crate) libraries: Vec<Vec<u8>>,
    /// A sentence for each reason other than damage for which the keys may differ from the cluster's.
    pub(crate) gaps: Vec<String>,
}

/// The facts of a node's last committed state.
#[derive(Default)]
struct State {
    databases: Databases,
    correction: Correction,
    libraries: Vec<Vec<u8>>,
    /// The partitions of which the node had every acknowledged write.
    in_sync: BTreeSet<Partition>,
}

impl State {
    /// Reads the state beside a store.
    fn beside(store: &Path) -> anyhow::Result<Self> {
        let store = store.canonicalize()?;
        // The folders of a removed node have a common ending.
        let ending = store.file_name().and_then(|name| name.to_str()?.strip_prefix(STORE_FOLDER));
        let ending = ending.context("it is not in the data directory of a node")?;
        let state = last_state(&store.with_file_name(format!("topology{ending}")))?;
        let owner = std::fs::read_to_string(store.join("owner")).context("cannot read its file `owner`")?;
        let node = owner.lines().find_map(|line| line.strip_prefix("node ")?.parse::<NodeId>().ok());
        let node = node.context("its file `owner` names no node")?;
        let document = |name| state.documents.get(&name).cloned().unwrap_or_default();
        let unknown = "a newer release has written the state";
        let libraries = match document(DocumentName::Libraries).text {
            text if text.is_empty() => Vec::new(),
            text => dump::decode_libraries(&text).context(unknown)?,
        };
        let partitions = all_partitions().zip(&state.partitions);
        Ok(Self {
            databases: Numbering::decode(&document(DocumentName::DATABASES)).context(unknown)?.databases,
            correction: Correction { ahead_ms: state.correction_ms(), ..Correction::NONE },
            libraries,
            in_sync: partitions.filter(|(_, it)| it.is_in_sync(node)).map(|(number, _)| number).collect(),
        })
    }
}

/// Opens a store. That of an embedded engine has no state, and needs none. Blocks.
pub(crate) fn open(path: &Path) -> anyhow::Result<Stopped> {
    ensure!(path.is_dir(), "{} is no directory", path.display());
    let (store, recovery) = read_only::open(path)?;
    let mut gaps = Vec::new();
    let State { databases, correction, libraries, in_sync } = match State::beside(path) {
        Ok(state) if state.in_sync.len() < PARTITIONS.into() => {
            gaps.push(format!(
                "the node had every write of only {} of the {PARTITIONS} partitions; keys of the others \
                 may be missing, or older than on other nodes; export the stores of those nodes too",
                state.in_sync.len()
            ));
            state
        }
        Ok(state) => state,
        Err(error) => {
            if all_partitions().any(|it| store.partition_stats(it).highest_version >= FIRST_OF_CLUSTERS) {
                gaps.push(format!(
                    "the store lacks the state of its cluster: {error:#}; other nodes may have further keys, \
                     and the databases have their numbers from before any SWAPDB or change of placement; \
                     name the node's whole data directory if you have it"
                ));
            }
            State::default()
        }
    };
    let open = Open::read(|key| store.read(key), |partition| in_sync.contains(&partition));
    if !open.unreadable.is_empty() {
        gaps.push(format!(
            "the open transactions of {} partitions cannot be read; their writes may be missing; if a newer \
             release has written the store, use its caskctl",
            open.unreadable.len()
        ));
    }
    let doubted = keys_of(open.shares.iter().filter(|share| !share.is_certain), &databases);
    if doubted.count > 0 {
        gaps.push(format!(
            "{} keys have the writes of transactions whose outcome only other nodes know; check them: {}",
            count(doubted.count),
            doubted.text()
        ));
    }
    for share in open.shares {
        apply(&store, share.records).context("cannot apply an open transaction in memory")?;
    }
    Ok(Stopped { store, is_damaged: recovery.is_damaged(), databases, correction, libraries, gaps })
}

/// Returns the keys whose newest writes a store has only as votes. Blocks.
pub(super) fn voted_keys(path: &Path) -> anyhow::Result<Keys> {
    let (store, _) = read_only::open(path)?;
    Ok(keys_of(Open::read(|key| store.read(key), |_| false).shares.iter(), &Databases::default()))
}

fn keys_of<'a>(shares: impl Iterator<Item = &'a OpenShare>, databases: &Databases) -> Keys {
    let mut keys = Keys::default();
    let records = shares.flat_map(|share| &share.records);
    records.filter_map(|record| Key::of(databases, &record.key)).for_each(|key| keys.note(&key));
    keys
}

/// Writes the records of one partition with its next versions.
fn apply(store: &Store, mut records: Vec<Record>) -> anyhow::Result<()> {
    let partition = records.first().map_or(0, |record| partition_of(&record.key));
    let mut version = store.partition_stats(partition).highest_version;
    for record in &mut records {
        version = version.checked_add(1).context("its partition has no further version")?;
        record.version = version;
    }
    Ok(store.apply(records)?)
}
