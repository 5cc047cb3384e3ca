//! Serde form of records in bincode messages: one byte string with their layout in replication frames.

use serde::{Deserializer, Serializer, de::Error};

use super::{Bytes, BytesMut, Deserialize, Record, Serialize, put_record, take_record};

pub(crate) fn serialize<S: Serializer>(records: &[Record], serializer: S) -> Result<S::Ok, S::Error> {
    let mut out = BytesMut::new();
    records.iter().for_each(|record| put_record(&mut out, record));
    out.freeze().serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Record>, D::Error> {
    let mut body = Bytes::deserialize(deserializer)?;
    let mut records = Vec::new();
    while !body.is_empty() {
        records.push(take_record(&mut body).ok_or_else(|| D::Error::custom("a record is incomplete"))?);
    }
    Ok(records)
}

/// The same for at most one record.
pub(super) mod optional {
    use super::{Deserializer, Error, Record, Serializer};

    pub(in crate::message) fn serialize<S: Serializer>(
        record: &Option<Record>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        super::serialize(record.as_slice(), serializer)
    }

    pub(in crate::message) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Record>, D::Error> {
        let mut records = super::deserialize(deserializer)?;
        let record = records.pop();
        match records.is_empty() {
            true => Ok(record),
            false => Err(D::Error::custom("more than one record")),
        }
    }
}
