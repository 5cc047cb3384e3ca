//! Compares strings and collections of a source with those of the cluster.

use std::ops::ControlFlow;

use anyhow::Context as _;
use caskade_commands::dump;
use caskade_engine::Record;
use caskade_engine::slots::slot_of;
use caskade_kv::collection::Kind;
use redis::{Cmd, cmd, from_redis_value};
use tokio::task::block_in_place;

use super::spill::Spill;
use crate::client::ClientError;
use crate::collections::digest::Digest;
use crate::collections::{self, fetch};
use crate::compare;
use crate::router::{Batch, Router};

/// Largest difference between the expiry of a key here and that of an equal one in the source, which has
/// seconds, or the time left by its own clock.
pub(super) const EXPIRY_OFF_MS: u64 = 5000;
/// Number of the collections whose dumps are in memory together.
const DUMPED: usize = 64;
/// Questions about each collection.
const QUESTIONS: [&str; 3] = ["TYPE", "PEXPIRETIME", "DUMP"];

/// Returns for each record whether the cluster has the same content; `None`: it does not have the key. Fields
/// that expire up to `expired_ms` do not count.
pub(super) async fn equalities(
    router: &mut Router,
    records: &[Record],
    spill: &Spill,
    expired_ms: u64,
) -> anyhow::Result<Vec<Option<bool>>> {
    let is_head = |record: &Record| caskade_kv::is_head(record.user_flags);
    let (heads, strings): (Vec<Record>, Vec<Record>) = records.iter().cloned().partition(is_head);
    let mut of_strings = compare::equalities(router, &strings, EXPIRY_OFF_MS).await?.into_iter();
    let mut of_heads = Vec::with_capacity(heads.len());
    for heads in heads.chunks(DUMPED) {
        let asked: Vec<_> =
            heads.iter().flat_map(|head| QUESTIONS.map(|name| (name, &head.key[..]))).collect();
        let slots = asked.iter().map(|(_, key)| Some(slot_of(key))).collect();
        let command =
            |at: usize| asked.get(at).map_or_else(Cmd::new, |(name, key)| cmd(name).arg(key).to_owned());
        let mut answers = router.ask_all(&Batch { slots, command: &command }).await.into_iter();
        for head in heads {
            let mut answer = || answers.next().context("no answer");
            let (name, expiry_ms): (String, i64) =
                (from_redis_value(answer()??)?, from_redis_value(answer()??)?);
            let (dump, expiry_ms) = (answer()?, u64::try_from(expiry_ms).unwrap_or(0));
            let source = block_in_place(|| Digest::of(&collections::open(head, spill)?, expired_ms))?;
            let Some(kind) = Kind::of(head.user_flags).filter(|kind| kind.name() == name) else {
                of_heads.push(if name == "none" { source.is_empty().then_some(true) } else { Some(false) });
                continue;
            };
            let mut found = Digest::new(kind, expired_ms);
            match dump {
                // It is too large for DUMP.
                Err(ClientError::Refused { .. }) => {
                    fetch::elements(router, (&head.key, kind), 0, &mut |element| found.add(&element)).await?;
                }
                dump => {
                    add_payload(&from_redis_value::<Option<Vec<u8>>>(dump?)?.unwrap_or_default(), &mut found)
                }
            }
            let has_expiry = (head.expiry_ms == 0) == (expiry_ms == 0);
            let is_timed = has_expiry && head.expiry_ms.abs_diff(expiry_ms) <= EXPIRY_OFF_MS;
            of_heads.push(Some(is_timed && source.equals(&found, EXPIRY_OFF_MS)));
        }
    }
    let mut of_heads = of_heads.into_iter();
    let next = |record| if is_head(record) { of_heads.next() } else { of_strings.next() }.flatten();
    Ok(records.iter().map(next).collect())
}

/// Adds the elements of a payload. One that cannot be read adds too few, and so differs.
fn add_payload(payload: &[u8], digest: &mut Digest) {
    let Some(mut input) = caskade_api::dump::input(payload) else { return };
    let mut add = |element| {
        digest.add(&element);
        ControlFlow::Continue(())
    };
    drop(input.byte().and_then(|encoding| dump::decode(encoding, &mut input, u64::MAX, &mut add)));
}
