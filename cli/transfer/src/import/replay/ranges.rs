//! Rejects the ranges of a sorted set whose members depend on how the source has encoded the set.

use bytes::Bytes;
use caskade_commands::arguments::{arg, is};
use caskade_kv::Reply;

use super::spelling::c_string;
use super::{Applied, Fault, Replay};

impl Replay {
    /// Checks that the keys alone decide what two bounds select, with these options of ZRANGESTORE.
    pub(super) fn check_range(&mut self, key: &Bytes, bounds: [&Bytes; 2], options: &[Bytes]) -> Applied {
        let has = |option: &str| options.iter().any(|word| is(word, option));
        let limit = options.iter().rposition(|word| is(word, "limit"));
        let is_negative = limit.is_some_and(|at| arg(options, at + 1).starts_with(b"-"));
        if is_negative && (has("byscore") || has("bylex")) && !self.dialect.ignores_negative_offsets() {
            return Err(Fault::Unknown);
        }
        // A search for a name finds an arbitrary place among names that do not ascend.
        let has_name = has("bylex") && bounds.iter().any(|bound| !matches!(c_string(bound), b"-" | b"+"));
        if has_name && !self.names_ascend(key)? { Err(Fault::Unknown) } else { Ok(()) }
    }

    /// Returns whether the members ascend by their names. It reads them only if their scores differ.
    fn names_ascend(&mut self, key: &Bytes) -> Applied<bool> {
        let mut score_at = |rank: &'static str| {
            let words = vec!["zrange".into(), key.clone(), rank.into(), rank.into(), "withscores".into()];
            let Reply::Pairs(mut pairs) = self.run(words)? else { return Ok(None) };
            Applied::Ok(pairs.pop().map(|(_, score)| score))
        };
        if score_at("0")? == score_at("-1")? {
            return Ok(true);
        }
        let Reply::Array(names) = self.run(vec!["zrange".into(), key.clone(), "0".into(), "-1".into()])?
        else {
            return Err(Fault::Unknown);
        };
        Ok(names.is_sorted_by(
            |one, next| matches!((one, next), (Reply::Bulk(one), Reply::Bulk(next)) if one < next),
        ))
    }
}
