//! Migrates the topology log that the real programs of release 13ac6ed left, and logs made of its entries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::NodeId;
use caskade_cluster::topology::{RaftTransport, Topology, TopologyConfig};
use caskade_engine::testing::{Fault, FaultyFileSystem, FileCall, RealFileSystem};
use futures::future::BoxFuture;

use super::files::{LogId, Record};
use super::*;

const DIR: &str = "/topology";

type OldEntry = Entry<layout::Change>;

/// Returns a file of the only voter of the stored cluster.
fn stored(name: &str) -> Vec<u8> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/releases/stored/13ac6ed/node-0/topology");
    std::fs::read(Path::new(folder).join(name)).unwrap()
}

fn at(name: &str) -> PathBuf {
    Path::new(DIR).join(name)
}

fn disk_with(log: &[u8]) -> FaultyFileSystem {
    let disk = FaultyFileSystem::new();
    disk.create_directory(Path::new(DIR)).unwrap();
    disk.sync_directory(Path::new("/")).unwrap();
    disk.write_file(at(LOG), log).unwrap();
    disk.write_file(at(SNAPSHOT), &stored(SNAPSHOT)).unwrap();
    disk
}

fn content(disk: &FaultyFileSystem) -> [Vec<u8>; 2] {
    [LOG, SNAPSHOT].map(|name| disk.read_file(at(name)).unwrap())
}

/// Checks that the old files are unchanged or the log is migrated, and that a start leads to `migrated`.
fn assert_continues(disk: &FaultyFileSystem, migrated: &[Vec<u8>; 2], what: &str) {
    let left = content(disk);
    assert!(left == [stored(LOG), stored(SNAPSHOT)] || left[0] == migrated[0], "{what}");
    migrate(disk, Path::new(DIR)).unwrap();
    assert!(content(disk) == *migrated, "{what}");
    assert_eq!(disk.files(), [at(LOCK), at(LOG), at(SNAPSHOT)], "{what}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn crash_or_full_disk_at_any_call_loses_nothing() {
    let whole = disk_with(&stored(LOG));
    let before = whole.calls();
    migrate(&whole, Path::new(DIR)).unwrap();
    let (calls, migrated) = (whole.calls() - before, content(&whole));
    assert!(migrated[0].starts_with(b"CKADTLOG") && migrated[1].starts_with(b"CKADTSNP"));
    assert!((0..4).all(|seed| content(&whole.crashed(seed)) == migrated), "it is not durable");
    for call in 0..calls {
        let disk = disk_with(&stored(LOG));
        disk.crash_within(before + call, call);
        assert!(migrate(&disk, Path::new(DIR)).is_err(), "call {call}");
        assert_continues(&disk.killed(), &migrated, &format!("killed at call {call}"));
        for seed in 0..4 {
            assert_continues(&disk.crashed(seed), &migrated, &format!("call {call}, seed {seed}"));
        }

        let disk = disk_with(&stored(LOG));
        disk.inject(Fault { call: None, ..Fault::disk_full(FileCall::Write, call) });
        let error = migrate(&disk, Path::new(DIR)).unwrap_err();
        assert!(error.to_string().contains("no data was lost"), "{error}");
        assert_continues(&disk, &migrated, &format!("full at call {call}"));
        assert!(content(&disk.crashed(call))[0] == migrated[0], "full at call {call}");
    }
}

#[test]
fn damaged_or_locked_log_is_rejected_and_not_changed_and_a_torn_tail_is_cut() {
    for name in [LOG, SNAPSHOT] {
        for place in [9, 13, 30, stored(name).len() / 2] {
            let (disk, mut bytes) = (disk_with(&stored(LOG)), stored(name));
            bytes[place] ^= 1;
            disk.write_file(at(name), &bytes).unwrap();
            let before = content(&disk);
            let error = migrate(&disk, Path::new(DIR)).unwrap_err();
            assert!(matches!(error, MigrationError::Damaged { .. }), "{name}, byte {place}: {error}");
            assert!(content(&disk) == before);
        }
    }
    let whole = disk_with(&stored(LOG));
    let lock = whole.lock(&at(LOCK), "").unwrap();
    assert!(matches!(migrate(&whole, Path::new(DIR)), Err(MigrationError::Locked { .. })));
    drop(lock);
    migrate(&whole, Path::new(DIR)).unwrap();
    let torn = disk_with(&[&stored(LOG)[..], &stored(LOG)[24..40]].concat());
    migrate(&torn, Path::new(DIR)).unwrap();
    assert!(content(&torn) == content(&whole));
}

/// Returns the stored entries after those of the stored snapshot, and the state after all of them.
fn history() -> (Vec<OldEntry>, State) {
    let Snapshot { meta, mut state } = Snapshot::decode(&stored(SNAPSHOT)).unwrap();
    let entries =
        Log::decode(&stored(LOG)).unwrap().entries.split_off(&(meta.last_log_id.unwrap().index + 1));
    for entry in entries.values() {
        if let Payload::Normal(proposal) = &entry.payload {
            state.apply(proposal, entry.log_id.leader_id.term);
        }
    }
    (entries.into_values().collect(), state)
}

fn old_log(entries: &[OldEntry], committed: Option<LogId>) -> Vec<u8> {
    let records = entries.iter().cloned().map(Record::Entry).chain([Record::Committed(committed)]);
    files::log_file(b"CASKTLOG", records).unwrap()
}

struct Nobody;

impl RaftTransport for Nobody {
    fn call(&self, _to: NodeId, _body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        Box::pin(async { Err("no peer runs".to_owned()) })
    }
}

/// Migrates the log, and runs its only voter until it has applied the entries up to this epoch.
async fn state_after_start(log: &[u8], voter: NodeId, epoch: u64) -> Arc<ClusterState> {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in [(LOG, log), (SNAPSHOT, &stored(SNAPSHOT)), ("vote", &stored("vote"))] {
        std::fs::write(dir.path().join(name), bytes).unwrap();
    }
    migrate(&RealFileSystem, dir.path()).unwrap();
    let topology = Topology::open(TopologyConfig::new(dir.path(), voter), Arc::new(Nobody)).await.unwrap();
    let mut states = topology.watch();
    let applied =
        tokio::time::timeout(Duration::from_secs(60), states.wait_for(|state| state.epoch >= epoch));
    let state = applied.await.unwrap().unwrap().clone();
    topology.shutdown().await;
    state
}

/// Returns the first member, which founded the cluster: the only one in the stored snapshot.
fn founder() -> NodeId {
    *Snapshot::decode(&stored(SNAPSHOT)).unwrap().state.members.keys().next().unwrap()
}

#[tokio::test]
#[ignore = "slow; the gate runs it"]
async fn entries_that_were_not_known_as_committed_lead_to_the_same_state() {
    let (entries, last) = history();
    let wanted = last.to_present().unwrap();
    assert!(wanted.members.len() == 2 && wanted.promotions.len() == 1024);
    for committed in [None, entries.get(entries.len() / 2), entries.last()] {
        let log = old_log(&entries, committed.map(|entry| entry.log_id));
        let state = state_after_start(&log, founder(), wanted.epoch).await;
        assert!(places_alike(&state, &wanted), "committed: {:?}", committed.map(|entry| entry.log_id));
        assert_eq!((&state.plans, &state.promotions), (&wanted.plans, &wanted.promotions));
    }
}

#[tokio::test]
async fn committed_entries_keep_the_effect_that_their_release_gave_them() {
    let (mut entries, last) = history();
    // A member restarts in a zone, and then without one. The present rules keep the zone.
    let mut announcement = last.members[&founder()].announcement.clone();
    for zone in ["a", ""] {
        (announcement.incarnation, announcement.zone) = (announcement.incarnation + 1, zone.to_owned());
        let before = entries.last().unwrap().log_id;
        let changes = vec![layout::Change::Register(announcement.clone())];
        let payload = Payload::Normal(Proposal { changes, elected: None });
        entries.push(Entry { log_id: LogId::new(before.leader_id, before.index + 1), payload });
    }
    let up_to = |index: usize| old_log(&entries, Some(entries[index].log_id));
    let state = state_after_start(&up_to(entries.len() - 1), founder(), last.epoch + 2).await;
    assert_eq!(state.zone_of(&state.members[&founder()]), "");

    let disk = disk_with(&up_to(entries.len() - 2));
    let before = content(&disk);
    assert!(matches!(migrate(&disk, Path::new(DIR)), Err(MigrationError::Interrupted { .. })));
    assert!(content(&disk) == before);
}
