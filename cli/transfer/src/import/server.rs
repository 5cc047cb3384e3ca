//! Reads a running Redis server, or all primaries of a Redis cluster.
//!
//! SCAN returns each key that exists throughout; one that changes meanwhile is imported with its old or its
//! new value. Stop the writers, and repeat the command with `--replace --delete`, for a last pass. A server
//! of a cluster that fails, and slots that move meanwhile, are gaps of the account.

use anyhow::{Context as _, ensure};
use caskade_kv::collection::Kind;
use redis::{Cmd, FromRedisValue, Pipeline, Value, cmd};

use super::account::{Account, NAMED_MAX, PRODUCERS, Why, record, shown};
use super::build::{Built, Decoded};
use super::cluster::{Import, STEP_BYTES};
use super::libraries;
use super::live::{Failure, Live};
use super::shards::{Shards, of_source};
use crate::client::info::Info;
use crate::client::scan::{Walk, scan};
use crate::client::{Addr, Client, ClientError, words};

/// Number of keys that are read and written together.
const SCANNED: usize = 1000;
/// Databases that are tried one by one, for a user who may not run INFO.
// docs/limits.md#import: Databases that are tried if the source's user may not run INFO | exit code 1
const DATABASES_MAX: u64 = 1024;
/// Bytes of a collection in the source's memory up to which it is read by DUMP, which blocks the source.
const DUMPED_BYTES_MAX: u64 = 256 << 20;
/// Bytes that a collection counts if the source does not tell them.
const UNKNOWN_BYTES: u64 = 64 << 10;

/// The key of a collection, and its type.
type Typed = (Vec<u8>, Kind);

/// Returns the server or the sentinels of a URL, and limits the import to the database that its path names.
pub(super) async fn of_url(url: &str, account: &mut Account) -> anyhow::Result<Addr> {
    let (addr, database) = Addr::of_url_or_sentinels(url, "source").await?;
    if let Some(database) = database {
        let agrees = !account.has_chosen || database == account.database;
        ensure!(agrees, "the URL and --database name different databases; nothing was written");
        (account.database, account.takes_all) = (database, false);
    }
    Ok(addr)
}

/// Imports the keys of a running server and, if it is a cluster, of its other primaries.
pub(super) async fn read(import: &mut Import, source: &Addr) -> anyhow::Result<()> {
    let first = &source.primary().await.map_err(|error| import.ended(&of_source(error)))?;
    let prefix = import.account.prefix.clone();
    let shards = Shards::of(first, &prefix).await.map_err(|error| import.ended(&error))?;
    if shards.unserved() > 0 {
        import.account.gap(format!("{} slots that no server of the source has", shards.unserved()));
    }
    let servers = shards.servers();
    for addr in &servers {
        match read_server(import, addr).await {
            Ok(()) => {}
            Err(Failure::Cluster(error)) => return Err(error),
            Err(Failure::Source(error)) if servers.len() == 1 => return Err(import.ended(&of_source(error))),
            Err(Failure::Source(error)) => import.account.gap(format!("a shard: {}", of_source(error))),
        }
    }
    // A key that moves to a server which was read already is in no SCAN.
    if servers.len() > 1 && Shards::of(first, &prefix).await.ok().as_ref() != Some(&shards) {
        import
            .account
            .gap("slots of the source that may have moved meanwhile; repeat the command".to_owned());
    }
    if source.has_sentinels() && source.primary().await.ok().as_ref() != Some(first) {
        import
            .account
            .gap(format!("the newest writes: the sentinels no longer name {first}; repeat the command"));
    }
    Ok(())
}

/// Returns the number of a server's writes since its last dump; `None` if it does not show it.
async fn writes(client: &mut Client) -> Option<u64> {
    client.info().await.ok()?.number("rdb_changes_since_last_save")
}

async fn read_server(import: &mut Import, addr: &Addr) -> Result<(), Failure> {
    let (mut client, first) = (Client::connect(addr).await?, import.account.database);
    let before = writes(&mut client).await;
    if first != 0 {
        client.ask::<()>(cmd("SELECT").arg(first)).await?;
    }
    import.enter(first).await?;
    read_database(import, &mut client, first).await?;
    for (database, keys) in other_databases(&mut import.account, &mut client).await? {
        let is_selected = match client.ask::<()>(cmd("SELECT").arg(database)).await {
            Err(ClientError::Refused { .. }) => false,
            selected => selected.map(|()| true)?,
        };
        if is_selected && import.enter(database).await? {
            read_database(import, &mut client, database).await?;
            continue;
        }
        // The names only illustrate the number, so a user without SELECT gets the number alone.
        let mut named = Vec::<Vec<u8>>::new();
        if is_selected {
            (_, named) = client.ask::<(String, _)>(&scan("0", b"", NAMED_MAX)).await?;
        }
        let counted = import.account.kind(Why::ServerDatabase, &format!("any in database {database}"));
        named.iter().for_each(|key| counted.add(key));
        counted.count += keys.saturating_sub(named.len() as u64);
    }
    // A dump alone sets the number to 0.
    if before.zip(writes(&mut client).await).is_some_and(|(before, after)| after != before && after > 0) {
        let remedy = "for an exact copy use --follow, or stop its writers and repeat with --replace --delete";
        import
            .account
            .note(format!("the source took writes meanwhile, which the cluster may lack; {remedy}"));
    }
    Ok(())
}

/// Imports the database that a connection has selected.
async fn read_database(import: &mut Import, client: &mut Client, database: u64) -> Result<(), Failure> {
    let number = database.try_into().context("the source has a database whose number is too high")?;
    let mut live = Live::new(&client.addr().in_database(number));
    let mut walk = Walk::new(SCANNED, false);
    while let Some(mut keys) = walk.next(client, &import.account.prefix).await? {
        keys.retain(|key| import.account.wants(key));
        let (groups, collections) = by_type(import, client, keys).await?;
        for strings in groups {
            copy(import, client, strings).await?;
        }
        for (keys, is_dumped) in by_size(client, collections).await? {
            copy_collections(import, (client, &mut live), keys, is_dumped).await?;
        }
    }
    // SCAN has returned no key without the prefix. A user without DBSIZE is likely to have some.
    if !(import.account.prefix.is_empty() || import.account.has_keys) {
        import.account.has_keys = client.ask::<u64>(&cmd("DBSIZE")).await.unwrap_or(1) > 0;
    }
    Ok(())
}

/// Asks two questions about each key. A rejection is the error of that answer.
async fn ask_each<A: FromRedisValue, B: FromRedisValue>(
    client: &mut Client,
    keys: &[Vec<u8>],
    [first, second]: [&str; 2],
) -> Result<Vec<(Result<A, String>, Result<B, String>)>, ClientError> {
    fn read<T: FromRedisValue>(answer: Value) -> Result<T, String> {
        let answer = answer.extract_error().map_err(|error| words(&error))?;
        redis::from_redis_value(answer).map_err(|_| "something that Redis does not".to_owned())
    }
    // The library rejects an empty pipeline.
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let mut questions = Pipeline::new();
    for key in keys {
        for question in [first, second] {
            questions
                .add_command(Cmd::new().arg(question.split(' ').collect::<Vec<_>>()).arg(key).to_owned());
        }
    }
    let mut answers = client.ask_all(&questions).await?.into_iter();
    Ok(std::iter::from_fn(|| Some((read(answers.next()?), read(answers.next()?)))).collect())
}

/// Counts a key that the source does not return, under the code of the error.
fn unreadable(account: &mut Account, key: &[u8], answer: &str) {
    let is_redirection = answer.starts_with("MOVED") || answer.starts_with("ASK");
    let answer = if is_redirection { "with a redirection" } else { answer };
    account.skip(Why::Key, &format!("the source answered {answer}"), key);
}

/// Returns the keys that the cluster can hold: strings in groups of a bounded size, and collections. Counts
/// the other keys.
async fn by_type(
    import: &mut Import,
    client: &mut Client,
    keys: Vec<Vec<u8>>,
) -> Result<(Vec<Vec<Vec<u8>>>, Vec<Typed>), ClientError> {
    let answers = ask_each::<String, usize>(client, &keys, ["TYPE", "STRLEN"]).await?;
    let (mut groups, mut group, mut bytes, mut collections) = (Vec::new(), Vec::new(), 0, Vec::new());
    for (key, (kind, len)) in keys.into_iter().zip(answers) {
        // A user may lack the right to STRLEN: the length is then checked with the value.
        let len = len.unwrap_or(0);
        match kind.as_deref() {
            Err(answer) => unreadable(&mut import.account, &key, answer),
            // It was removed meanwhile.
            Ok("none") => {}
            Ok("string") if !import.fits(&key, len) => {}
            Ok("string") => {
                bytes += len as u64;
                group.push(key);
                if bytes >= STEP_BYTES {
                    groups.push(std::mem::take(&mut group));
                    bytes = 0;
                }
            }
            Ok(name) => match Kind::ALL.into_iter().find(|kind| kind.name() == name) {
                Some(kind) if import.fits(&key, 0) => collections.push((key, kind)),
                Some(_) => {}
                None => import.account.skip(Why::Type, name, &key),
            },
        }
    }
    groups.push(group);
    Ok((groups, collections))
}

/// Returns collections in groups of a bounded size, and for each group whether DUMP may read it.
async fn by_size(
    client: &mut Client,
    collections: Vec<Typed>,
) -> Result<Vec<(Vec<Typed>, bool)>, ClientError> {
    let keys: Vec<Vec<u8>> = collections.iter().map(|(key, _)| key.clone()).collect();
    let answers = ask_each::<bool, u64>(client, &keys, ["EXISTS", "MEMORY USAGE"]).await?;
    let (mut groups, mut group_bytes) = (Vec::<(Vec<Typed>, bool)>::new(), 0_u64);
    for (collection, (_, bytes)) in
        collections.into_iter().zip(answers).filter(|(_, (exists, _))| *exists != Ok(false))
    {
        let bytes = bytes.unwrap_or(UNKNOWN_BYTES);
        group_bytes = group_bytes.saturating_add(bytes);
        match groups.last_mut() {
            Some((group, _)) if group_bytes <= STEP_BYTES => group.push(collection),
            _ => {
                groups.push((vec![collection], bytes <= DUMPED_BYTES_MAX));
                group_bytes = bytes;
            }
        }
    }
    Ok(groups)
}

/// Returns the expiry of a key by its time to live at a time of the cluster; 0: none.
fn expiry_ms(import: &Import, left_ms: i64, now_ms: &anyhow::Result<u64>) -> anyhow::Result<u64> {
    if left_ms < 0 {
        return Ok(0);
    }
    let now_ms = now_ms.as_ref().map_err(|error| import.ended(error))?;
    Ok(left_ms.max(1).saturating_add_unsigned(*now_ms).unsigned_abs())
}

/// Reads collections, and passes them to the import.
async fn copy_collections(
    import: &mut Import,
    (client, live): (&mut Client, &mut Live),
    collections: Vec<Typed>,
    is_dumped: bool,
) -> Result<(), Failure> {
    let (now_ms, keys) =
        (import.clock.now_ms(), collections.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>());
    let questions = ["PTTL", if is_dumped { "DUMP" } else { "TYPE" }];
    let (answers, mut records) =
        (ask_each::<i64, Option<Vec<u8>>>(client, &keys, questions).await?, Vec::new());
    for ((key, kind), answers) in collections.into_iter().zip(answers) {
        let (left_ms, payload) = match answers {
            (Err(answer), _) => {
                unreadable(&mut import.account, &key, &answer);
                continue;
            }
            // It was removed meanwhile.
            (Ok(-2), _) | (_, Ok(None)) => continue,
            (Ok(left_ms), payload) => (left_ms, payload.ok().flatten().filter(|_| is_dumped)),
        };
        let read = live
            .read((&key, kind), payload.as_deref(), &import.spill, &|| import.clock.now_or_own_ms())
            .await;
        let Decoded { kind, built, had_producers } = match read {
            Err(Failure::Source(ClientError::Refused { answer, .. })) => {
                unreadable(&mut import.account, &key, &answer);
                continue;
            }
            read => read?,
        };
        if had_producers {
            import.account.skip(Why::NoKey, PRODUCERS, &key);
        }
        match built {
            Built::Head(head) => {
                records.push(record(key, head.into(), expiry_ms(import, left_ms, &now_ms)?, kind.flags()))
            }
            Built::Empty => {}
            Built::Unfit(kind @ (super::live::FOREIGN | caskade_api::rdb::EXPIRING_SET)) => {
                import.account.skip(Why::Type, kind, &key);
            }
            Built::Unfit(reason) => import.account.skip(Why::Key, reason, &key),
        }
    }
    import.add(records).await?;
    import.spill.clear();
    Ok(())
}

/// Reads strings, and passes them to the import.
async fn copy(import: &mut Import, client: &mut Client, keys: Vec<Vec<u8>>) -> Result<(), Failure> {
    // Read before the times to live, so that a slow answer lengthens none of them.
    let now_ms = import.clock.now_ms();
    let answers = ask_each::<i64, Option<Vec<u8>>>(client, &keys, ["PTTL", "GET"]).await?;
    let mut records = Vec::with_capacity(keys.len());
    for (key, answers) in keys.into_iter().zip(answers) {
        match answers {
            (Err(answer), _) | (_, Err(answer)) => unreadable(&mut import.account, &key, &answer),
            // It was removed meanwhile.
            (Ok(-2), _) | (_, Ok(None)) => {}
            (Ok(left_ms), Ok(Some(value))) => {
                records.push(record(key, value, expiry_ms(import, left_ms, &now_ms)?, 0))
            }
        }
    }
    import.add(records).await.map_err(Failure::Cluster)
}

/// Returns the number of keys in each further database that has some, and reads what a server has besides
/// keys. Changes the selected database.
async fn other_databases(account: &mut Account, client: &mut Client) -> Result<Vec<(u64, u64)>, ClientError> {
    let info = match client.ask::<String>(&cmd("INFO")).await {
        Err(ClientError::Refused { .. }) => String::new(),
        info => info?,
    };
    let fields = Info::parse(&info);
    if fields.text("master_link_status") == "down" {
        account.gap(format!("the newest writes: {} is a replica that has lost its primary", client.addr()));
    }
    libraries::read(client, fields.number("number_of_libraries"), account).await;
    let mut sizes: Vec<(u64, u64)> = match info.contains("# Keyspace") {
        true => fields.sizes().into_iter().map(|(database, size)| (database, size.keys)).collect(),
        false => sizes_by_trial(account, client).await?,
    };
    sizes.retain(|(database, keys)| *database != account.database && *keys > 0);
    sizes.sort_unstable();
    Ok(sizes)
}

/// Returns the number of keys in each database, by SELECT and DBSIZE.
async fn sizes_by_trial(account: &mut Account, client: &mut Client) -> Result<Vec<(u64, u64)>, ClientError> {
    let mut sizes = Vec::new();
    let mut reason = "it has too many".to_owned();
    let imported = account.database;
    for database in (0..DATABASES_MAX).filter(|database| *database != imported) {
        let selected = client.ask::<()>(cmd("SELECT").arg(database)).await;
        let size = if selected.is_ok() { client.ask(&cmd("DBSIZE")).await } else { selected.map(|()| 0) };
        match size {
            Ok(size) => sizes.push((database, size)),
            Err(ClientError::Refused { answer, .. }) if answer.starts_with("NOPERM") => {
                reason = shown(answer.as_bytes());
                break;
            }
            // The server has no further database.
            Err(ClientError::Refused { .. }) => return Ok(sizes),
            Err(error) => return Err(error),
        }
    }
    // A server of Redis's cluster has database 0 only.
    let hello: Vec<Value> = client.ask(cmd("HELLO").arg(2)).await.unwrap_or_default();
    let has = |word: &str| hello.contains(&Value::BulkString(word.into()));
    if !(account.has_chosen || has("cluster") && has("redis")) {
        account.gap(format!(
            "the other databases of {}, which may have keys: {reason}; allow the user of the source INFO, or \
             pass --database {imported}",
            client.addr()
        ));
    }
    Ok(sizes)
}
