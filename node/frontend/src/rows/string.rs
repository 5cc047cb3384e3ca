//! The rows of the group `string`.

use caskade_commands::row::*;

const GROUP: &str = "string";
const TTL: &str = "Counts as a write, since its options set or remove an expiry";
const SET_GET: &str = "With GET, it also reads the former value";

rows! {
    strings::append => spec("append", 3, GROUP, WRITE | DENYOOM | FAST).on(&[one(1, RW | INSERT)])
        .acl(acl::STRING)
        .docs("key value", "Appends to a value."),
    strings::decr => spec("decr", 2, GROUP, WRITE | DENYOOM | FAST).on(&[one(1, RW | ACCESS | UPDATE)])
        .acl(acl::STRING)
        .docs("key", "Subtracts one from the number that a key holds."),
    strings::decrby => spec("decrby", 3, GROUP, WRITE | DENYOOM | FAST).on(&[one(1, RW | ACCESS | UPDATE)])
        .acl(acl::STRING)
        .docs("key decrement", "Subtracts from the number that a key holds."),
    strings::delex => spec("delex", -2, GROUP, WRITE | FAST).on(&[one(1, RW | DELETE | VARIABLE)])
        .acl(acl::STRING).access(KeyAccess::Both).kind(Kind::Delete).since("8.4")
        .docs("key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]",
              "Removes a key if its value meets the condition."),
    strings::delifeq => spec("delifeq", 3, GROUP, WRITE | FAST).on(&[one(1, RW | DELETE)]).acl(acl::STRING)
        .access(KeyAccess::Both).kind(Kind::Delete)
        .docs("key value", "Removes a key if it has this value."),
    strings::digest => spec("digest", 2, GROUP, READONLY | FAST).on(&[one(1, RO | ACCESS)]).acl(acl::STRING)
        .since("8.4")
        .docs("key", "Returns the digest of a value."),
    strings::get => spec("get", 2, GROUP, READONLY | FAST).on(&[one(1, RO | ACCESS)]).acl(acl::STRING)
        .docs("key", "Returns the value of a key."),
    strings::getdel => spec("getdel", 2, GROUP, WRITE | FAST).on(&[one(1, RW | ACCESS | DELETE)])
        .acl(acl::STRING)
        .docs("key", "Removes a key, and returns the value that it had."),
    strings::getex => spec("getex", -2, GROUP, WRITE | FAST).on(&[one(1, RW | ACCESS | UPDATE).note(TTL)])
        .acl(acl::STRING)
        .docs("key [EX s|PX ms|EXAT s|PXAT ms|PERSIST]",
              "Reads a value as GET does, and sets or removes its expiry."),
    strings::getrange => spec("getrange", 4, GROUP, READONLY).on(&[one(1, RO | ACCESS)]).acl(acl::STRING)
        .docs("key start end", "Returns a part of a value."),
    strings::getset => spec("getset", 3, GROUP, WRITE | DENYOOM | FAST).on(&[one(1, RW | ACCESS | UPDATE)])
        .acl(acl::STRING)
        .docs("key value", "Writes a value and returns the former one."),
    strings::incr => spec("incr", 2, GROUP, WRITE | DENYOOM | FAST).on(&[one(1, RW | ACCESS | UPDATE)])
        .acl(acl::STRING)
        .docs("key", "Adds one to the number that a key holds."),
    strings::incrby => spec("incrby", 3, GROUP, WRITE | DENYOOM | FAST).on(&[one(1, RW | ACCESS | UPDATE)])
        .acl(acl::STRING)
        .docs("key increment", "Adds to the number that a key holds."),
    strings::incrbyfloat => spec("incrbyfloat", 3, GROUP, WRITE | DENYOOM | FAST)
        .on(&[one(1, RW | ACCESS | UPDATE)]).acl(acl::STRING)
        .docs("key increment", "Adds a decimal number to the number that a key holds."),
    increase::increx => spec("increx", -2, GROUP, WRITE | DENYOOM | FAST).on(&[one(1, RW | ACCESS | UPDATE)])
        .acl(acl::STRING).since("8.8")
        .docs("key [BYINT n|BYFLOAT n] [LBOUND n] [UBOUND n] [SATURATE] [EX s|PX ms|EXAT s|PXAT \
               ms|PERSIST] [ENX]",
              "Adds to the number that a key holds, within bounds, and sets its expiry."),
    strings::lcs => spec("lcs", -3, GROUP, READONLY).on(&[many(1, 1, 1, RO | ACCESS)]).acl(acl::STRING)
        .docs("key key [LEN|IDX] [MINMATCHLEN n] [WITHMATCHLEN]",
              "Finds the longest common subsequence of two values."),
    strings::mget => spec("mget", -2, GROUP, READONLY | FAST).on(&[many(1, -1, 1, RO | ACCESS)])
        .acl(acl::STRING).tips(&[MULTI_SHARD])
        .docs("key...", "Returns the values of keys."),
    strings::mset => spec("mset", -3, GROUP, WRITE | DENYOOM).on(&[many(1, -1, 2, OW | UPDATE)])
        .acl(acl::STRING).tips(&[MULTI_SHARD, ALL_SUCCEEDED])
        .docs("(key value)...", "Writes the values of keys."),
    strings::msetnx => spec("msetnx", -3, GROUP, WRITE | DENYOOM).on(&[many(1, -1, 2, OW | INSERT)])
        .acl(acl::STRING).tips(&[MULTI_SHARD, AGG_MIN])
        .docs("(key value)...", "Writes several values, but only if all their keys are absent."),
    strings::psetex => spec("psetex", 4, GROUP, WRITE | DENYOOM).on(&[one(1, OW | UPDATE)]).acl(acl::STRING)
        .docs("key ms value", "Writes a value with a time to live in milliseconds."),
    strings::set => spec("set", -3, GROUP, WRITE | DENYOOM | READS_BY_OPTION)
        .on(&[one(1, RW | ACCESS | UPDATE | VARIABLE).note(SET_GET)]).acl(acl::STRING)
        .docs("key value [NX|XX|IFEQ value|IFNE value|IFDEQ digest|IFDNE digest] [GET] [EX s|PX ms|EXAT \
               s|PXAT ms|KEEPTTL]",
              "Writes the value of a key."),
    strings::setex => spec("setex", 4, GROUP, WRITE | DENYOOM).on(&[one(1, OW | UPDATE)]).acl(acl::STRING)
        .docs("key s value", "Writes a value with a time to live in seconds."),
    strings::setnx => spec("setnx", 3, GROUP, WRITE | DENYOOM | FAST).on(&[one(1, OW | INSERT)])
        .acl(acl::STRING)
        .docs("key value", "Writes a value if the key is absent."),
    strings::setrange => spec("setrange", 4, GROUP, WRITE | DENYOOM).on(&[one(1, RW | UPDATE)])
        .acl(acl::STRING)
        .docs("key offset value", "Overwrites a part of a value."),
    strings::strlen => spec("strlen", 2, GROUP, READONLY | FAST).on(&[one(1, RO)]).acl(acl::STRING)
        .docs("key", "Returns the length of a value."),
    strings::getrange => spec("substr", 4, GROUP, READONLY).on(&[one(1, RO | ACCESS)]).acl(acl::STRING)
        .docs("key start end", "Returns a part of a value."),
}
