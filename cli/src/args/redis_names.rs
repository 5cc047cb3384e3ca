//! The names of the commands that `caskctl` sends to a node, known without a connection.

/// The commands that `caskade_commands` lacks: those of a node's front end, and those of Redis for which a
/// node's error names the alternative.
const OTHERS: &str = "\
    acl append asking auth bgrewriteaof bgsave bitcount bitfield bitfield_ro bitop bitpos client cluster \
    command config copy dbsize debug decr decrby del delex delifeq digest discard dump echo eval eval_ro \
    evalsha evalsha_ro exec exists expire expireat expiretime failover fcall fcall_ro flushall flushdb \
    function get getbit getdel getex getrange getset hello incr incrby incrbyfloat increx info keys \
    lastsave latency lcs lolwut memory mget migrate module monitor move mset msetnx multi object persist \
    pexpire pexpireat pexpiretime pfselftest ping psetex psubscribe psync pttl publish pubsub \
    punsubscribe quit randomkey readonly readwrite rename renamenx replicaof reset restore role save \
    scan script select sentinel set setbit setex setnx setrange shutdown slaveof slowlog sort sort_ro \
    spublish ssubscribe strlen subscribe substr sunsubscribe swapdb sync time touch ttl type unlink \
    unsubscribe unwatch wait waitaof watch xgroup xinfo";

/// Returns whether a name in lower case is that of a command of Redis or of a node.
pub(super) fn is_command(name: &str) -> bool {
    name.starts_with("cask.")
        || OTHERS.split(' ').any(|other| other == name)
        || caskade_commands::all().any(|command| command.spec.command() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_of_a_node_is_known() {
        // Another test renders this page from a node's COMMAND DOCS.
        let page = include_str!("../../../docs/commands.md");
        let groups = page.lines().filter(|line| line.starts_with("- **"));
        let names = groups.flat_map(|line| line.split('`').skip(1).step_by(2));
        let names = names.filter_map(|name| name.split(' ').next());
        let (known, unknown): (Vec<&str>, Vec<&str>) =
            names.partition(|name| is_command(&name.to_lowercase()));
        assert!(known.len() > 250 && unknown.is_empty(), "{unknown:?}");
        assert!(!is_command("statsu") && !is_command(""));
    }
}
