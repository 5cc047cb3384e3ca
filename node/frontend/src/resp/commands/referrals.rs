//! A node's memory of the cluster's Sentinel clients: their hosts, and their names for the master.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caskade_base::host::instant;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::arrivals::Arrivals;
use crate::node::masters::Roster;

/// Hosts of Sentinel clients that a node remembers. Beyond it, every host counts as one.
const SENTINEL_HOSTS_MAX: usize = 10_000;
/// Names of the master that a node remembers; it forgets the least recently used one.
const MASTER_NAMES_MAX: usize = 64;
/// Length of a name that a node remembers. No failover is published for a longer one.
const MASTER_NAME_BYTES_MAX: usize = 256;
/// Time without a lease after which a node counts as cut off. An election takes less time.
pub(super) const CUT_OFF_AFTER: Duration = Duration::from_secs(3);

/// Time after a question for replicas in which the connections of its host expect one.
const READER_TIME: Duration = Duration::from_secs(3);

/// The clients that have asked for the master.
#[derive(Debug, Default)]
pub(in crate::resp) struct Referrals {
    /// The hosts that have asked this node, and those that other nodes have reported.
    hosts: Mutex<BTreeSet<IpAddr>>,
    /// The hosts that this node has referred to another one, and not reported since.
    unreported: Mutex<BTreeSet<IpAddr>>,
    has_unreported: Notify,
    /// The names that clients used, newest first. A client ignores the switches of other names.
    names: Mutex<VecDeque<Bytes>>,
    /// Time of the last check at which the node had a lease.
    leased_at: Mutex<Option<Instant>>,
    /// The hosts that have lately asked for replicas, and when.
    readers: Mutex<BTreeMap<IpAddr, Instant>>,
    pub(in crate::resp) arrivals: Arrivals,
    pub(super) announced: AnnouncedState,
}

/// The state up to which the node has published the switches of masters.
#[derive(Default)]
pub(super) struct AnnouncedState(pub(super) Mutex<Option<Roster>>);

impl std::fmt::Debug for AnnouncedState {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("AnnouncedState").finish_non_exhaustive()
    }
}

impl Referrals {
    /// Notes that a client on this host was referred to a master, which may be another node.
    pub(super) fn note_host(&self, host: IpAddr, is_elsewhere: bool) {
        insert(&self.hosts, host);
        if is_elsewhere {
            insert(&self.unreported, host);
            self.has_unreported.notify_one();
        }
    }

    /// Notes the hosts that another node has reported, and ignores other words.
    pub(super) fn adopt(&self, hosts: &[Bytes]) {
        for host in hosts.iter().filter_map(|host| str::from_utf8(host).ok()?.parse().ok()) {
            insert(&self.hosts, host);
        }
    }

    /// Notes that a client on this host has asked for replicas.
    pub(super) fn note_reader(&self, host: &[u8]) {
        let now = instant();
        let mut readers = self.readers.lock();
        readers.retain(|_, at| now.saturating_duration_since(*at) < READER_TIME);
        let host = str::from_utf8(host).ok().and_then(|host| host.parse::<IpAddr>().ok());
        if let Some(host) = host.filter(|_| readers.len() < SENTINEL_HOSTS_MAX) {
            readers.insert(host.to_canonical(), now);
        }
    }

    /// Returns whether a connection of this host, opened at `since`, may be one to a replica.
    pub(super) fn is_reader(&self, host: IpAddr, since: Instant) -> bool {
        let asked = self.readers.lock().get(&host.to_canonical()).copied();
        asked.is_some_and(|asked| instant().saturating_duration_since(asked.min(since)) < READER_TIME)
    }

    /// Waits for hosts that the other nodes must learn of, and takes them.
    pub(super) async fn take_unreported(&self) -> BTreeSet<IpAddr> {
        loop {
            let hosts = std::mem::take(&mut *self.unreported.lock());
            if !hosts.is_empty() {
                return hosts;
            }
            self.has_unreported.notified().await;
        }
    }

    /// Notes that a client has asked for the master of this name.
    pub(super) fn note_name(&self, name: &[u8]) {
        // A blank would move the fields of the message, and so send other clients to any address.
        if name.len() <= MASTER_NAME_BYTES_MAX && !name.contains(&b' ') {
            let mut names = self.names.lock();
            names.retain(|known| known != name);
            names.push_front(Bytes::copy_from_slice(name));
            names.truncate(MASTER_NAMES_MAX);
        }
    }

    /// Returns the names that clients have asked for.
    pub(super) fn names(&self) -> BTreeSet<Bytes> {
        self.names.lock().iter().cloned().collect()
    }

    /// Returns whether a client on this host may have asked.
    pub(super) fn has(&self, host: IpAddr) -> bool {
        let hosts = self.hosts.lock();
        hosts.len() >= SENTINEL_HOSTS_MAX || hosts.contains(&host.to_canonical())
    }

    /// Returns whether any client is known to have asked.
    pub(super) fn has_any(&self) -> bool {
        !self.hosts.lock().is_empty()
    }

    /// Notes that the node has a lease now.
    pub(super) fn note_lease(&self) {
        *self.leased_at.lock() = Some(instant());
    }

    /// Returns whether the node has had a lease within the time that an election may take.
    pub(super) fn has_recent_lease(&self) -> bool {
        self.leased_at.lock().is_some_and(|at| instant().saturating_duration_since(at) < CUT_OFF_AFTER)
    }
}

fn insert(hosts: &Mutex<BTreeSet<IpAddr>>, host: IpAddr) {
    let mut hosts = hosts.lock();
    if hosts.len() < SENTINEL_HOSTS_MAX {
        hosts.insert(host.to_canonical());
    }
}
