//! The refusals on which a node or a tool acts, and the texts by which they travel.
//!
//! Invariant: these texts never change, because released nodes and tools send and recognize them.

/// A kind of refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refused(pub &'static str);

/// Whole texts, which entry nodes recognize in the answers of primaries.
impl Refused {
    pub const LONG: Self =
        Self("the command takes too long for the primary of its keys; nothing was done; retry");
    pub const EARLY_DENIAL: Self =
        Self("a copy that is not merged yet may have this transaction; nothing was done; retry later");
    pub const OUT_OF_MEMORY: Self = Self("command not allowed when used memory > 'maxmemory'.");
    pub const NO_REPLICAS: Self = Self("Not enough good replicas to write.");
    pub const TOO_LARGE_TO_COPY: Self = Self(
        "the collection is too large to be copied within a transaction or a script; nothing was done; send \
         the command alone",
    );
    pub const TOO_LARGE_TO_DUMP: Self = Self(
        "ERR the collection is too large for DUMP, RESTORE and MIGRATE; nothing was changed; copy it with \
         `caskctl export` or `caskctl import`",
    );
    pub const TOO_MANY_ELEMENTS: Self = Self(
        "ERR the command would read, return or store too many elements at once; nothing was changed; work in \
         ranges, or with HSCAN, SSCAN and ZSCAN",
    );
}

/// Clauses, around which their writer puts the details.
impl Refused {
    pub const BEYOND_LIMIT: Self = Self("; nothing was done; divide the work into smaller commands");
    pub const NOT_EMPTY: Self = Self("is not empty (keys:");
    pub const MOVE_ENDED: Self = Self("this move has ended, or another caskctl continues it");
    pub const KEYS_CHANGED: Self = Self("keys have changed since they were compared");
    pub const STAGE_LOST: Self = Self("the key was not changed; begin a new stage");
    pub const NO_MOMENTS: Self = Self("ERR the cluster takes no moments");
    pub const NO_SUCH_MOMENT: Self = Self("there is no such moment:");
    pub const HISTORY_USAGE: Self = Self("ERR CASK.HISTORY takes");
    pub const CONFIG_USAGE: Self = Self("ERR CASK.CONFIG takes");
    pub const UNCONFIRMED: Self = Self("the change may or may not have been made");
    // Those of Redis.
    pub const NO_DATABASE: Self = Self("ERR DB index is out of range");
    pub const SYNTAX: Self = Self("ERR syntax error");
    pub const UNKNOWN_COMMAND: Self = Self("unknown command");
    pub const ARITY: Self = Self("wrong number of arguments");
    pub const NO_CLUSTER: Self = Self("cluster support disabled");

    /// Returns an error of this kind that ends with these details.
    pub fn with(self, details: &str) -> String {
        format!("{} {details}", self.0)
    }

    /// Returns whether the error of a server is of this kind.
    pub fn is_in(self, error: &str) -> bool {
        error.contains(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_those_of_the_releases() {
        let of_peers = [Refused::LONG, Refused::EARLY_DENIAL, Refused::OUT_OF_MEMORY, Refused::NO_REPLICAS];
        let of_sizes = [Refused::TOO_LARGE_TO_COPY, Refused::TOO_LARGE_TO_DUMP, Refused::TOO_MANY_ELEMENTS];
        let of_moves = [Refused::NOT_EMPTY, Refused::MOVE_ENDED, Refused::KEYS_CHANGED, Refused::STAGE_LOST];
        let others =
            [Refused::BEYOND_LIMIT, Refused::NO_MOMENTS, Refused::HISTORY_USAGE, Refused::CONFIG_USAGE];
        assert_eq!(Refused::UNCONFIRMED.0, "the change may or may not have been made");
        let texts: String =
            [&of_peers[..], &of_sizes, &of_moves, &others].concat().iter().map(|it| it.0).collect();
        assert_eq!(xxhash_rust::xxh3::xxh3_64(texts.as_bytes()), 0x4d9_b5c8_0d5a_5a29);
    }
}
