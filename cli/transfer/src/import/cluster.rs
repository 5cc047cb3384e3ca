//! The cluster that receives the records of a source, or is compared with them.
//!
//! A key that the cluster rejects is counted, and the others are written. All times are those of the cluster.

use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail};
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_engine::slots::is_reserved;
use caskade_engine::spaces::{DATABASE_PREFIX_BYTES_MAX, Database};
use caskade_kv::collection::Kind;
use redis::cmd;
use tokio::time::Instant;

use super::account::{Account, Counted, LONG_VALUE, Why};
use super::spill::Spill;
use super::state::State;
use crate::args::ImportArgs;
use crate::client::{Addr, Client, ClientError};
use crate::clock::{ServerClock, block_in_place, now_ms};
use crate::collections::tree_id;
use crate::compare::Compared;
use crate::compare::dumps::equalities;
use crate::compare::tolerance::EXPIRY_OFF_MS;
use crate::load::{Damaged, Existing, load};
use crate::router::Router;
use crate::write::NotWritten;

/// Maximum number of records that are written together.
const STEP: usize = 5000;
/// Bytes of records after which they are written.
pub(super) const STEP_BYTES: u64 = 1 << 20;
/// Longest value that a node can be set to accept.
pub(super) const VALUE_BYTES_MAX: usize = 64 << 20;

/// The time of the cluster; an error if the user may not ask for it, which matters only for expiries.
#[derive(Clone, Debug)]
pub(super) struct Clock(Result<ServerClock, ClientError>);

impl Clock {
    pub(super) fn starting_at(time_ms: u64) -> Self {
        Self(Ok(ServerClock(Instant::now(), time_ms)))
    }

    /// Returns the time of the cluster, in milliseconds since 1970.
    pub(super) fn now_ms(&self) -> anyhow::Result<u64> {
        Ok(self.0.clone().context("a time to live needs the TIME of the cluster")?.now_ms())
    }

    /// Returns the time of the cluster; for a user who may not ask for it, that of this machine.
    pub(super) fn now_or_own_ms(&self) -> u64 {
        self.0.as_ref().map_or_else(|_| now_ms(), |clock| clock.now_ms())
    }
}

/// The cluster, and the results so far.
pub(super) struct Import {
    /// The nodes, with the present database.
    pub(super) addr: Addr,
    pub(super) router: Router,
    /// The pages of the collections that are added.
    pub(super) spill: Arc<Spill>,
    replace: bool,
    /// Longest key or value in a request to this cluster.
    bytes_max: usize,
    pub(super) clock: Clock,
    pub(super) account: Account,
    pub(super) state: Option<State>,
    /// Result of the comparison; `None`: the records are written.
    pub(super) compared: Option<Compared>,
    pub(super) written: u64,
    /// Number of keys that existed and stayed, or had expired.
    pub(super) left_out: u64,
    /// Those of them that had expired.
    pub(super) expired: Counted,
}

impl Import {
    pub(super) async fn connect(addr: &Addr, args: &ImportArgs) -> anyhow::Result<Self> {
        let mut client = Client::connect(addr).await?;
        // For a user who may not read settings, the usual limit counts.
        let setting = client.ask::<(String, usize)>(cmd("CONFIG").arg("GET").arg("proto-max-bulk-len")).await;
        let clock = client.time_ms().await.map_or_else(|error| Clock(Err(error)), Clock::starting_at);
        Ok(Self {
            spill: Arc::default(),
            addr: addr.clone(),
            router: Router::to_primaries(addr).await?,
            replace: args.replace,
            bytes_max: setting.map_or(VALUE_BYTES_MAX, |(_, bytes)| bytes),
            clock,
            account: Account::new(args, addr.database()),
            state: None,
            compared: args.verify.then(Compared::default),
            written: 0,
            left_out: 0,
            expired: Counted::default(),
        })
    }

    /// Returns whether a database of the source is imported; if so, the next records are of it.
    pub(super) async fn enter(&mut self, database: u64) -> anyhow::Result<bool> {
        if !self.account.takes_all {
            return Ok(database == self.account.database);
        }
        let refusal = match Database::try_from(database) {
            Ok(number) => self.select(number).await.map_err(|error| self.ended(&error.into()))?,
            Err(_) => Some("its number is too high".to_owned()),
        };
        let Some(refusal) = refusal else { return Ok(true) };
        self.account.note(format!("the cluster has no database {database} for this user: {refusal}"));
        Ok(false)
    }

    /// Continues in a database of the cluster, or returns the answer by which a node refuses it.
    pub(super) async fn select(&mut self, number: Database) -> Result<Option<String>, ClientError> {
        if number != self.account.into {
            let addr = self.addr.in_database(number);
            self.router = match Router::to_primaries(&addr).await {
                Err(error @ ClientError::Refused { .. }) if !error.may_pass() => {
                    return Ok(Some(error.cause()));
                }
                router => router?,
            };
            (self.addr, self.account.into) = (addr, number);
        }
        Ok(None)
    }

    /// Returns whether the cluster can hold a record, and counts the key if not.
    pub(super) fn takes(&mut self, record: &Record) -> bool {
        let len = record.value.as_deref().map_or(0, <[u8]>::len);
        if let Some(head) = record.value.as_ref().filter(|_| caskade_kv::paged::is_paged(record.user_flags)) {
            return self.fits(&record.key, caskade_kv::paged::len(head) as usize);
        }
        if Kind::of(record.user_flags).is_none() {
            return self.fits(&record.key, len);
        }
        if !self.fits(&record.key, 0) {
            return false;
        }
        let fits = len.max(tree_id(record).map_or(0, |id| self.spill.longest(id))) <= self.bytes_max;
        if !fits {
            let kind =
                format!("collection with a page over max_value_bytes of the cluster ({})", self.bytes_max);
            self.account.skip(Why::Key, &kind, &record.key);
        }
        fits
    }

    /// Returns whether the cluster can hold a key with a value of this length, and counts the key if not.
    pub(super) fn fits(&mut self, key: &[u8], value_len: usize) -> bool {
        let prefix_len = if self.account.into == 0 { 0 } else { DATABASE_PREFIX_BYTES_MAX };
        let key_bytes_max = self.bytes_max.min(usize::from(u16::MAX) - prefix_len);
        let (why, kind) = if key.len() > key_bytes_max {
            (Why::Key, format!("key over {key_bytes_max} bytes"))
        } else if is_reserved(key) {
            (Why::Key, "name that nodes reserve".to_owned())
        } else if value_len > VALUE_BYTES_MAX {
            (Why::Type, LONG_VALUE.to_owned())
        } else if value_len > self.bytes_max {
            (Why::Key, format!("string over max_value_bytes of the cluster ({})", self.bytes_max))
        } else {
            return true;
        };
        self.account.skip(why, &kind, key);
        false
    }

    /// Writes or compares the records that are selected and new.
    pub(super) async fn add(&mut self, found: Vec<Record>) -> anyhow::Result<()> {
        let (mut records, mut earlier, mut names) = (Vec::new(), Vec::new(), Vec::new());
        let now_ms = self.clock.now_ms().unwrap_or(0);
        for record in found {
            let name = self.account.name(&record.key);
            let is_selected = self.account.selects(&record.key);
            if !(is_selected && self.account.is_new(name) && self.takes(&record)) {
                continue;
            }
            // A key that has expired is not in the source: a value that the cluster has for it is stale.
            if record.is_present(now_ms) {
                self.account.see(name);
                if self.account.done.remove(&name) {
                    earlier.push(record);
                    continue;
                }
                names.push(name);
            } else {
                self.expired.add(&record.key);
            }
            records.push(record);
        }
        // A key or field whose end is that near may be gone on one side already.
        let expired_ms = now_ms + EXPIRY_OFF_MS;
        records.extend(self.changed(earlier, expired_ms).await);
        if let Some(compared) = &mut self.compared {
            let found = equalities(&mut self.router, &records, &*self.spill, expired_ms).await?;
            let unequal = compared.absent + compared.different;
            records
                .iter()
                .zip(found)
                .for_each(|(record, is_equal)| compared.add(record, is_equal, expired_ms));
            if compared.absent + compared.different > unequal
                && self.account.takes_all
                && self.account.into != 0
            {
                self.account.note(format!("keys of database {} are not equal", self.account.into));
            }
            return Ok(());
        }
        let keys = Vec::from_iter(records.into_iter().map(|record| (record.key.clone(), record)));
        let manner = (if self.replace { Existing::Replace } else { Existing::Keep }, &Budget::new(0));
        let mut rejected = Vec::new();
        let written = match load(&mut self.router, &keys, &*self.spill, manner, Some(&mut rejected)).await {
            Ok(written) => written,
            Err(error) if error.is::<Damaged>() => {
                bail!(self.ended(&anyhow!("the temporary file is damaged")))
            }
            Err(error) if error.is::<NotWritten>() => return Err(error),
            Err(error) => bail!("{error:#}; the keys before it are written; repeat the command to continue"),
        };
        self.written += written;
        self.left_out += ((keys.len() - rejected.len()) as u64).saturating_sub(written);
        for (key, answer) in rejected {
            self.account.skip(Why::Key, &format!("the cluster answered {answer}"), &key);
            let name = self.account.name(&key);
            names.retain(|other| *other != name);
        }
        self.state.as_mut().map_or(Ok(()), |state| block_in_place(|| state.note(&names)))
    }

    /// Returns the records of an earlier run that the cluster does not have as they are, and counts the rest.
    async fn changed(&mut self, mut earlier: Vec<Record>, expired_ms: u64) -> Vec<Record> {
        if earlier.is_empty() {
            return earlier;
        }
        // For a user who may not read the keys, all are written again.
        let found =
            equalities(&mut self.router, &earlier, &*self.spill, expired_ms).await.unwrap_or_default();
        let (before, mut found) = (earlier.len(), found.into_iter());
        earlier.retain(|_| found.next().flatten() != Some(true));
        self.account.resumed += (before - earlier.len()) as u64;
        earlier
    }

    /// Adds the records that `next` returns, until that is `None`.
    ///
    /// # Errors
    /// Those of `next`; the records before are written.
    pub(super) async fn add_all(
        &mut self,
        mut next: impl FnMut(&mut Account) -> anyhow::Result<Option<Record>>,
    ) -> anyhow::Result<()> {
        loop {
            let (mut records, mut bytes) = (Vec::new(), 0);
            let more = block_in_place(|| {
                while records.len() < STEP && bytes < STEP_BYTES {
                    let Some(record) = next(&mut self.account)? else { return Ok(false) };
                    bytes += record.stored_bytes();
                    records.push(record);
                }
                anyhow::Ok(true)
            });
            self.add(records).await?;
            if !more.map_err(|error| self.ended(&error))? {
                return Ok(());
            }
        }
    }

    /// Returns the error of a source with its meaning for the cluster. The result is text only: a broken
    /// connection must not count as a closed standard output, whose exit code is 0.
    pub(super) fn ended(&self, error: &anyhow::Error) -> anyhow::Error {
        match self.written {
            0 => anyhow!("{error:#}; nothing was written"),
            written => anyhow!("{error:#}; {written} keys are written; repeat the command for the others"),
        }
    }
}
