//! Prints the backups of a place, and the result of a purge.

use caskade_client::units;
use serde_json::{Value, json};

use super::description::Description;
use crate::exit::Exit;
use crate::output::{Output, count, table};

/// Prints the backups, which are ordered by time, and then those whose description is `damaged`, with the
/// reason.
pub(super) fn print(
    backups: &[(u32, Description)],
    damaged: &[(u32, String)],
    out: &mut Output,
) -> anyhow::Result<Exit> {
    if out.json {
        let whole = backups.iter().map(|(number, backup)| {
            json!({
                "number": number,
                "id": backup.identity(),
                "began_ms": backup.began_ms,
                "ended_ms": backup.ended_ms,
                "time_ms": backup.time_ms(),
                "moment_ms": backup.moment_ms,
                "cluster_id": backup.cluster_id,
                "keys": backup.shown_keys(),
                "bytes": backup.bytes,
            })
        });
        let damaged = damaged.iter().map(|(number, reason)| json!({ "number": number, "damaged": reason }));
        out.line(&Value::from_iter(whole.chain(damaged)).to_string())?;
    } else {
        let rows = backups.iter().map(|(number, backup)| {
            vec![
                number.to_string(),
                units::date_and_time(backup.time_ms()),
                count(backup.shown_keys()),
                units::bytes(backup.bytes as f64),
                backup.members.len().to_string(),
                if backup.moment_ms.is_some() { "yes" } else { "no" }.to_owned(),
            ]
        });
        out.line(&table(&[">NUMBER", "TIME (UTC)", ">KEYS", ">BYTES", ">NODES", "ONE MOMENT"], rows))?;
        for (number, reason) in damaged {
            out.line(&format!("backup {number} has a damaged description: {reason}"))?;
        }
    }
    out.flush()?;
    Ok(Exit::Done)
}

/// Prints the numbers of the backups that a purge has removed.
pub(super) fn print_removed(removed: &[u32], out: &mut Output) -> anyhow::Result<Exit> {
    out.either(&removed_text(removed), &json!({ "removed": removed }))?;
    out.flush()?;
    Ok(Exit::Done)
}

/// Returns the count and the numbers of removed backups, in words.
pub(super) fn removed_text(removed: &[u32]) -> String {
    let numbers: Vec<String> = removed.iter().map(u32::to_string).collect();
    let named = if numbers.is_empty() { String::new() } else { format!(" ({})", numbers.join(", ")) };
    format!("{} backups removed{named}", removed.len())
}
