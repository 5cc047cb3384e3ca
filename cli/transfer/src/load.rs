//! Writes keys of any type into a database: records without pages in batches, and the others one by one.

use anyhow::{Context as _, bail};
use bytes::Bytes;
use caskade_api::escape;
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_kv::collection::Source;

use crate::collections::stage::{Load, Loaded};
use crate::collections::tree_id;
use crate::router::Router;
use crate::write::{Rejected, concerns_a_key, write_accepted};

/// The treatment of keys that exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Existing {
    Keep,
    Replace,
    /// Replaced, by sending only the pages that they lack.
    Patch,
}

/// The name of a collection that lacks a page. Its key is unchanged.
#[derive(Debug, thiserror::Error)]
#[error("a page is damaged")]
pub(crate) struct Damaged(pub(crate) Bytes);

/// Writes stored records under these names, and returns the number of written ones. The others have expired,
/// or exist, or are added to `rejected`. `budget` paces the pages.
pub(crate) async fn load<S: Source + ?Sized>(
    router: &mut Router,
    keys: &[(Bytes, Record)],
    mut pages: &S,
    (existing, budget): (Existing, &Budget),
    mut rejected: Option<&mut Rejected>,
) -> anyhow::Result<u64> {
    let replace = existing != Existing::Keep;
    let (paged, plain): (Vec<_>, Vec<_>) = keys.iter().partition(|(_, record)| tree_id(record).is_some());
    let plain = Vec::from_iter(plain.iter().map(|(name, it)| Record { key: name.clone(), ..it.clone() }));
    let mut written = write_accepted(router, &plain, replace, rejected.as_deref_mut()).await?;
    for (name, head) in paged {
        let mut load = Load { router, name, head, replace, version: None, budget };
        let patched = if existing == Existing::Patch { load.patch(&mut pages).await } else { Ok(None) };
        let patched =
            patched.with_context(|| format!("cannot write the collection {}", escape::quoted(name)));
        match if let Some(loaded) = patched? { Ok(loaded) } else { load.run(&mut pages).await } {
            Ok(Loaded::Damaged) => bail!(Damaged(name.clone())),
            Ok(loaded) => written += u64::from(loaded == Loaded::Written),
            Err(error) => match rejected.as_mut().zip(error.downcast_ref().filter(|it| concerns_a_key(it))) {
                Some((rejected, refusal)) => rejected.push((name.clone(), refusal.cause())),
                None => return Err(error),
            },
        }
    }
    Ok(written)
}
