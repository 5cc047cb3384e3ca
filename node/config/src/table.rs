//! The table of settings: the only place that states name, type, allowed values, default and help of each,
//! and whether a running node can change it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use caskade_base::disk::Mark;
use caskade_engine::SyncPolicy;
use caskade_engine::options::{Compression, Index, MergeWindow};
use caskade_kv::EventClasses;

use super::given::Given;
use super::kind::{
    ByItself, Certificates, ClientCertificates, Compressing, DatabaseNumbers, Describe, Durability,
    Elsewhere, Events, Filter, Folder, Format, FreeSpace, Hidden, Int, IntOrAuto, Keys, Kind, LogFormat,
    Name, OptionalFile, PairTakeover, Password, Redirect, Shape, Size, Switch, Window,
};
use super::listen::{Listen, Listens, OptionalListen, Permissions, loopback};
use super::peers::Peers;
use super::reached::{Reachable, ReachedAt};
use super::source::Source;

/// The way in which a setting changes. The last word of a row; [`Changes::AtRestart`] without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Changes {
    /// While the node runs: by SIGHUP, by CONFIG SET, and for the whole cluster.
    Live,
    /// While the node runs, but only by SIGHUP: a client must not choose the files that the node writes.
    AtReload,
    /// At the next start of the node.
    AtRestart,
    /// Not by a setting: the cluster keeps the value of its founder.
    AtFounding,
}

/// One row of the table.
pub struct Setting {
    /// Key in the file. The flag is `--` and the key with dashes for underscores.
    pub key: &'static str,
    /// Documentation of the row, line by line.
    doc: &'static str,
    kind: &'static dyn Describe,
    changes: Changes,
}

impl Setting {
    /// Returns the row of a key.
    pub fn named(key: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|setting| setting.key == key)
    }

    /// Returns the way in which the setting changes.
    pub fn changes(&self) -> Changes {
        self.changes
    }

    /// Returns whether a running node can change the setting.
    pub fn is_changeable(&self) -> bool {
        matches!(self.changes, Changes::Live | Changes::AtReload)
    }

    /// Returns the instruction for changing the setting.
    pub fn how_to_change(&self) -> String {
        match self.changes {
            Changes::Live => "changes while the node runs: `caskctl config set`, or SIGHUP".to_owned(),
            Changes::AtReload => "changes in the settings file only: edit it, and send SIGHUP".to_owned(),
            Changes::AtRestart => format!(
                "needs a restart: set it in the settings file, by {} or by {}, and restart the node",
                self.flag(),
                self.variable()
            ),
            Changes::AtFounding => "applies only when a cluster is created".to_owned(),
        }
    }

    /// Returns the flag, with its dashes.
    pub fn flag(&self) -> String {
        format!("--{}", self.key.replace('_', "-"))
    }

    /// Returns the name of the environment variable.
    pub fn variable(&self) -> String {
        format!("CASKADE_{}", self.key.to_ascii_uppercase())
    }

    /// Returns the text for `--help`: the documentation of the row as one paragraph.
    pub fn help(&self) -> String {
        self.doc.lines().map(str::trim).collect::<Vec<_>>().join(" ")
    }

    /// Returns the allowed values, as a phrase that follows "must be".
    pub fn allowed(&self) -> String {
        self.kind.allowed()
    }

    pub(super) fn value_name(&self) -> &'static str {
        self.kind.value_name()
    }

    pub(super) fn is_secret(&self) -> bool {
        self.value_name() == Password.value_name()
    }

    pub(super) fn shape(&self) -> Shape {
        self.kind.shape()
    }
}

macro_rules! changes {
    () => {
        Changes::AtRestart
    };
    ($changes:ident) => {
        Changes::$changes
    };
}

macro_rules! settings {
    ($(
        $(#[doc = $doc:literal])+
        $key:ident: $type:ty, $kind:expr, $default:expr $(, $changes:ident)?;
    )+) => {
        /// Every setting of a node, with the source of each value.
        #[derive(Clone, Debug)]
        pub struct Settings {
            $( $(#[doc = $doc])+ pub $key: $type, )+
            /// Source of each value, in the order of [`SETTINGS`].
            pub(super) sources: Vec<Source>,
            /// The settings before the saved values were laid over them; `None` without such values.
            pub(super) beneath_saved: Option<Arc<Settings>>,
        }

        impl Default for Settings {
            fn default() -> Self {
                let sources = vec![Source::Default; SETTINGS.len()];
                Self { $( $key: $default, )+ sources, beneath_saved: None }
            }
        }

        /// All settings, in the order in which they are shown.
        pub static SETTINGS: &[Setting] = &[ $( Setting {
            key: stringify!($key),
            doc: concat!($($doc, "\n"),+),
            kind: &$kind,
            changes: changes!($($changes)?),
        } ),+ ];

        impl Settings {
            /// Takes the winning value of each setting. A value that is not allowed becomes a problem.
            pub(super) fn merge(given: &mut Given) -> Self {
                let mut settings = Self::default();
                settings.sources.clear();
                let mut rows = SETTINGS.iter();
                $(
                    let row = rows.next();
                    let read = given.take(row, |texts| Kind::<$type>::read_all(&$kind, texts));
                    settings.sources.push(read.source);
                    if let Some(value) = read.value {
                        settings.$key = value;
                    }
                )+
                settings
            }

            /// Takes the values of these keys from other settings, with their sources.
            pub fn adopt(&mut self, new: &Self, keys: &[&str]) {
                $( if keys.contains(&stringify!($key)) {
                    self.$key.clone_from(&new.$key);
                } )+
                let rows = SETTINGS.iter().zip(&mut self.sources).zip(&new.sources);
                for ((_, source), new) in rows.filter(|((row, _), _)| keys.contains(&row.key)) {
                    source.clone_from(new);
                }
            }

            /// Parses and stores one value. Returns `None` if the text is not an allowed value.
            fn read(&mut self, key: &str, text: &str) -> Option<()> {
                match key {
                    $( stringify!($key) => self.$key = Kind::<$type>::read(&$kind, text)?, )+
                    _ => return None,
                }
                Some(())
            }

            /// Returns the secrets that are set, in the order of [`SETTINGS`].
            pub(super) fn secrets(&self) -> Vec<Option<&Hidden>> {
                vec![ $( Kind::<$type>::secret(&$kind, &self.$key) ),+ ]
            }

            /// Returns the values in the form of a settings file, in the order of [`SETTINGS`].
            pub fn shown(&self) -> Vec<Option<toml::Value>> {
                vec![ $( Kind::<$type>::show(&$kind, &self.$key) ),+ ]
            }
        }
    };
}

/// Limit of `history_keep_s`: ten years.
pub const HISTORY_KEEP_S_MAX: u64 = 315_360_000;
/// Limit of `history_bytes`.
pub const HISTORY_BYTES_MAX: u64 = 1 << 50;

settings! {
    /// Directory for everything that this node stores. It holds the node's key, its data files and its
    /// topology log.
    data_dir: PathBuf, Folder, "caskade-data".into();
    /// Address for Redis clients, caskctl and casktop. Port 0: the system chooses one. A new node with
    /// bootstrap chooses free ports on 127.0.0.1, unless you set listen, peer_listen, advertise,
    /// advertise_clients or bootstrap_expect. It keeps them in ports.toml in data_dir.
    listen: SocketAddr, Listen, loopback(7900);
    /// More addresses for Redis clients, with the same logins and TLS as listen. They open when the node is
    /// ready.
    listen_also: Vec<SocketAddr>, Listens, Vec::new();
    /// Address for Redis clients without TLS although tls_cert is set, so that clients can move to TLS one by
    /// one. It opens when the node is ready.
    plain_listen: Option<SocketAddr>, OptionalListen, None;
    /// Path of a Unix socket for Redis clients, with the same logins as listen, and without TLS. It opens
    /// when the node is ready.
    unix_socket: Option<PathBuf>, OptionalFile, None;
    /// Permissions of unix_socket. Clients need write access.
    unix_socket_mode: u32, Permissions, 0o660;
    /// Address for other nodes. Port 0: the system chooses one.
    peer_listen: SocketAddr, Listen, loopback(7901);
    /// Address for memcached clients. Port 0: the system chooses one.
    memcached_listen: Option<SocketAddr>, OptionalListen, None;
    /// Address of a port that is only a sentinel, for clients that require one, such as StackExchange.Redis.
    /// The port of listen is a sentinel, too. Port 0: the system chooses one.
    sentinel_listen: Option<SocketAddr>, OptionalListen, None;
    /// Address for health checks, metrics and the cluster's state over HTTP. Port 0: the system chooses one.
    /// The node starts without this port if the default one is taken.
    http_listen: SocketAddr, Listen, loopback(7908);
    /// Token that HTTP requests need, except health checks: Authorization: Bearer TOKEN. Empty: other
    /// machines can read only the health checks; if clients need a password, this machine can read only these
    /// and the metrics. CONFIG GET does not show it.
    http_token: Hidden, Password, Hidden::default();
    /// Peer addresses of the cluster to join. The node tries them until one answers; its own address may be
    /// among them. Empty: create a new cluster, unless the data directory belongs to one.
    bootstrap: Vec<String>, Peers, Vec::new();
    /// Number of nodes of bootstrap, including this one, that must answer and have no cluster before they
    /// create one. 0: all nodes of the list.
    bootstrap_expect: u32, Int(0..=1_000, "nodes"), 0;
    /// File with the secret that admits nodes to the cluster. It needs mode 0600, and the same content on
    /// every node. Not set: the node serves only this machine, unless insecure is set. Nodes on loopback then
    /// share the secret of the system user: the first one creates caskade/cluster.secret in $XDG_STATE_HOME
    /// or ~/.local/state.
    cluster_secret_file: Option<PathBuf>, OptionalFile, None;
    /// File with a second secret that also admits nodes, while you change the cluster secret.
    cluster_second_secret_file: Option<PathBuf>, OptionalFile, None;
    /// Address at which other nodes reach this node, if it is not peer_listen: behind NAT or a port mapping,
    /// or a name. Other nodes resolve the name at each dial. Without a port: the port of peer_listen. Not
    /// set: peer_listen; if that is all addresses (0.0.0.0), other nodes use the address at which they see
    /// this node.
    advertise: Option<ReachedAt>, Reachable, None;
    /// Address at which clients reach this node, as CLUSTER, SENTINEL and MOVED report it. Without a port:
    /// the port of listen. Not set: listen; if that is all addresses (0.0.0.0), the host of advertise, or
    /// else the address at which the client, or the node that replies, sees this node.
    advertise_clients: Option<ReachedAt>, Reachable, None;
    /// Name of this node on screens, in events and in logs. Not set: made of its host and the port of listen.
    name: String, Name, String::new();
    /// Failure zone of this node (rack, room, region). The cluster keeps the copies of a key in different
    /// zones if it can, and without zones on different machines. Not set: a returning node keeps its zone.
    zone: String, Name, String::new();
    /// Share of the data, relative to the other nodes. 0: the node is a witness. It votes, and stores only
    /// the writes that lack a second machine while a data node is down. Not set: a returning node keeps its
    /// weight.
    weight: u32, Int(0..=10_000, "a share"), 100;
    /// When writes are synced to disk. always: before they are acknowledged (fdatasync). interval:MS, never:
    /// later. A power failure of all copies at once then loses the last acknowledged writes. So does a power
    /// failure of the last complete copy, except for writes that a surviving node had received. everysec
    /// means interval:1000.
    sync: SyncPolicy, Durability, SyncPolicy::Always;
    /// Copies of each key, including the primary. Applies only when the cluster is created.
    replicas: u8, Int(1..=5, "copies"), 2, AtFounding;
    /// Serve addresses beyond this machine without a cluster secret: everyone who can reach the ports can
    /// read and change the data. Also turns protected_mode off, unless that is set.
    insecure: bool, Switch, false;
    /// Password of the default user. Sentinel clients need it as their sentinel password, too, except with
    /// sentinel_open. The node does not start if a default user of the ACL file or the cluster would override
    /// a new password. CONFIG GET does not show it.
    requirepass: Hidden, Password, Hidden::default();
    /// File with the users of this node and their permissions, in the format of ACL LIST. It must exist, and
    /// may be empty. ACL SAVE writes it, and ACL LOAD reads it again. Not set: the node has the cluster's
    /// shared users.
    aclfile: Option<PathBuf>, OptionalFile, None;
    /// Reject clients from other machines while the default user has no password and client certificates are
    /// not required. Not set: true, but false with insecure.
    protected_mode: bool, Switch, true;
    /// File with the certificate chain of this node (PEM). With tls_cert and tls_key, the client ports accept
    /// only TLS, except plain_listen. The node checks the file every 2 seconds, and uses a new certificate
    /// for new connections.
    tls_cert: Option<PathBuf>, OptionalFile, None;
    /// File with the private key of tls_cert (PEM).
    tls_key: Option<PathBuf>, OptionalFile, None;
    /// File with the certificates of the CAs that sign client certificates (PEM). Clients then need one,
    /// unless tls_auth_clients is set otherwise.
    tls_ca: Option<PathBuf>, OptionalFile, None;
    /// Whether clients need a certificate signed by tls_ca. no: the node requests none. optional: it verifies
    /// one if the client sends it. yes: it requires one. Not set: yes with tls_ca, else no.
    tls_auth_clients: ClientCertificates, Certificates, ClientCertificates::No;
    /// Length of a lease. The partitions of a dead node wait at least this long for their next primary.
    /// Applies only when the cluster is created.
    lease_ms: u32, Int(300..=60_000, "milliseconds"), 2000, AtFounding;
    /// Time for which a node may be down before the cluster rebuilds its copies on other nodes. Applies only
    /// when the cluster is created.
    rebuild_delay_ms: u32, Int(0..=604_800_000, "milliseconds"), 300_000, AtFounding;
    /// Time for which a request waits for a primary, or for another node's reply. Then it fails with TRYAGAIN
    /// or UNKNOWN. A write waits 3 seconds longer for its copies, and then ends with UNKNOWN.
    request_timeout_ms: u64, Int(100..=600_000, "milliseconds"), 5000, Live;
    /// Give a joining node its share of the data at once. false: it has no data until you run `caskctl plan
    /// rebalance`. Applies only when the cluster is created; change it later with `caskctl plan auto`.
    auto_rebalance: bool, Switch, true, AtFounding;
    /// Start as a new node if this node was removed from its cluster. Its old data is moved aside, not
    /// deleted. No effect on a node that was not removed.
    join_afresh: bool, Switch, false;
    /// Do not wait for nodes that are down and may have newer data. Without it, the only voter of a pair
    /// waits for the other node, and a node with a copied data directory waits for the other voters. If those
    /// have newer data, clients read older values, and a key that both sides wrote keeps only one value.
    serve_alone: bool, Switch, false;
    /// Highest version of the peer protocol that this node announces. Once all members announce a new
    /// version, the cluster switches to it, and you cannot downgrade. To keep a downgrade possible, set the
    /// version in use before you upgrade. 0: the highest version of this build.
    protocol_max: u16, Int(0..=1000, "a version"), 0;
    /// Failover in a cluster of two nodes. manual: wait for `caskctl cluster takeover`. auto: the node
    /// without a vote takes over once the other has been silent for ten seconds or five leases, whichever is
    /// longer. It cannot distinguish a dead node from a network partition. In a partition both nodes serve,
    /// and a key that both wrote keeps only one value.
    pair_takeover: PairTakeover, ByItself, PairTakeover::Manual;
    /// In a cluster of two data nodes, serve reads from this node's copy while it has no lease, even without
    /// READONLY. These reads may be stale.
    pair_stale_reads: bool, Switch, false;
    /// Number of nodes besides the primary that must store a write; with fewer, writes fail with NOREPLICAS.
    /// auto: 1 once the cluster has two data nodes and keeps two copies, else 0. With 0, a write has one copy
    /// while no second node can store it. A cluster-wide value is a lower bound.
    min_replicas_to_write: Option<u32>, IntOrAuto(Int(0..=4, "nodes")), None, Live;
    /// Rate limit for all that this node reads and sends in the background: compaction, copying of
    /// partitions, repair and scrubbing. 0: no limit.
    background_bytes_per_s: u64, Size(0..=64 << 30, "bytes a second"), 0, Live;
    /// Slow background work down while the clients' p99 latency exceeds this percentage of its value without
    /// such work, but not below 1 MiB a second. Compaction still keeps up with writes. Copying that restores
    /// redundancy keeps 32 MiB a second, and a node with a damaged file 16. 0: only the rate limits apply.
    background_p99_percent: u64, Int(0..=100_000, "percent"), 200, Live;
    /// Rate limit for all copies of partitions that this node sends, within background_bytes_per_s. 0: no
    /// fixed limit; copying slows down when the clients' latency rises. `caskctl plan throttle` sets another
    /// limit for all nodes.
    migration_bytes_per_s: u64, Size(0..=64 << 30, "bytes a second"), 0, Live;
    /// Rate at which the node verifies closed data files, within background_bytes_per_s. It restores damaged
    /// records from another copy. 0: never.
    scrub_bytes_per_s: u64, Size(0..=64 << 30, "bytes a second"), 4 << 20, Live;
    /// Time in which the node compares the copies of all partitions once and repairs differences.
    repair_interval_ms: u64, Int(1_000..=2_592_000_000, "milliseconds"), 3_600_000, Live;
    /// Free space of data_dir below which the node warns, and compacts outside merge_window and without a
    /// rate limit. auto: 10 % of the file system, at most 10G, at least twice disk_minimum.
    disk_low: Mark, FreeSpace, Mark::Auto, Live;
    /// Free space of data_dir below which writes that add data fail (MISCONF), on this node and on every
    /// primary that replicates to it. Reads, deletes and compaction continue in the remaining space. auto: 3
    /// % of the file system, at least 64M and at most 2G; an eighth of a file system below 512M.
    disk_minimum: Mark, FreeSpace, Mark::Auto, Live;
    /// Memory that the node may use, without the page cache. At 65 % the node warns, and at 75 % it rejects
    /// writes that add data (OOM). Requests share the rest, and wait for it. The default of max_file_size
    /// shrinks to an eighth of the limit. auto: the smallest of the machine's memory, the cgroup's limit, and
    /// just under half of an rlimit; read again each second.
    memory_limit: Mark, FreeSpace, Mark::Auto;
    /// Time after which a sync or read of data_dir is overdue. The node then hands its partitions to nodes
    /// with faster disks, and takes them back by itself.
    disk_timeout_ms: u64, Int(1_000..=3_600_000, "milliseconds"), 5000, Live;
    /// Size at which the node closes a data file and begins a new one.
    max_file_size: u64, Size(1 << 20..=2 << 30, "bytes"), 1 << 30;
    /// Data files kept open. Beyond it, the node closes the least recently used idle one.
    max_open_files: u64, Int(1..=65_536, "files"), 256;
    /// Read data files through memory mappings. false: one system call for each record. That also turns
    /// reading ahead off, because the node then cannot see which records are in the page cache.
    map_files: bool, Switch, true;
    /// Index of the keys in memory. ordered allows scans in key order, and takes about 67 bytes and the key's
    /// length more for each key than hash. CASK.RANGE and CASK.PREFIX need ordered on every node.
    index: Index, Keys, Index::Hash;
    /// Share of dead bytes at which a closed data file is compacted. Up to 50, the file with the most dead
    /// data is also compacted while the store exceeds 1.5 times its live data. A lower value saves space, and
    /// writes more.
    merge_trigger: u8, Int(1..=100, "percent"), 50, Live;
    /// Number of dead bytes at which a closed data file is compacted, whatever their share. The default is
    /// above the size of any file.
    merge_trigger_bytes: u64, Size(1 << 10..=1 << 40, "bytes"), 1 << 40, Live;
    /// Size, at most half of max_file_size, below which compaction combines closed data files. 0: never.
    merge_small_file: u64, Size(0..=2 << 30, "bytes"), 8 << 20, Live;
    /// Time of day in which compaction may run.
    merge_window: MergeWindow, Window, MergeWindow::Always, Live;
    /// Rate limit for the reads and writes of compaction, within background_bytes_per_s. 0: no limit.
    merge_bytes_per_s: u64, Size(0..=64 << 30, "bytes a second"), 0, Live;
    /// Let compaction compress values. auto: while the live data exceed half of the machine's memory.
    /// `caskctl node merge` applies a change to all data of the node.
    compression: Compression, Compressing, Compression::Auto, Live;
    /// Time for which `caskctl watch` and incremental backups can see a deletion. A reader that pauses for
    /// longer may have to read partitions again. 0: compaction drops tombstones as soon as it can.
    tombstone_keep_s: u64, Int(0..=2_592_000, "seconds"), 3600;
    /// Seconds for which you can restore overwritten and deleted keys. 0: the node keeps no history.
    history_keep_s: u64, Int(0..=HISTORY_KEEP_S_MAX, "seconds"), 0, Live;
    /// Disk space for overwritten and deleted keys. The node removes the oldest versions when they exceed it,
    /// or when the disk is low on space.
    history_bytes: u64, Size(0..=HISTORY_BYTES_MAX, "bytes"), 10 << 30, Live;
    /// Largest value a client may store.
    max_value_bytes: u64, Size(1 << 10..=64 << 20, "bytes"), 64 << 20;
    /// Size of the pages of large collections. Smaller pages make writes smaller and need more memory.
    page_bytes: u64, Size(64..=64 << 10, "bytes"), 2 << 10;
    /// Client connections at one time; fewer if the system allows fewer open files. Further ones get an
    /// error, and are closed.
    max_clients: u32, Int(1..=1_000_000, "connections"), 10_000, Live;
    /// Connections that may wait at a port until the node accepts them. 0: as many as the system allows.
    listen_backlog: u32, Int(0..=2_147_483_647, "connections"), 0;
    /// Kind of server that Redis clients see. standalone: a single Redis server; the node forwards each
    /// command to the primary of its keys. proxy: the node forwards too, but INFO, HELLO and CLUSTER describe
    /// a cluster. cluster: the node replies MOVED and CROSSSLOT, as Redis Cluster does; SCAN, KEYS, DBSIZE
    /// and keyspace events cover only the keys of which it is the primary. Not set: the cluster's value.
    redirect: Redirect, Elsewhere, Redirect::Standalone;
    /// Number of databases that clients can select. Lowering it hides the keys of the higher databases, but
    /// does not delete them. Not set: the cluster's value.
    databases: u32, Int(1..=1024, "databases"), 16;
    /// Databases that have one primary for all their keys, and are not sharded. Applies only when the cluster
    /// is created; change a database later with `caskctl database together`.
    together: Vec<u16>, DatabaseNumbers, Vec::new(), AtFounding;
    /// MSET, MGET, DEL, UNLINK, EXISTS and TOUCH are atomic over all their keys. false: they run key by key,
    /// which is faster.
    atomic_keys: bool, Switch, true;
    /// The commands of a connection take effect in their order. false: only those that share a key do, which
    /// is faster on several nodes.
    ordered_pipelines: bool, Switch, true;
    /// Retry a forwarded write whose primary fails; it takes effect once. false: such a write of a string
    /// ends with UNKNOWN, and needs no receipt on disk.
    repeat_writes: bool, Switch, true;
    /// The elements of a blocking pop return to their key unless they reach the client. false: they are lost
    /// then, and never delivered twice.
    return_elements: bool, Switch, true;
    /// Name of the master that SENTINEL MASTERS lists; NAME-3 is that of database 3. If it is set, all
    /// clients that subscribe to a matching pattern receive +switch-master, not only those on the hosts of
    /// Sentinel clients. Not set: the cluster's value.
    sentinel_master: String, Name, "mymaster".into();
    /// Answer SENTINEL. false: the command is unknown, as in a Redis server, so tools such as RedisInsight
    /// treat the node as a plain database.
    sentinel: bool, Switch, true;
    /// SENTINEL names this node as the master, for clients that cannot reach all nodes. false: all nodes name
    /// the same master to a client, unless their addresses show that it cannot reach them.
    sentinel_names_self: bool, Switch, false;
    /// At sentinel_listen, clients find their master without a login, for programs that cannot send a
    /// password to a sentinel. Everyone who reaches that port can then read the addresses of the nodes. All
    /// other commands and ports still need the login.
    sentinel_open: bool, Switch, false;
    /// Only one node reports the role of a master, for clients that ask each address for its role, such as
    /// Redisson's replicatedServers. The others report that of a replica, and still take writes. false:
    /// every node is a master, as clients behind a load balancer need it. Not set: the cluster's value.
    single_master: bool, Switch, false;
    /// Memory for the unfinished requests, open transactions and unread replies of all clients. It is at most
    /// a quarter of the free memory, and bounds the length of a request. Beyond it, large requests wait, and
    /// the node closes the slowest client.
    client_buffer_bytes: u64, Size(1 << 20..=1 << 40, "bytes"), 1 << 30;
    /// Close a client connection after this many seconds without input. 0: never.
    client_idle_s: u64, Int(0..=2_147_483_647, "seconds"), 0, Live;
    /// Close a client connection after this many seconds in which the client reads none of its pending
    /// replies.
    client_unread_s: u64, Int(1..=86_400, "seconds"), 60, Live;
    /// Commands of one connection in flight at one time. Further ones wait in the connection.
    max_pipeline: u32, Int(1..=65_536, "commands"), 1024;
    /// Keyspace notifications, as in Redis: K or E or both (channels by key, by event), and A (all), g (any
    /// type), $ (strings), l, s, h, z, t (lists, sets, hashes, sorted sets, streams), x (expired) or n (new
    /// keys). Empty: none. The value on the key's primary applies. Not set: the cluster's value.
    notify_keyspace_events: EventClasses, Events, EventClasses::default(), Live;
    /// Allow DEBUG SLEEP, which tests of client libraries use.
    debug_commands: bool, Switch, false;
    /// Number of threads that serve clients. The node starts as many again for its other work. 0: one client
    /// thread for every two processors, and one other thread for each processor.
    worker_threads: u32, Int(0..=1024, "threads"), 0;
    /// File to append the log to, instead of standard error. It gets mode 0600. SIGHUP reopens it, so that
    /// you can rotate it. While it cannot be opened, the node logs to standard error. Lines that cannot be
    /// written are dropped and counted; they never delay the node.
    log_file: Option<PathBuf>, OptionalFile, None, AtReload;
    /// Format of log lines. human: plain text. json: one JSON object a line.
    log_format: LogFormat, Format, LogFormat::Human;
    /// Lowest level of the log lines to write, or a filter of levels by module. The levels of Redis, such as
    /// notice and warning, work too.
    log_level: String, Filter, "info".into(), Live;
}

impl Settings {
    /// Parses and stores the value of a setting, as a start does. Its source stays.
    ///
    /// # Errors
    /// The text is not allowed; the error names the allowed values. Nothing was changed.
    pub fn set(&mut self, setting: &Setting, text: &str) -> Result<(), String> {
        self.read(setting.key, text).ok_or_else(|| format!("must be {}", setting.allowed()))
    }

    /// Takes the cluster's value of a setting.
    ///
    /// # Errors
    /// Those of [`Settings::set`].
    pub fn take_from_cluster(&mut self, setting: &Setting, text: &str) -> Result<(), String> {
        self.set(setting, text)?;
        self.set_source(setting.key, &Source::Cluster);
        Ok(())
    }

    pub(super) fn set_source(&mut self, key: &str, new: &Source) {
        let sources = SETTINGS.iter().zip(&mut self.sources).filter(|(row, _)| row.key == key);
        sources.for_each(|(_, source)| source.clone_from(new));
    }

    /// Returns the source of the value of `key`; `None` for a key that is not in the table.
    pub fn source(&self, key: &str) -> Option<&Source> {
        let row = SETTINGS.iter().position(|setting| setting.key == key)?;
        self.sources.get(row)
    }

    /// Returns the addresses on which the node listens, each with the key of its setting.
    pub fn addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        let single = [
            ("listen", Some(self.listen)),
            ("memcached_listen", self.memcached_listen),
            ("sentinel_listen", self.sentinel_listen),
            ("plain_listen", self.plain_listen),
            ("http_listen", Some(self.http_listen)),
            ("peer_listen", Some(self.peer_listen)),
        ];
        let further = self.listen_also.iter().map(|address| ("listen_also", *address));
        single.into_iter().filter_map(|(key, address)| Some((key, address?))).chain(further).collect()
    }

    /// Returns whether a file, variable or flag gave a value for `key`.
    pub fn is_explicit(&self, key: &str) -> bool {
        self.source(key).is_some_and(|source| !matches!(source, Source::Default | Source::Chosen))
    }
}
