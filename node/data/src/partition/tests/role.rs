//! Traces of a partition's roles: recovery, hand-over, and the end of a role.

use std::error::Error;
use std::fmt::Write as _;

use goldenscript::{ArgumentConsumer, Command, Context, Runner};

use super::primary::{copies, event, show_action};
use super::{Fallible, name_of, node, number, number_or, positional, record, run_all};
use crate::partition::assignment::Alone;
use crate::partition::{Appends, Assignment, LocalCopy, Role};

type TracedRole = Role<u64, String, String, String>;

struct Trace {
    role: TracedRole,
    /// State that was printed last.
    state: String,
}

impl Default for Trace {
    fn default() -> Self {
        Self { role: Role::Idle { since_ms: 0 }, state: String::new() }
    }
}

impl Runner for Trace {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let mut out = String::new();
        match (command.name.as_str(), &mut self.role) {
            ("assign", role) => {
                let copy = LocalCopy {
                    now_ms: number_or(&mut args, "now", 0)?,
                    appends: Appends {
                        ordered: args.take_key("appends") == Some("pending"),
                        transferred: false,
                    },
                    tail_fetched: args.take_key("tail") == Some("fetched"),
                };
                let assignment = assignment(&mut args)?;
                if let Some(mut former) = role.assign(assignment, copy, || 0) {
                    write!(out, "{}", actions(&mut former)?)?;
                }
            }
            ("order", Role::Primary(primary)) => {
                let waiter = Some(positional(&mut args, "the waiter")?);
                let (key, value) = args.next_key().ok_or("a pair is missing")?;
                primary.order(vec![record(key, value)], 0, None, waiter);
            }
            ("demand", Role::Primary(primary)) => {
                primary.set_followers_min(Some(number(&mut args, "followers")?.try_into()?))
            }
            ("read", Role::Primary(primary)) => primary.note_reader(),
            ("stop", Role::Primary(primary)) => primary.stop(),
            (name, Role::Primary(primary)) => primary.on_event(event(name, &mut args)?),
            (name, _) => return Err(format!("{name} needs a primary").into()),
        }
        args.reject_next()?;
        write!(out, "{}", actions(&mut self.role)?)?;
        let state = show(&self.role);
        if state != self.state {
            writeln!(out, "= {state}")?;
            self.state = state;
        }
        Ok(out)
    }
}

/// Returns the assignment of a line such as `primary term=5 n2 n3/syncing`; `tails=n3`: nodes to fetch from.
fn assignment(args: &mut ArgumentConsumer<'_>) -> Fallible<Assignment> {
    Ok(match positional(args, "the role")?.as_str() {
        "idle" => Assignment::Idle,
        "away" => Assignment::Away,
        "replica" => Assignment::Replica {
            term: number(args, "term")?.try_into()?,
            primary: node(args.take_key("of").ok_or("of= is missing")?)?,
            assigned: 1,
        },
        "primary" => Assignment::Primary {
            term: number(args, "term")?.try_into()?,
            settled: args.take_key("settled").is_some(),
            tails: args.take_key("tails").map(node).transpose()?.into_iter().collect(),
            awaits_start: args.take_key("awaits_start").is_some(),
            awaits_merge: false,
            alone: if args.take_key("needs_follower").is_some() { Alone::Asks } else { Alone::Publishes },
            followers_by_default: 0,
            followers: copies(args)?,
        },
        other => return Err(format!("unknown role {other}").into()),
    })
}

/// Returns the actions that the role has put into its list.
fn actions(role: &mut TracedRole) -> Fallible<String> {
    let mut out = String::new();
    if let Role::Primary(primary) = role {
        for action in primary.take_actions() {
            writeln!(out, "{}", show_action(primary, &action))?;
        }
    }
    Ok(out)
}

fn show(role: &TracedRole) -> String {
    match role {
        Role::Idle { since_ms } => format!("idle since={since_ms}"),
        Role::Away => "away".to_owned(),
        Role::Replica(log) => format!("replica term={} of={}", log.term(), name_of(log.follows().1)),
        Role::Primary(primary) => {
            let lacks = if primary.lacks_tail() { " lacks its tail" } else { "" };
            format!("primary term={} {:?}{lacks}", primary.term(), primary.phase())
        }
    }
}

#[test]
fn roles_change_as_their_traces_show() {
    run_all::<Trace>("role");
}
