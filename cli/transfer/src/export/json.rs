//! Keys and elements as JSON. Fields that a key or an element does not have are absent.

use caskade_engine::Record;
use caskade_kv::collection::Element;
use serde_json::{Value, json};

use crate::collections::fetch::id_text;
use crate::output::json_bytes;

/// Returns a string with its key.
pub(crate) fn line(record: &Record) -> Value {
    let value = record.value.as_deref().unwrap_or_default();
    let line = json!({ "key": json_bytes(&record.key), "value": json_bytes(value) });
    with(with(line, "expires_ms", nonzero(record.expiry_ms)), "flags", nonzero(record.user_flags))
}

/// Returns an object with a further field, if that has a value.
pub(super) fn with(mut object: Value, name: &str, value: Option<impl Into<Value>>) -> Value {
    if let Some(value) = value {
        object[name] = value.into();
    }
    object
}

pub(super) fn nonzero(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

/// Returns the shortest digits that are read back as this score, or `inf`.
pub(super) fn score_text(score: f64) -> String {
    format!("{score:?}").trim_end_matches(".0").to_owned()
}

pub(super) fn element(element: &Element) -> Value {
    match element {
        Element::Member(member) => json_bytes(member),
        Element::Field { name, value, expiry_ms } => with(
            json!({ "field": json_bytes(name), "value": json_bytes(value) }),
            "expires_ms",
            nonzero(*expiry_ms),
        ),
        Element::Scored(member, score) => {
            json!({ "member": json_bytes(member), "score": score_text(*score) })
        }
        Element::Entry(id, fields) => {
            let texts = fields.iter().flat_map(|(name, value)| [json_bytes(name), json_bytes(value)]);
            json!({ "id": id_text(*id), "fields": texts.collect::<Value>() })
        }
        Element::Stream { last_id, max_deleted_id, entries_added } => json!({
            "last_id": id_text(*last_id),
            "max_deleted_id": id_text(*max_deleted_id),
            "entries_added": entries_added,
        }),
        Element::Group { name, last_id, entries_read } => with(
            json!({ "group": json_bytes(name), "last_id": id_text(*last_id) }),
            "entries_read",
            *entries_read,
        ),
        Element::Consumer { group, name, seen_ms, active_ms } => {
            let consumer =
                json!({ "group": json_bytes(group), "consumer": json_bytes(name), "seen_ms": seen_ms });
            with(consumer, "active_ms", *active_ms)
        }
        Element::Pending { group, id, consumer, delivered_ms, deliveries } => json!({
            "group": json_bytes(group),
            "consumer": json_bytes(consumer),
            "id": id_text(*id),
            "delivered_ms": delivered_ms,
            "deliveries": deliveries,
        }),
    }
}
