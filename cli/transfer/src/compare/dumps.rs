//! Compares records with the keys of a cluster by DUMP, which every release has.

use anyhow::Context as _;
use caskade_api::dump;
use caskade_engine::Record;
use caskade_kv::collection::{Kind, Source};
use caskade_kv::is_head;
use caskade_kv::refusals::Refused;
use redis::from_redis_value;

use super::tolerance::Tolerance;
use crate::client::ClientError;
use crate::collections::digest::Digest;
use crate::collections::open;
use crate::router::Router;

/// Number of the collections whose dumps are in memory together.
const DUMPED: usize = 64;

/// For each record, whether the cluster has the same content; `None`: it does not have the key.
type Equalities = anyhow::Result<Vec<Option<bool>>>;

fn names(records: &[Record]) -> Vec<&[u8]> {
    records.iter().map(|record| &record.key[..]).collect()
}

/// Compares plain strings.
pub(crate) async fn of_strings(router: &mut Router, records: &[Record], tolerance: Tolerance) -> Equalities {
    let mut answers = router.ask_about(&names(records), &["DUMP", "PEXPIRETIME"]).await.into_iter();
    let mut answer = || answers.next().context("no answer");
    let compare = |record: &Record| {
        let dump: Option<Vec<u8>> = match answer()? {
            Err(error) if error.is(Refused::TOO_LARGE_TO_DUMP) => Some(Vec::new()),
            dump => from_redis_value(dump?)?,
        };
        let has_expiry = tolerance.has_expiry(record.expiry_ms, from_redis_value(answer()??)?);
        let wanted = record.value.as_deref().map(|value| (value.into(), record.user_flags));
        Ok(dump.map(|dump| has_expiry && dump::decode(&dump) == wanted))
    };
    records.iter().map(compare).collect()
}

/// Compares the records of an import. Fields that expire up to `expired_ms` do not count.
pub(crate) async fn equalities(
    router: &mut Router,
    records: &[Record],
    pages: &dyn Source,
    expired_ms: u64,
) -> Equalities {
    let tolerance = Tolerance::IMPORT;
    let (heads, strings): (Vec<_>, Vec<_>) = records.iter().cloned().partition(|it| is_head(it.user_flags));
    let mut of_strings = of_strings(router, &strings, tolerance).await?.into_iter();
    let mut of_heads = Vec::with_capacity(heads.len());
    for heads in heads.chunks(DUMPED) {
        let mut answers = router.ask_about(&names(heads), &["TYPE", "PEXPIRETIME", "DUMP"]).await.into_iter();
        let mut answer = || answers.next().context("no answer");
        for head in heads {
            let kind: String = from_redis_value(answer()??)?;
            let has_expiry = tolerance.has_expiry(head.expiry_ms, from_redis_value(answer()??)?);
            let wanted = open(head, pages)?;
            of_heads.push(match answer()? {
                _ if kind == "none" => Digest::of(&wanted, expired_ms)?.is_empty().then_some(true),
                _ if !has_expiry || Kind::of(head.user_flags).map(Kind::name) != Some(&kind) => Some(false),
                // It is too large for DUMP, or has just ended.
                Err(ClientError::Refused { .. }) | Ok(redis::Value::Nil) => {
                    Some(tolerance.has_elements(router, &head.key, &wanted).await?)
                }
                dump => {
                    Some(tolerance.is_dump_of(&from_redis_value::<Vec<u8>>(dump?)?, &wanted, expired_ms)?)
                }
            });
        }
    }
    let mut of_heads = of_heads.into_iter();
    let next = |it: &Record| if is_head(it.user_flags) { of_heads.next() } else { of_strings.next() };
    Ok(records.iter().map(next).map(Option::flatten).collect())
}
