//! Finds, and on request deletes, the keys that the cluster has and the source has not.
//!
//! A database for which the source has no key is more likely another program's than one to empty: its keys
//! stay.

use caskade_engine::spaces::Database;

use super::account::{Counted, NAMED_MAX};
use super::cluster::Import;
use crate::client::Client;
use crate::client::scan::Walk;
use crate::compare::tolerance::EXPIRY_OFF_MS;
use crate::output::count;
use crate::write::{tombstone, write};

/// Keys of the cluster that one SCAN asks for.
const SCANNED: usize = 1000;

/// Treatment of the keys that only the cluster has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Treatment {
    /// The search ends with the first keys that the report names.
    Sample,
    Count,
    Delete,
}

/// The selected keys that only the cluster has.
#[derive(Debug, Default)]
pub(super) struct Surplus {
    /// Those that had the treatment.
    pub(super) keys: Counted,
    /// The databases whose keys were not deleted, because the source has none for them.
    pub(super) spared: Vec<Database>,
}

/// Searches the databases that the source stands for.
pub(super) async fn find(import: &mut Import, treatment: Treatment) -> anyhow::Result<Surplus> {
    let mut surplus = Surplus::default();
    if !import.account.takes_all {
        search(import, treatment, &mut surplus.keys).await?;
        return Ok(surplus);
    }
    let spare = Client::connect(&import.addr).await?.spare().await?;
    for number in (0..=Database::MAX).filter(|number| Some(*number) != spare) {
        if let Some(refusal) = import.select(number).await? {
            if refusal.starts_with("NOPERM") {
                import
                    .account
                    .note(format!("the cluster's databases from {number} on were not searched: {refusal}"));
            }
            break;
        }
        if treatment == Treatment::Delete && !import.account.filled.contains(&number) {
            let mut spared = Counted::default();
            search(import, Treatment::Sample, &mut spared).await?;
            surplus.spared.extend((spared.count > 0).then_some(number));
            continue;
        }
        let before = surplus.keys.count;
        search(import, treatment, &mut surplus.keys).await?;
        if number != 0 && surplus.keys.count > before {
            let keys = count(surplus.keys.count - before);
            import.account.note(format!("{keys} of the keys that the source lacks are of database {number}"));
        }
        if treatment == Treatment::Sample && surplus.keys.count > NAMED_MAX as u64 {
            break;
        }
    }
    Ok(surplus)
}

/// Searches the present database.
async fn search(import: &mut Import, treatment: Treatment, surplus: &mut Counted) -> anyhow::Result<()> {
    let mut client = Client::connect(&import.addr).await?;
    let mut walk = Walk::new(SCANNED, true);
    while let Some(mut keys) = walk.next(&mut client, &import.account.prefix).await? {
        let account = &mut import.account;
        // SCAN may return a key twice.
        keys.retain(|key| account.see(account.name(key)));
        if treatment == Treatment::Delete {
            let deleted = Vec::from_iter(keys.iter().map(|key| tombstone(&key.clone().into())));
            write(&mut import.router, &deleted, true).await?;
        } else {
            keys = lasting(import, keys).await?;
        }
        keys.iter().for_each(|key| surplus.add(key));
        if treatment == Treatment::Sample && surplus.count > NAMED_MAX as u64 {
            break;
        }
    }
    Ok(())
}

/// Returns the keys that outlast [`EXPIRY_OFF_MS`]: the others may just have expired in the source.
async fn lasting(import: &mut Import, keys: Vec<Vec<u8>>) -> anyhow::Result<Vec<Vec<u8>>> {
    let answers = import.router.ask_about(&Vec::from_iter(keys.iter().map(Vec::as_slice)), &["PTTL"]).await;
    let mut lasting = Vec::new();
    for (key, answer) in keys.into_iter().zip(answers) {
        let left_ms: i64 = redis::from_redis_value(answer?)?;
        if left_ms == -1 || left_ms > EXPIRY_OFF_MS as i64 {
            lasting.push(key);
        }
    }
    Ok(lasting)
}
