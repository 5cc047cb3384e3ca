//! The background jobs of a node, and how far each is behind (rule R27).
//!
//! A node reports one [`Reading`] for each [`Job`] in `INFO` and `/metrics`. The node also sets the limit of
//! each age, because that depends on its settings and on the size of its store. So the doctor and the alert
//! rules judge alike.

use std::fmt;

macro_rules! jobs {
    ($( $(#[doc = $doc:literal])+ $job:ident = $name:literal in $unit:literal; )+) => {
        /// A job that a node does beside the requests of clients.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Job { $( $(#[doc = $doc])+ $job ),+ }

        impl Job {
            /// Every job.
            pub const ALL: &[Self] = &[ $( Self::$job ),+ ];

            /// Returns its value of the label `work`.
            pub const fn name(self) -> &'static str {
                match self { $( Self::$job => $name ),+ }
            }

            /// Returns the unit of [`Backlog::amount`].
            pub const fn unit(self) -> &'static str {
                match self { $( Self::$job => $unit ),+ }
            }

            /// Returns the name of its line in `INFO`.
            pub const fn field(self) -> &'static str {
                match self { $( Self::$job => concat!("caskade_backlog_", $name) ),+ }
            }

            /// Returns the name of its check of the doctor.
            pub const fn check(self) -> &'static str {
                match self { $( Self::$job => concat!($name, "-behind") ),+ }
            }
        }
    };
}

jobs! {
    /// Ends what is due. Its backlog: records, and the time since the oldest one became due.
    Expiry = "expiry" in "records";
    /// Lets merges drop tombstones. Its backlog: the tombstones that an absent or incomplete copy holds back,
    /// and the time since the first of them is held.
    Tombstones = "tombstones" in "records";
    /// Copies partitions to other nodes. Its backlog: bytes, and the time since the oldest copy became due.
    Copies = "copies" in "bytes";
    /// Keeps databases within their limits. Its backlog: bytes, and the time since there is an excess.
    Eviction = "eviction" in "bytes";
    /// Spreads the voters over the zones. Its backlog: the voters that could be placed better, and since
    /// when.
    Voters = "voters" in "nodes";
    /// Verifies the data files. Its backlog: the bytes that its round has yet to read, and the age of the
    /// oldest verification.
    Scrub = "scrub" in "bytes";
    /// Restores damaged records. Its backlog: the damaged files, and the time since the first was found.
    Healing = "healing" in "files";
    /// Compares the copies of partitions. Its backlog: the partitions whose comparison is overdue, and the
    /// age of the oldest comparison.
    Repair = "repair" in "partitions";
    /// Frees dead bytes. Its backlog: those of the due files that are at least half dead, and the longest
    /// wait of such a file.
    Merges = "merges" in "bytes";
    /// Writes hint files. Its backlog: the bytes of the data files that wait for one, and the longest wait.
    Hints = "hints" in "bytes";
    /// Trims the history. Its backlog: the bytes of the files beyond its limits, and the longest wait.
    History = "history" in "bytes";
    /// Frees the pages that no key needs. Its backlog: the unfinished passes, and the age of the oldest.
    Sweep = "sweep" in "partitions";
    /// Drops the partitions that have left the node. Its backlog: their number, and the longest wait.
    Release = "release" in "partitions";
    /// Finishes transactions. Its backlog: the shares that are durable and not applied, and the age of the
    /// oldest.
    Transactions = "transactions" in "shares";
}

/// The work that a job has yet to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Amount of the work, in the unit of its job.
    pub amount: u64,
    /// Time for which its oldest part has waited.
    pub age_ms: u64,
}

/// The backlog of a job, and the age beyond which the job is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// The present backlog.
    pub backlog: Backlog,
    /// Limit of [`Backlog::age_ms`]; `None` if a setting has switched the job off.
    pub limit_ms: Option<u64>,
}

impl Reading {
    /// Returns whether the age exceeds its limit.
    pub fn is_behind(&self) -> bool {
        self.limit_ms.is_some_and(|limit_ms| self.backlog.age_ms > limit_ms)
    }

    /// Parses the value of a line of `INFO`. Ignores unknown figures, which a later release may add.
    pub fn parse(text: &str) -> Option<Self> {
        let figure = |name: &str| {
            let mut pairs = text.split(',').filter_map(|pair| pair.split_once('='));
            pairs.find(|(found, _)| *found == name)?.1.parse::<u64>().ok()
        };
        let backlog = Backlog { amount: figure("amount")?, age_ms: figure("age_ms")? };
        Some(Self { backlog, limit_ms: figure("limit_ms") })
    }
}

/// The value of a line of `INFO`: `amount=3,age_ms=200,limit_ms=30000`.
impl fmt::Display for Reading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "amount={},age_ms={}", self.backlog.amount, self.backlog.age_ms)?;
        self.limit_ms.map_or(Ok(()), |limit_ms| write!(f, ",limit_ms={limit_ms}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_is_parsed_as_it_was_shown_and_is_behind_only_beyond_a_limit() {
        for (limit_ms, is_behind) in [(None, false), (Some(200), false), (Some(199), true)] {
            let reading = Reading { backlog: Backlog { amount: 3, age_ms: 200 }, limit_ms };
            assert_eq!(Reading::parse(&format!("{reading},later=x")), Some(reading));
            assert_eq!(reading.is_behind(), is_behind);
        }
        assert_eq!(Reading::parse("amount=3,age_ms=soon"), None);
    }
}
