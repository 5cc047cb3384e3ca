//! `database`: the numbered databases, their limits, and the placement of their keys.

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow, bail, ensure};
use caskade_api::capacity::{DatabaseLimit, Policy, read_limit};
use caskade_api::databases::{Databases, Move};
use caskade_api::{KeptTogether, Status, show_size};
use caskade_client::units;
use caskade_transfer::export::interruption;
use caskade_transfer::moves::{self, placement};
use caskade_transfer::task::as_task;
use redis::cmd;
use serde_json::json;

use crate::args::{DatabaseCommand, PlacementArgs};
use crate::client::info::Info;
use crate::client::{Addr, Client, ClientError};
use crate::exit::{Exit, as_text};
use crate::output::{Output, count, table};

/// Runs one command.
pub(crate) async fn run(addr: &Addr, command: &DatabaseCommand, out: &mut Output) -> anyhow::Result<Exit> {
    let mut client = Client::connect(addr).await?;
    let (args, is_together) = match *command {
        DatabaseCommand::List => return list(&mut client, out).await,
        DatabaseCommand::Limit { number, ref size, policy } => {
            return limit(&mut client, number, (size, policy), out).await;
        }
        DatabaseCommand::Together(args) => (args, true),
        DatabaseCommand::Spread(args) => (args, false),
    };
    let PlacementArgs { number, moves, spare } = args;
    let placement = placement(is_together);
    let moved = match moves {
        true => as_task(addr, "move-database", moves::run(addr, number, is_together, spare, &interruption))
            .await
            .map_err(as_text)?,
        false => client.ask(cmd("CASK.DATABASES").arg(placement).arg(number)).await.map(|()| None)?,
    };
    let mut text = format!("the placement of database {number} is: {placement}");
    let mut json = json!({ "database": number, "placement": placement });
    if let Some(moves::Moved { keys, pause }) = moved {
        text += &format!("\n{} keys were moved, with a pause of {:.1}s", count(keys), pause.as_secs_f64());
        json["keys"] = json!(keys);
        json["pause_ms"] = json!(pause.as_millis() as u64);
    }
    out.either(&text, &json)?;
    Ok(Exit::Done)
}

/// Sets or removes a limit. The node replies when all nodes that are up enforce it.
async fn limit(
    client: &mut Client,
    number: u16,
    (size, policy): (&str, Option<Policy>),
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let present = async |client: &mut Client| {
        let limits = client
            .limits()
            .await?
            .context("this node has no limits; nothing was changed; upgrade all nodes")?;
        anyhow::Ok(limits.into_iter().find(|limit| limit.database == number))
    };
    let (before, mut command) = (present(client).await?, cmd("CASK.DATABASES"));
    command.arg("LIMIT").arg(number);
    if size.eq_ignore_ascii_case("off") {
        ensure!(
            policy.is_none(),
            "a database without a limit has no policy; nothing was changed; omit --policy"
        );
        client.ask::<()>(command.arg("OFF")).await?;
        out.either(
            &format!("database {number} has no limit"),
            &json!({ "database": number, "limit": null }),
        )?;
        return Ok(Exit::Done);
    }
    let bytes = read_limit(size).map_err(|why| anyhow!("{why}; nothing was changed"))?;
    let policy = policy.or(before.map(|limit| limit.policy)).unwrap_or_default();
    client.ask::<()>(command.arg(bytes).arg(policy.name())).await?;
    let set = present(client).await?.filter(|it| (it.limit_bytes, it.policy) == (bytes, policy));
    let set = set.context("another client has changed the limit again; see `caskctl database list`")?;
    let done = format!("database {number} has a limit of {}, with the policy {policy}", show_size(bytes));
    out.either(&done, &json!({ "database": number, "limit": set }))?;
    Ok(Exit::Done)
}

/// Returns the cells of a limit in the list.
fn cells_of(limit: Option<&DatabaseLimit>) -> [String; 4] {
    let Some(limit) = limit else { return ["-"; 4].map(str::to_owned) };
    let size = |bytes: u64| units::bytes(bytes as f64);
    let used = limit.used_bytes.map_or_else(|| "?".to_owned(), size);
    [used, size(limit.limit_bytes), limit.policy.to_string(), count(limit.evicted_keys)]
}

/// Returns the state of a move that has not ended, and what to do about it.
pub(super) fn about_move(databases: &Databases) -> Option<(String, String)> {
    let Move { database, spare, is_switched, .. } = databases.moving()?;
    let is_together = databases.is_together(database);
    let present = placement(is_together);
    let other = placement(!is_together);
    Some(match is_switched {
        true => (
            format!("database {spare} has the former copy of database {database}"),
            format!("if no caskctl removes it, run `caskctl database {present} {database} --move`"),
        ),
        false => (
            format!("database {database} is being copied into database {spare}"),
            format!(
                "if no caskctl does that, `caskctl database {other} {database} --move` begins again, and \
                 `{present} {database} --move` cancels it"
            ),
        ),
    })
}

/// Prints the databases that have keys or a limit, are kept together, or take part in a move.
async fn list(client: &mut Client, out: &mut Output) -> anyhow::Result<Exit> {
    let databases = client.databases().await?;
    let info: String = client.ask(cmd("INFO").arg("keyspace")).await?;
    if let Some(why) = info.lines().find_map(|line| line.strip_prefix("caskade_keys_unknown:")) {
        bail!("cannot count the keys: {why}");
    }
    let limits = match client.limits().await {
        // INFO suffices for the other columns.
        Err(ClientError::Refused { answer, .. }) if answer.starts_with("NOPERM") => Vec::new(),
        limits => limits?.unwrap_or_default(),
    };
    let status = match databases.together().next() {
        Some(_) => status_if_permitted(client).await?,
        None => Status::default(),
    };
    let moving = databases.moving();
    let moved = Vec::from_iter(moving.iter().flat_map(|moving| [moving.database, moving.spare]));
    let listed = databases.together().chain(limits.iter().map(|limit| limit.database)).chain(moved.clone());
    let mut sizes: BTreeMap<u16, (u64, u64)> = listed.map(|number| (number, (0, 0))).collect();
    sizes.extend(Info::parse(&info).sizes().into_iter().map(|(at, it)| (at as u16, (it.keys, it.expiring))));
    let mut titles = vec![">DATABASE", ">KEYS", ">EXPIRING", "PLACEMENT"];
    if !limits.is_empty() {
        titles.extend([">USED", ">LIMIT", "POLICY", ">EVICTED"]);
    }
    if !status.together.is_empty() {
        titles.extend(["PRIMARY", ">SIZE"]);
    }
    let mut texts = Vec::new();
    let mut objects = Vec::new();
    for (number, (keys, expiring)) in sizes {
        let placement = placement(databases.is_together(number));
        let limit = limits.iter().find(|limit| limit.database == number);
        let kept = status.together.iter().find(|kept| kept.database == number);
        let mut cells = vec![number.to_string(), count(keys), count(expiring), placement.to_owned()];
        if !limits.is_empty() {
            cells.extend(cells_of(limit));
        }
        if !status.together.is_empty() {
            cells.extend(cells_of_home(&status, kept));
        }
        texts.push(cells);
        let mut row =
            json!({ "database": number, "keys": keys, "expiring": expiring, "placement": placement });
        if let Some(limit) = limit {
            row["limit"] = json!(limit);
        }
        if let Some(kept) = kept {
            row["primary"] = json!(kept.primary);
            row["primary_name"] = json!(kept.primary.as_deref().map(|id| status.name_of(id)));
            row["bytes"] = json!(kept.bytes);
        }
        if let Some(Move { database, spare, is_switched, .. }) = moving.filter(|_| moved.contains(&number)) {
            row["move"] = json!({ "database": database, "spare": spare, "switched": is_switched });
        }
        objects.push(row);
    }
    let mut text = table(&titles, texts);
    if let Some((state, advice)) = about_move(&databases) {
        text = format!("{}\n{state}; {advice}", text.trim_end());
    }
    out.either(&text, &objects.into())?;
    Ok(Exit::Done)
}

/// Returns the status of the cluster; an empty one for a user who may not ask for it.
async fn status_if_permitted(client: &mut Client) -> Result<Status, ClientError> {
    match client.question(&cmd("CASK.STATUS")).await {
        Ok(json) => client.read(&json),
        Err(ClientError::Refused { answer, .. }) if answer.starts_with("NOPERM") => Ok(Status::default()),
        Err(error) => Err(error),
    }
}

/// Returns the cells of primary and size in the list.
fn cells_of_home(status: &Status, kept: Option<&KeptTogether>) -> [String; 2] {
    let Some(kept) = kept else { return ["-"; 2].map(str::to_owned) };
    let primary = kept.primary.as_deref().map_or("none", |id| status.name_of(id));
    [primary.to_owned(), kept.bytes.map_or_else(|| "?".to_owned(), |bytes| units::bytes(bytes as f64))]
}

/// Returns the number of the keys of the selected database. DBSIZE may count only those of one node, so it
/// serves only a user without INFO.
pub(super) async fn key_count(client: &mut Client) -> Result<u64, ClientError> {
    let info: String = client.ask(cmd("INFO").arg("keyspace")).await.unwrap_or_default();
    let selected = client.addr().database().unwrap_or(0);
    match Info::parse(&info).sizes().get(&selected.into()) {
        Some(size) => Ok(size.keys),
        None => client.ask(&cmd("DBSIZE")).await,
    }
}
