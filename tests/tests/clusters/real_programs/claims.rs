//! XREADGROUP with CLAIM, compared with Redis 8.

use anyhow::{Result, ensure};
use caskade_tests::conformance::reference::Reference;
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, with_cluster};
use tokio::task::block_in_place;

use super::{LIMIT, wait_until_ready};
use crate::calls::{ask, shown, talk};

/// `READ` stands for XREADGROUP with its group.
/// XCLAIM gives each entry a time of its own, because the servers order equally idle entries differently.
const DIALOGUE: &str = "XREAD CLAIM 0 STREAMS s 0; XGROUP CREATE s g 0 MKSTREAM; \
    XADD s 1 a 1; XADD s 2 a 2; XADD s 3 a 3; XADD s 4 a 4; XADD s 5 a 5; XADD s 6 a 6; \
    READ a CLAIM x STREAMS s >; READ a CLAIM -1 STREAMS s >; READ a COUNT 1 NOACK CLAIM; \
    READ a COUNT 4 CLAIM 0 STREAMS s >; READ a CLAIM 0 STREAMS s 0; \
    XCLAIM s g a 0 3 TIME 1000; XCLAIM s g a 0 1 TIME 2000; XCLAIM s g a 0 2 TIME 3000; \
    READ b COUNT 1 CLAIM 900000 STREAMS s >; XDEL s 1; READ b COUNT 2 CLAIM 900000 STREAMS s >; \
    XPENDING s g; XNACK s g FATAL IDS 1 4; READ c CLAIM 99999999999999 COUNT 1 NOACK STREAMS s >; \
    READ c NOACK CLAIM 900000 STREAMS s >; XPENDING s g; READ c CLAIM 900000 STREAMS s >; \
    READ c CLAIM 900000 BLOCK 1 STREAMS s >; XINFO GROUPS s; \
    XGROUP CREATE t g 0 MKSTREAM; XADD t 1 b 1; XCLAIM s g a 0 5 IDLE 999999; \
    READ d CLAIM 900000 STREAMS s t > >; XCLAIM s g a 0 2 IDLE 999999; \
    MULTI; READ e CLAIM 900000 BLOCK 0 STREAMS s >; EXEC";

/// Replaces the idle time of each entry by whether it was long.
fn without_times(reply: &mut Reply) {
    let Reply::Many(_, parts) = reply else { return };
    if let [Reply::Bulk(_), Reply::Many(..), Reply::Integer(idle_ms), Reply::Integer(_)] = &mut parts[..] {
        *idle_ms = (*idle_ms >= 900_000).into();
    }
    parts.iter_mut().for_each(without_times);
}

#[test]
fn idle_entries_are_claimed_as_in_redis_also_by_a_client_that_waits() {
    with_cluster(Builder::new(2).sync("never"), LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let redis = Reference::start_newer().await?;
        block_in_place(|| {
            for (addr, protocol) in cluster.addrs().iter().zip(["2", "3"]) {
                let mut wires = [Wire::connect(redis.addr())?, Wire::connect(addr)?];
                for wire in &mut wires {
                    wire.ask(&["HELLO", protocol])?;
                    wire.ask(&["DEL", "s", "t"])?;
                }
                for line in DIALOGUE.replace(" READ ", " XREADGROUP GROUP g ").split("; ") {
                    let words = Vec::from_iter(line.split(' '));
                    let mut replies = [wires[0].ask(&words)?, wires[1].ask(&words)?];
                    replies.iter_mut().for_each(without_times);
                    ensure!(replies[0] == replies[1], "{line}: {replies:?}");
                }
                wakes_for_idle_entries(addr)?;
            }
            Ok(())
        })
    });
}

fn wakes_for_idle_entries(addr: &str) -> Result<()> {
    let wire = &mut Wire::connect(addr)?;
    let waiting = &mut Wire::connect(addr)?;
    ask(wire, "DEL w")?;
    talk(wire, &[("XGROUP CREATE w g 0 MKSTREAM", "OK"), ("XADD w 1 a 1", "1-0")])?;
    talk(wire, &[("XREADGROUP GROUP g dead STREAMS w >", "w 1-0 a 1")])?;
    let claimed = ask(waiting, "XREADGROUP GROUP g c CLAIM 200 BLOCK 0 STREAMS w >")?;
    let idle_ms = claimed.strip_prefix("w 1-0 a 1 ").and_then(|rest| rest.strip_suffix(" 1")?.parse().ok());
    ensure!(idle_ms >= Some(200_u64), "{claimed}");
    for (change, expected) in [("XNACK w g FAIL IDS 1 1", "w 1-0 a 1 "), ("XADD w 2 a 2", "w 2-0 a 2 0 0")] {
        waiting.send(b"XREADGROUP GROUP g c CLAIM 900000 BLOCK 0 STREAMS w >\r\n")?;
        ask(wire, change)?;
        let reply = shown(&waiting.read()?);
        ensure!(reply.starts_with(expected), "{change}: {reply}");
    }
    Ok(())
}
