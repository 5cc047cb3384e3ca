//! Encodes and decodes [`Bulk`] messages. Records bypass serde, which would copy them twice more.
//!
//! Invariant: the bytes are those of the derived encoding.

use bytes::{Bytes, BytesMut};
use caskade_base::id::{Epoch, Partition, Term};
use caskade_cluster::net::wire;

use super::{Bulk, BulkAction, MESSAGE_BYTES_MAX, put_record, take_record};

/// Index of [`BulkAction::Store`] among its variants.
const STORE: u32 = 2;
/// Bytes that [`put_record`] writes beside key and value.
const RECORD_FIELDS_BYTES: usize = 31;

/// The fields of a message, the index of its action, and the length of its records.
type Head = (Partition, Term, Epoch, u64, u32, usize);

impl Bulk {
    pub(crate) fn encode(&self) -> Bytes {
        let BulkAction::Store(records) = &self.action else { return wire::encode(self).into() };
        let contents = records.iter().map(|it| it.key.len() + it.value.as_ref().map_or(0, Bytes::len));
        let len = records.len() * RECORD_FIELDS_BYTES + contents.sum::<usize>();
        let head =
            wire::encode::<Head>(&(self.partition, self.term, self.assigned, self.session, STORE, len));
        let mut out = BytesMut::with_capacity(head.len() + len);
        out.extend_from_slice(&head);
        records.iter().for_each(|record| put_record(&mut out, record));
        out.freeze()
    }

    pub(crate) fn decode(body: &Bytes) -> Option<Self> {
        let head = wire::decode_first::<Head, MESSAGE_BYTES_MAX>(body);
        let Ok(((partition, term, assigned, session, STORE, len), used)) = head else {
            return wire::decode::<Self, MESSAGE_BYTES_MAX>(body).ok();
        };
        let (mut rest, mut records) =
            (Some(body.slice(used..)).filter(|rest| rest.len() == len)?, Vec::new());
        while !rest.is_empty() {
            records.push(take_record(&mut rest)?);
        }
        Some(Self { partition, term, assigned, session, action: BulkAction::Store(records) })
    }
}

#[cfg(test)]
mod tests {
    use caskade_engine::Record;

    use super::*;

    #[test]
    fn whole_cut_and_changed_messages_are_those_of_the_derived_encoding() {
        let record = |value| Record { key: "key".into(), version: 9, expiry_ms: 8, user_flags: 7, value };
        let records = vec![record(Some(vec![5; 300].into())), record(None), record(Some(Bytes::new()))];
        for action in [BulkAction::Store(records), BulkAction::Store(Vec::new()), BulkAction::Keys(vec![1])] {
            let bulk = Bulk { partition: 1000, term: 3, assigned: 1 << 33, session: 4, action };
            let whole = bulk.encode();
            assert_eq!(whole, wire::encode(&bulk));
            let changed =
                |at: usize| Bytes::from([&whole[..at], &[whole[at] ^ 1], &whole[at + 1..]].concat());
            for body in (0..whole.len()).flat_map(|at| [whole.slice(..=at), changed(at)]) {
                let derived = wire::decode::<Bulk, MESSAGE_BYTES_MAX>(&body).ok();
                assert_eq!(format!("{:?}", Bulk::decode(&body)), format!("{derived:?}"));
            }
        }
    }
}
