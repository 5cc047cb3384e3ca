//! Compares two replies to one command by the rule of that command.

use super::differences::{self, Exchange};
use super::forms::{Rule, form_of};
use super::reply::Reply;
use super::sequence::is_one_of;
use super::themed::scripted;
use super::varying::{same_description, same_groups, same_shape, same_walk};
use super::wire::Words;

/// Maximum difference of times left, in seconds; the same in milliseconds for commands that answer in those.
const NEAR_S: i64 = 20;
/// Names in HELLO whose values are specific to a server.
const OWN_FIELDS: [&[u8]; 4] = [b"version", b"id", b"mode", b"modules"];

/// Result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Equal under the rule of the command.
    Same,
    /// Different by a known and justified difference: its index in [`differences::all`].
    Known(usize),
    /// Different in any other way.
    Different,
}

/// Compares the replies to a command. `queued` are the commands of the transaction, if the command is EXEC.
pub fn compare(words: &Words, queued: &[Words], theirs: &Reply, ours: &Reply) -> Verdict {
    let verdict = compare_one(&Exchange { words, theirs, ours });
    if verdict != Verdict::Different {
        return verdict;
    }
    let parts = if is_one_of(words, &["EXEC"]) { Some(queued.to_vec()) } else { scripted(words) };
    match (parts, theirs, ours) {
        (Some(parts), Reply::Many(b'*', theirs), Reply::Many(b'*', ours))
            if theirs.len() == parts.len() && ours.len() == parts.len() =>
        {
            let pairs = parts.iter().zip(theirs.iter().zip(ours));
            let verdicts =
                pairs.map(|(words, (theirs, ours))| compare_one(&Exchange { words, theirs, ours }));
            verdicts.fold(Verdict::Same, |all, one| if one == Verdict::Same { all } else { worse(all, one) })
        }
        _ => verdict,
    }
}

fn compare_one(exchange: &Exchange<'_>) -> Verdict {
    let Exchange { words, theirs, ours, .. } = *exchange;
    if theirs == ours {
        return Verdict::Same;
    }
    let rule = form_of(words).map_or(Rule::Exact, |form| form.rule);
    if follows(rule, exchange) {
        return Verdict::Same;
    }
    let known = differences::all().position(|difference| difference.explains(exchange));
    known.map_or(Verdict::Different, Verdict::Known)
}

fn worse(one: Verdict, other: Verdict) -> Verdict {
    if one == Verdict::Different { one } else { other }
}

fn follows(rule: Rule, exchange: &Exchange<'_>) -> bool {
    let Exchange { words, theirs, ours } = *exchange;
    if theirs.error().is_some() || ours.error().is_some() {
        return false;
    }
    match rule {
        Rule::Exact => false,
        Rule::Near => near(theirs, ours),
        Rule::Unordered => same_groups(theirs, ours, 1),
        Rule::Entries => same_groups(theirs, ours, 2),
        Rule::Walk => same_walk(words, theirs, ours),
        Rule::Sample => same_shape(theirs, ours),
        Rule::Described => same_description(theirs, ours),
        Rule::Presence => theirs.is_null() == ours.is_null() && theirs.same_type(ours),
        Rule::Type => theirs.same_type(ours),
        Rule::Names => names(theirs, ours),
    }
}

pub(super) fn near(theirs: &Reply, ours: &Reply) -> bool {
    match (theirs, ours) {
        // Negative numbers have a special meaning, such as "no expiry".
        (Reply::Integer(theirs @ 0..), Reply::Integer(ours @ 0..)) => {
            theirs.abs_diff(*ours) <= (NEAR_S as u64) * 1000
        }
        (Reply::Many(b'*', theirs), Reply::Many(b'*', ours)) => {
            theirs.len() == ours.len() && theirs.iter().zip(ours).all(|(theirs, ours)| near(theirs, ours))
        }
        _ => theirs == ours,
    }
}

fn names(theirs: &Reply, ours: &Reply) -> bool {
    let (Some(their_fields), Some(our_fields)) = (theirs.elements(), ours.elements()) else {
        return false;
    };
    let own = |name: &Reply| matches!(name, Reply::Bulk(name) if OWN_FIELDS.contains(&name.as_slice()));
    theirs.same_type(ours)
        && their_fields.len() == our_fields.len()
        && their_fields.chunks(2).zip(our_fields.chunks(2)).all(|pair| match pair {
            ([their_name, their_value], [our_name, our_value]) => {
                their_name == our_name
                    && (their_value == our_value || own(our_name) && their_value.same_type(our_value))
            }
            _ => false,
        })
}
