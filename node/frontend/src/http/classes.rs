//! Latencies of commands by class. A scrape sums the times that are kept for each command, so a request costs
//! nothing more.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use caskade_commands::spec::{acl, flags};
use caskade_commands::{Kind, Spec};

use crate::rows;
use crate::stats::Calls;

const CLASSES: [&str; 6] = ["read", "write", "script", "transaction", "admin", "other"];
/// Upper bounds of the buckets, as powers of two of microseconds: the times of a command have no others.
const BOUNDS_LOG2_US: [u32; 13] = [4, 6, 8, 9, 10, 11, 12, 13, 14, 16, 18, 20, 22];

/// The class of each command and subcommand.
static CLASS_OF: LazyLock<BTreeMap<&str, &str>> =
    LazyLock::new(|| rows::specs().map(|spec| (spec.name, class_of(spec))).collect());

/// The times of the commands of one class.
pub(super) struct ClassTimes {
    pub(super) class: &'static str,
    pub(super) sum_s: f64,
    /// The upper bound of each bucket, in seconds, and the number of its commands.
    pub(super) buckets: Vec<(f64, u64)>,
}

fn class_of(spec: &Spec) -> &'static str {
    match spec.kind {
        _ if spec.has(flags::SCRIPT) => "script",
        _ if spec.has(flags::EXECUTES) => "transaction",
        _ if spec.categories & acl::ADMIN != 0 => "admin",
        Kind::Read => "read",
        Kind::Write | Kind::Delete => "write",
        // Among them walks over all keys and commands that block, which would hide the times of the others.
        Kind::Other | Kind::Barrier => "other",
    }
}

/// Returns the times of every class, also of one without commands.
pub(super) fn by_class(calls: &[(&'static str, Calls)]) -> Vec<ClassTimes> {
    let of_class = |class| {
        let bounds = BOUNDS_LOG2_US.iter().map(|log2| f64::from(1_u32 << log2) / 1e6).chain([f64::INFINITY]);
        let mut times = ClassTimes { class, sum_s: 0.0, buckets: bounds.map(|bound| (bound, 0)).collect() };
        for (_, calls) in calls.iter().filter(|(name, _)| CLASS_OF.get(name) == Some(&class)) {
            times.sum_s += calls.took_us as f64 / 1e6;
            for (log2_us, count) in calls.timed() {
                let bucket = times.buckets.get_mut(BOUNDS_LOG2_US.partition_point(|bound| *bound < log2_us));
                bucket.into_iter().for_each(|(_, sum)| *sum += count);
            }
        }
        times
    };
    CLASSES.into_iter().map(of_class).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::stats::{CallTally, Ended, Stats};

    #[test]
    fn command_is_in_the_first_bucket_of_its_class_that_holds_its_time() {
        let (stats, mut tally) = (Stats::default(), CallTally::default());
        for (name, micros) in [("get", 16), ("mget", 17), ("del", 1000), ("config|get", 9_000_000)] {
            tally.count(name, Duration::from_micros(micros), Ended::Done);
        }
        tally.count("get", Duration::ZERO, Ended::Rejected);
        tally.count_queued("set", Ended::Done);
        stats.add_calls(&mut tally);
        let filled = |times: ClassTimes| {
            let buckets = times.buckets.into_iter().filter(|(_, count)| *count > 0);
            buckets.map(move |(bound, count)| (times.class, bound, count))
        };
        assert_eq!(
            by_class(&stats.calls()).into_iter().flat_map(filled).collect::<Vec<_>>(),
            [("read", 16e-6, 1), ("read", 64e-6, 1), ("write", 1024e-6, 1), ("admin", f64::INFINITY, 1)]
        );
    }
}
