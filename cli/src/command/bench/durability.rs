//! States what each server of `bench --vs` does with a write before it replies, because a ratio means little
//! without that.
//!
//! Every statement follows from the server's own answers. A server that refuses them counts as unknown.

use std::collections::BTreeMap;

use anyhow::anyhow;
use redis::cmd;

use crate::client::info::Info;
use crate::client::{Addr, Client, ClientError, is_starting};
use crate::members;
use crate::output::Output;

/// The settings that decide it: the first in Caskade, the others in Redis.
const SETTINGS: [&str; 4] = ["sync", "appendonly", "appendfsync", "save"];

/// The durability of one server's writes.
#[derive(Debug)]
pub(super) struct Durability {
    /// The statement for people, with the settings from which it follows.
    pub(super) text: String,
    /// Whether a reply waits for the disk; `None`: unknown.
    waits_for_disk: Option<bool>,
}

/// Asks both servers, and prints their durability unless the output is JSON.
///
/// # Errors
/// A server accepts no connection, or the output cannot be written.
pub(super) async fn state_both(
    ours: &Addr,
    theirs: &Addr,
    out: &mut Output,
) -> anyhow::Result<[Durability; 2]> {
    let other = |error: ClientError| match error {
        // The usual remedy is that for a node of Caskade.
        ClientError::NoConnection { cause, .. } if !is_starting(&cause) => anyhow!(
            "cannot connect to {theirs}: {cause}; nothing was measured; check that a server runs there, or \
             correct --vs"
        ),
        error => error.into(),
    };
    let both: [Durability; 2] = [ask(ours).await?, ask(theirs).await.map_err(other)?];
    if !out.json {
        out.report(&comparison([(ours.to_string(), &both[0]), (theirs.to_string(), &both[1])]))?;
        out.flush()?;
    }
    Ok(both)
}

async fn ask(addr: &Addr) -> Result<Durability, ClientError> {
    let mut client: Client = Client::connect(addr).await?;
    let mut settings: BTreeMap<String, String> = BTreeMap::new();
    // Redis 6 takes only one name. Hosted servers and proxies refuse CONFIG, but can still be measured.
    for name in SETTINGS {
        let Ok(answer) = client.ask::<BTreeMap<String, String>>(cmd("CONFIG").arg("GET").arg(name)).await
        else {
            break;
        };
        settings.extend(answer);
    }
    let mut durability: Durability = of_settings(&settings);
    let copies: Option<String> = match settings.contains_key("sync") {
        true => copies_of_caskade(&mut client).await,
        false => replicas_of_redis(&mut client).await,
    };
    durability.text.extend(copies.map(|copies| format!("; {copies}")));
    Ok(durability)
}

fn of_settings(settings: &BTreeMap<String, String>) -> Durability {
    const BEFORE: &str = "syncs each write before the reply";
    const AFTER: &str = "replies before the sync";
    let (text, waits_for_disk): (String, Option<bool>) =
        match SETTINGS.map(|name| settings.get(name).map(String::as_str)) {
            [Some("always"), ..] => (format!("{BEFORE} (sync always)"), Some(true)),
            [Some(policy), ..] => (format!("{AFTER} (sync {policy})"), Some(false)),
            [_, Some("yes"), Some("always"), _] => (format!("{BEFORE} (appendfsync always)"), Some(true)),
            [_, Some("yes"), Some(policy), _] => (format!("{AFTER} (appendfsync {policy})"), Some(false)),
            [_, Some("no"), _, Some("")] => {
                ("stores nothing on disk (appendonly no, save \"\")".to_owned(), Some(false))
            }
            [_, Some("no"), _, Some(save)] => {
                (format!("stores only snapshots (appendonly no, save \"{save}\")"), Some(false))
            }
            _ => ("unknown: the server does not report its settings".to_owned(), None),
        };
    Durability { text, waits_for_disk }
}

async fn copies_of_caskade(client: &mut Client) -> Option<String> {
    Some(match members::status(client).await.ok()?.copies_now {
        1 => "1 copy of each key".to_owned(),
        copies => format!("{copies} copies of each key"),
    })
}

async fn replicas_of_redis(client: &mut Client) -> Option<String> {
    let answer: String = client.ask(cmd("INFO").arg("replication")).await.ok()?;
    Some(match Info::parse(&answer).number("connected_slaves")? {
        0 => "no replica".to_owned(),
        1 => "1 asynchronous replica".to_owned(),
        replicas => format!("{replicas} asynchronous replicas"),
    })
}

/// Formats a line for each server, and a warning if only one of them is known to wait for its disk.
fn comparison(servers: [(String, &Durability); 2]) -> String {
    let mut text: String = "durability".to_owned();
    for (address, durability) in &servers {
        text.push_str(&format!("\n  {address}  {}", durability.text));
    }
    let with = |waits: bool| servers.iter().find(|(_, it)| it.waits_for_disk == Some(waits));
    if let (Some((address, _)), Some(_)) = (with(true), with(false)) {
        text.push_str(&format!("\n  only {address} waits for the disk, so the ratios compare unlike work"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(settings: &str) -> Durability {
        let pairs = settings.split(',').filter_map(|pair| pair.split_once('='));
        of_settings(&pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn durability_follows_from_the_settings_that_are_in_force() {
        for (settings, text, waits_for_disk) in [
            ("sync=always,appendonly=yes,save=", "before the reply (sync always)", Some(true)),
            ("sync=interval:50,appendonly=yes", "before the sync (sync interval:50)", Some(false)),
            ("appendonly=yes,appendfsync=always", "before the reply (appendfsync always)", Some(true)),
            ("appendonly=yes,appendfsync=everysec", "before the sync (appendfsync everysec)", Some(false)),
            ("appendonly=no,appendfsync=always,save=", "stores nothing", Some(false)),
            ("appendonly=no,appendfsync=always,save=60 1", "only snapshots", Some(false)),
            ("appendonly=no", "unknown", None),
            ("", "unknown", None),
        ] {
            let found = of(settings);
            assert!(found.text.contains(text) && found.waits_for_disk == waits_for_disk, "{found:?}");
        }
    }

    #[test]
    fn ratios_are_called_unlike_only_if_that_is_known() {
        let compared = |a, b| comparison([("a".to_owned(), &of(a)), ("b".to_owned(), &of(b))]);
        assert!(compared("sync=always", "appendonly=no,save=").contains("only a waits"));
        assert!(compared("sync=never", "appendonly=yes,appendfsync=always").contains("only b waits"));
        for theirs in ["appendonly=yes,appendfsync=always", ""] {
            assert!(!compared("sync=always", theirs).contains("unlike"), "{theirs}");
        }
    }
}
