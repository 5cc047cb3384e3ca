//! A Redis server as the target of a push. It receives the commands of `export --format resp`.
//!
//! Redis has no feed of its changes, so the check compares the numbers of keys. Rejects a server that may
//! evict keys, and one that has restarted.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use caskade_engine::Record;
use caskade_engine::spaces::Database;
use redis::cmd;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::copy::LocalCopy;
use super::fence::USER;
use crate::args::Form;
use crate::client::info::{Info, Size};
use crate::client::wire::Wire;
use crate::client::{Addr, Client, ClientError};
use crate::collections;
use crate::command::export::encoder::{Encoder, Survey};
use crate::follow::changes::{Changes, narrowed};
use crate::follow::push::{Change, Target};
use crate::output::note;

/// Bytes of commands after which their replies are read.
const PIPELINE_BYTES: usize = 256 << 10;

pub(super) struct Server {
    addr: Addr,
    run_id: String,
    wire: Option<Wire>,
    /// Whether the server has HPEXPIREAT, once it is connected.
    fields_expire: bool,
}

/// Checks that a server keeps the keys that it gets, and passes none back.
pub(super) fn check_settings(addr: &Addr, info: &Info) -> anyhow::Result<()> {
    let refusal = |reason: &str, remedy: &str| format!("{addr} {reason}; it is not updated; {remedy}");
    ensure!(
        info.text("cluster_enabled") != "1",
        refusal("is part of a Redis Cluster", "name a single server")
    );
    ensure!(info.text("role") == "master", refusal("is a replica", "name a primary"));
    let evicts = info.text("maxmemory_policy") != "noeviction";
    ensure!(!evicts, refusal("may evict keys", "set its maxmemory-policy to noeviction"));
    Ok(())
}

impl Server {
    pub(super) fn new(addr: &Addr, run_id: &str) -> Self {
        Self { addr: addr.clone(), run_id: run_id.to_owned(), wire: None, fields_expire: false }
    }

    async fn wire(&mut self) -> Result<&mut Wire, ClientError> {
        Ok(match &mut self.wire {
            Some(wire) => wire,
            none => {
                let mut wire = Wire::connect(&self.addr).await?;
                if self.addr.login().user() == Some(USER) {
                    // Commands of a lost connection could otherwise arrive after those of this one.
                    match wire.ask(cmd("CLIENT").arg("KILL").arg("USER").arg(USER)).await {
                        Ok(_) | Err(ClientError::Refused { .. }) => {}
                        Err(error) => return Err(error),
                    }
                }
                // A server that has the command only misses its arguments.
                self.fields_expire = match wire.ask(&cmd("HPEXPIREAT")).await {
                    Err(ClientError::Refused { answer, .. }) => !answer.contains("unknown command"),
                    answer => answer.map(|_| true)?,
                };
                none.insert(wire)
            }
        })
    }

    async fn info(&mut self) -> Result<Info, ClientError> {
        Ok(Info::parse(&self.wire().await?.ask(&cmd("INFO")).await?))
    }

    /// Selects a database, and awaits the reply: after a refusal, commands would reach another one.
    async fn select(&mut self, database: Database) -> anyhow::Result<&mut Wire> {
        let wire = self.wire().await?;
        let lacks = || format!("the source has keys in database {database}, which the target cannot select");
        wire.ask(cmd("SELECT").arg(database)).await.with_context(lacks)?;
        Ok(wire)
    }
}

impl Target<LocalCopy> for Server {
    fn addr(&self) -> &Addr {
        &self.addr
    }

    async fn prepare(&mut self, origin: &LocalCopy) -> anyhow::Result<()> {
        let info = self.info().await?;
        ensure!(
            info.text("run_id") == self.run_id,
            "{} has restarted, and may have lost keys; it is not updated; follow with a new directory and \
             --replace --delete",
            self.addr
        );
        check_settings(&self.addr, &info)?;
        ensure!(
            self.fields_expire || !origin.has_expiring_fields(None, u64::MAX)?,
            "the source has hashes whose fields expire, which {} cannot hold; it is not updated; use Redis \
             7.4 or Valkey 9",
            self.addr
        );
        self.select(origin.keyspace().into_keys().next_back().unwrap_or(0)).await.map(drop)
    }

    async fn scan(client: &mut Client, scan: &redis::Cmd) -> anyhow::Result<(String, Vec<Vec<u8>>)> {
        Ok(client.ask(scan).await?)
    }

    async fn write(
        &mut self,
        origin: &LocalCopy,
        database: Database,
        batch: &[Change],
    ) -> anyhow::Result<()> {
        let mut pipeline = Pipeline { wire: self.select(database).await?, bytes: Vec::new(), commands: 0 };
        // The encoder passes each command to a function, so that no collection has to fit into the memory.
        block_in_place(|| {
            let (mut encoder, _) = Encoder::begin(Form::Resp, true, Survey::default());
            let out = &mut |command: Vec<u8>| pipeline.add(&command);
            for (name, record) in batch {
                let Some(stored) = record else {
                    out(cmd("UNLINK").arg(&name[..]).get_packed_command())?;
                    continue;
                };
                let record = Record { key: name.clone(), ..collections::whole(stored, origin)? };
                match caskade_kv::is_head(record.user_flags) {
                    true => encoder.collection((0, &record), &collections::open(stored, origin)?, 0, out)?,
                    false => encoder.string(0, &record, out)?,
                }
            }
            pipeline.send()
        })
    }

    async fn check(&mut self, origin: &LocalCopy, changes: &mut Changes) -> anyhow::Result<()> {
        let info = self.info().await?;
        let now_ms = info.number("server_time_usec").map_or(u64::MAX, |time_us| time_us.div_ceil(1000));
        let found = info.sizes().into_iter().map(|(database, size)| (narrowed(database), size));
        let (wanted, found) = (origin.keyspace(), BTreeMap::from_iter(found));
        for &database in BTreeSet::from_iter(wanted.keys().chain(found.keys())) {
            let [wanted, found] =
                [&wanted, &found].map(|sizes| sizes.get(&database).copied().unwrap_or_default());
            // Each side removes expired keys at its own time, and a hash with its last field.
            let lasting = |size: Size| size.keys.saturating_sub(size.expiring);
            let has_more = lasting(found) > lasting(wanted) || found.expiring > wanted.expiring;
            if has_more
                || lasting(found) < lasting(wanted) && !origin.has_expiring_fields(Some(database), now_ms)?
            {
                note(&format!(
                    "database {database} has another number of keys in the target, and is written again; \
                     keep clients from writing there until --finish"
                ));
                changes.note_database(database);
            }
        }
        Ok(())
    }

    fn disconnect(&mut self) {
        self.wire = None;
    }
}

/// Commands that are sent together. Its methods block.
struct Pipeline<'a> {
    wire: &'a mut Wire,
    bytes: Vec<u8>,
    commands: usize,
}

impl Pipeline<'_> {
    fn add(&mut self, command: &[u8]) -> anyhow::Result<()> {
        self.bytes.extend_from_slice(command);
        self.commands += 1;
        if self.bytes.len() < PIPELINE_BYTES { Ok(()) } else { self.send() }
    }

    /// Sends the commands, and fails at the first one that the server refuses.
    fn send(&mut self) -> anyhow::Result<()> {
        Handle::current().block_on(async {
            self.wire.send(&std::mem::take(&mut self.bytes)).await?;
            for _ in 0..std::mem::take(&mut self.commands) {
                self.wire.reply().await?;
            }
            Ok(())
        })
    }
}
