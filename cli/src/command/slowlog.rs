//! Prints slow commands, the newest first.

use std::io::{self, Write as _};

use caskade_api::sorting::IndexSort;
use caskade_client::units;
use redis::cmd;
use serde_json::json;

use crate::args::SlowlogArgs;
use crate::client::{Addr, Client};
use crate::exit::Exit;
use crate::members::{self, Answer};
use crate::output::{Output, table};

/// An entry as nodes return it: number, time in seconds since 1970, duration in microseconds, words of the
/// command, address and name of the client.
type Entry = (u64, u64, u64, Vec<String>, String, String);

/// Runs `caskctl slowlog`.
pub(crate) async fn run(addr: &Addr, args: &SlowlogArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let mut question = cmd("SLOWLOG");
    question.arg("GET").arg(args.max);
    let (mut entries, mut all_answered): (Vec<(String, Entry)>, bool) = (Vec::new(), true);
    if args.all {
        for Answer { member, answer } in members::send::<Vec<Entry>>(addr, question).await? {
            match answer {
                Ok(of_node) => {
                    let node = if out.json { member.id.as_str() } else { member.label() };
                    entries.extend(of_node.into_iter().map(|entry| (node.to_owned(), entry)));
                }
                Err(why) => {
                    all_answered = false;
                    let _ = writeln!(io::stderr(), "caskctl: node {} did not answer: {why}", member.label());
                }
            }
        }
    } else {
        let mut client = Client::connect(addr).await?;
        let of_node: Vec<Entry> = client.ask(&question).await?;
        entries.extend(of_node.into_iter().map(|entry| (addr.to_string(), entry)));
    }
    // The clock of a node has whole seconds here; its numbers have the order within one.
    entries.index_sort_by_key(|(_, (number, time_s, ..))| std::cmp::Reverse((*time_s, *number)));
    entries.truncate(args.max as usize);
    if out.json {
        for (node, (_, time_s, took_us, command, client, name)) in entries {
            let entry = json!({
                "node": node, "time_s": time_s, "took_us": took_us,
                "command": command, "client": client, "name": name,
            });
            out.line(&entry.to_string())?;
        }
    } else {
        let row = |(node, (_, time_s, took_us, command, client, _)): (String, Entry)| {
            let time = units::date_and_time(time_s * 1000);
            vec![time, node, units::latency_us(took_us), client, command.join(" ")]
        };
        out.line(&table(&["TIME", "NODE", ">TOOK", "CLIENT", "COMMAND"], entries.into_iter().map(row)))?;
    }
    out.flush()?;
    Ok(Exit::yes(all_answered))
}
