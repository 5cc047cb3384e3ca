//! Compares every change of a cluster with the origin that it is to equal (`CASK.CHANGES`).
//!
//! So the check of a push takes time for the changes only. It reads each pushed value back. It also finds the
//! writes of other clients, and an earlier push whose outcome was unknown and that has landed late. A head
//! has the checksums of its pages, so heads suffice.
//!
//! Where the feed may lack a change, all keys are compared: in a partition whose horizon has passed the last
//! check, after a SWAPDB, and after a restart of all nodes, which may have started from older directories.

use std::cell::RefCell;

use bytes::Bytes;
use caskade_api::databases::Databases;
use caskade_api::feed::Position;
use caskade_engine::Record;
use caskade_engine::slots::{Partition, all_partitions};
use redis::cmd;
use serde::{Deserialize, Serialize};

use super::changes::Changes;
use super::push::{Finding, Origin};
use super::time::{expiry_explains, is_due};
use crate::client::info::Info;
use crate::client::{Addr, Client};
use crate::collections::names::Key;
use crate::collections::present::content;
use crate::collections::{self, Routers};
use crate::compare::tolerance::Tolerance;
use crate::feed::{Feed, Place, Taken};
use crate::members;
use crate::mirror::continuity;
use crate::partitions::Source;

/// The point up to which the changes of a cluster are checked. From the default, all keys are compared.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Audited {
    /// For each partition, the last checked version and the highest horizon so far.
    positions: Vec<Position>,
    databases: Databases,
    /// The `run_id` of nodes that ran before that point.
    #[serde(default)]
    runs: Vec<String>,
}

pub(super) struct Audit {
    addr: Addr,
    feed: Option<Feed>,
    /// `None` before [`Audit::begin`].
    pub(super) audited: Option<Audited>,
}

/// The results of one run.
struct Findings<'a> {
    changes: &'a mut Changes,
    /// The hashes that differ, and of which fields have expired.
    expiring: Vec<Key>,
}

impl Audit {
    pub(super) fn new(addr: &Addr, audited: Option<Audited>) -> Self {
        Self { addr: addr.clone(), feed: None, audited }
    }

    /// Begins with the cluster's next change, unless it has begun.
    pub(super) async fn begin(&mut self, client: &mut Client) -> anyhow::Result<()> {
        if self.audited.is_none() {
            let databases = client.databases().await?;
            let runs = self.runs(client, &[]).await?;
            let feed = self.feed.insert(Feed::new(&self.addr, |_| Place::default()).await?);
            feed.pull(async |_, _| Ok(())).await?;
            self.audited = Some(Audited { positions: feed.positions(), databases, runs });
        }
        Ok(())
    }

    /// Adds the keys that have changed since the last run and differ from the origin. After an error, the
    /// next run begins at the same point.
    pub(super) async fn run(
        &mut self,
        client: &mut Client,
        origin: &impl Origin,
        changes: &mut Changes,
    ) -> anyhow::Result<()> {
        let earlier = self.audited.clone().unwrap_or_default();
        let databases = client.databases().await?;
        let runs = self.runs(client, &earlier.runs).await?;
        // SWAPDB changes keys without any record.
        let is_continued =
            earlier.databases.epoch == databases.epoch && runs.iter().any(|run| earlier.runs.contains(run));
        let findings = RefCell::new(Findings { changes, expiring: Vec::new() });
        let place = |at: Partition| {
            Place::at(earlier.positions.get(usize::from(at)).copied().filter(|_| is_continued))
        };
        let feed = match &mut self.feed {
            Some(feed) => feed,
            none => none.insert(Feed::new(&self.addr, place).await?),
        };
        feed.places = all_partitions().map(place).collect();
        let judge = async |source: &mut Source, Taken { partition, records, gaps }| {
            gaps.inspect(|_| origin.observe(Finding::Gap));
            let differences = differences(origin, records, |stored| {
                Key::of(&databases, stored).filter(|key| origin.covers(key.database))
            })?;
            if !differences.is_empty() {
                // Asked after the page, so that it is later than each expiry in it.
                let now_ms = source.time_ms(partition).await?;
                for (key, wanted, found) in differences {
                    findings.borrow_mut().judge(key, wanted.as_ref(), &found, now_ms);
                }
            }
            Ok(())
        };
        feed.pull(judge).await?;
        let mut findings = findings.into_inner();
        if feed.has_gaps() {
            findings.judge_unlisted(origin, (feed, &databases), client.time_ms().await?)?;
            feed.forget_gaps();
        }
        findings.judge_expiring(origin, &self.addr).await?;
        self.audited = Some(Audited { positions: feed.positions(), databases, runs });
        Ok(())
    }

    /// Returns the `run_id` of the nodes. While the connected node is among the earlier ones, these suffice.
    async fn runs(&self, client: &mut Client, earlier: &[String]) -> anyhow::Result<Vec<String>> {
        let info = Info::parse(&client.ask::<String>(cmd("INFO").arg("server")).await?);
        let own = info.text("run_id").to_owned();
        if earlier.contains(&own) {
            return Ok(earlier.to_vec());
        }
        let mut runs = continuity::runs(&self.addr, &members::status(client).await?).await;
        if !runs.contains(&own) {
            runs.push(own);
        }
        Ok(runs)
    }
}

/// Returns the records that differ from the origin, each after its key and the origin's record.
pub(crate) fn differences(
    origin: &impl Origin,
    records: Vec<Record>,
    key_of: impl Fn(&Bytes) -> Option<Key>,
) -> anyhow::Result<Vec<(Key, Option<Record>, Record)>> {
    let mut differences = Vec::new();
    for found in records {
        let Some(key) = key_of(&found.key) else { continue };
        let wanted = origin.record(&key)?.map(|record| Record { key: found.key.clone(), ..record });
        if wanted.as_ref().map_or(found.value.is_some(), |wanted| content(wanted) != content(&found)) {
            differences.push((key, wanted, found));
        }
    }
    Ok(differences)
}

impl Findings<'_> {
    /// Notes a key whose record differs from the origin's, unless it has expired.
    fn judge(&mut self, key: Key, wanted: Option<&Record>, found: &Record, now_ms: u64) {
        let is_gone = found.value.is_none();
        match wanted {
            Some(wanted) if is_gone && is_due(wanted.expiry_ms, now_ms) => {}
            Some(wanted)
                if expiry_explains(wanted, found, now_ms)
                    && (is_gone || wanted.expiry_ms == found.expiry_ms) =>
            {
                self.expiring.push(key);
            }
            _ => self.changes.note_repair(key.database, &key.name),
        }
    }

    /// Judges the origin's keys of which the listed partitions have not even a tombstone.
    fn judge_unlisted(
        &mut self,
        origin: &impl Origin,
        (feed, databases): (&Feed, &Databases),
        now_ms: u64,
    ) -> anyhow::Result<()> {
        for (database, _) in origin.sizes() {
            for name in origin.names(database) {
                let key = Key { database, name: name? };
                if feed.lacks(&key.stored(databases))
                    && let Some(wanted) = origin.record(&key)?
                {
                    let found = Record { value: None, ..wanted.clone() };
                    self.judge(key, Some(&wanted), &found, now_ms);
                }
            }
        }
        Ok(())
    }

    /// Compares the other fields of the hashes of which some have expired.
    async fn judge_expiring(&mut self, origin: &impl Origin, cluster: &Addr) -> anyhow::Result<()> {
        let mut routers = Routers::new(cluster);
        for key in std::mem::take(&mut self.expiring) {
            let Some(head) = origin.record(&key)? else { continue };
            let wanted = collections::open(&head, origin.pages())?;
            if !Tolerance::FOLLOW.has_elements(routers.of(key.database).await?, &key.name, &wanted).await? {
                self.changes.note_repair(key.database, &key.name);
            }
        }
        Ok(())
    }
}
