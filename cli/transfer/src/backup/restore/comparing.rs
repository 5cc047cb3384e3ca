//! Compares the wanted keys of a backup with those of a cluster.
//!
//! Two collections with equal heads are equal: a head has the checksums of its pages. Two with other heads
//! are compared by their elements, because their pages may be divided otherwise, or fields may have expired.

use std::collections::HashMap;
use std::sync::Arc;

use caskade_engine::slots::Partition;
use caskade_engine::spaces::is_internal;
use caskade_engine::{ContentSum, Record};
use caskade_kv::collection::add_content;
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::super::records::CONNECTIONS;
use super::spool::Spool;
use super::wanted::Wanted;
use crate::client::{Addr, Client, ClientError};
use crate::clock::{ServerClock, block_in_place};
use crate::collections::digest::Digest;
use crate::collections::present::{self, content};
use crate::collections::{Routers, head_of, len, open, whole};
use crate::compare::tolerance::Tolerance;
use crate::compare::{self, Compared};
use crate::partitions::{Role, Source};
use crate::router::Router;
use crate::sums::Sums;
use crate::task::each_partition;

/// The comparison of one partition.
struct Comparison<'a> {
    wanted: &'a Wanted,
    partition: Partition,
    clock: ServerClock,
    compared: Compared,
    /// The collections whose heads do not decide.
    doubtful: Spool,
}

/// Compares all wanted records with those of the cluster. `by_sums`: they have the same stored keys there.
pub(super) async fn compare_all(addr: &Addr, wanted: Arc<Wanted>, by_sums: bool) -> anyhow::Result<Compared> {
    let mut sources = Vec::new();
    let mut sums = None;
    if by_sums {
        sources = Source::several(addr, CONNECTIONS, &wanted.budget).await?;
        sums = Some(Arc::new(Sums::begin(addr, "compare", &mut sources).await?));
    }
    let workers = (0..CONNECTIONS).map(|_| (sources.pop(), Routers::new(addr))).collect();
    let asked = Instant::now();
    let clock = ServerClock(asked, Client::connect(addr).await?.time_ms().await?);
    let compare = move |(mut source, mut routers): (Option<Source>, Routers), partition| {
        let wanted = Arc::clone(&wanted);
        let sums = sums.clone();
        async move {
            let (compared, doubtful) = Default::default();
            let mut comparison = Comparison { wanted: &wanted, partition, clock, compared, doubtful };
            match source.as_mut().zip(sums) {
                Some((source, sums)) => comparison.by_sums(source, &sums).await?,
                None => comparison.by_keys(&mut routers).await?,
            }
            let compared = comparison.finish(&mut routers).await?;
            Ok(((source, routers), compared))
        }
    };
    let compared = each_partition(addr, "compare", workers, compare).await?;
    Ok(compared.into_iter().fold(Compared::default(), Compared::plus))
}

impl Comparison<'_> {
    /// Counts a stored record. `is_equal`: whether the cluster has the same; `None`: it lacks the key.
    fn note(&mut self, record: &Record, is_equal: Option<bool>, now_ms: u64) -> anyhow::Result<()> {
        let is_doubtful = |alarm_ms: u64| is_equal.is_some() || (1..=now_ms).contains(&alarm_ms);
        let head = (is_equal != Some(true) && record.is_present(now_ms)).then(|| head_of(record)).flatten();
        if head.is_some_and(|head| is_doubtful(head.alarm_ms)) {
            return self.doubtful.add_head(record);
        }
        self.compared.add_as(&self.wanted.key_of(record), record.is_present(now_ms), is_equal);
        Ok(())
    }

    /// Compares the sum of the whole partition and, if that differs, reads it.
    async fn by_sums(&mut self, source: &mut Source, sums: &Sums) -> anyhow::Result<()> {
        let (wanted, partition) = (self.wanted, self.partition);
        let (now_ms, mut sum, mut records) = (source.time_ms(partition).await?, ContentSum::default(), 0);
        wanted.each(partition, |record| {
            add_content(&mut sum, record, now_ms);
            records += 1;
            Ok(())
        })?;
        if sums.finish(source, partition).await? == sum {
            self.compared = Compared { equal: sum.keys, expired: records - sum.keys, ..Compared::default() };
            return Ok(());
        }
        let (mut there, mut next) = (HashMap::new(), Some(0));
        while let Some(after) = next {
            let page = source.page(Role::Primary, partition, after).await?;
            for record in page.records.iter().filter(|record| !is_internal(&record.key)) {
                match record.value {
                    Some(_) => drop(there.insert(record.key.clone(), (content(record), record.expiry_ms))),
                    None => drop(there.remove(&record.key)),
                }
            }
            next = page.digest.is_none().then_some(page.up_to);
        }
        // A key that has expired during the reading may be gone already.
        let now_ms = source.time_ms(partition).await?;
        wanted.each(partition, |record| {
            let there =
                there.get(&record.key).filter(|(_, expiry_ms)| *expiry_ms == 0 || *expiry_ms > now_ms);
            self.note(record, there.map(|(there, _)| *there == content(record)), now_ms)
        })
    }

    /// Compares key by key, without reading the other keys of the cluster.
    async fn by_keys(&mut self, routers: &mut Routers) -> anyhow::Result<()> {
        let wanted = self.wanted;
        let mut pages = wanted.pages(self.partition);
        while let Some(mut stored) = wanted.next(&mut pages)? {
            wanted.pace(&stored).await;
            stored.sort_by_cached_key(|record| wanted.key_of(record).database);
            let mut in_order = stored.iter();
            for (database, named) in wanted.by_database(stored.clone()) {
                let equalities = equalities(routers.of(database).await?, &named).await?;
                // A key that has expired during the reading may be gone already.
                let now_ms = self.clock.now_ms();
                for (is_equal, record) in equalities.into_iter().zip(in_order.by_ref()) {
                    self.note(record, is_equal, now_ms)?;
                }
            }
        }
        Ok(())
    }

    /// Compares the doubtful collections, and returns the result for the partition.
    async fn finish(mut self, routers: &mut Routers) -> anyhow::Result<Compared> {
        self.doubtful.add_pages(&*self.wanted.records, self.partition)?;
        for head in self.doubtful.heads() {
            let head = head?;
            let key = self.wanted.key_of(&head);
            let router = routers.of(key.database).await?;
            let verdict = by_elements(router, &key.name, (&head, &self.doubtful), self.clock).await?;
            self.compared.add_as(&key, verdict.0, verdict.1);
        }
        Ok(self.compared)
    }
}

/// Returns for each record whether its key has the same content; `None`: the key is absent.
async fn equalities(router: &mut Router, records: &[Record]) -> anyhow::Result<Vec<Option<bool>>> {
    let names = Vec::from_iter(records.iter().map(|record| &record.key[..]));
    match present::read(router, &names).await {
        Err(error)
            if error.downcast_ref().is_some_and(ClientError::is_not_offered)
                && records.iter().all(|it| head_of(it).is_none()) =>
        {
            compare::dumps::of_strings(router, records, Tolerance::RESTORE).await
        }
        found => {
            let is_equal = |(record, there): (_, Option<Record>)| Some(content(&there?) == content(record));
            Ok(records.iter().zip(found?).map(is_equal).collect())
        }
    }
}

/// Returns whether anything of a collection is left by now, and whether a key has the same elements.
async fn by_elements(
    router: &mut Router,
    name: &[u8],
    (head, pages): (&Record, &Spool),
    clock: ServerClock,
) -> anyhow::Result<(bool, Option<bool>)> {
    let there = present::read(router, &[name]).await?.pop().flatten();
    let now_ms = clock.now_ms();
    if caskade_kv::paged::is_paged(head.user_flags) {
        let ours = block_in_place(|| whole(head, pages))?;
        return Ok((
            head.is_present(now_ms),
            there.map(|there| content(&Record { key: ours.key.clone(), ..there }) == content(&ours)),
        ));
    }
    let is_due = head_of(head).is_some_and(|head| (1..=now_ms).contains(&head.alarm_ms));
    let is_alike = |there: &Record| {
        (there.user_flags, there.expiry_ms) == (head.user_flags, head.expiry_ms)
            && (is_due || len(there) == len(head))
    };
    // A collection cannot pass to another thread.
    block_in_place(|| {
        let ours = open(head, pages)?;
        let compared = Tolerance::RESTORE.has_elements(router, name, &ours);
        let is_equal = there.as_ref().is_some_and(is_alike) && Handle::current().block_on(compared)?;
        let is_gone = is_due && Digest::of(&ours, now_ms)?.is_empty();
        Ok((head.is_present(clock.now_ms()) && !is_gone, there.map(|_| is_equal)))
    })
}
