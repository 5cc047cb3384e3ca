//! Tests of the bytes of entries and states: those of version 1 are fixed, and version 2 lets the state grow.

use bytes::Bytes;
use caskade_base::documents::DocumentName;
use openraft::EntryPayload;

use super::{announcement, found, node};
use crate::state::{Announcement, Change, ClusterState, Verdict};
use crate::topology::codec;
use crate::topology::log_file::Record;
use crate::topology::types::SnapshotMeta;

/// Files that `caskd` of release 8164da6 wrote: a second node joined and stopped, and a user was changed
/// until the log had a snapshot.
const LOG: &[u8] = include_bytes!("../../../tests/stored/topology-8164da6/log");
const SNAPSHOT: &[u8] = include_bytes!("../../../tests/stored/topology-8164da6/snapshot");
/// Length of the header of both files.
const HEADER_BYTES: usize = 24;

/// Returns the bodies of the log's records, also those of purged entries.
fn bodies() -> impl Iterator<Item = &'static [u8]> {
    let mut rest = &LOG[HEADER_BYTES..];
    std::iter::from_fn(move || {
        let (header, after) = rest.split_first_chunk::<20>()?;
        let (body, after) = after.split_at(u32::from_le_bytes(header[8..12].try_into().unwrap()) as usize);
        rest = after;
        Some(body)
    })
}

#[test]
fn entries_of_release_8164da6_keep_their_bytes_and_lead_to_the_bytes_of_its_snapshot() {
    let (meta, data): (SnapshotMeta, Vec<u8>) = codec::decode(&SNAPSHOT[HEADER_BYTES..]).unwrap();
    let mut state = ClusterState::default();
    for body in bodies() {
        let record: Record = codec::decode(body).unwrap();
        assert_eq!(codec::encode(&record).unwrap(), body);
        if let Record::Entry(entry) = record
            && let EntryPayload::Normal(proposal) = entry.payload
            && Some(entry.log_id) <= meta.last_log_id
        {
            assert_eq!(state.check_versions(&proposal.changes), Ok(()));
            proposal.apply(entry.log_id.leader_id.term, &mut state);
        }
    }
    assert_eq!((state.members.len(), state.protocol_version), (2, 1));
    assert!(codec::encode(&state).unwrap() == data, "the state differs from that of the release");
}

#[test]
fn part_of_a_later_build_is_kept() {
    let (name, text) = (DocumentName::Part { number: 999, node: None }, Bytes::from_static(b"\xffunknown"));
    let write = [Change::WriteDocument { name, replaces: 0, text: text.clone() }];
    let mut state = ClusterState::default();
    state.apply(&[found(1)]);
    let upgraded = Announcement { incarnation: 2, protocol: 2, ..announcement(1) };
    state.apply(&[Change::Register(upgraded), Change::RaiseProtocol(2)]);
    assert_eq!(state.check_versions(&write), Ok(()));
    assert_eq!(state.apply(&write), [Verdict::Applied]);
    state.apply(&[Change::Lead(1), Change::DeclareDown { node: node(1), incarnation: 2 }]);
    let received: ClusterState = codec::decode(&codec::encode(&state).unwrap()).unwrap();
    assert_eq!(received.documents[&name].text, text);
}
