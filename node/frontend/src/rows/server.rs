//! The rows of the group `server`.

use caskade_commands::row::*;

const GROUP: &str = "server";

rows! {
    command::run_subcommand => spec("acl", -2, GROUP, SUBCOMMANDS)
        .docs("subcommand", "Lists and changes users and their permissions."),
    acl::cat => spec("acl|cat", -2, GROUP, NOSCRIPT | LOADING | STALE).of(Cluster)
        .docs("[<category>]", "Names the categories that rules can use, or the commands in one of them."),
    acl::deluser => spec("acl|deluser", -3, GROUP, OF_ADMIN).of(Cluster)
        .docs("<username> [<username> ...]", "Removes users, and closes their connections."),
    acl::dryrun => spec("acl|dryrun", -4, GROUP, OF_ADMIN).of(Cluster)
        .docs("<username> <command> [<arg> ...]", "Checks a command against a user's rules; nothing runs."),
    acl::genpass => spec("acl|genpass", -2, GROUP, NOSCRIPT | LOADING | STALE).of(Cluster)
        .docs("[<bits>]", "Returns random hexadecimal digits for a password: 256 bits by default."),
    acl::getuser => spec("acl|getuser", 3, GROUP, OF_ADMIN).of(Cluster)
        .docs("<username>", "Returns a user's flags, password hashes and permissions."),
    describe::help => spec("acl|help", 2, GROUP, LOADING | STALE).of(Cluster)
        .docs("", "Lists the subcommands."),
    acl::list => spec("acl|list", 2, GROUP, OF_ADMIN).of(Cluster)
        .docs("", "Returns each user as one line of rules, as `aclfile` has them."),
    acl::load => spec("acl|load", 2, GROUP, OF_ADMIN).of(Node)
        .docs("", "Replaces this node's users with those in its `aclfile`."),
    acl::log => spec("acl|log", -2, GROUP, OF_ADMIN).of(Node)
        .docs("[<count> | RESET]",
              "Lists the commands and log-ins that this node has denied, or forgets them."),
    acl::save => spec("acl|save", 2, GROUP, OF_ADMIN).of(Node)
        .docs("", "Writes this node's users to its `aclfile`."),
    acl::setuser => spec("acl|setuser", -3, GROUP, OF_ADMIN).of(Cluster)
        .docs("<username> <attribute> [<attribute> ...]",
              "Applies rules to a user, who is added if necessary; without `aclfile`, on all nodes."),
    acl::users => spec("acl|users", 2, GROUP, OF_ADMIN).of(Cluster)
        .docs("", "Names every user."),
    acl::whoami => spec("acl|whoami", 2, GROUP, NOSCRIPT | LOADING | STALE).of(Connection)
        .docs("", "Names the user that this connection acts as."),
    durability::bgsave => spec("bgsave", -1, GROUP, ADMIN | NOSCRIPT | NO_ASYNC_LOADING).of(Cluster)
        .docs("[SCHEDULE]", "Does what SAVE does before it replies, and writes no dump file either."),
    describe::command => spec("command", -1, GROUP, LOADING | STALE | INTRODUCES | SUBCOMMANDS)
        .acl(acl::CONNECTION).tips(&[UNORDERED]).of(Cluster)
        .docs("[subcommand]", "Returns descriptions of the commands."),
    describe::count => spec("command|count", 2, GROUP, LOADING | STALE).acl(acl::CONNECTION).of(Cluster)
        .docs("", "Counts the commands that a node serves."),
    describe::docs => spec("command|docs", -2, GROUP, LOADING | STALE).acl(acl::CONNECTION).tips(&[UNORDERED])
        .of(Cluster)
        .docs("[<command-name> ...]", "Returns the summary, group and syntax of these commands, or of all."),
    describe::get_keys => spec("command|getkeys", -3, GROUP, LOADING | STALE).acl(acl::CONNECTION).of(Cluster)
        .docs("<full-command>", "Picks out the arguments of a command line that are keys."),
    describe::get_keys_and_flags => spec("command|getkeysandflags", -3, GROUP, LOADING | STALE)
        .acl(acl::CONNECTION).of(Cluster)
        .docs("<full-command>", "Picks out keys as GETKEYS does, each with the way in which it is used."),
    describe::help => spec("command|help", 2, GROUP, LOADING | STALE).acl(acl::CONNECTION).of(Cluster)
        .docs("", "Lists the subcommands."),
    describe::info => spec("command|info", -2, GROUP, LOADING | STALE).acl(acl::CONNECTION).tips(&[UNORDERED])
        .of(Cluster)
        .docs("[<command-name> ...]",
              "Returns arity, flags, key positions and categories of these commands, or of all."),
    describe::list => spec("command|list", -2, GROUP, LOADING | STALE).acl(acl::CONNECTION).tips(&[UNORDERED])
        .of(Cluster)
        .docs("[FILTERBY (MODULE <module-name>|ACLCAT <cat>|PATTERN <pattern>)]",
              "Names the commands and subcommands, or those that pass a filter."),
    command::run_subcommand => spec("config", -2, GROUP, SUBCOMMANDS)
        .docs("subcommand", "Returns and changes settings."),
    config::get => spec("config|get", -3, GROUP, OF_ADMIN).of(Node)
        .docs("<pattern>", "Looks up this node's settings, and some of Redis's parameters, by pattern."),
    describe::help => spec("config|help", 2, GROUP, LOADING | STALE).of(Cluster)
        .docs("", "Lists the subcommands."),
    config::reset_stat => spec("config|resetstat", 2, GROUP, OF_ADMIN).of(Node)
        .docs("", "Restarts this node's counters in INFO from zero."),
    tuning::rewrite => spec("config|rewrite", 2, GROUP, OF_ADMIN).of(Cluster)
        .docs("", "Keeps the values of CONFIG SET, for all nodes."),
    config::set => spec("config|set", -4, GROUP, OF_ADMIN).tips(&[ALL_NODES, ALL_SUCCEEDED]).of(Node)
        .docs("<directive> <value>",
              "Changes settings of this node until it stops; CONFIG REWRITE keeps them. `requirepass` \
               changes the default user, as ACL SETUSER does."),
    all_keys::dbsize => spec("dbsize", 1, GROUP, READONLY | FAST | ALL_KEYS).acl(acl::KEYSPACE)
        .tips(&[ALL_SHARDS, AGG_SUM]).of(Cluster)
        .docs("", "Counts the keys of the database."),
    memory::debug => spec("debug", -2, GROUP, OF_ADMIN).of(Node)
        .docs("SLEEP seconds", "Sleeps, for tests of clients; needs the setting debug_commands."),
    all_keys::flush_all => spec("flushall", -1, GROUP, WRITE | ALL_KEYS).acl(acl::KEYSPACE | acl::DANGEROUS)
        .tips(&[ALL_SHARDS, ALL_SUCCEEDED]).of(Cluster)
        .docs("[ASYNC|SYNC]", "Removes the keys of all databases."),
    all_keys::flush_db => spec("flushdb", -1, GROUP, WRITE | ALL_KEYS).acl(acl::KEYSPACE | acl::DANGEROUS)
        .tips(&[ALL_SHARDS, ALL_SUCCEEDED]).of(Cluster)
        .docs("[ASYNC|SYNC]", "Removes all keys of the database."),
    info::info => spec("info", -1, GROUP, LOADING | STALE | ADMINISTERS).acl(acl::DANGEROUS)
        .tips(&[VARYING, ALL_SHARDS, SPECIAL]).of(Node)
        .docs("[section...]", "Returns the statistics of this node."),
    memory::last_save => spec("lastsave", 1, GROUP, LOADING | STALE | FAST).acl(acl::ADMIN | acl::DANGEROUS)
        .kind(Kind::Other).tips(&[VARYING]).of(Cluster)
        .docs("", "Returns the present time: every acknowledged write is saved."),
    command::run_subcommand => spec("latency", -2, GROUP, SUBCOMMANDS)
        .docs("subcommand", "Returns the seconds in which a command was slow."),
    latency::doctor => spec("latency|doctor", 2, GROUP, OF_ADMIN).tips(&[VARYING, ALL_NODES, SPECIAL])
        .of(Node)
        .docs("", "Sums up this node's recent latency and slow commands in a few sentences."),
    describe::help => spec("latency|help", 2, GROUP, LOADING | STALE).of(Cluster)
        .docs("", "Lists the subcommands."),
    latency::histogram => spec("latency|histogram", -2, GROUP, OF_ADMIN).tips(&[VARYING, ALL_NODES, SPECIAL])
        .of(Node)
        .docs("[<command> ...]",
              "Counts each command's calls that took up to 1, 2, 4 and more microseconds."),
    latency::history => spec("latency|history", 3, GROUP, OF_ADMIN).tips(&[VARYING, ALL_NODES, SPECIAL])
        .of(Node)
        .docs("<event>",
              "Lists the seconds with a slow command, each with its longest time; the only event is \
               `command`."),
    latency::latest => spec("latency|latest", 2, GROUP, OF_ADMIN).tips(&[VARYING, ALL_NODES, SPECIAL])
        .of(Node)
        .docs("", "Returns the last second with a slow command, its longest time, and the longest of all."),
    latency::reset => spec("latency|reset", -2, GROUP, OF_ADMIN).tips(&[ALL_NODES, ALL_SUCCEEDED]).of(Node)
        .docs("[<event> ...]", "Forgets the seconds that HISTORY lists."),
    memory::lolwut => spec("lolwut", -1, GROUP, READONLY | FAST).kind(Kind::Other).of(Cluster)
        .docs("[VERSION version]", "Shows a cask and the version."),
    command::run_subcommand => spec("memory", -2, GROUP, SUBCOMMANDS).key_at(2)
        .docs("subcommand", "Returns the memory use of keys and of the node."),
    memory::doctor => spec("memory|doctor", 2, GROUP, 0).tips(&[VARYING, ALL_SHARDS, SPECIAL]).of(Node)
        .docs("", "States how much memory this node uses, and for what."),
    describe::help => spec("memory|help", 2, GROUP, LOADING | STALE).of(Cluster)
        .docs("", "Lists the subcommands."),
    memory::malloc_stats => spec("memory|malloc-stats", 2, GROUP, 0).tips(&[VARYING, ALL_SHARDS, SPECIAL])
        .of(Node)
        .docs("", "Replies that the allocator has no statistics."),
    memory::purge => spec("memory|purge", 2, GROUP, 0).tips(&[ALL_SHARDS, ALL_SUCCEEDED]).of(Node)
        .docs("", "Replies OK, and has no effect."),
    memory::stats => spec("memory|stats", 2, GROUP, 0).tips(&[VARYING, ALL_SHARDS, SPECIAL]).of(Node)
        .docs("", "Returns this node's memory, client buffers, keys and bytes of data as metrics."),
    memory::usage => spec("memory|usage", -3, GROUP, READONLY).on(&[one(2, RO)])
        .docs("<key> [SAMPLES <count>]",
              "Estimates the bytes that one copy of a key takes on disk and in the index."),
    command::run_subcommand => spec("module", -2, GROUP, SUBCOMMANDS)
        .docs("subcommand", "Returns the loaded modules: none."),
    describe::help => spec("module|help", 2, GROUP, LOADING | STALE).of(Cluster)
        .docs("", "Lists the subcommands."),
    memory::modules => spec("module|list", 2, GROUP, ADMIN | NOSCRIPT).tips(&[UNORDERED]).of(Cluster)
        .docs("", "Returns an empty list: a node loads no modules."),
    monitor::monitor => spec("monitor", 1, GROUP, OF_ADMIN | RETURNS_ANY_KEY).of(Cluster)
        .docs("", "Streams the commands that clients send to all nodes."),
    roles::role => spec("role", 1, GROUP, NOSCRIPT | LOADING | STALE | FAST).acl(acl::ADMIN | acl::DANGEROUS)
        .kind(Kind::Other).of(Node)
        .docs("", "Returns the role that the node reports: master, unless `single_master` names another."),
    durability::save => spec("save", 1, GROUP, ADMIN | NOSCRIPT | NO_ASYNC_LOADING | NO_MULTI).of(Cluster)
        .docs("",
              "Syncs all acknowledged writes to the disks of their copies. No dump file appears: use \
               `caskctl backup create` or `caskctl export`."),
    command::run_subcommand => spec("slowlog", -2, GROUP, SUBCOMMANDS)
        .docs("subcommand", "Returns the slow commands."),
    latency::slowlog_get => spec("slowlog|get", -2, GROUP, ADMIN | LOADING | STALE)
        .tips(&[ALL_NODES, VARYING]).of(Node)
        .docs("[<count>]",
              "Lists this node's slow commands with their first keys, newest first: 10 by default, all \
               with -1."),
    describe::help => spec("slowlog|help", 2, GROUP, LOADING | STALE).of(Cluster)
        .docs("", "Lists the subcommands."),
    latency::slowlog_len => spec("slowlog|len", 2, GROUP, ADMIN | LOADING | STALE)
        .tips(&[ALL_NODES, AGG_SUM, VARYING]).of(Node)
        .docs("", "Counts the slow commands that this node remembers."),
    latency::slowlog_reset => spec("slowlog|reset", 2, GROUP, ADMIN | LOADING | STALE)
        .tips(&[ALL_NODES, ALL_SUCCEEDED]).of(Node)
        .docs("", "Forgets this node's slow commands."),
    databases::swap => spec("swapdb", 3, GROUP, WRITE | FAST | NO_MULTI).acl(acl::KEYSPACE | acl::DANGEROUS)
        .of(Cluster)
        .docs("db db", "Exchanges two databases. All nodes must be up."),
    memory::time => spec("time", 1, GROUP, LOADING | STALE | FAST).kind(Kind::Other).tips(&[VARYING])
        .of(Cluster)
        .docs("", "Returns the time on which most nodes agree."),
}
