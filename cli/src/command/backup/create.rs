//! Makes a backup of a cluster in a directory, while clients read and write.

use std::io::{self, Write as _};

use anyhow::bail;
use caskade_api::Status;
use caskade_tui::units;
use redis::cmd;
use serde_json::{Map, Value, json};
use tokio::task::block_in_place;

use super::folder::{Description, Folder};
use crate::args::CreateArgs;
use crate::client::{Addr, Client, ClientError};
use crate::clock::now_ms;
use crate::command::call::json_of;
use crate::exit::Exit;
use crate::mirror::{self, Copied};
use crate::output::{Output, count};

/// The parts of a cluster's setup that a backup describes, and the commands that return them.
const SETUP: [(&str, &[&str]); 4] = [
    ("settings", &["CONFIG", "GET", "*"]),
    ("users", &["ACL", "LIST"]),
    ("functions", &["FUNCTION", "LIST", "WITHCODE"]),
    ("ring", &["CLUSTER", "NODES"]),
];

pub(super) async fn run(addr: &Addr, args: &CreateArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let folder = Folder::create(&args.directory)?;
    let mut client = Client::connect(addr).await?;
    let status = client.question(&cmd("CASK.STATUS")).await?;
    let status: Status = client.read(&status)?;
    if let Some((number, last)) = folder.list()?.pop()
        && last.cluster_id != status.cluster_id
    {
        bail!(
            "backup {number} in {} is of another cluster ({}, this one is {}); nothing was copied; use a \
             directory for each cluster",
            args.directory.display(),
            last.cluster_id,
            status.cluster_id
        );
    }
    let setup = read_setup(&mut client).await?;
    let records = block_in_place(|| folder.open_records())?;
    let began_ms = now_ms();
    let updated = mirror::update(addr, "backup", &records, args.rate.bytes_per_s).await?;
    let description = Description { setup, ..Description::of(&records, status, began_ms, now_ms()) };
    let number = block_in_place(|| folder.add(&records, &description))?;
    let removed = args.keep.map_or(Ok(Vec::new()), |keep| folder.purge(keep as usize))?;
    if let Err(error) = record(addr, description.ended_ms).await {
        // The backup is complete: only alerts about old backups do not know of it.
        let _ =
            writeln!(io::stderr(), "caskctl: cannot record the time of this backup in the cluster: {error}");
    }
    print(number, &description, updated.copied, &removed, out)
}

fn print(
    number: u32,
    description: &Description,
    sums: Copied,
    removed: &[u32],
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let took_ms = description.ended_ms.saturating_sub(description.began_ms);
    let mut text = format!(
        "backup {number}: {} keys, {}; {} new records, {} copied in {:.1} s",
        count(description.keys),
        units::bytes(description.bytes as f64),
        count(sums.records),
        units::bytes(sums.bytes as f64),
        took_ms as f64 / 1000.0
    );
    if sums.again > 0 {
        text.push_str(&format!(
            "\n{} partitions were copied as a whole, because the nodes no longer knew all their changes; a \
             tombstone_keep_s above the time between two backups avoids most of that",
            count(sums.again)
        ));
    }
    let json = json!({
        "number": number,
        "keys": description.keys,
        "bytes": description.bytes,
        "copied_records": sums.records,
        "copied_bytes": sums.bytes,
        "ms": took_ms,
        "partitions_copied_again": sums.again,
        "removed": removed,
    });
    out.either(&text, &json)?;
    out.flush()?;
    Ok(Exit::Done)
}

/// Returns the answers to [`SETUP`]. A part that the node refuses to this user has the error in its place.
async fn read_setup(client: &mut Client) -> Result<Map<String, Value>, ClientError> {
    let mut setup = Map::new();
    for (name, words) in SETUP {
        let answer = match client.ask(redis::Cmd::new().arg(words)).await {
            Err(error @ ClientError::Refused { .. }) => json!({ "error": error.to_string() }),
            answer => json_of(&answer?),
        };
        setup.insert(name.to_owned(), answer);
    }
    Ok(setup)
}

/// Records the end of a backup in the cluster.
async fn record(addr: &Addr, ended_ms: u64) -> Result<(), ClientError> {
    Client::connect(addr).await?.ask(cmd("CASK.BACKUP").arg(ended_ms)).await
}
