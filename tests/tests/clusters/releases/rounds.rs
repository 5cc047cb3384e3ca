//! Rounds of all kinds of writes, in a spread database and in one that is kept together.
//!
//! The number of the rounds determines each reply and each value, so a lost or repeated write shows.

use anyhow::{Result, ensure};
use caskade_tests::{Client, Node};

use super::collections::{each, expect, nth};
use crate::backup_types::state::{ask, client_in};

const SPREAD: u16 = 6;
const TOGETHER: u16 = 7;
/// The commands of a round and their replies, as patterns of [`each`].
const WRITES: [(&str, &str); 17] = [
    ("INCR counter", "#"),
    ("MSET one # other #", "OK"),
    ("SET expiring # EXAT 7258118400", "OK"),
    ("SETRANGE paged # x", "40001"),
    ("RPUSH list @", "#"),
    ("COPY list copy REPLACE", "1"),
    ("SADD set @", "1"),
    ("ZADD zset # @", "1"),
    ("HSET hash f# @", "1"),
    ("HEXPIREAT hash 7258118400 FIELDS 1 f#", "1"),
    ("XADD stream #-0 f @", "#-0"),
    ("XREADGROUP GROUP group reader STREAMS stream >", "stream #-0 f @"),
    ("RPUSH jobs # @", "2"),
    ("BLPOP jobs 0", "jobs #"),
    ("RENAME jobs renamed:#", "OK"),
    ("DEL renamed:#", "1"),
    ("EVAL return{redis.call('INCR','script:a'),redis.call('INCR','script:b')} 0", "# #"),
];

/// The number of the rounds so far.
pub(super) struct Rounds(usize);

impl Rounds {
    pub(super) async fn begin(node: &Node) -> Result<Self> {
        ask::<()>(&mut node.client().await?, &format!("CASK.DATABASES TOGETHER {TOGETHER}")).await?;
        for database in [SPREAD, TOGETHER] {
            let mut client = client_in(&node.addr(), database).await?;
            ask::<()>(&mut client, "XGROUP CREATE stream group 0 MKSTREAM").await?;
            ask::<()>(&mut client, "SETRANGE paged 40000 x").await?;
        }
        Ok(Self(0))
    }

    /// Writes one round through each of these nodes.
    pub(super) async fn write(&mut self, addrs: &[String]) -> Result<()> {
        for addr in addrs {
            self.0 += 1;
            let write_in = async |database| write_round(&mut client_in(addr, database).await?, self.0).await;
            tokio::try_join!(write_in(SPREAD), write_in(TOGETHER))?;
        }
        Ok(())
    }

    /// Checks the values through this node.
    pub(super) async fn check(&self, node: &Node) -> Result<()> {
        let n = self.0;
        for database in [SPREAD, TOGETHER] {
            let mut client = client_in(&node.addr(), database).await?;
            let fields = each(n, "f#");
            for (line, expected) in [
                ("MGET counter one other expiring script:a script:b", nth(n, "# # # # # #")),
                ("MGET multi:a multi:b piped:a piped:b piped:c", nth(n, "# # # # #")),
                ("EXPIRETIME expiring", "7258118400".to_owned()),
                (&nth(n, "GETRANGE paged 1 #"), "x".repeat(n)),
                ("LRANGE list 0 -1", each(n, "@")),
                ("LRANGE copy 0 -1", each(n, "@")),
                ("SORT set ALPHA", each(n, "@")),
                ("ZRANGE zset 0 -1 WITHSCORES", each(n, "@ #")),
                (&format!("HMGET hash {fields}"), each(n, "@")),
                (&format!("HEXPIRETIME hash FIELDS {n} {fields}"), each(n, "7258118400")),
                ("XRANGE stream - +", each(n, "#-0 f @")),
                ("XPENDING stream group", nth(n, "# 1-0 #-0 reader #")),
                (&format!("EXISTS jobs {}", each(n, "renamed:#")), "0".to_owned()),
            ] {
                expect(&mut client, line, &expected).await?;
            }
        }
        Ok(())
    }
}

async fn write_round(client: &mut Client, round: usize) -> Result<()> {
    for (line, expected) in WRITES {
        expect(client, &nth(round, line), &nth(round, expected)).await?;
    }
    let multi: Vec<usize> =
        client.pipeline(redis::pipe().atomic().incr("multi:a", 1).incr("multi:b", 1)).await?;
    ensure!(multi == [round; 2], "the transaction of round {round} has replied {multi:?}");
    let mut pipeline = redis::pipe();
    pipeline.incr("piped:a", 1).get("counter").incr("piped:b", 1).incr("piped:c", 1);
    let piped: Vec<usize> = client.pipeline(&pipeline).await?;
    ensure!(piped == [round; 4], "the pipeline of round {round} has replied {piped:?}");
    Ok(())
}
