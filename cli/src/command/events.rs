//! Prints the events of the cluster.

use std::collections::{HashMap, HashSet};
use std::io::{self, Write as _};
use std::time::Duration;

use caskade_api::sorting::IndexSort;
use caskade_api::{Event, Status, escape};
use caskade_client::units;
use clap::ValueEnum as _;

use crate::args::{EventsArgs, Severity};
use crate::client::{Addr, Client};
use crate::clock::now_ms;
use crate::exit::Exit;
use crate::members::{self, Answer};
use crate::output::Output;

/// Number of events that a filter examines: more than a node keeps.
const EVENTS_MAX: u32 = 10_000;
/// Interval of the requests with `--follow`.
const FOLLOW_EVERY: Duration = Duration::from_millis(500);

/// Prints the newest events of all nodes. With `--follow`, prints later events too, one JSON or text line
/// each, until it is interrupted.
pub(crate) async fn run(addr: &Addr, args: &EventsArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let filter = Filter::new(args)?;
    let count = if filter.is_some() { EVENTS_MAX } else { args.max };
    let mut seen: HashSet<String> = HashSet::new();
    loop {
        let (mut events, status) = ask(addr, count, args.here).await?;
        events.retain(|it| filter.as_ref().is_none_or(|filter| filter.fits(&it.event)));
        events.drain(..events.len().saturating_sub(args.max as usize));
        if out.json && !args.follow {
            out.line(&serde_json::to_string(&Vec::from_iter(events.iter().map(|it| &it.event)))?)?;
        } else {
            let mut present = HashSet::new();
            for Merged { event, reported_ms } in &events {
                let json = serde_json::to_string(&Event { time_ms: *reported_ms, ..event.clone() })?;
                if !seen.contains(&json) {
                    let text = if out.json { serde_json::to_string(event)? } else { line(event, &status) };
                    out.line(&escape::line(&text))?;
                }
                present.insert(json);
            }
            seen = present;
        }
        out.flush()?;
        if !args.follow {
            return Ok(Exit::Done);
        }
        tokio::time::sleep(FOLLOW_EVERY).await;
    }
}

/// Returns the newest events of all nodes that are up, or of the node at `addr` alone, and the status with
/// the names of the nodes.
async fn ask(addr: &Addr, count: u32, here: bool) -> anyhow::Result<(Vec<Merged>, Status)> {
    let question = move |mut client: Client| async move {
        let json = client.question(redis::cmd("CASK.EVENTS").arg(count)).await?;
        client.read::<Vec<Event>>(&json)
    };
    let mut client = Client::connect(addr).await?;
    let status = if here { members::names(&mut client).await } else { members::status(&mut client).await? };
    let own = question(client).await?;
    if here {
        return Ok((own.into_iter().map(Merged::from).collect(), status));
    }
    // This node is asked at `addr`, because its advertised address may be unreachable from here.
    let up = status.members.iter().filter(|member| member.state == "up").cloned().collect();
    let answers = members::ask(addr, up, question).await;
    let mut known = vec![own];
    for Answer { member, answer } in answers {
        match answer {
            Ok(events) => known.push(events),
            Err(why) => {
                let _ = writeln!(io::stderr(), "caskctl: no events of node {}: {why}", member.label());
            }
        }
    }
    Ok((merged(known), status))
}

/// An event with the earliest time at which a node has seen it. A node that was down sees it much later.
struct Merged {
    event: Event,
    /// Its time at the first of the asked nodes, by which `--follow` knows it whichever others answer.
    reported_ms: u64,
}

impl From<Event> for Merged {
    fn from(event: Event) -> Self {
        Self { reported_ms: event.time_ms, event }
    }
}

/// Returns the events of several nodes in the order of their epochs, then of their times. A
/// change of the cluster that several nodes report is one event.
fn merged(of_nodes: Vec<Vec<Event>>) -> Vec<Merged> {
    type Fact = (u64, String, String, String);
    let (mut merged, mut known): (Vec<Merged>, HashMap<(Fact, usize), usize>) = Default::default();
    for events in of_nodes {
        let mut own: HashMap<Fact, usize> = HashMap::new();
        for event in events {
            // A node that has missed that a member was down has other words for its return.
            let is_start = event.kind == "member" && event.message.contains(": incarnation ");
            let words = if is_start { String::new() } else { event.message.clone() };
            let fact = (event.epoch, event.kind.clone(), event.node.clone(), words);
            let count = own.entry(fact.clone()).or_default();
            *count += 1;
            // A node may report the same fact several times.
            let place: usize = *known.entry((fact, *count)).or_insert(merged.len());
            match merged.get_mut(place) {
                Some(first) => first.event.time_ms = first.event.time_ms.min(event.time_ms),
                None => merged.push(event.into()),
            }
        }
    }
    merged.index_sort_by_key(|it| (it.event.epoch, it.event.time_ms));
    merged
}

/// Options that select events.
struct Filter<'a> {
    /// Time of the earliest event, milliseconds since 1970.
    from_ms: u64,
    kind: Option<&'a str>,
    severity: Severity,
}

impl<'a> Filter<'a> {
    /// Returns the filter; `None`: all events are selected.
    fn new(args: &'a EventsArgs) -> anyhow::Result<Option<Self>> {
        let (kind, severity) = (args.kind.as_deref(), args.severity);
        if args.since.is_none() && kind.is_none() && severity == Severity::Info {
            return Ok(None);
        }
        let from_ms = args.since.map_or(Ok(0), |since| since.resolve(now_ms()))?;
        Ok(Some(Self { from_ms, kind, severity }))
    }

    fn fits(&self, event: &Event) -> bool {
        event.time_ms >= self.from_ms
            && self.kind.is_none_or(|kind| event.kind == kind)
            && Severity::from_str(&event.severity, true).is_ok_and(|severity| severity >= self.severity)
    }
}

fn line(event: &Event, status: &Status) -> String {
    let Event { time_ms, epoch, severity, kind, node, message } = event;
    let name = status.name_of(node);
    let is_named =
        node.is_empty() || message.split([' ', ',']).any(|word| word.trim_end_matches(':') == name);
    let who = if is_named { String::new() } else { format!("[{name}] ") };
    format!("{}  epoch {epoch:<5} {severity:<7} {kind:<11} {who}{message}", units::date_and_time(*time_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_of_several_nodes_are_in_one_order_and_a_shared_one_is_there_once() {
        let event = |epoch, time_ms, message: &str| Event {
            epoch,
            time_ms,
            message: message.into(),
            ..Event::default()
        };
        let one = vec![event(1, 10, "joined"), event(1, 11, "disk low"), event(1, 12, "disk low")];
        // The clock of the other node is behind.
        let other = vec![event(1, 5, "joined"), event(2, 6, "down"), event(2, 9, "up")];
        let merged = merged(vec![one, other]);
        let messages: Vec<&str> = merged.iter().map(|it| it.event.message.as_str()).collect();
        assert_eq!(messages, ["joined", "disk low", "disk low", "down", "up"]);
        let times = (merged[0].event.time_ms, merged[0].reported_ms);
        assert_eq!(times, (5, 10), "a shared event has the time of the node that saw it first");
    }

    #[test]
    fn events_are_selected_by_time_kind_and_severity() {
        let event = |time_ms, kind: &str, severity: &str| Event {
            time_ms,
            kind: kind.into(),
            severity: severity.into(),
            ..Event::default()
        };
        let filter = Filter { from_ms: 5, kind: Some("member"), severity: Severity::Warning };
        assert!(filter.fits(&event(5, "member", "warning")) && filter.fits(&event(6, "member", "error")));
        assert!(!filter.fits(&event(4, "member", "error")) && !filter.fits(&event(5, "plan", "error")));
        assert!(!filter.fits(&event(5, "member", "info")));
    }

    #[test]
    fn event_line_names_time_epoch_severity_kind_and_node() {
        let event = Event {
            time_ms: 951_782_399_001,
            epoch: 12,
            severity: "warning".into(),
            kind: "failover".into(),
            node: "12D3KooWxxQ7vTnm".into(),
            message: "lease has run out".into(),
        };
        assert_eq!(
            line(&event, &Status::default()),
            "2000-02-28 23:59:59.001  epoch 12    warning failover    [Q7vTnm] lease has run out"
        );
    }
}
