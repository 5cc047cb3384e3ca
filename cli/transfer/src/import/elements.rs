//! Reads keys, values and elements in the JSON that `caskctl export` writes. Rejects all other JSON.

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use caskade_kv::collection::{Element, EntryId, Kind};
use serde_json::{Map, Value};

use super::account::shown;
use crate::collections::fetch::parse_id;

/// Returns a key or value: a text, or an object whose only field has hexadecimal digits.
pub(super) fn bytes(json: Value) -> anyhow::Result<Vec<u8>> {
    let hex = match json {
        Value::String(text) => return Ok(text.into_bytes()),
        Value::Object(ref fields) if fields.len() == 1 => fields.get("hex").and_then(Value::as_str),
        _ => None,
    };
    let hex = hex.context(
        "it is neither a string nor {\"hex\":\"00ff\"}; to store JSON, write it as a string (`tojson` of jq)",
    )?;
    hex::decode(hex).ok().context("hex does not have two hexadecimal digits for each byte")
}

/// Returns a number of at most 63 bits, also as tools for tables write it: in quotes, or with `.0`.
pub(super) fn whole_number(json: &Value) -> Option<u64> {
    let number = match json {
        Value::String(text) => &text.trim().parse().ok()?,
        other => other.as_number()?,
    };
    // A larger fraction may have been rounded.
    let exact = || number.as_f64().filter(|it| it.fract() == 0.0 && it.abs() < 2_f64.powi(53));
    number.as_i64().or_else(|| exact().map(|it| it as i64))?.try_into().ok()
}

/// The fields of an object that are not read yet.
struct Object(Map<String, Value>);

impl Object {
    fn take(&mut self, name: &'static str) -> anyhow::Result<Value> {
        self.0.remove(name).with_context(|| format!("it has no field {name}"))
    }

    fn bytes(&mut self, name: &'static str) -> anyhow::Result<Bytes> {
        Ok(bytes(self.take(name)?).context(name)?.into())
    }

    fn id(&mut self, name: &'static str) -> anyhow::Result<EntryId> {
        self.take(name)?
            .as_str()
            .and_then(parse_id)
            .with_context(|| format!("{name} is no id such as \"5-1\""))
    }

    fn number(&mut self, name: &'static str) -> anyhow::Result<u64> {
        whole_number(&self.take(name)?)
            .with_context(|| format!("{name} is no whole number of at most 63 bits"))
    }

    fn optional(&mut self, name: &'static str) -> anyhow::Result<Option<u64>> {
        if self.0.get(name) == Some(&Value::Null) {
            self.0.remove(name);
        }
        self.0.contains_key(name).then(|| self.number(name)).transpose()
    }

    fn of_stream(&mut self) -> anyhow::Result<Element> {
        Ok(match ["group", "consumer", "id"].map(|name| self.0.contains_key(name)) {
            [false, _, true] => {
                let Value::Array(texts) = self.take("fields")? else { bail!("fields is no array") };
                let texts = texts.into_iter().map(|text| Ok(bytes(text)?.into()));
                let texts = texts.collect::<anyhow::Result<Vec<Bytes>>>()?;
                let (pairs @ [_, ..], []) = texts.as_chunks::<2>() else {
                    bail!("fields has no names with values")
                };
                Element::Entry(self.id("id")?, pairs.iter().cloned().map(Into::into).collect())
            }
            [false, _, false] => Element::Stream {
                last_id: self.id("last_id")?,
                max_deleted_id: self.id("max_deleted_id")?,
                entries_added: self.number("entries_added")?,
            },
            [true, false, _] => Element::Group {
                name: self.bytes("group")?,
                last_id: self.id("last_id")?,
                entries_read: self.optional("entries_read")?,
            },
            [true, true, false] => Element::Consumer {
                group: self.bytes("group")?,
                name: self.bytes("consumer")?,
                seen_ms: self.number("seen_ms")?,
                active_ms: self.optional("active_ms")?,
            },
            [true, true, true] => Element::Pending {
                group: self.bytes("group")?,
                id: self.id("id")?,
                consumer: self.bytes("consumer")?,
                delivered_ms: self.number("delivered_ms")?,
                deliveries: self.number("deliveries")?,
            },
        })
    }
}

/// Returns an element of a collection of this type.
pub(super) fn element(kind: Kind, json: Value) -> anyhow::Result<Element> {
    let mut object = match (kind, json) {
        (Kind::List | Kind::Set, json) => return Ok(Element::Member(bytes(json)?.into())),
        (_, Value::Object(fields)) => Object(fields),
        _ => bail!("it is no object of JSON"),
    };
    let element = match kind {
        Kind::Hash => {
            let expiry_ms = object.optional("expires_ms")?.unwrap_or(0);
            ensure!(expiry_ms >> 48 == 0, "expires_ms has more than 48 bits");
            Element::Field { name: object.bytes("field")?, value: object.bytes("value")?, expiry_ms }
        }
        Kind::SortedSet => {
            // JSON has no infinity, and its readers round numbers.
            let score = object.take("score")?.as_str().and_then(|text| text.parse::<f64>().ok());
            let score = score.filter(|score| !score.is_nan());
            Element::Scored(
                object.bytes("member")?,
                score.context("score is no number in quotes, such as \"1.5\"")?,
            )
        }
        _ => object.of_stream()?,
    };
    match object.0.keys().next() {
        Some(name) => bail!("it has the unknown field {}", shown(name.as_bytes())),
        None => Ok(element),
    }
}
