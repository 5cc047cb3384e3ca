//! The load that the members keep, as they last told it.
//!
//! The history of a member that stops answering stays and grows older: else its part of the past load would
//! vanish from the sum of all nodes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use caskade_api::{LoadHistory, MemberStatus};

/// Interval at which the members are asked for the load that they keep.
const LOAD_PAUSE: Duration = Duration::from_secs(5);

/// The histories of the members, by the minute or by the second.
#[derive(Default)]
pub(super) struct KeptLoad {
    asked_at: Option<Instant>,
    /// The last history of each member and the time of that answer, by id.
    histories: BTreeMap<String, (Instant, LoadHistory)>,
}

impl KeptLoad {
    /// Returns whether the members must be asked.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.asked_at.is_none_or(|at| now.duration_since(at) >= LOAD_PAUSE)
    }

    /// Takes the answers of members, and forgets the nodes that are no members any more.
    pub(super) fn take(
        &mut self,
        now: Instant,
        answers: BTreeMap<String, LoadHistory>,
        all: &[MemberStatus],
    ) {
        self.asked_at = Some(now);
        self.histories.extend(answers.into_iter().map(|(id, history)| (id, (now, history))));
        self.histories.retain(|id, _| all.iter().any(|member| member.id == *id));
    }

    /// Returns the histories with the ages that their samples have now.
    pub(super) fn at(&self, now: Instant) -> BTreeMap<String, LoadHistory> {
        let aged = |(id, (at, history)): (&String, &(Instant, LoadHistory))| {
            let passed_s = now.duration_since(*at).as_secs();
            let age_s = history.age_s.iter().map(|age_s| age_s.saturating_add(passed_s)).collect();
            (id.clone(), LoadHistory { age_s, ..history.clone() })
        };
        self.histories.iter().map(aged).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_of_a_silent_member_grows_older_until_it_is_removed() {
        let member = |id: &str| MemberStatus { id: id.to_owned(), ..MemberStatus::default() };
        let answer = |id: &str| (id.to_owned(), LoadHistory { age_s: vec![1, 0], ..LoadHistory::default() });
        let (mut load, all, start) = (KeptLoad::default(), [member("a"), member("b")], Instant::now());
        load.take(start, [answer("a"), answer("b")].into(), &all);
        let later = start + Duration::from_secs(60);
        load.take(later, [answer("a")].into(), &all);
        let ages: Vec<_> = load.at(later).into_values().map(|history| history.age_s).collect();
        assert_eq!(ages, [[1, 0], [61, 60]]);
        load.take(later, BTreeMap::new(), &all[..1]);
        assert_eq!(load.at(later).len(), 1);
    }
}
