//! Keys move from a `redis-server` to a cluster and back: by `caskctl import` and `export`, by DUMP and
//! RESTORE.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use caskade_tests::conformance::reference::Reference;
use caskade_tests::memcached::{Line, Memcached};
use caskade_tests::tools::Tool;
use caskade_tests::{Builder, Client, Finished, binary, run_for, with_cluster};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::{Pipeline, cmd};

const LIMIT: Duration = Duration::from_secs(240);
static KEYS: LazyLock<usize> = LazyLock::new(|| caskade_tests::size("CASKADE_MIGRATE_KEYS", 20_000));
const BATCH: usize = 1000;
/// Debian installs it outside of `PATH`.
pub(crate) const MEMCACHED_TOOL: &str = "/usr/share/memcached/scripts/memcached-tool";
/// Largest difference of an expiry after a transfer by the remaining time to live, in milliseconds.
const EXPIRY_OFF_MS: i64 = 5_000;

/// Value of each key, and its expiry in seconds since 1970.
type Keys = BTreeMap<Vec<u8>, (Vec<u8>, Option<u64>)>;

/// Returns random keys with values of every encoding that Redis has: integers, short and long text, binary.
fn draw(rng: &mut StdRng) -> Keys {
    let bytes = |rng: &mut StdRng, len: usize| (0..len).map(|_| rng.random()).collect::<Vec<u8>>();
    let (mut keys, now_s) = (Keys::new(), UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
    while keys.len() < *KEYS {
        let len = rng.random_range(1..40);
        let value = match rng.random_range(0..5) {
            0 => rng.random_range(-70_000..70_000_i64).to_string().into_bytes(),
            1 => rng.random::<i64>().to_string().into_bytes(),
            2 => vec![rng.random(); rng.random_range(0..3000)],
            3 => format!("00{}", rng.random::<u8>()).into_bytes(),
            _ => bytes(rng, len),
        };
        let expiry_s = rng.random_ratio(1, 4).then(|| now_s + rng.random_range(1000..9_000_000));
        keys.insert(bytes(rng, len), (value, expiry_s));
    }
    keys
}

async fn write(client: &mut Client, keys: &Keys) -> Result<()> {
    for batch in keys.iter().collect::<Vec<_>>().chunks(BATCH) {
        let mut pipeline = Pipeline::new();
        for (key, (value, expiry_s)) in batch {
            let command = pipeline.cmd("SET").arg(key).arg(value);
            if let Some(expiry_s) = expiry_s {
                command.arg("EXAT").arg(expiry_s);
            }
            pipeline.ignore();
        }
        client.pipeline::<()>(&pipeline).await?;
    }
    Ok(())
}

/// Checks that a server has exactly these keys, with their values and expiries.
async fn check(addr: &str, keys: &Keys) -> Result<()> {
    let mut client = Client::connect(addr).await?;
    let found: usize = client.ask(&cmd("DBSIZE")).await?;
    ensure!(found == keys.len(), "{found} keys instead of {}", keys.len());
    for batch in keys.iter().collect::<Vec<_>>().chunks(BATCH) {
        let mut pipeline = Pipeline::new();
        for (key, _) in batch {
            pipeline.cmd("GET").arg(key).cmd("PEXPIRETIME").arg(key);
        }
        let answers: Vec<redis::Value> = client.pipeline(&pipeline).await?;
        for ((key, (value, expiry_s)), answers) in batch.iter().zip(answers.chunks(2)) {
            let [found, found_ms] = answers else { anyhow::bail!("{} answers", answers.len()) };
            let found: Option<Vec<u8>> = redis::from_redis_value(found.clone())?;
            ensure!(found.as_ref() == Some(value), "{}: {found:?} for {value:?}", key.escape_ascii());
            let found_ms: i64 = redis::from_redis_value(found_ms.clone())?;
            let fits = match expiry_s {
                None => found_ms == -1,
                Some(expiry_s) => (found_ms - *expiry_s as i64 * 1000).abs() <= EXPIRY_OFF_MS,
            };
            ensure!(fits, "{}: expires at {found_ms} ms instead of {expiry_s:?} s", key.escape_ascii());
        }
    }
    Ok(())
}

async fn caskctl(addr: &str, args: &[&str]) -> Result<Finished> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", addr]).args(args);
    run_for(command, LIMIT).await
}

#[test]
fn keys_move_from_redis_into_a_cluster_and_back_in_every_form() {
    if !Reference::available().unwrap() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let keys = draw(&mut StdRng::seed_from_u64(1));
        let redis = Reference::start().await?;
        let mut client = Client::connect(redis.addr()).await?;
        write(&mut client, &keys).await?;
        let addr = cluster.node(0)?.addr();
        let source = format!("redis://{}", redis.addr());
        caskctl(&addr, &["import", &source]).await?.success()?;
        let again = caskctl(&addr, &["import", &source]).await?.success()?;
        ensure!(again.starts_with("0 keys imported"), "{again}");
        check(&addr, &keys).await?;

        let (lines, rdb, resp) = (file("keys.jsonl"), file("dump.rdb"), file("keys.resp"));
        caskctl(&addr, &["export", "--output", &lines]).await?.success()?;
        caskctl(&addr, &["export", "--format", "rdb", "--output", &rdb]).await?.success()?;
        caskctl(&addr, &["export", "--format", "resp", "--output", &resp]).await?.success()?;
        let mut loaded = Reference::start_from(rdb.as_ref()).await?;
        check(loaded.addr(), &keys).await?;
        loaded = Reference::start().await?;
        let (_, port) = loaded.addr().split_once(':').context("a port")?;
        let shell = Tool::shell("sh", &["redis-cli"])?;
        let mut pipe = shell.command();
        pipe.args(["-c", "redis-cli -p $0 --pipe < $1", port, &resp]);
        run_for(pipe, LIMIT).await?.success()?;
        check(loaded.addr(), &keys).await?;

        Client::connect(&addr).await?.ask::<()>(&cmd("FLUSHALL")).await?;
        caskctl(&addr, &["import", &lines]).await?.success()?;
        check(&addr, &keys).await
    });
}

#[test]
fn strings_are_imported_from_a_file_that_redis_wrote() {
    if !Reference::available().unwrap() {
        return;
    }
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let keys = draw(&mut StdRng::seed_from_u64(3));
        let redis = Reference::start_alone().await?;
        let mut client = Client::connect(redis.addr()).await?;
        write(&mut client, &keys).await?;
        let addr = cluster.node(0)?.addr();
        caskctl(&addr, &["import", redis.save()?.to_str().context("a path")?]).await?.success()?;
        check(&addr, &keys).await
    });
}

/// Stores the values and expiries in a memcached server, under the keys `k%0` and so on, with random flags.
fn store_in_memcached(addr: &str, keys: &Keys, rng: &mut StdRng) -> Result<()> {
    let command = |(number, (value, expiry_s)): (usize, &(Vec<u8>, Option<u64>))| {
        let (flags, expiry_s) = (rng.random::<u32>(), expiry_s.unwrap_or(0));
        [format!("set k%{number} {flags} {expiry_s} {}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat()
    };
    let (commands, mut line) =
        (keys.values().enumerate().map(command).collect::<Vec<_>>(), Line::connect(addr)?);
    for batch in commands.chunks(BATCH) {
        ensure!(line.ask(batch)?.iter().all(|answer| answer == b"STORED\r\n"), "memcached refused a key");
    }
    Ok(())
}

/// Checks that two memcached ports have all these keys, with equal values, flags and expiries.
fn compare_memcached(one: &str, other: &str) -> Result<()> {
    let (mut one, mut other) = (Line::connect(one)?, Line::connect(other)?);
    let time_to_live_ms = |answer: &[u8]| -> Result<i64> {
        let seconds = str::from_utf8(answer)?.trim().strip_prefix("HD t").context("a key is missing")?;
        Ok(seconds.parse::<i64>()? * 1000)
    };
    for batch in (0..*KEYS).collect::<Vec<_>>().chunks(BATCH) {
        let get =
            |flags| batch.iter().map(|key| format!("mg k%{key} {flags}\r\n").into()).collect::<Vec<_>>();
        for (a, b) in one.ask(&get("v f"))?.iter().zip(other.ask(&get("v f"))?) {
            ensure!(*a == b, "{} and {}", a.escape_ascii(), b.escape_ascii());
        }
        for (a, b) in one.ask(&get("t"))?.iter().zip(other.ask(&get("t"))?) {
            let (a, b) = (time_to_live_ms(a)?, time_to_live_ms(&b)?);
            ensure!((a - b).abs() <= EXPIRY_OFF_MS, "{a} ms and {b} ms to live");
        }
    }
    Ok(())
}

/// Copies all keys from one memcached port to another by memcached's own tool, as
/// docs/migrate.md#from-memcached does.
async fn copy_memcached(from: &str, into: &str) -> Result<()> {
    let script = format!(
        "exec 3<>/dev/tcp/{}; (memcached-tool {from} dump; echo quit) >&3 & grep --count ^STORED <&3",
        into.replace(':', "/")
    );
    let shell = Tool::shell("bash", &[MEMCACHED_TOOL, "grep"])?;
    let mut command = shell.command();
    command.args(["-c", &script]);
    let stored = run_for(command, LIMIT).await?.success()?;
    ensure!(stored.trim() == KEYS.to_string(), "{stored} keys were stored");
    Ok(())
}

#[test]
fn keys_move_from_memcached_and_back_with_flags_and_expiry() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let (Some(former), Some(next)) = (Memcached::start()?, Memcached::start()?) else { return Ok(()) };
        let mut rng = StdRng::seed_from_u64(3);
        Line::connect(former.addr())?.ask(&[b"lru_crawler enable\r\n".to_vec()])?;
        store_in_memcached(former.addr(), &draw(&mut rng), &mut rng)?;
        let node = cluster.node(0)?;
        let (addr, port) = (node.addr(), node.memcached_addr());
        // The second import reads the node's own memcached port: every key exists, so it writes none.
        for (source, written) in [(former.addr(), *KEYS), (&port, 0)] {
            let source = format!("memcached://{source}");
            let done = caskctl(&addr, &["--json", "import", &source]).await?.success()?;
            let done: serde_json::Value = serde_json::from_str(&done)?;
            ensure!(done["written"] == written && done["left_out"] == *KEYS - written, "{done}");
        }
        compare_memcached(former.addr(), &port)?;
        copy_memcached(&port, next.addr()).await?;
        compare_memcached(former.addr(), next.addr())
    });
}

#[test]
fn store_of_a_node_that_is_gone_is_exported_without_its_damaged_records() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let mut client = Client::connect(&addr).await?;
        for key in 0..100 {
            client.set(&format!("k{key}"), "hello").await?;
        }
        cluster.node_mut(0)?.kill9()?;
        let data = cluster.node(0)?.data_dir();
        let store = data.to_str().context("a path")?;
        let lines = caskctl(&addr, &["export", "--store", store]).await?.success()?;
        let is_whole =
            |line: &str| line.starts_with("{\"key\":\"k") && line.ends_with("\"value\":\"hello\"}");
        ensure!(lines.lines().filter(|line| is_whole(line)).count() == 100, "{lines}");
        for entry in std::fs::read_dir(data.join("store"))? {
            let path = entry?.path();
            let mut bytes = std::fs::read(&path)?;
            let value = bytes.windows(5).position(|bytes| bytes == b"hello");
            if let Some(byte) = value.and_then(|at| bytes.get_mut(at)) {
                *byte ^= 1;
                std::fs::write(path, bytes)?;
            }
        }
        let left = caskctl(&addr, &["export", "--store", store]).await?;
        ensure!(left.code == Some(1) && left.stderr.contains("the store is damaged"), "{left:?}");
        ensure!(left.stdout.lines().filter(|line| is_whole(line)).count() == 99, "{left:?}");
        Ok(())
    });
}

#[test]
fn dumps_are_exchanged_with_redis() {
    if !Reference::available().unwrap() {
        return;
    }
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let keys = draw(&mut StdRng::seed_from_u64(2));
        let redis = Reference::start().await?;
        let mut here = Client::connect(&cluster.node(0)?.addr()).await?;
        let mut there = Client::connect(redis.addr()).await?;
        write(&mut there, &keys).await?;
        for is_back in [false, true] {
            let (from, into) = if is_back { (&mut here, &mut there) } else { (&mut there, &mut here) };
            for batch in keys.keys().collect::<Vec<_>>().chunks(BATCH) {
                let mut dumps = Pipeline::new();
                for key in batch {
                    dumps.cmd("DUMP").arg(key);
                }
                let dumps: Vec<Vec<u8>> = from.pipeline(&dumps).await?;
                let mut restores = Pipeline::new();
                for (key, dump) in batch.iter().zip(dumps) {
                    restores.cmd("RESTORE").arg(key).arg(0).arg(dump).arg("REPLACE").ignore();
                }
                into.pipeline::<()>(&restores).await?;
            }
        }
        let without_ttl = keys.into_iter().map(|(key, (value, _))| (key, (value, None))).collect();
        check(&cluster.node(0)?.addr(), &without_ttl).await?;
        check(redis.addr(), &without_ttl).await
    });
}

#[test]
fn migrate_moves_keys_to_redis_and_keeps_those_that_redis_rejects() {
    if !Reference::available().unwrap() {
        return;
    }
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let keys: Keys = draw(&mut StdRng::seed_from_u64(5)).into_iter().take(BATCH).collect();
        let (redis, addr) = (Reference::start().await?, cluster.node(0)?.addr());
        let (mut here, mut there) = (Client::connect(&addr).await?, Client::connect(redis.addr()).await?);
        let (host, port) = redis.addr().split_once(':').context("an address")?;
        let migrate = |options: &[&str]| {
            let names: Vec<_> = keys.keys().collect();
            cmd("MIGRATE").arg(&[host, port, "", "0", "5000"]).arg(options).arg("KEYS").arg(names).to_owned()
        };
        write(&mut here, &keys).await?;
        there.ask::<()>(cmd("ACL").arg(&["SETUSER", "keys", "on", ">keys", "~*", "+@all"])).await?;
        ensure!(here.ask::<String>(&migrate(&["COPY", "AUTH2", "keys", "keys"])).await? == "OK");
        for (options, error) in [(&[][..], "BUSYKEY"), (&["REPLACE", "AUTH2", "keys", "x"], "WRONGPASS")] {
            let refused = here.ask::<String>(&migrate(options)).await;
            ensure!(format!("{refused:?}").contains(error), "{refused:?}");
        }
        check(&addr, &keys).await?;
        ensure!(here.ask::<String>(&migrate(&["REPLACE"])).await? == "OK");
        ensure!(here.ask::<String>(&migrate(&[])).await? == "NOKEY");
        check(redis.addr(), &keys).await
    });
}
