//! The keys that releases from 4eb06182 on write besides the others: a string in pages, a database with a
//! limit, and one that is kept together.

use anyhow::{Result, ensure};
use caskade_api::capacity::DatabaseLimit;
use caskade_api::databases::Databases;
use caskade_tests::Node;

use super::collections::{each, expect};
use crate::backup_types::state::{ask, client_in};

const LIMITED: u16 = 1;
const TOGETHER: u16 = 2;
const LIMIT_BYTES: u64 = 1 << 20;
/// The texts of the string in pages, by their offsets. The gap between them has no pages.
const PARTS: [(usize, &str); 3] = [(0, "first"), (4094, "across"), (40_000, "last")];

/// Writes the keys.
pub(super) async fn write(node: &Node) -> Result<()> {
    let mut client = node.client().await?;
    // The last part comes first, because only a change of a large string divides it into pages.
    for (offset, text) in PARTS.iter().rev() {
        ask::<()>(&mut client, &format!("SETRANGE paged {offset} {text}")).await?;
    }
    ask::<()>(&mut client, &format!("CASK.DATABASES LIMIT {LIMITED} {LIMIT_BYTES} allkeys-lru")).await?;
    ask::<()>(&mut client, &format!("CASK.DATABASES TOGETHER {TOGETHER}")).await?;
    for database in [LIMITED, TOGETHER] {
        let mut client = client_in(&node.addr(), database).await?;
        ask::<()>(&mut client, &format!("MSET {}", each(3, &format!("k# {database}")))).await?;
        ask::<()>(&mut client, &format!("RPUSH list {}", each(60, "@"))).await?;
    }
    Ok(())
}

/// Checks the keys through this node.
pub(super) async fn check_keys(node: &Node) -> Result<()> {
    let mut paged = Vec::new();
    for (offset, text) in PARTS {
        paged.resize(offset, 0);
        paged.extend(text.as_bytes());
    }
    ensure!(ask::<Vec<u8>>(&mut node.client().await?, "GET paged").await? == paged, "the string differs");
    for database in [LIMITED, TOGETHER] {
        let mut client = client_in(&node.addr(), database).await?;
        expect(&mut client, "MGET k1 k2 k3", &each(3, &database.to_string())).await?;
        expect(&mut client, "LRANGE list 0 -1", &each(60, "@")).await?;
        expect(&mut client, "DBSIZE", "4").await?;
    }
    Ok(())
}

/// Checks the limit, which a backup has among its settings.
pub(super) async fn check_limit(node: &Node) -> Result<()> {
    let limits = ask::<String>(&mut node.client().await?, "CASK.DATABASES LIMITS").await?;
    let limits: Vec<DatabaseLimit> = serde_json::from_str(&limits)?;
    let limits = Vec::from_iter(limits.iter().map(|it| (it.database, it.limit_bytes, it.policy.to_string())));
    ensure!(limits == [(LIMITED, LIMIT_BYTES, "allkeys-lru".to_owned())], "{limits:?}");
    Ok(())
}

/// Checks which database is kept together.
pub(super) async fn check_placement(node: &Node) -> Result<()> {
    let databases = ask::<String>(&mut node.client().await?, "CASK.DATABASES").await?;
    let databases: Databases = serde_json::from_str(&databases)?;
    ensure!(databases.is_together(TOGETHER) && !databases.is_together(LIMITED), "{databases:?}");
    Ok(())
}
