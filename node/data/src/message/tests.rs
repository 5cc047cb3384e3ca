//! Tests of the layout of the data plane's messages.

use caskade_cluster::net::wire;
use proptest::prelude::*;

use super::*;

const BYTES_MAX: usize = 1 << 20;

proptest! {
    #[test]
    fn encoded_replication_frame_decodes_to_the_same_frame(
        partition in 0..1024_u16, term: u32, epoch: u64, assigned: u64, session: u64, begins: u64,
        previous: u64, version: u64, time_ms: Option<u64>,
        key in proptest::collection::vec(any::<u8>(), 0..40),
        value in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..200)),
        count in 1..4_usize,
    ) {
        let unpublished = previous.is_multiple_of(2).then_some(term);
        let position = Position { partition, term, epoch, assigned, session, begins, previous, unpublished };
        let record = Record {
            key: key.into(), version, expiry_ms: 5, user_flags: 9, value: value.map(Bytes::from),
        };
        let records = vec![record; count];
        let bytes = ReplicationFrame::replicate(position, &records, time_ms);
        prop_assert_eq!(
            ReplicationFrame::decode(bytes), Some(ReplicationFrame::Replicate(position, records, time_ms))
        );
        prop_assert_eq!(
            ReplicationFrame::decode(ReplicationFrame::clean(position, version, session)),
            Some(ReplicationFrame::Clean(position, version, session))
        );
        prop_assert_eq!(
            ReplicationFrame::decode(ReplicationFrame::digest(position)),
            Some(ReplicationFrame::Digest(position))
        );
    }

    #[test]
    fn encoded_answer_to_a_frame_decodes_to_the_same_answer(
        digest: Option<u64>, kind in 0..6_usize, disk in 0..4_u8,
    ) {
        let rejections =
            [Rejection::Stale, Rejection::Behind, Rejection::Gap, Rejection::Failed, Rejection::NoRoom];
        let result = rejections.get(kind).map_or(Ok(digest), |rejection| Err(*rejection));
        let disk = DiskState::from_byte(disk).unwrap();
        prop_assert_eq!(
            read_replication_answer(replication_answer(result, disk)), (result, Some(disk))
        );
    }

    #[test]
    fn records_in_bulk_messages_decode_to_the_same_records(
        version: u64, user_flags in 0..=HEAD | USER_FLAGS_MAX, count in 0..4_usize,
        key in proptest::collection::vec(any::<u8>(), 0..40),
        value in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..200)),
    ) {
        let record = Record {
            key: key.into(), version, expiry_ms: 5, user_flags, value: value.map(Bytes::from),
        };
        let records = vec![record.clone(); count];
        let bytes = wire::encode(&BulkAction::Store(records.clone()));
        let decoded = wire::decode::<BulkAction, BYTES_MAX>(&bytes).unwrap();
        prop_assert!(matches!(decoded, BulkAction::Store(found) if found == records));
        prop_assert!(wire::decode::<BulkAction, BYTES_MAX>(&bytes[..bytes.len() - 1]).is_err());
        for record in [None, Some(record)] {
            let bytes = wire::encode(&Answer::Record(record.clone()));
            let decoded = wire::decode::<Answer, BYTES_MAX>(&bytes).unwrap();
            prop_assert!(matches!(decoded, Answer::Record(found) if found == record));
        }
    }

    #[test]
    fn arbitrary_bytes_are_refused_without_a_panic(
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        let _ = ReplicationFrame::decode(bytes.clone().into());
        let _ = read_replication_answer(bytes.into());
    }
}
