//! Full disks let data go: commands that add nothing succeed, and each acknowledged key can be read, counted
//! and deleted.
//!
//! In half of the seeds other programs fill all disks, or the memory is full. In the others the marks are
//! off, and MSETs fill them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caskade_api::pressure::MemoryState;
use futures::future::try_join_all;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::reply::{Reply, Words, eval, lines, words};
use super::wire::{Site, Wire, any};
use crate::faults::Fault;
use crate::world::{DISK_MINIMUM, World};

/// Bytes of each store's reserve: less than the shares of one large MSET.
pub(crate) const RESERVE_BYTES: u64 = 256 << 10;
/// Time in which each store fills its reserve.
const RESERVE_PAUSE: Duration = Duration::from_secs(4);
/// Time in which all nodes know the state of each disk.
const NOTICE_PAUSE: Duration = Duration::from_millis(2_500);
/// Longest wait for a read: shorter than the pause between two merges, which could make room by luck.
const READ_MAX: Duration = Duration::from_millis(1_500);
/// Upper bound of the MSETs of one client. Far fewer fill a disk.
const MSETS_MAX: usize = 400;

const DELETE_BOTH: &str = "return redis.call('DEL', KEYS[1]) + redis.call('DEL', KEYS[2])";

/// Keys and their values.
type Written = BTreeMap<String, String>;

/// Returns whether a seed runs without `disk_low` and `disk_minimum`.
pub(crate) fn has_no_marks(seed: u64) -> bool {
    seed.is_multiple_of(2)
}

/// Plays one seed, and returns the number of its checks.
///
/// # Errors
/// The violation.
pub(crate) async fn check(world: &Arc<Mutex<World>>, seed: u64, rng: &mut StdRng) -> Result<u64, String> {
    let site = Site::new(world, Vec::new());
    sleep(RESERVE_PAUSE).await;
    if has_no_marks(seed) {
        fill_by_writes(&site, rng).await
    } else {
        remove_below_minimum(&site, rng, seed % 6 == 5).await
    }
}

fn leave_free(site: &Site, bytes: u64) {
    let mut world = site.world.lock();
    (0..world.nodes.len()).for_each(|node| world.apply_fault(&Fault::DiskFull(node, Some(bytes))));
}

/// Fills the memory of all nodes but one, which must refuse writes for its followers.
async fn fill_memory(site: &Site, rng: &mut StdRng) {
    let plane_of =
        |node: &crate::world::SimNode| Some((node.id, Arc::clone(&node.process.as_ref()?.node.plane)));
    let planes = Vec::from_iter(site.world.lock().nodes.iter().filter_map(plane_of));
    let spared = (planes.len() > 1).then(|| rng.random_range(0..planes.len()));
    let full = || planes.iter().enumerate().filter(|(node, _)| Some(*node) != spared).map(|(_, it)| it);
    full().for_each(|(_, plane)| plane.memory().note_own(100 << 20, 80 << 20));
    // Only reports tell the state, and the network drops some of them.
    while planes.iter().any(|(_, plane)| full().any(|(id, _)| plane.memory().of(*id) < MemoryState::Full)) {
        sleep(NOTICE_PAUSE / 10).await;
    }
}

fn connect(site: &Site, rng: &mut StdRng) -> Result<Wire, String> {
    let nodes = site.world.lock().nodes.len();
    site.connect_steadily(rng.random_range(0..nodes))
}

/// Checks that no command fails, and that the last one has this reply.
async fn expect(wire: &mut Wire, commands: &[Words], expected: &Reply) -> Result<(), String> {
    let replies = wire.exchange(commands).await;
    let has_failed = replies.len() < commands.len() || replies.iter().any(|reply| reply.code().is_some());
    if has_failed || !replies.last().is_some_and(|last| last.fits(expected, false)) {
        return Err(format!("{:.300} get {:.600}", format!("{commands:?}"), format!("{replies:?}")));
    }
    Ok(())
}

async fn remove_below_minimum(site: &Site, rng: &mut StdRng, is_memory: bool) -> Result<u64, String> {
    let mut wire = connect(site, rng)?;
    let fill = "MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1 i 1 j 1 k 1 l 1 m 1 kept 1; SADD set x y z; \
        RPUSH list 1 2 3 4";
    expect(&mut wire, &lines(fill), &Reply::Int(4)).await?;
    if is_memory {
        let known = tokio::time::timeout(4 * NOTICE_PAUSE, fill_memory(site, rng)).await;
        known.map_err(|_| "a node does not learn that another one is full")?;
    } else {
        leave_free(site, any(rng, &[0, DISK_MINIMUM / 4, DISK_MINIMUM * 3 / 4]));
    }
    sleep(NOTICE_PAUSE).await;
    for adding in ["SET new 1", "MSET new 1 other 1", "MULTI; DEL kept; RPUSH list 5; EXEC"] {
        let reply = wire.exchange(&lines(adding)).await.pop();
        if !reply
            .as_ref()
            .is_some_and(|it| if is_memory { it.code() == Some("OOM") } else { it.is_refusal() })
        {
            return Err(format!("{adding} gets {reply:?} below the minimum"));
        }
    }
    let ones = Reply::List(vec![Reply::Int(1); 2]);
    let popped = |element| Reply::List(vec![Reply::text("list"), Reply::List(vec![Reply::text(element)])]);
    let removals = [
        (lines("MULTI; DEL a; DEL b; EXEC"), ones.clone()),
        (lines("LMPOP 2 none list LEFT"), popped(1)),
        (lines("BLMPOP 1 2 none list LEFT"), popped(2)),
        (vec![eval(DELETE_BOTH, "2 c d")], Reply::Int(2)),
        (lines("DEL e; DEL f; UNLINK g; DEL h; DEL i"), Reply::Int(1)),
        (lines("MULTI; EXISTS kept; DEL j; EXEC"), ones.clone()),
        (lines("MULTI; SREM set x; EXPIRE k 3600; EXEC"), ones),
        (lines("DEL l m"), Reply::Int(2)),
        (lines("LPOP list"), Reply::text(3)),
        (lines("DBSIZE"), Reply::Int(4)),
    ];
    for (commands, expected) in &removals {
        expect(&mut connect(site, rng)?, commands, expected).await?;
    }
    Ok(removals.len() as u64)
}

/// Sends MSETs of new keys until one fails. Returns the acknowledged keys, and the number of those in doubt.
async fn write_until_full(
    site: &Site,
    mut wire: Wire,
    (keys, value_bytes): (usize, usize),
) -> Result<(Written, usize), String> {
    let mut written = Written::new();
    for _ in 0..MSETS_MAX {
        let pair = |number| (format!("key:{number}"), format!("{number:0value_bytes$}"));
        let pairs = Written::from_iter((0..keys).map(|_| pair(site.next_number())));
        let mut command = words("MSET");
        command.extend(pairs.iter().flat_map(|(key, value)| [key.clone(), value.clone()]));
        match wire.exchange(&[command]).await.pop() {
            Some(Reply::Text(_)) => written.extend(pairs),
            Some(reply) if reply.code() == Some("MISCONF") => return Ok((written, 0)),
            Some(reply) if reply.code() == Some("UNKNOWN") => return Ok((written, keys)),
            reply => return Err(format!("an MSET gets {reply:?}")),
        }
    }
    Err("the disks do not fill".to_owned())
}

async fn fill_by_writes(site: &Site, rng: &mut StdRng) -> Result<u64, String> {
    leave_free(site, rng.random_range(1_200 << 10..2_400 << 10));
    sleep(NOTICE_PAUSE).await;
    let shape = any(rng, &[(8, 1_000), (8, 8_000), (48, 5_000), (64, 8_000)]);
    let wires = (0..rng.random_range(1..=3)).map(|_| connect(site, rng)).collect::<Result<Vec<_>, _>>()?;
    let results = try_join_all(wires.into_iter().map(|wire| write_until_full(site, wire, shape))).await?;
    let in_doubt: usize = results.iter().map(|(_, in_doubt)| in_doubt).sum();
    let written = Written::from_iter(results.into_iter().flat_map(|(written, _)| written));
    site.world.lock().note(&format!("{} keys of {shape:?} are acknowledged", written.len()));
    let mut wire = connect(site, rng)?;
    let began = Instant::now();
    let count = Reply::Between(written.len() as i64, (written.len() + in_doubt) as i64);
    expect(&mut wire, &lines("DBSIZE"), &count).await?;
    if began.elapsed() > READ_MAX {
        return Err(format!("DBSIZE has waited for {:?}", began.elapsed()));
    }
    check_scan(&mut wire, &written).await?;
    let pairs = Vec::from_iter(&written);
    for pairs in pairs.chunks(shape.0) {
        let of_keys = |name| [words(name), pairs.iter().map(|(key, _)| (*key).clone()).collect()].concat();
        let values = Reply::List(pairs.iter().map(|(_, value)| Reply::text(value)).collect());
        expect(&mut wire, &[of_keys("MGET")], &values).await?;
        expect(&mut wire, &[of_keys("DEL")], &Reply::Int(pairs.len() as i64)).await?;
    }
    expect(&mut wire, &lines("DBSIZE"), &Reply::Between(0, in_doubt as i64)).await?;
    Ok(written.len() as u64)
}

async fn check_scan(wire: &mut Wire, written: &Written) -> Result<(), String> {
    let mut missing = Vec::from_iter(written.keys());
    let mut cursor = "0".to_owned();
    loop {
        let reply = wire.ask(&format!("SCAN {cursor} COUNT 1000")).await;
        let texts = reply.as_ref().map(Reply::texts).unwrap_or_default();
        let Some((next, keys)) = texts.split_first() else { return Err(format!("SCAN gets {reply:?}")) };
        missing.retain(|key| !keys.contains(&key.as_str()));
        if *next == "0" {
            return if missing.is_empty() { Ok(()) } else { Err(format!("SCAN misses {missing:?}")) };
        }
        cursor = (*next).to_owned();
    }
}
