//! The commands that change the expiries of a hash's fields.
//!
//! Their times are made absolute, so that no field expires meanwhile. Valkey accepts repeated options, and
//! combinations that a node rejects; these run as single options with the same effect.

use bytes::Bytes;
use caskade_commands::arguments::{Unit, arg, integer, is};
use caskade_kv::Reply;

use super::{Applied, Fault, Replay};

/// Latest expiry of a field that Redis and the nodes accept, in the year 4199. Valkey accepts later ones.
const FIELD_EXPIRY_MS_MAX: u64 = (1 << 46) - 1;

/// Splits the words from this index on into the options before FIELDS, and the rest.
fn split(words: &[Bytes], from: usize) -> Applied<(&[Bytes], &[Bytes])> {
    let words = words.get(from..).unwrap_or_default();
    Ok(words.split_at(words.iter().position(|word| is(word, "fields")).ok_or(Fault::Unknown)?))
}

impl Replay {
    /// Applies HEXPIRE or one of its relatives.
    pub(super) fn expire_fields(&mut self, name: &str, mut words: Vec<Bytes>) -> Applied {
        let unit = match name {
            "hexpire" => Unit::Seconds,
            "hpexpire" => Unit::Millis,
            "hexpireat" => Unit::UnixSeconds,
            _ => Unit::UnixMillis,
        };
        let key = arg(&words, 1).clone();
        let start = ["hpexpireat".into(), key.clone(), self.field_expiry(unit, arg(&words, 2))?];
        let (conditions, fields) = split(&words, 3)?;
        let has = |condition: &str| conditions.iter().any(|word| is(word, condition));
        let rest = if has("xx") && has("gt") {
            // A field without expiry fails GT, too.
            [&["gt".into()], fields].concat()
        } else if has("xx") && has("lt") {
            let names = self.fields_with_expiry(key, fields)?;
            if names.is_empty() {
                return Ok(());
            }
            [vec!["lt".into(), "fields".into(), names.len().to_string().into()], names].concat()
        } else {
            words.split_off(3)
        };
        self.run(start.into_iter().chain(rest).collect()).map(drop)
    }

    /// Returns those names of `FIELDS numfields field...` whose fields have an expiry.
    fn fields_with_expiry(&mut self, key: Bytes, fields: &[Bytes]) -> Applied<Vec<Bytes>> {
        let Reply::Array(times) = self.run([&["hpexpiretime".into(), key], fields].concat())? else {
            return Ok(Vec::new());
        };
        let timed = fields.iter().skip(2).zip(times).filter(|(_, time)| matches!(time, Reply::Integer(0..)));
        Ok(timed.map(|(name, _)| name.clone()).collect())
    }

    /// Applies HSETEX or HGETEX.
    pub(super) fn change_fields(&mut self, words: &[Bytes]) -> Applied {
        let (options, fields) = split(words, 2)?;
        let mut kept = Vec::new();
        let mut expiry = None;
        let mut options = options.iter();
        while let Some(option) = options.next() {
            let option = Bytes::from(option.to_ascii_lowercase());
            if let Some(unit) = Unit::of_option(&option) {
                expiry = Some(self.field_expiry(unit, options.next().ok_or(Fault::Unknown)?)?);
            // Valkey's conditions on the key have held, because the command is in the file.
            } else if option != "nx" && option != "xx" && !kept.contains(&option) {
                kept.push(option);
            }
        }
        kept.extend(expiry.into_iter().flat_map(|time| ["pxat".into(), time]));
        self.run(words.iter().take(2).cloned().chain(kept).chain(fields.iter().cloned()).collect()).map(drop)
    }

    /// Returns a time as milliseconds since 1970.
    fn field_expiry(&self, unit: Unit, time: &[u8]) -> Applied<Bytes> {
        let now_ms = self.clock.now_or_own_ms();
        let deadline = unit.deadline(integer(time)?, now_ms).ok_or(Fault::Unknown)?;
        Ok(deadline.at_ms(now_ms).min(FIELD_EXPIRY_MS_MAX).to_string().into())
    }
}
