//! Sets a collection with pages back: whole, from the pages that its former head names.
//!
//! The former pages may be swept, or may be in use still. So the collection gets a new tree id.

use bytes::Bytes;
use caskade_engine::options::Budget;
use caskade_engine::slots::Partition;
use caskade_engine::spaces::TreeId;
use caskade_engine::{Record, Version};
use caskade_kv::collection::{Pointer, name_of};

use crate::collections::present::{self, content};
use crate::collections::stage::{self, Load, Loaded, PageReader};
use crate::past::Copies;
use crate::router::Router;

/// The pages in the history of the nodes, near the version of a head.
struct FormerPages<'a>(&'a mut Copies, Version);

impl PageReader for FormerPages<'_> {
    async fn read(
        &mut self,
        tree: (Partition, TreeId),
        pointers: &[Pointer],
    ) -> anyhow::Result<Vec<Option<Bytes>>> {
        self.0.pages(tree, self.1, pointers).await
    }
}

/// Returns whether the nodes still have all pages of a former head.
pub(super) async fn is_known(copies: &mut Copies, head: &Record) -> anyhow::Result<bool> {
    stage::is_whole(head, &mut FormerPages(copies, head.version)).await
}

/// Returns whether the present record of a key has the content of a former one, whatever its tree id.
pub(super) fn is_same(then: &Record, now: Option<&Record>) -> bool {
    now.is_some_and(|now| content(now) == content(&Record { key: now.key.clone(), ..then.clone() }))
}

/// Writes a former collection to its key in the router's database, if that still has the record `now`.
pub(super) async fn set_back(
    (copies, router): (&mut Copies, &mut Router),
    (head, now): (&Record, Option<&Record>),
    budget: &Budget,
) -> anyhow::Result<Loaded> {
    let (name, version) = (&name_of(&head.key)[..], Some(now.map_or(0, |now| now.version)));
    let load = Load { router, name, head, replace: now.is_some(), version, budget };
    let loaded = load.run(&mut FormerPages(copies, head.version)).await?;
    // The write may have been repeated, after an attempt whose answer was lost.
    if loaded == Loaded::Left && is_same(head, present::read(router, &[name]).await?[0].as_ref()) {
        return Ok(Loaded::Written);
    }
    Ok(loaded)
}
