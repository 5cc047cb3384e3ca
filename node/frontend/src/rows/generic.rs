//! The rows of the group `generic`.

use caskade_commands::row::*;

const GROUP: &str = "generic";
const BY_GET: &str = "The keys that BY and GET read depend on the sorted elements";
const STORE: &str = "The destination follows STORE, which has no fixed position";

rows! {
    databases::copy => spec("copy", -3, GROUP, WRITE | DENYOOM)
        .on(&[one(1, RO | ACCESS), one(2, OW | UPDATE)])
        .acl(acl::KEYSPACE)
        .docs("source destination [DB db] [REPLACE]", "Copies a key."),
    keys::del => spec("del", -2, GROUP, WRITE).on(&[many(1, -1, 1, RM | DELETE)]).acl(acl::KEYSPACE)
        .kind(Kind::Delete).tips(&[MULTI_SHARD, AGG_SUM])
        .docs("key...", "Removes keys."),
    dump::dump => caskade_commands::dump::DUMP,
    keys::exists => spec("exists", -2, GROUP, READONLY | FAST).on(&[many(1, -1, 1, RO)]).acl(acl::KEYSPACE)
        .tips(&[MULTI_SHARD, AGG_SUM])
        .docs("key...", "Counts the keys that exist."),
    expiry::expire => spec("expire", -3, GROUP, WRITE | FAST).on(&[one(1, RW | UPDATE)]).acl(acl::KEYSPACE)
        .docs("key s [NX|XX] [GT|LT]", "Sets the time to live of a key in seconds."),
    expiry::expireat => spec("expireat", -3, GROUP, WRITE | FAST).on(&[one(1, RW | UPDATE)])
        .acl(acl::KEYSPACE)
        .docs("key s [NX|XX] [GT|LT]", "Sets the expiry of a key as seconds since 1970."),
    expiry::expiretime => spec("expiretime", 2, GROUP, READONLY | FAST).on(&[one(1, RO | ACCESS)])
        .acl(acl::KEYSPACE)
        .docs("key", "Returns the expiry of a key as seconds since 1970."),
    all_keys::keys => spec("keys", 2, GROUP, READONLY | ALL_KEYS).acl(acl::KEYSPACE | acl::DANGEROUS)
        .tips(&[ALL_SHARDS, UNORDERED]).of(Cluster)
        .docs("pattern", "Lists the keys that match a pattern."),
    migrate::migrate => spec("migrate", -6, GROUP, WRITE | MOVABLEKEYS)
        .on(&[one(3, RW | ACCESS | DELETE), listed(RW | ACCESS | DELETE)]).acl(acl::KEYSPACE | acl::DANGEROUS)
        .tips(&[VARYING])
        .docs("host port key db timeout_ms [COPY] [REPLACE] [AUTH password|AUTH2 username password] [KEYS \
               key...]",
              "Moves keys to another server."),
    databases::move_key => spec("move", 3, GROUP, WRITE | FAST).on(&[one(1, RW | ACCESS | UPDATE)])
        .acl(acl::KEYSPACE)
        .docs("key db", "Transfers a key to a database that has no key of this name."),
    command::run_subcommand => spec("object", -2, GROUP, SUBCOMMANDS).kind(Kind::Read).key_at(2)
        .docs("subcommand", "Returns the encoding that Redis would use for a value."),
    values::object => spec("object|encoding", 3, GROUP, READONLY).on(&[one(2, RO)]).acl(acl::KEYSPACE)
        .tips(&[VARYING])
        .docs("<key>", "Names the encoding that Redis would choose for this value."),
    values::object => spec("object|freq", 3, GROUP, READONLY).on(&[one(2, RO)]).acl(acl::KEYSPACE)
        .tips(&[VARYING])
        .docs("<key>", "Fails if the key exists: eviction keeps no count of a key's uses."),
    describe::help => spec("object|help", 2, GROUP, LOADING | STALE).acl(acl::KEYSPACE).of(Cluster)
        .docs("", "Lists the subcommands."),
    values::object => spec("object|idletime", 3, GROUP, READONLY).on(&[one(2, RO)]).acl(acl::KEYSPACE)
        .tips(&[VARYING])
        .docs("<key>", "Fails if the key exists: eviction keeps no time of a key's last use."),
    values::object => spec("object|refcount", 3, GROUP, READONLY).on(&[one(2, RO)]).acl(acl::KEYSPACE)
        .tips(&[VARYING])
        .docs("<key>", "Returns 1, or 2147483647 for a small integer that Redis would share."),
    expiry::persist => spec("persist", 2, GROUP, WRITE | FAST).on(&[one(1, RW | UPDATE)]).acl(acl::KEYSPACE)
        .docs("key", "Removes the expiry of a key."),
    expiry::pexpire => spec("pexpire", -3, GROUP, WRITE | FAST).on(&[one(1, RW | UPDATE)]).acl(acl::KEYSPACE)
        .docs("key ms [NX|XX] [GT|LT]", "Sets the time to live of a key in milliseconds."),
    expiry::pexpireat => spec("pexpireat", -3, GROUP, WRITE | FAST).on(&[one(1, RW | UPDATE)])
        .acl(acl::KEYSPACE)
        .docs("key ms [NX|XX] [GT|LT]", "Sets the expiry of a key as milliseconds since 1970."),
    expiry::pexpiretime => spec("pexpiretime", 2, GROUP, READONLY | FAST).on(&[one(1, RO | ACCESS)])
        .acl(acl::KEYSPACE)
        .docs("key", "Returns the expiry of a key as milliseconds since 1970."),
    expiry::pttl => spec("pttl", 2, GROUP, READONLY | FAST).on(&[one(1, RO | ACCESS)]).acl(acl::KEYSPACE)
        .tips(&[VARYING])
        .docs("key", "Returns the time to live of a key in milliseconds."),
    all_keys::randomkey => spec("randomkey", 1, GROUP, READONLY | ALL_KEYS).acl(acl::KEYSPACE)
        .tips(&[ALL_SHARDS, VARYING]).of(Cluster)
        .docs("", "Returns a random key."),
    values::rename => spec("rename", 3, GROUP, WRITE).on(&[one(1, RW | ACCESS | DELETE), one(2, OW | UPDATE)])
        .acl(acl::KEYSPACE)
        .docs("key newkey", "Gives a key a new name, and replaces any key that has it."),
    values::renamenx => spec("renamenx", 3, GROUP, WRITE | FAST)
        .on(&[one(1, RW | ACCESS | DELETE), one(2, OW | INSERT)]).acl(acl::KEYSPACE)
        .docs("key newkey", "Renames a key if no key has the new name."),
    dump::restore => caskade_commands::dump::RESTORE,
    all_keys::scan => spec("scan", -2, GROUP, READONLY).acl(acl::KEYSPACE)
        .tips(&[VARYING, "request_policy:special"]).of(Cluster)
        .docs("cursor [MATCH pattern] [COUNT n] [TYPE type] [NODES ALL]",
              "Returns the keys, a page at a time."),
    sort::sort => spec("sort", -2, GROUP, WRITE | DENYOOM | MOVABLEKEYS)
        .on(&[one(1, RO | ACCESS), unknown(RO | ACCESS).note(BY_GET), sorted_into(OW | UPDATE).note(STORE)])
        .acl(acl::SET | acl::SORTEDSET | acl::LIST | acl::DANGEROUS)
        .docs("key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC|DESC] [ALPHA] [STORE destination]",
              "Puts the elements of a list or of either kind of set in order, and returns or stores them."),
    sort::sort => spec("sort_ro", -2, GROUP, READONLY | MOVABLEKEYS)
        .on(&[one(1, RO | ACCESS), unknown(RO | ACCESS).note(BY_GET)])
        .acl(acl::SET | acl::SORTEDSET | acl::LIST | acl::DANGEROUS)
        .docs("key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC|DESC] [ALPHA]",
              "Sorts as SORT does, but cannot store the result."),
    keys::touch => spec("touch", -2, GROUP, READONLY | FAST).on(&[many(1, -1, 1, RO)]).acl(acl::KEYSPACE)
        .tips(&[MULTI_SHARD, AGG_SUM])
        .docs("key...", "Counts the keys that exist, and marks them as used in a cache."),
    expiry::ttl => spec("ttl", 2, GROUP, READONLY | FAST).on(&[one(1, RO | ACCESS)]).acl(acl::KEYSPACE)
        .tips(&[VARYING])
        .docs("key", "Returns the time to live of a key in seconds."),
    keys::kind => spec("type", 2, GROUP, READONLY | FAST).on(&[one(1, RO)]).acl(acl::KEYSPACE)
        .docs("key", "Returns the type of a value."),
    keys::del => spec("unlink", -2, GROUP, WRITE | FAST).on(&[many(1, -1, 1, RM | DELETE)]).acl(acl::KEYSPACE)
        .kind(Kind::Delete).tips(&[MULTI_SHARD, AGG_SUM])
        .docs("key...", "Removes keys."),
    wait::wait => spec("wait", 3, GROUP, NOSCRIPT).acl(acl::CONNECTION | acl::BLOCKING)
        .tips(&[ALL_SHARDS, AGG_MIN]).of(Connection)
        .docs("replicas timeout_ms", "Returns how many further copies have the writes of the connection."),
    durability::waitaof => spec("waitaof", 4, GROUP, NOSCRIPT).acl(acl::CONNECTION | acl::BLOCKING)
        .tips(&[ALL_SHARDS, AGG_MIN]).of(Connection)
        .docs("primaries replicas timeout_ms",
              "Syncs the writes of this connection, or all writes if it has made none. Returns 1 if their \
               primaries have them on disk, and how many further copies do."),
}
