//! Checks that the primaries of a source are not deposed, before their offsets count as its last writes.
//!
//! A deposed primary keeps its role until it is reconfigured, which takes sentinels at least 8 s. Clients
//! write to its successor meanwhile. So the check asks the sentinels, or the other shards. For a source that
//! is named by its address, it uses the messages that sentinels publish in the stream of commands.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use caskade_client::target::Address;
use futures::future::try_join_all;
use parking_lot::Mutex;

use super::{Source, primary_of};
use crate::client::Addr;
use crate::client::info::Info;

/// The channel in which each sentinel names the primary every 2 s.
const CHANNEL: &[u8] = b"__sentinel__:hello";
/// Time after the first dump within which a sentinel's message has arrived, if there are sentinels.
const HELLO_WAIT: Duration = Duration::from_secs(3);

/// The knowledge from the messages of sentinels.
#[derive(Default)]
pub(in crate::import::follow) struct Hellos {
    /// The time at which the first dump had arrived.
    since: OnceLock<Instant>,
    newest: Mutex<Option<Hello>>,
}

#[derive(Clone)]
struct Hello {
    epoch: u64,
    /// Every client may publish a message, so no connection with the source's password is made to it.
    primary: Address,
    /// Whether an earlier message has named another primary.
    has_changed: bool,
}

impl Hellos {
    /// Notes that commands arrive from now on.
    pub(in crate::import::follow) fn begin(&self) {
        self.since.get_or_init(Instant::now);
    }

    /// Reads a command of the source, if it is such a message.
    pub(in crate::import::follow) fn hear(&self, words: &[Vec<u8>]) {
        let [name, channel, message] = words else { return };
        if channel != CHANNEL || !name.eq_ignore_ascii_case(b"PUBLISH") {
            return;
        }
        let message = String::from_utf8_lossy(message);
        let [_, _, _, _, _, host, port, epoch] = Vec::from_iter(message.split(','))[..] else { return };
        let (Ok(port), Ok(epoch)) = (port.parse(), epoch.parse()) else { return };
        let primary = Address { host: host.to_owned(), port };
        let mut newest = self.newest.lock();
        if newest.as_ref().is_none_or(|known| known.epoch < epoch) {
            let has_changed =
                newest.as_ref().is_some_and(|known| known.has_changed || known.primary != primary);
            *newest = Some(Hello { epoch, primary, has_changed });
        }
    }
}

impl Source {
    /// Returns whether the servers with this INFO are the present primaries; `false`: read their INFO again,
    /// and repeat the call. Call it after their commands are applied.
    ///
    /// # Errors
    /// A primary may be deposed, or the source does not answer.
    pub(in crate::import::follow) async fn confirms(&self, primaries: &[Info]) -> anyhow::Result<bool> {
        if let Some(doubt) = self.any.doubt_of_sentinels().await {
            return Err(unconfirmed(&self.any.primary().await?, doubt));
        }
        let servers = self.servers().await?;
        let present = try_join_all(servers.iter().cloned().map(primary_of)).await?;
        if !present.iter().zip(primaries).all(|((_, now), before)| is_same(now, before)) {
            return Ok(false);
        }
        if self.is_cluster {
            try_join_all(servers.iter().map(|asked| self.check_with(asked, &servers, primaries))).await?;
        } else if let [(client, info)] = &present[..] {
            return self.check_hellos(client.addr(), info).await;
        }
        Ok(true)
    }

    /// Fails if one server of a cluster knows other primaries.
    async fn check_with(&self, asked: &Addr, servers: &[Addr], primaries: &[Info]) -> anyhow::Result<()> {
        let named = self.servers_known_to(asked).await?;
        for ((named, server), info) in named.into_iter().zip(servers).zip(primaries) {
            // One server may have several addresses.
            let agrees = named == *server || is_same(&primary_of(named).await?.1, info);
            ensure!(agrees, unconfirmed(server, &format!("{asked} names another one")));
        }
        Ok(())
    }

    /// Fails if sentinels have announced a successor. Returns `false` while their first message may be due.
    async fn check_hellos(&self, primary: &Addr, info: &Info) -> anyhow::Result<bool> {
        // The successor has left the primary, and the other replicas follow it.
        let is_alone = info.replicas().next().is_none();
        let Some(hello) = self.hellos.newest.lock().clone() else {
            let is_early = self.hellos.since.get().is_none_or(|since| since.elapsed() < HELLO_WAIT);
            return Ok(!(is_early && is_alone && info.number("pubsub_channels") > Some(0)));
        };
        // Behind a tunnel, the addresses differ without any failover.
        let is_deposed =
            (hello.has_changed || is_alone) && !is_same_place(&hello.primary, primary.address()).await;
        ensure!(!is_deposed, unconfirmed(primary, &format!("sentinels name {}", hello.primary)));
        Ok(true)
    }
}

fn is_same(one: &Info, other: &Info) -> bool {
    one.text("master_replid") == other.text("master_replid")
}

/// Returns whether two addresses are equal, at least after their names are resolved.
pub(super) async fn is_same_place(one: &Address, other: &Address) -> bool {
    let resolved = async |address: &Address| {
        let found = tokio::net::lookup_host((address.host.as_str(), address.port)).await;
        found.map(Vec::from_iter).unwrap_or_default()
    };
    if one == other {
        return true;
    }
    let places = resolved(one).await;
    resolved(other).await.iter().any(|place| places.contains(place))
}

fn unconfirmed(primary: &Addr, reason: &str) -> anyhow::Error {
    anyhow!(
        "{primary} may no longer be the primary of the source: {}; the cluster may lack the writes of a new \
         one; repeat --finish after the failover, or follow the present primary",
        caskade_api::escape::line(reason)
    )
}
