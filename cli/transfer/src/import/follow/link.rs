//! The replica's side of Redis's replication protocol (PSYNC), for one shard.
//!
//! A task spools the dump and the commands, and continues at the next byte after a lost connection. It
//! acknowledges offset 0 and announces no port: nobody can promote this replica, so neither WAIT nor Sentinel
//! may count on it. Rejects a server that lacks writes which it has sent before.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use caskade_client::units;
use parking_lot::Mutex;
use redis::cmd;

use super::source::{History, Source, TWO_PASSES, explain, primary_of};
use super::spool::Spool;
use crate::client::info::Info;
use crate::client::wire::{SILENCE_MAX, Wire};
use crate::client::{Addr, ClientError};
use crate::clock::block_in_place;
use crate::faults::{Outage, cause, may_pass};
use crate::follow::circle;
use crate::follow::push::REPORT_EVERY;
use crate::import::account::shown;
use crate::import::aof::Commands;
use crate::import::rdb;
use crate::output::note;

/// Time between two acknowledgements. After a diskless dump, the primary sends no command until it has one.
const ACK_EVERY: Duration = Duration::from_millis(250);
/// Time between two questions to the sentinels for the primary.
const SENTINELS_EVERY: Duration = Duration::from_secs(1);
/// Bytes of one shard's commands that may wait.
// docs/limits.md#following-and-standby: Followed shard: commands that are not applied yet | following ends
const SPOOL_BYTES_MAX: u64 = 4 << 30;
/// Maximum number of dumps of one shard within [`DUMPS_WINDOW`]: each forks the source.
// docs/limits.md#following-and-standby: Followed shard: dumps within an hour | following ends
const DUMPS_MAX: usize = 5;
const DUMPS_WINDOW: Duration = Duration::from_secs(3600);
/// Maximum number of connections that a server may close at PSYNC before it has accepted one.
const UNANSWERED_MAX: u32 = 10;
/// Length of the mark around a dump whose length is unknown.
const MARK_BYTES: usize = 40;
/// The version that is announced. Valkey 9 sends no expiring field to an older replica.
const VERSION: &str = "9.0.0";

/// A complete dump, and the commands since.
pub(super) struct Feed {
    pub(super) dump: Spool,
    pub(super) commands: Spool,
}

impl Feed {
    /// Returns whether all whole commands are applied. A lost connection may leave a part of one. Blocks.
    fn is_applied(&self) -> bool {
        let start = self.commands.held().start;
        let has_none = matches!(Commands::new(self.commands.read_up_to(u64::MAX)).next_unit(), Ok(None));
        // A reader ends early if its bytes are released meanwhile.
        has_none && self.commands.held().start == start
    }
}

/// The state of a link, which its task changes.
#[derive(Clone, Default)]
pub(super) struct Received {
    pub(super) feed: Option<Arc<Feed>>,
    /// The end of the feed; without a feed, of that of an earlier process.
    pub(super) history: Option<History>,
    /// Whether the present connection has asked for the source's data.
    pub(super) is_connected: bool,
    /// Whether the present connection has reached the commands.
    pub(super) is_streaming: bool,
    /// The error by which the task has ended.
    pub(super) failure: Option<String>,
}

impl Received {
    /// Notes that a feed has a client's write before this offset. Call it before its bytes are released.
    pub(super) fn note_write(&mut self, feed: &Feed, offset: u64) {
        if self.has(feed)
            && let Some(history) = &mut self.history
        {
            history.written = Some(offset);
        }
    }

    fn has(&self, feed: &Feed) -> bool {
        self.feed.as_deref().is_some_and(|own| std::ptr::eq(own, feed))
    }

    /// Continues with a new feed or the present one, under this replication id.
    fn begin_stream(&mut self, feed: &Arc<Feed>, id: String, primary: Option<String>) {
        let offset = feed.commands.held().end;
        let written = self.history.as_ref().filter(|_| self.has(feed)).map_or(offset, History::needed);
        self.history = Some(History { id, offset, primary, written: Some(written) });
        self.feed = Some(Arc::clone(feed));
        self.is_streaming = true;
    }
}

pub(super) struct Link {
    source: Arc<Source>,
    shard: usize,
    directory: PathBuf,
    psync: String,
    received: Arc<Mutex<Received>>,
    /// The times of the last dumps.
    dumps: Vec<Instant>,
    /// Number of connections that were lost at PSYNC, before the first dump.
    unanswered: u32,
    outage: Outage,
}

impl Link {
    /// Starts the task, which runs until it fails or the program ends. `psync`: the name of that command.
    pub(super) fn start(
        source: &Arc<Source>,
        shard: usize,
        directory: &Path,
        psync: &str,
        history: Option<History>,
    ) -> Arc<Mutex<Received>> {
        let received = Arc::new(Mutex::new(Received { history, ..Received::default() }));
        let link = Self {
            source: Arc::clone(source),
            shard,
            directory: directory.to_owned(),
            psync: psync.to_owned(),
            received: Arc::clone(&received),
            dumps: Vec::new(),
            unanswered: 0,
            outage: Outage::default(),
        };
        tokio::spawn(link.run());
        received
    }

    async fn run(mut self) {
        loop {
            let Err(error) = self.connect().await;
            {
                let mut received = self.received.lock();
                (received.is_connected, received.is_streaming) = (false, false);
                if !may_pass(&error) {
                    received.failure = Some(format!("{:#}", explain(error)));
                    return;
                }
            }
            self.outage.pause("the link to the source is down", &error).await;
        }
    }

    /// Receives from the shard's present server, until the connection fails or sentinels name another one.
    async fn connect(&mut self) -> anyhow::Result<!> {
        let source = Arc::clone(&self.source);
        let server = source.servers().await?.into_iter().nth(self.shard).context("a shard has no server")?;
        // A deposed primary may hang, and so keep the connection open.
        let replaced = async {
            loop {
                tokio::time::sleep(SENTINELS_EVERY).await;
                if let Some(successor) = source.any.primary().await.ok().filter(|named| *named != server) {
                    let cause = format!("the sentinels have replaced {server} by {successor}");
                    return ClientError::NoAnswer { addr: server.clone(), cause };
                }
            }
        };
        tokio::select! {
            biased;
            error = replaced, if source.any.has_sentinels() => Err(error.into()),
            ended = self.receive(&server) => ended,
        }
    }

    /// Receives over one connection, until that fails.
    async fn receive(&mut self, server: &Addr) -> anyhow::Result<!> {
        let mut wire = Wire::connect(server).await?;
        if let Some(database) = self.source.database {
            circle::announce(&mut wire, database).await?;
        }
        // On the same connection, so that it describes the process that answers PSYNC.
        let info = Info::parse(&wire.ask(&cmd("INFO")).await?);
        ensure!(info.text("loading") != "1", wire.lost("the source is loading its keys"));
        ensure!(info.text("master_link_status") != "down", wire.lost("the source has lost its primary"));
        self.check_history(server, &info).await?;
        let Received { feed, history, .. } = self.received.lock().clone();
        let resumed = feed.zip(history);
        let answer =
            self.ask_to_sync(&mut wire, server, resumed.as_ref().map(|(_, history)| history)).await?;
        self.outage = Outage::default();
        let primary = History::primary_of(&info);
        let (feed, id) = match (&answer.split(' ').collect::<Vec<_>>()[..], resumed) {
            (["+CONTINUE"], Some((feed, history))) => (feed, history.id),
            (["+CONTINUE", id], Some((feed, _))) => (feed, (*id).to_owned()),
            _ => {
                let (feed, id) = self.receive_feed(&mut wire, server, &answer).await?;
                let is_checked = primary.is_some() || id == info.text("master_replid");
                ensure!(is_checked, wire.lost("the source has just changed its primary"));
                (Arc::new(feed), id)
            }
        };
        self.received.lock().begin_stream(&feed, id, primary);
        self.source.hellos.begin();
        self.receive_commands(&mut wire, &feed.commands).await
    }

    /// Fails unless a server has all writes that were received.
    async fn check_history(&self, server: &Addr, info: &Info) -> anyhow::Result<()> {
        let Received { feed, history: Some(history), .. } = self.received.lock().clone() else {
            return Ok(());
        };
        if history.continues_in(info, history.offset) {
            return Ok(());
        }
        // A deposed primary continues its stream, mostly without writes. Only the shadow recognises these.
        let waits = |cause: &str| ClientError::NoAnswer { addr: server.clone(), cause: cause.to_owned() };
        let is_applied = block_in_place(|| feed.is_none_or(|feed| feed.is_applied()));
        ensure!(is_applied, waits("the commands of the former primary are not applied yet"));
        let needed = self.received.lock().history.as_ref().map_or(history.offset, History::needed);
        if history.continues_in(info, needed) {
            return Ok(());
        }
        // A replica may lag, and forgets the former id with a dump. A deposed primary becomes such a replica.
        if info.text("role") != "master" {
            let (_, primary) = primary_of(server.clone()).await?;
            if history.continues_in(&primary, needed) {
                let is_level = primary.text("master_replid") == info.text("master_replid")
                    && info.number("master_repl_offset") >= Some(needed);
                ensure!(is_level, waits("the source is a replica that lags"));
                return Ok(());
            }
        }
        bail!(
            "{server} does not continue the data that were followed: it has restarted, has lost writes in a \
             failover, or is another server; the cluster keeps the keys that it has; to replace them by \
             those of {server}, follow with a new directory and --replace --delete"
        )
    }

    /// Receives the dump that the answer to PSYNC announces. Returns it with its replication id.
    async fn receive_feed(
        &mut self,
        wire: &mut Wire,
        server: &Addr,
        answer: &str,
    ) -> anyhow::Result<(Feed, String)> {
        let announced = answer.strip_prefix("+FULLRESYNC ").and_then(|point| point.split_once(' '));
        ensure!(announced.is_some() || answer.starts_with('$'), without_psync(server, answer));
        self.count_dump(server, announced.is_some())?;
        note(&format!("receiving a dump of {server}"));
        let head = if announced.is_some() { wire.line().await? } else { answer.to_owned() };
        let dump = receive_dump(wire, server, &head, &self.directory).await?;
        // Redis takes a renamed PSYNC for SYNC, which announces nothing. The dump names the same point.
        let field = |name| rdb::field(dump.read_up_to(u64::MAX), name).ok().flatten();
        let point = announced.map(|(id, offset)| (id.to_owned(), offset.to_owned()));
        let point = point.or_else(|| field("repl-id").zip(field("repl-offset")));
        let point = point.and_then(|(id, offset)| Some((id, offset.parse().ok()?)));
        let (id, offset) = point.ok_or_else(|| without_psync(server, "its dump has no offset"))?;
        Ok((Feed { dump, commands: Spool::new(&self.directory, offset) }, id))
    }

    /// Returns the first line of the answer to PSYNC.
    async fn ask_to_sync(
        &mut self,
        wire: &mut Wire,
        server: &Addr,
        from: Option<&History>,
    ) -> anyhow::Result<String> {
        let mut psync = cmd(&self.psync);
        match from {
            Some(History { id, offset, .. }) => psync.arg(id).arg(offset + 1),
            None => psync.arg("?").arg(-1),
        };
        let asking = async {
            // Without this command the server would drop the link for its lack of acknowledgements.
            wire.ask(cmd("REPLCONF").arg(&["capa", "eof", "capa", "psync2"])).await?;
            match wire.ask(cmd("REPLCONF").arg("version").arg(VERSION)).await {
                Err(error) if error.is_silence() => return Err(error),
                // Only Valkey knows the option.
                _ => wire.send(&psync.get_packed_command()).await?,
            }
            // The answer to a renamed PSYNC begins only when the server has saved its dump.
            self.received.lock().is_connected = true;
            wire.line().await
        };
        asking.await.map_err(|error| {
            self.unanswered += u32::from(error.is_silence() && self.dumps.is_empty());
            let error = error.into();
            if may_pass(&error) && self.unanswered <= UNANSWERED_MAX {
                error
            } else {
                without_psync(server, &cause(&error))
            }
        })
    }

    /// `can_resume`: whether the server continues a lost link from its backlog.
    fn count_dump(&mut self, server: &Addr, can_resume: bool) -> anyhow::Result<()> {
        let remedy = match can_resume {
            true => "raise repl-backlog-size and",
            false => "with a renamed PSYNC each lost link needs one; check the network, raise",
        };
        self.dumps.retain(|time| time.elapsed() < DUMPS_WINDOW);
        self.dumps.push(Instant::now());
        ensure!(
            self.dumps.len() <= DUMPS_MAX,
            "{server} needed more than {DUMPS_MAX} dumps within an hour, and each one loads it; the cluster \
             lacks the newest writes; {remedy} the replicas' client-output-buffer-limit \
             there, and repeat the command"
        );
        Ok(())
    }

    async fn receive_commands(&self, wire: &mut Wire, spool: &Spool) -> anyhow::Result<!> {
        let ack = cmd("REPLCONF").arg("ACK").arg(0).get_packed_command();
        let (mut ack_due, mut heard) = (tokio::time::interval(ACK_EVERY), Instant::now());
        loop {
            let bytes = tokio::select! {
                biased;
                _ = ack_due.tick() => {
                    ensure!(heard.elapsed() < SILENCE_MAX, wire.lost("the source is silent"));
                    wire.send(&ack).await?;
                    continue;
                }
                bytes = wire.bytes(u64::MAX) => bytes?,
            };
            spool.append(&bytes)?;
            let held = spool.held();
            ensure!(
                held.end - held.start <= SPOOL_BYTES_MAX,
                "the cluster is more than {} of commands behind the source; it lacks these writes; check \
                 `caskctl status`, and repeat the command when the source writes less",
                units::bytes(SPOOL_BYTES_MAX as f64)
            );
            self.received.lock().history.iter_mut().for_each(|history| history.offset = held.end);
            heard = Instant::now();
        }
    }
}

/// Receives the dump after its first line: for `$LENGTH` so many bytes, for `$EOF:MARK` all up to that mark.
async fn receive_dump(wire: &mut Wire, server: &Addr, line: &str, directory: &Path) -> anyhow::Result<Spool> {
    let mark = line.strip_prefix("$EOF:").map(str::as_bytes).filter(|mark| mark.len() == MARK_BYTES);
    let len = mark.map(|_| u64::MAX).or_else(|| line.strip_prefix('$')?.parse().ok());
    let mut left = len.ok_or_else(|| without_psync(server, line))?;
    let (dump, mut last, mut reported) = (Spool::new(directory, 0), Vec::new(), Instant::now());
    // No byte follows the mark before the first acknowledgement.
    while left > 0 && mark != Some(&last) {
        let bytes = wire.bytes(left).await?;
        block_in_place(|| dump.append(&bytes))?;
        left -= bytes.len() as u64;
        last.extend_from_slice(&bytes);
        last.drain(..last.len().saturating_sub(MARK_BYTES));
        if reported.elapsed() > REPORT_EVERY {
            note(&format!("{} of the dump of {server} have arrived", units::bytes(dump.held().end as f64)));
            reported = Instant::now();
        }
    }
    Ok(dump)
}

fn without_psync(server: &Addr, answer: &str) -> anyhow::Error {
    anyhow!(
        "{server} does not accept this program as a replica ({}), so it cannot be followed; allow its user \
         +psync +replconf, or give your provider's name of PSYNC by --psync-command; otherwise {TWO_PASSES}",
        shown(answer.as_bytes())
    )
}
