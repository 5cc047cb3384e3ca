//! Checks that the replies to a group's requests are those of the [model](super::model) in some order. That
//! order respects real time, and pipelines as far as [`must_follow`] demands.

use std::fmt;

use super::model::{Model, Setting};
use super::reply::Reply;
use super::request::Request;

/// A request that was not refused.
#[derive(Clone)]
pub(super) struct Event {
    pub(super) request: Request,
    /// `None`: the outcome is unknown.
    pub(super) reply: Option<Reply>,
    pub(super) setting: Setting,
    /// The places of its call, which its pipeline shares, and of its reply among all such.
    pub(super) called: u64,
    pub(super) answered: u64,
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { request, reply, setting: Setting { database, .. }, called, answered } = self;
        write!(f, "{called}..{answered} database {database}: {request:?} -> {reply:?}")
    }
}

/// Returns whether a request takes effect after an earlier one of its pipeline.
fn must_follow(earlier: &Event, later: &Event, orders_all: bool) -> bool {
    let (one, other) = (&earlier.request, &later.request);
    let is_related = || {
        let shares_key =
            earlier.setting.database == later.setting.database && !one.named().is_disjoint(&other.named());
        shares_key && (one.writes() || other.writes())
    };
    earlier.called == later.called
        && earlier.answered < later.answered
        && earlier.reply.is_some()
        && (orders_all || is_related())
}

/// Checks the events of a group. `orders_all`: a connection also orders requests without a common key.
///
/// # Errors
/// No order explains them.
pub(super) fn check(events: &mut [Event], orders_all: bool) -> Result<(), String> {
    events.sort_by_key(|event| event.answered);
    let places = |event: &Event| (event.called, event.reply.as_ref().map(|_| event.answered));
    let must_follow = |earlier: &Event, later: &Event| must_follow(earlier, later, orders_all);
    crate::order::search_constrained(events, places, must_follow, |event, model: &Model| {
        let fits = |expected: &Reply| {
            event.reply.as_ref().is_none_or(|reply| reply.fits(expected, event.setting.is_resp3))
        };
        let outcomes = model.outcomes(&event.request, event.setting).into_iter();
        outcomes.filter(|(reply, _)| fits(reply)).map(|(_, model)| model).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether overlapping commands, called at these places, can get these replies.
    fn is_possible(all: &[(u64, &str, &str)]) -> bool {
        let event = |(&(called, line, reply), answered): (&(u64, &str, &str), u64)| Event {
            request: Request::Command(line.to_owned()),
            reply: Reply::take(&mut format!("{reply} ").replace(' ', "\r\n").as_bytes()),
            setting: Setting { now: (100, 200), ..Setting::default() },
            called,
            answered,
        };
        check(&mut Vec::from_iter(all.iter().zip(10..).map(event)), true).is_ok()
    }

    #[test]
    fn read_sees_all_of_a_write_or_nothing() {
        let can_see = |seen| is_possible(&[(0, "MSET {a} 7 {b} 7", "+OK"), (1, "MGET {a} {b}", seen)]);
        assert!(can_see("*2 $-1 $-1") && can_see("*2 +7 +7") && !can_see("*2 $-1 +7"));
    }

    #[test]
    fn read_sees_the_write_before_it_in_its_pipeline() {
        let can_miss = |called| is_possible(&[(0, "SET {a} 7", "+OK"), (called, "GET {a}", "$-1")]);
        assert!(can_miss(1) && !can_miss(0));
    }

    #[test]
    fn two_pipelines_cannot_both_miss_the_write_of_the_other() {
        let first = [(0, "SET {a} 7", "+OK"), (0, "GET {b}", "$-1"), (1, "SET {b} 7", "+OK")];
        let can_see = |seen| is_possible(&[&first[..], &[(1, "GET {a}", seen)]].concat());
        assert!(can_see("+7") && !can_see("$-1"));
    }

    #[test]
    fn key_keeps_its_deadline_and_expires_only_near_it() {
        let can_show = |set, time| is_possible(&[(0, set, "+OK"), (0, "PEXPIRETIME {a}", time)]);
        assert!(can_show("SET {a} 7 PX 50", ":200") && can_show("SET {a} 7 PX 50", ":-2"));
        assert!([":-2", ":-1", ":599"].into_iter().all(|time| !can_show("SET {a} 7 PX 500", time)));
    }
}
