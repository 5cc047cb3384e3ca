//! The commands that may be sent to another node although the first may have executed them.
//!
//! Invariant: none of them changes anything (R7). A command that is not listed counts as a write.

use redis::{Arg, Cmd};

/// Commands that only read, whatever their arguments.
const READS: &str = "get mget exists ttl pttl expiretime pexpiretime strlen getrange substr type dump getbit \
                     bitcount bitpos bitfield_ro lcs dbsize keys scan randomkey ping echo time info command \
                     cask.status cask.nodes cask.ring cask.tasks cask.events cask.getv cask.prefix \
                     cask.range cask.cluster cask.order";

/// Commands with the first arguments by which they only read.
const READS_WITH: [(&str, &str); 7] = [
    ("acl", "list users getuser whoami"),
    ("cask.config", "get"),
    ("cask.plan", "status staged join leave remove replace weight zone replicas rebalance"),
    ("cluster", "info nodes shards slots"),
    ("config", "get"),
    ("function", "list dump"),
    ("slowlog", "get len"),
];

/// Returns whether the command is known to change nothing.
pub fn is_read(command: &Cmd) -> bool {
    let is_among = |place: usize, words: &str| match command.args_iter().nth(place) {
        Some(Arg::Simple(word)) => words.split(' ').any(|known| known.as_bytes().eq_ignore_ascii_case(word)),
        _ => false,
    };
    is_among(0, READS) || READS_WITH.iter().any(|(name, forms)| is_among(0, name) && is_among(1, forms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_without_effect_are_reads() {
        let is_read = |line: &str| is_read(Cmd::new().arg(line.split(' ').collect::<Vec<_>>()));
        for read in ["GET k", "mget a b", "CASK.STATUS", "CONFIG get *", "CASK.PLAN LEAVE db1"] {
            assert!(is_read(read), "{read}");
        }
        for write in ["GETDEL k", "SET get get", "CONFIG SET a b", "CASK.PLAN STAGE LEAVE db1", "CONFIG", ""]
        {
            assert!(!is_read(write), "{write}");
        }
    }
}
