//! The rows of the commands on streams.

mod add;
mod claim;
mod content;
mod groups;
mod id;
mod info;
mod pending;
mod read;
mod references;
mod release;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use self::content::{add, elements};
pub(crate) use self::read::{claims, last_ids, next_claim, read_again, read_group_again, waits};
use crate::row::*;

const GROUP: &str = "stream";
const UPDATED: &[KeySpec] = &[one(1, RW | UPDATE)];
const SHORTENED: &[KeySpec] = &[one(1, RW | DELETE)];
const READ: &[KeySpec] = &[one(1, RO | ACCESS)];
const DESCRIBED: &[KeySpec] = &[one(2, RO | ACCESS)];

const fn row(name: &'static str, arity: i32, flags: u32, keys: &'static [KeySpec]) -> Spec {
    spec(name, arity, GROUP, flags).on(keys).acl(acl::STREAM)
}

pub(crate) const COMMANDS: &[Command] = &[
    row("xack", -4, WRITE | FAST, UPDATED)
        .docs("key group id...", "Acknowledges entries.")
        .runs(pending::xack),
    row("xackdel", -6, WRITE | FAST, &[one(1, RW | UPDATE | DELETE)])
        .since("8.2")
        .docs("key group [KEEPREF|DELREF|ACKED] IDS numids id...", "Acknowledges entries and removes them.")
        .runs(references::xackdel),
    row(
        "xadd",
        -5,
        WRITE | DENYOOM | FAST,
        &[one(1, RW | UPDATE).note("With MAXLEN or MINID, it also removes entries")],
    )
    .tips(&[VARYING])
    .docs(
        "key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [MAXLEN|MINID [=|~] bound [LIMIT n]] *|id (field value)...",
        "Appends an entry.",
    )
    .runs(add::xadd),
    row("xautoclaim", -6, WRITE | FAST, SHORTENED)
        .tips(&[VARYING])
        .docs(
            "key group consumer idle-ms start [COUNT n] [JUSTID]",
            "Transfers idle pending entries to a consumer.",
        )
        .runs(claim::xautoclaim),
    row("xclaim", -6, WRITE | FAST, UPDATED)
        .tips(&[VARYING])
        .docs(
            "key group consumer idle-ms id... [IDLE ms] [TIME ms] [RETRYCOUNT n] [FORCE] [JUSTID] \
             [LASTID id]",
            "Transfers the named pending entries to a consumer.",
        )
        .runs(claim::xclaim),
    row("xdel", -3, WRITE | FAST, SHORTENED).docs("key id...", "Removes entries.").runs(add::xdel),
    row("xdelex", -5, WRITE | FAST, SHORTENED)
        .since("8.2")
        .docs(
            "key [KEEPREF|DELREF|ACKED] IDS numids id...",
            "Removes entries; the option decides about those that groups still need.",
        )
        .runs(references::xdelex),
    row("xgroup|create", -5, WRITE | DENYOOM, &[one(2, RW | INSERT)])
        .docs(
            "<key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <n>]",
            "Adds a group that reads a stream after this id.",
        )
        .runs(groups::create),
    row("xgroup|createconsumer", 5, WRITE | DENYOOM, &[one(2, RW | INSERT)])
        .docs("<key> <group> <consumer>", "Adds a consumer to a group.")
        .runs(groups::create_consumer),
    row("xgroup|delconsumer", 5, WRITE, &[one(2, RW | DELETE)])
        .docs("<key> <group> <consumer>", "Removes a consumer with its pending entries.")
        .runs(groups::delete_consumer),
    row("xgroup|destroy", 4, WRITE, &[one(2, RW | DELETE)])
        .docs("<key> <group>", "Removes a group.")
        .runs(groups::destroy),
    row("xgroup|setid", -5, WRITE, &[one(2, RW | UPDATE)])
        .docs("<key> <group> <id|$> [ENTRIESREAD <n>]", "Sets the id after which a group reads.")
        .runs(groups::set_id),
    row("xinfo|consumers", 4, READONLY, DESCRIBED)
        .tips(&[VARYING])
        .docs("<key> <group>", "Describes each consumer of a group.")
        .runs(info::consumers),
    row("xinfo|groups", 3, READONLY, DESCRIBED)
        .docs("<key>", "Describes each group of a stream.")
        .runs(info::groups),
    row("xinfo|stream", -3, READONLY, DESCRIBED)
        .docs("<key> [FULL [COUNT <n>]]", "Describes a stream; with FULL, also its entries and groups.")
        .runs(info::stream),
    row("xlen", 2, READONLY | FAST, &[one(1, RO)]).docs("key", "Counts the entries.").runs(read::xlen),
    row("xnack", -7, WRITE | FAST, UPDATED)
        .since("8.8")
        .docs(
            "key group SILENT|FAIL|FATAL IDS numids id... [RETRYCOUNT n] [FORCE]",
            "Releases pending entries, so that any consumer can claim them at once.",
        )
        .runs(release::xnack),
    row("xpending", -3, READONLY, READ)
        .tips(&[VARYING])
        .docs("key group [[IDLE ms] start end count [consumer]]", "Returns pending entries.")
        .runs(pending::xpending),
    row("xrange", -4, READONLY, READ)
        .docs("key start end [COUNT n]", "Returns the entries between two ids.")
        .runs(read::xrange),
    row("xread", -4, READONLY | BLOCKING | MOVABLEKEYS, &[after_streams(1, RO | ACCESS)])
        .acl(acl::BLOCKING)
        .docs(
            "[COUNT n] [BLOCK ms] STREAMS key... id...",
            "Returns the entries after an id; with BLOCK it waits for them.",
        )
        .runs(read::xread),
    row("xreadgroup", -7, WRITE | BLOCKING | MOVABLEKEYS, &[after_streams(4, RO | ACCESS)])
        .acl(acl::BLOCKING)
        .docs(
            "GROUP group consumer [COUNT n] [BLOCK ms] [CLAIM idle-ms] [NOACK] STREAMS key... id...",
            "Delivers new or pending entries to a consumer of a group; with CLAIM, first the idle ones of \
             all consumers.",
        )
        .runs(read::xreadgroup),
    row("xrevrange", -4, READONLY, READ)
        .docs("key end start [COUNT n]", "Returns entries, newest first.")
        .runs(read::xrevrange),
    row("xsetid", -3, WRITE | DENYOOM | FAST, UPDATED)
        .docs("key id [ENTRIESADDED n] [MAXDELETEDID id]", "Sets the last id.")
        .runs(add::xsetid),
    row("xtrim", -4, WRITE, SHORTENED)
        .tips(&[VARYING])
        .docs("key MAXLEN|MINID [=|~] bound [LIMIT n] [KEEPREF|DELREF|ACKED]", "Removes the oldest entries.")
        .runs(add::xtrim),
];
