//! The rows of Caskade's own commands.

use caskade_commands::row::*;

const GROUP: &str = "caskade";

rows! {
    backup::backup => spec("cask.backup", -1, GROUP, 0).acl(acl::KEYSPACE | acl::READ | acl::DANGEROUS)
        .reading_forms(&[""]).of(Cluster)
        .docs("[ended_ms]", "Returns the time of the last backup in milliseconds, or records it."),
    values::cas => spec("cask.cas", -4, GROUP, WRITE | DENYOOM | FAST).on(&[one(1, RW | ACCESS | UPDATE)])
        .acl(acl::STRING)
        .docs("key version value [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]",
              "Writes a value if the key has the given version, and returns the new version."),
    changes::changes => spec("cask.changes", -4, GROUP, READONLY | RETURNS_ANY_KEY)
        .acl(acl::KEYSPACE | acl::DANGEROUS).of(Cluster)
        .docs("partition FROM version [COUNT n] [BLOCK ms] [SUM] [TYPES|PAGES]|AHEAD (partition version)...",
              "Returns the records of a partition that are newer than a version, or reads them ahead."),
    cluster::for_tools => spec("cask.cluster", -2, GROUP, NOSCRIPT | NO_MULTI).acl(acl::KEYSPACE | acl::READ)
        .of(Cluster)
        .docs("ID|MEMBERS|NODES|SLOTS|KEYSLOT key|GETKEYSINSLOT slot count",
              "Returns the cluster's id or its members' addresses, or runs CLUSTER on a standalone node."),
    cask::commit => spec("cask.commit", -3, GROUP, OF_ADMIN).of(Cluster)
        .docs("operation... token", "Executes the plan with the given token, and returns the plan as JSON."),
    tuning::config => spec("cask.config", -2, GROUP, OF_ADMIN).of(Cluster)
        .docs("GET [pattern...]|SET (name value)...|RESET name...|SAVE (name value)...|UNSAVE name...",
              "Returns settings with their sources, or changes the cluster's or the saved ones."),
    databases::databases => spec("cask.databases", -1, GROUP, 0)
        .acl(acl::KEYSPACE | acl::READ | acl::DANGEROUS).reading_forms(&["", "limits"]).of(Cluster)
        .docs("[TOGETHER db|SPREAD db|LIMITS|LIMIT db size policy|LIMIT db OFF|\
               MOVE db spare|PAUSE pass|SWITCH pass versions|END pass]",
              "Describes the databases or their limits, or changes the placement or the limit of one."),
    cask::digests => spec("cask.digests", 1, GROUP, OF_ADMIN).of(Node)
        .docs("", "Returns role, keys and digest of every partition of which this node has a copy, as JSON."),
    cask::drain => spec("cask.drain", 2, GROUP, OF_ADMIN).of(Cluster)
        .docs("node", "Makes a node hand over every partition of which it is primary."),
    cask::events => spec("cask.events", -1, GROUP, OF_ADMIN).of(Node)
        .docs("[count]", "Returns the latest events of this node, as JSON."),
    changes::expiries => spec("cask.expiries", 2, GROUP, NOSCRIPT | NO_MULTI | LOADING | STALE | FAST)
        .acl(acl::READ).of(Connection)
        .docs("PLAIN|MARKED", "Sets whether the records that this connection reads mark relative expiries."),
    cask::figures => spec("cask.figures", -1, GROUP, OF_ADMIN).of(Node)
        .docs("[SECONDS|MINUTES]", "Returns the load of this node in the last minutes or hours, as JSON."),
    cask::files => spec("cask.files", 1, GROUP, OF_ADMIN).of(Node)
        .docs("", "Returns size and live bytes of the data files of this node, as JSON."),
    values::getv => spec("cask.getv", 2, GROUP, READONLY | FAST | SHOWS_VERSION).on(&[one(1, RO | ACCESS)])
        .acl(acl::STRING)
        .docs("key", "Returns a value together with its version."),
    cask::giveup => spec("cask.giveup", -2, GROUP, OF_ADMIN).of(Cluster)
        .docs("partitions [CONFIRM word...]",
              "Previews the data loss of partitions that lack their last copy, or accepts it."),
    history::history => spec("cask.history", -3, GROUP, READONLY | RETURNS_ANY_KEY)
        .acl(acl::KEYSPACE | acl::DANGEROUS).reading_forms(&["changed", "get", "key", "pages"]).of(Node)
        .docs("KEY key|GET key version [TYPES]|CHANGED partition after until prefix from [LATER] [TYPES]|\
               PAGES partition id version (number checksum)...",
              "Returns former versions of keys, as this node has them."),
    cask::hot => spec("cask.hot", -1, GROUP, OF_ADMIN).of(Node)
        .docs("[count]", "Returns the hottest keys that this node is primary of, as JSON."),
    values::load => spec("cask.load", -6, GROUP, WRITE | DENYOOM | BY_PARTITION)
        .on(&[many(2, -1, 4, OW | UPDATE)]).acl(acl::STRING)
        .docs("KEEP|REPLACE (key expiry_ms flags value)...",
              "Writes several values with expiry and flags. Returns how many."),
    cask::logs => spec("cask.logs", -1, GROUP, OF_ADMIN).of(Node)
        .docs("[count]", "Returns the newest log lines of this node, as JSON."),
    moment::moment => spec("cask.moment", -2, GROUP, READONLY | NOSCRIPT | RETURNS_ANY_KEY)
        .acl(acl::KEYSPACE | acl::DANGEROUS).of(Cluster)
        .docs("TAKE|READ id partition version|END id",
              "Takes, reads or releases a consistent snapshot of the cluster."),
    cask::nodes => spec("cask.nodes", 1, GROUP, OF_ADMIN).of(Cluster)
        .docs("", "Returns the statistics of every node, as JSON."),
    client::order => spec("cask.order", 2, GROUP, NOSCRIPT | NO_MULTI | LOADING | STALE | FAST)
        .acl(acl::CONNECTION).of(Connection)
        .docs("ALL|KEY", "Sets whether all commands of this connection keep their order, or those of a key."),
    cask::partitions => spec("cask.partitions", 1, GROUP, OF_ADMIN).of(Node)
        .docs("", "Returns load and size of the partitions that this node is primary of, as JSON."),
    cask::plan => spec("cask.plan", -2, GROUP, OF_ADMIN).of(Cluster)
        .docs("operation [argument...]",
              "Previews an operation on the topology, or returns or controls the running plan, as JSON."),
    range::prefix => spec("cask.prefix", -2, GROUP, READONLY | RETURNS_ANY_KEY)
        .acl(acl::KEYSPACE | acl::DANGEROUS).of(Cluster)
        .docs("prefix [LIMIT n] [AFTER key] [WITHVALUES]",
              "Lists the keys with a prefix in order, with their values if requested."),
    range::range => spec("cask.range", -3, GROUP, READONLY | RETURNS_ANY_KEY)
        .acl(acl::KEYSPACE | acl::DANGEROUS).of(Cluster)
        .docs("start end [LIMIT n] [AFTER key] [WITHVALUES]",
              "Lists the keys of a range in order, with their values if requested."),
    record::record => spec("cask.record", 2, GROUP, READONLY | FAST | SHOWS_VERSION)
        .on(&[one(1, RO | ACCESS)]).acl(acl::KEYSPACE)
        .docs("key", "Returns the stored record of a key."),
    cask::rebuild => spec("cask.rebuild", 2, GROUP, OF_ADMIN).of(Cluster)
        .docs("node", "Rebuilds the copies of an absent node on other nodes."),
    cask::ring => spec("cask.ring", 1, GROUP, OF_ADMIN).of(Cluster)
        .docs("", "Returns the placement of partitions and its balance, as JSON."),
    cask::snapshot => spec("cask.snapshot", 2, GROUP, OF_ADMIN).of(Node)
        .docs("directory",
              "Makes a snapshot of this node's store in a directory, and returns its size as JSON."),
    stage::stage => spec("cask.stage", -3, GROUP, WRITE | DENYOOM | NOSCRIPT).on(&[one(2, OW | UPDATE)])
        .acl(acl::KEYSPACE)
        .docs("BEGIN key|PAGES key id (number page)...|ATTACH key id KEEP|REPLACE expiry_ms flags head|\
               PATCH key expiry_ms flags head [number page]...",
              "Loads a large collection page by page, or only its changed pages."),
    cask::status => spec("cask.status", 1, GROUP, OF_ADMIN).of(Cluster)
        .docs("", "Returns the state of the cluster as this node sees it, as JSON."),
    cask::takeover => spec("cask.takeover", -1, GROUP, OF_ADMIN).of(Node)
        .docs("[YES]", "Previews a takeover by this node, or takes over with YES."),
    cask::task => spec("cask.task", -3, GROUP, OF_ADMIN).of(Cluster)
        .docs("REPORT kind id done total|(PAUSE|RESUME|CANCEL) id",
              "Reports the progress of a backup or restore; pauses, resumes or cancels it."),
    cask::tasks => spec("cask.tasks", 1, GROUP, OF_ADMIN).of(Cluster)
        .docs("", "Returns the background work of all nodes, as JSON."),
    cask::undrain => spec("cask.undrain", 2, GROUP, OF_ADMIN).of(Cluster)
        .docs("node", "Ends the draining of a node."),
    cask::work => spec("cask.work", -2, GROUP, OF_ADMIN).of(Node)
        .docs("MERGE|SCRUB|REPAIR [NOW]",
              "Describes a compaction, scrub or repair of this node, or begins it, as JSON."),
}
