//! `database`: the numbered databases, and the placement of their keys.

use std::collections::BTreeMap;

use anyhow::bail;
use redis::cmd;
use serde_json::json;

use crate::args::DatabaseCommand;
use crate::client::{Addr, Client, ClientError};
use crate::exit::Exit;
use crate::output::{Output, count, table};

/// Runs one command.
pub(crate) async fn run(addr: &Addr, command: &DatabaseCommand, out: &mut Output) -> anyhow::Result<Exit> {
    let mut client = Client::connect(addr).await?;
    let (number, is_together) = match *command {
        DatabaseCommand::List => return list(&mut client, out).await,
        DatabaseCommand::Together { number } => (number, true),
        DatabaseCommand::Spread { number } => (number, false),
    };
    let placement = placement(is_together);
    client.ask::<()>(cmd("CASK.DATABASES").arg(placement).arg(number)).await?;
    let done = format!("the placement of database {number} is: {placement}");
    out.either(&done, &json!({ "database": number, "placement": placement }))?;
    Ok(Exit::Done)
}

fn placement(is_together: bool) -> &'static str {
    if is_together { "together" } else { "spread" }
}

/// Prints the databases that have keys or are kept together.
async fn list(client: &mut Client, out: &mut Output) -> anyhow::Result<Exit> {
    let databases = client.databases().await?;
    let info: String = client.ask(cmd("INFO").arg("keyspace")).await?;
    if let Some(why) = info.lines().find_map(|line| line.strip_prefix("caskade_keys_unknown:")) {
        bail!("cannot count the keys: {why}");
    }
    let mut sizes: BTreeMap<u16, (u64, u64)> = databases.together().map(|number| (number, (0, 0))).collect();
    sizes.extend(info.lines().filter_map(size_of_line));
    let rows = sizes.iter().map(|(&number, &(keys, expiring))| {
        (number, keys, expiring, placement(databases.is_together(number)))
    });
    let texts = rows.clone().map(|(number, keys, expiring, placement)| {
        vec![number.to_string(), count(keys), count(expiring), placement.to_owned()]
    });
    let objects = rows.map(|(number, keys, expiring, placement)| {
        json!({ "database": number, "keys": keys, "expiring": expiring, "placement": placement })
    });
    out.either(&table(&[">DATABASE", ">KEYS", ">EXPIRING", "PLACEMENT"], texts), &objects.collect())?;
    Ok(Exit::Done)
}

/// Returns the number of the keys of the selected database. DBSIZE may count only those of one node, so it
/// serves only a user without INFO.
pub(super) async fn key_count(client: &mut Client) -> Result<u64, ClientError> {
    let info: String = client.ask(cmd("INFO").arg("keyspace")).await.unwrap_or_default();
    let selected = client.addr().database().unwrap_or(0);
    match info.lines().filter_map(size_of_line).find(|(number, _)| *number == selected) {
        Some((_, (keys, _))) => Ok(keys),
        None => client.ask(&cmd("DBSIZE")).await,
    }
}

/// Reads a line such as `db1:keys=5,expires=2,avg_ttl=0`.
fn size_of_line(line: &str) -> Option<(u16, (u64, u64))> {
    let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
    let (keys, rest) = rest.split_once(",expires=")?;
    Some((number.parse().ok()?, (keys.parse().ok()?, rest.split(',').next()?.parse().ok()?)))
}
