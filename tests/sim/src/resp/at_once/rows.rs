//! **Each command with several keys takes effect before or after a concurrent MULTI**, never around it.
//!
//! The transaction reads all keys, and replaces them. A case runs the two in both orders, and then at the
//! same time. The replies and the final keys must be those of one order. The node's own command table lists
//! the rows, and one without a case fails the seed.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::AtOnce;
use crate::resp::reply::{Reply, lines};
use crate::resp::stage::demand;
use crate::resp::wire::PAUSE;

/// Concurrent runs of each case.
const RACES: usize = 3;
/// Without faults, a racing command enters at the first node, whose messages reach the second one late. The
/// transaction enters at the third one, and so can run between two requests of the command.
const NEAR: usize = 0;
const FAR: usize = 1;
const THIRD: usize = 2;
const DELAY_MS: u64 = 200;
const READ_ALL: &str = "DUMP @a; DUMP @b; DUMP @c";
/// The dump of a stream has the times of its consumers, which differ between runs.
const READ_STREAMS: &str = "XINFO GROUPS @a; XINFO GROUPS @b; EXISTS @c";

/// The keys before the transaction and after it, and the commands that run beside it.
type Family = ([&'static str; 2], &'static str);

/// `@` stands for the prefix of the keys of one run.
const FAMILIES: [Family; 12] = [
    (
        ["MSET @a ab @b bc", "MSET @a xy @b yz @c z"],
        "MGET @a @b @c | MSET @a 1 @b 2 @c 3 | MSETEX 2 @a 1 @b 2 | LCS @a @b | \
         BITOP XOR @c @a @b | COPY @a @c | RENAME @a @b | RENAMENX @a @c",
    ),
    (
        ["SET @a 1", "SET @b 2"],
        "EXISTS @a @b | TOUCH @a @b | DEL @a @b | UNLINK @a @b | MSETNX @a 3 @b 4 | \
         EVAL return{redis.call('GET',KEYS[1]),redis.call('GETDEL',KEYS[2])} 2 @a @b | \
         EVAL_RO return{redis.call('GET',KEYS[1]),redis.call('GET',KEYS[2])} 2 @a @b",
    ),
    (["PFADD @a 1; PFADD @b 1", "PFADD @a 2 3; PFADD @b 2 3"], "PFCOUNT @a @b | PFMERGE @c @a @b"),
    (
        ["RPUSH @a 2 1; RPUSH @b 3; MSET @w1 x @w2 y", "RPUSH @a 1 2 4; RPUSH @b 5; MSET @w1 u @w2 v"],
        "LMOVE @a @b LEFT RIGHT | BLMOVE @a @b LEFT RIGHT 5 | RPOPLPUSH @a @b | BRPOPLPUSH @a @b 5 | \
         SORT @a GET @w* STORE @c | SORT_RO @a GET @w*",
    ),
    (["RPUSH @b 1 2", "RPUSH @a 3 4; RPUSH @b 5 6"], "LMPOP 2 @a @b LEFT"),
    // Over several partitions, a blocking pop does not notice that the key of its choice was replaced.
    (["RPUSH @b 1 2", "RPUSH @a 3 4"], "BLPOP @a @b 5 | BRPOP @a @b 5 | BLMPOP 5 2 @a @b LEFT"),
    (["ZADD @b 1 x 2 y", "ZADD @a 3 u 4 v"], "BZPOPMIN @a @b 5 | BZPOPMAX @a @b 5 | BZMPOP 5 2 @a @b MIN"),
    (["ZADD @b 1 x 2 y", "ZADD @a 3 u 4 v; ZADD @b 5 w 6 z"], "ZMPOP 2 @a @b MIN"),
    (
        ["SADD @a 1 2; SADD @b 2 3", "SADD @a 1 4 5 6; SADD @b 5 6 7"],
        "SDIFF @a @b | SINTER @a @b | SUNION @a @b | SINTERCARD 2 @a @b | SDIFFSTORE @c @a @b | \
         SINTERSTORE @c @a @b | SUNIONSTORE @c @a @b | SMOVE @a @b 1",
    ),
    (
        ["ZADD @a 1 p 2 q; ZADD @b 3 q 4 r", "ZADD @a 5 s 6 t 7 u; ZADD @b 8 t 9 u"],
        "ZDIFF 2 @a @b | ZINTER 2 @a @b | ZUNION 2 @a @b | ZINTERCARD 2 @a @b | ZDIFFSTORE @c 2 @a @b | \
         ZINTERSTORE @c 2 @a @b | ZUNIONSTORE @c 2 @a @b | ZRANGESTORE @c @a 0 -1",
    ),
    (
        ["GEOADD @a 10 10 p", "GEOADD @a 10 10 p 10.1 10 q"],
        "GEORADIUS @a 10 10 50 km STORE @c | GEORADIUSBYMEMBER @a p 50 km STORE @c | \
         GEOSEARCHSTORE @c @a FROMMEMBER p BYRADIUS 50 km",
    ),
    (
        [
            "XADD @a 1 f 1; XADD @b 1 f 2; XGROUP CREATE @a g 0; XGROUP CREATE @b g 0",
            "XADD @a 2 f 3; XADD @b 2 f 4; XGROUP CREATE @a g 0; XGROUP CREATE @b g 0",
        ],
        "XREAD STREAMS @a @b 0 0 | XREADGROUP GROUP g c NOACK STREAMS @a @b > >",
    ),
];

/// The rows without a case, and the reasons.
const EXEMPT: [(&str, &str); 5] = [
    ("EVALSHA EVALSHA_RO FCALL FCALL_RO", "they find their code by a name, and then run as EVAL does"),
    ("SSUBSCRIBE SUNSUBSCRIBE", "their arguments are channels"),
    ("WATCH", "it has no effect and no result; `serial.rs` checks its EXEC"),
    ("CASK.LOAD", "its row states that it is atomic only in each partition"),
    ("MIGRATE", "it needs a second server"),
];

/// The order of the command and the transaction.
#[derive(Clone, Copy)]
enum Order {
    CommandFirst,
    TransactionFirst,
    Race,
}

pub(super) async fn play(scene: &AtOnce) -> Result<(), String> {
    let rng = &mut scene.rng();
    let mut cases = Vec::from_iter(
        FAMILIES.iter().flat_map(|(states, all)| all.split(" | ").map(move |it| (states, it))),
    );
    let named = cases.iter().filter_map(|(_, command)| command.split(' ').next());
    let named = Vec::from_iter(named.chain(EXEMPT.iter().flat_map(|(names, _)| names.split(' '))));
    let mut rows = rows_with_several_keys(&scene.insist(rng, 0, "COMMAND").await?);
    demand(rows.iter().any(|row| row == "MSET"), || format!("MSET is not among {rows:?}"))?;
    rows.retain(|row| !named.contains(&row.as_str()));
    demand(rows.is_empty(), || format!("these commands have several keys, and no case: {rows:?}"))?;
    if !scene.is_attacked() {
        let world = scene.site.world.lock();
        world.network.delay_link(world.nodes[NEAR].id, world.nodes[FAR].id, Duration::from_millis(DELAY_MS));
    }
    // So that the faults meet other cases in each seed.
    let first = rng.random_range(0..cases.len());
    cases.rotate_left(first);
    let check_all = async |cases: &[(&[&str; 2], &str)]| {
        let rng = &mut scene.rng();
        for (states, command) in cases {
            check(scene, rng, states, command).await?;
        }
        Ok::<(), String>(())
    };
    futures::future::try_join_all(cases.chunks(8).map(check_all)).await.map(drop)
}

/// Returns the names of those rows in a reply to COMMAND, and of their subcommands, in upper case.
fn rows_with_several_keys(table: &Reply) -> Vec<String> {
    let Reply::List(rows) = table else { return Vec::new() };
    let mut names = Vec::new();
    for row in rows {
        if let Reply::List(fields) = row
            && let [Reply::Text(name), _, flags, first, last, .., subcommands] = &fields[..]
        {
            names.extend(
                (first != last || flags.texts().contains(&"movablekeys")).then(|| name.to_uppercase()),
            );
            names.extend(rows_with_several_keys(subcommands));
        }
    }
    names
}

async fn check(scene: &AtOnce, rng: &mut StdRng, states: &[&str; 2], command: &str) -> Result<(), String> {
    let mut outcomes = Vec::new();
    for order in [Order::CommandFirst, Order::TransactionFirst].into_iter().chain([Order::Race; RACES]) {
        let mut failures = 0;
        let outcome = loop {
            if let Some(outcome) = run(scene, rng, states, command, order).await? {
                break outcome;
            }
            failures += usize::from(scene.site.is_stopped());
            demand(failures < 40, || format!("{command} keeps failing"))?;
            sleep(PAUSE).await;
        };
        match order {
            Order::Race => demand(outcomes.contains(&outcome), || {
                format!("{command} beside a MULTI gives {outcome}; the two orders give {outcomes:?}")
            })?,
            _ => outcomes.push(outcome),
        }
    }
    Ok(())
}

/// Returns a new prefix. If `is_staged`, and the placement allows it, one of the first two keys is behind the
/// late link, and the copies of no key need that link.
fn new_prefix(scene: &AtOnce, is_staged: bool) -> String {
    let new = || format!("run{}:", scene.site.next_number());
    let fits = |prefix: &String| {
        let [a, b, c] = ["a", "b", "c"].map(|key| scene.site.copies_of(&format!("{prefix}{key}")).1);
        (a[0] == FAR) != (b[0] == FAR) && ![a, b, c].iter().any(|it| it.contains(&NEAR) && it.contains(&FAR))
    };
    std::iter::repeat_with(new).take(if is_staged { 50 } else { 0 }).find(fits).unwrap_or_else(new)
}

/// Returns the replies and the final keys of one run on new keys; `None` if a request has failed.
async fn run(
    scene: &AtOnce,
    rng: &mut StdRng,
    [before, after]: &[&str; 2],
    command: &str,
    order: Order,
) -> Result<Option<String>, String> {
    let is_staged = matches!(order, Order::Race) && !scene.is_attacked();
    let (prefix, since_us) = (new_prefix(scene, is_staged), crate::machine::virtual_us());
    let read_all = if before.starts_with("XADD") { READ_STREAMS } else { READ_ALL };
    let [before, command, read_all, transaction] =
        [*before, command, read_all, format!("MULTI; {read_all}; DEL @a @b @c; {after}; EXEC").as_str()]
            .map(|text| text.replace('@', &prefix));
    let (mut one, mut other) = match is_staged {
        true => (scene.site.connect_steadily(NEAR)?, scene.site.connect_steadily(THIRD)?),
        false => (scene.site.connect(rng).await, scene.site.connect(rng).await),
    };
    if scene.request(&mut other, &before).await?.is_none() {
        return Ok(None);
    }
    let (asked, executed) = (scene.request(&mut one, &command), scene.request(&mut other, &transaction));
    let (reply, results) = match order {
        Order::CommandFirst => (asked.await, executed.await),
        Order::TransactionFirst => {
            let results = executed.await;
            (asked.await, results)
        }
        Order::Race => {
            let [first, second] = [60, if is_staged { 2 * DELAY_MS } else { 20 }]
                .map(|ms| sleep(Duration::from_millis(rng.random_range(0..ms))));
            join(first.then(|()| asked), second.then(|()| executed)).await
        }
    };
    let (Some(reply), Some(results)) = (reply?, results?) else { return Ok(None) };
    let keys = other.exchange(&lines(&read_all)).await;
    let is_read = keys.len() == 3 && keys.iter().all(|key| key.code().is_none());
    // On a full disk, a deletion runs key by key.
    let name =
        if command.starts_with("UNLINK") { "DEL" } else { command.split(' ').next().unwrap_or_default() };
    let may_split = scene.site.may_split(name, since_us);
    Ok((is_read && !may_split).then(|| format!("{reply:?} {results:?} {keys:?}").replace(&prefix, "@")))
}
