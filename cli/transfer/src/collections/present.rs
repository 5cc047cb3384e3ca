//! Reads the present records of keys of any type (`CASK.RECORD`).

use anyhow::Context as _;
use caskade_engine::{ContentSum, Record};
use caskade_kv::collection::add_content;
use redis::Value;

use crate::router::Router;

/// Maximum number of attempts per reading.
const ATTEMPTS_MAX: u32 = 10;

/// Returns the record of each key in the router's database; `None`: the key is absent.
pub async fn read(router: &mut Router, names: &[&[u8]]) -> anyhow::Result<Vec<Option<Record>>> {
    let mut attempts = 1;
    let answers = loop {
        match router.ask_about(names, &["CASK.RECORD"]).await.into_iter().collect::<Result<Vec<_>, _>>() {
            Err(error) if error.may_pass() && attempts < ATTEMPTS_MAX => attempts += 1,
            answers => break answers?,
        }
    };
    let read = |(name, answer): (&&[u8], Value)| {
        let found: Option<(Vec<u8>, u64, u64, u64)> =
            redis::from_redis_value(answer).context("the answer of CASK.RECORD cannot be read")?;
        Ok(found.map(|(value, version, expiry_ms, user_flags)| Record {
            key: name.to_vec().into(),
            version,
            expiry_ms,
            user_flags,
            value: Some(value.into()),
        }))
    };
    names.iter().zip(answers).map(read).collect()
}

/// Returns the sum of one record, expired or not. Copies of a collection under one key have the same.
pub fn content(record: &Record) -> ContentSum {
    let mut sum = ContentSum::default();
    add_content(&mut sum, record, 0);
    sum
}
