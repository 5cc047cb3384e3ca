//! The keys that a benchmark leaves: the note about them, and their deletion by `--clean`.
//!
//! Invariant: a key is deleted only if it has both the name and the value that a benchmark gives it.

use anyhow::Context as _;
use caskade_api::advice::quoted;
use caskade_api::escape;
use caskade_engine::slots::slot_of;
use clap::ValueEnum as _;
use redis::{Cmd, Value};
use serde_json::json;

use super::dataset::Dataset;
use crate::advice;
use crate::args::BenchArgs;
use crate::client::{Addr, ClientError};
use crate::output::{Output, count};
use crate::router::{Batch, Router};

/// Keys that are read in one pipeline.
const BATCH_KEYS: u64 = 1000;
/// Bytes of their values, unless one value is larger.
const BATCH_BYTES: u64 = 16 << 20;

/// Returns the note about the first `keys` keys, with the command that deletes them.
pub(super) fn note(args: &BenchArgs, data: &Dataset, keys: u64, servers: &[&Addr]) -> String {
    let mut flags = format!("--keyspace {keys} --size {} --seed {}", args.size, args.seed);
    if let Some(sizes) = args.sizes.and_then(|sizes| sizes.to_possible_value()) {
        flags.push_str(&format!(" --sizes {}", sizes.get_name()));
    }
    if let Some(database) = servers.first().and_then(|addr| addr.database()).filter(|number| *number != 0) {
        flags.push_str(&format!(" --db {database}"));
    }
    if let Some(url) = &args.vs {
        flags.push_str(&format!(" --vs {}", quoted(&escape::without_logins(url))));
    }
    let places: Vec<String> = servers.iter().map(|addr| place(addr)).collect();
    advice::for_this_cluster(&format!(
        "the keys {} to {} stay in {}; to delete them, run `caskctl bench --clean {flags}`",
        data.key(0),
        data.key(keys.saturating_sub(1)),
        places.join(", and in ")
    ))
}

fn place(addr: &Addr) -> String {
    format!("database {} at {addr}", addr.database().unwrap_or(0))
}

/// Deletes those of the first `keys` keys that have the benchmark's value, and prints their number.
pub(super) async fn clean(
    addr: &Addr,
    data: &Dataset,
    keys: u64,
    size: u64,
    out: &mut Output,
) -> anyhow::Result<()> {
    let mut router = Router::connect(addr).await?;
    let step = (BATCH_BYTES / size.max(1)).clamp(1, BATCH_KEYS);
    let mut deleted = 0;
    let mut kept = 0;
    for first in (0..keys).step_by(step as usize) {
        let numbers: Vec<u64> = (first..keys.min(first + step)).collect();
        let mut own = Vec::new();
        for (number, answer) in numbers.iter().zip(send(&mut router, "GET", data, &numbers).await) {
            match answer {
                Ok(Value::Nil) => {}
                Ok(Value::BulkString(value)) if data.is_value(*number, &value) => own.push(*number),
                Ok(_) => kept += 1,
                Err(ClientError::Refused { answer, .. }) if answer.starts_with("WRONGTYPE") => kept += 1,
                Err(error) => return Err(error).context(UNFINISHED),
            }
        }
        for answer in send(&mut router, "DEL", data, &own).await {
            deleted += u64::from(answer.context(UNFINISHED)? == Value::Int(1));
        }
    }
    let mut text = format!("deleted {} keys in {}", count(deleted), place(addr));
    if kept > 0 {
        text.push_str(&format!("; {} stay, because this benchmark did not write their values", count(kept)));
    }
    out.either(&text, &json!({ "addr": addr.to_string(), "deleted": deleted, "kept": kept }))?;
    Ok(out.flush()?)
}

const UNFINISHED: &str = "not all keys of the benchmark are deleted; repeat the command";

/// Sends a command for each of these keys.
async fn send(
    router: &mut Router,
    name: &str,
    data: &Dataset,
    numbers: &[u64],
) -> Vec<Result<Value, ClientError>> {
    let keys: Vec<String> = numbers.iter().map(|number| data.key(*number)).collect();
    let slots = keys.iter().map(|key| Some(slot_of(key.as_bytes()))).collect();
    let command = |index: usize| Cmd::new().arg(name).arg(keys.get(index)).to_owned();
    router.ask_all(&Batch { slots, command: &command }).await
}
