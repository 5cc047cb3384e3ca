//! Seeded commands that change one large key of each type.

use anyhow::Result;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use redis::aio::ConnectionLike as _;

use super::super::Server;

pub(super) const KEYS: [&str; 6] = ["list", "set", "zset", "hash", "stream", "string"];

/// Changes that leave most of a key as it is. `E` is an element, `I` the id of an entry, `N` a number below
/// that of the elements, `F` a few, `T` a late time, `K` a key, `G` a group and `C` a consumer.
const SMALL: &[&str] = &[
    "RPUSH list E E E",
    "LPUSH list E same same",
    "LPOP list F",
    "RPOP list F",
    "LMOVE list list LEFT RIGHT",
    "LMOVE list list RIGHT LEFT",
    "LSET list N E",
    "LREM list 0 E",
    "LINSERT list BEFORE E E",
    "LINSERT list AFTER E same",
    "SADD set E E N",
    "SREM set E E",
    "ZINCRBY zset N E",
    "ZADD zset -inf E 0.1 N",
    "ZREM zset E E",
    "ZPOPMAX zset F",
    "HSET hash E N N E",
    "HDEL hash E E",
    "XADD stream * f N",
    "XADD stream * f N; XGROUP SETID stream G I; XREADGROUP GROUP G C COUNT F STREAMS stream >",
    "XREADGROUP GROUP G C COUNT F STREAMS stream >",
    "XACK stream G I I I I I I",
    "XDEL stream I",
    "XTRIM stream MINID F",
    "XCLAIM stream G C 0 I I FORCE",
    "XGROUP CREATE stream G I",
    "XGROUP DESTROY stream G; XGROUP CREATE stream G 0",
    "XGROUP DESTROY stream g2",
    "XGROUP CREATECONSUMER stream G C",
    "XGROUP DELCONSUMER stream G C",
    "SETBIT string N 1",
    "SETRANGE string N E",
    "SETRANGE string 4090 across-two-chunks",
    "APPEND string E",
    "PEXPIREAT K T",
    "PERSIST K",
];
const OF_FIELDS: &[&str] = &["HPEXPIREAT hash T FIELDS 2 E E", "HPERSIST hash FIELDS 3 E E E"];
const LARGE: &[&str] = &[
    "DEL K",
    "RENAME K K",
    "COPY K spare REPLACE",
    "COPY spare K REPLACE",
    "PEXPIRE K F",
    "LTRIM list N N",
    "LREM list 0 same",
    "SORT list ALPHA STORE list",
    "ZREMRANGEBYRANK zset N N",
    "ZUNIONSTORE zset 2 zset set",
    "XTRIM stream MAXLEN F",
    "XADD stream * f N; XREADGROUP GROUP G C STREAMS stream >; XTRIM stream MAXLEN 0",
    "XTRIM stream MAXLEN 0; XSETID stream I",
    "XREADGROUP GROUP G C STREAMS stream 0",
    "DEL string; SETRANGE string 30000 E",
    "SETBIT string 900000 0",
];
const EXPIRING_FIELDS: &str = "HPEXPIRE hash F FIELDS 3 E E E";

pub(super) struct Changes {
    random: StdRng,
    /// Number of the elements with which each key begins.
    len: usize,
    fields_expire: bool,
}

impl Changes {
    pub(super) fn new(seed: u64, fields_expire: bool) -> Self {
        Self { random: StdRng::seed_from_u64(seed), len: 0, fields_expire }
    }

    /// Returns the commands that create all keys.
    pub(super) fn fill(&mut self, len: usize) -> Vec<String> {
        self.len = len;
        KEYS.iter().flat_map(|key| self.create(key)).collect()
    }

    fn create(&self, key: &str) -> Vec<String> {
        let numbers = Vec::from_iter(1..=self.len);
        let each = |name: &str, words: fn(&usize) -> String| {
            let line =
                |part: &[usize]| format!("{name} {key} {}", Vec::from_iter(part.iter().map(words)).join(" "));
            Vec::from_iter(numbers.chunks(1000).map(line))
        };
        match key {
            "list" => each("RPUSH", |at| format!("e{at}")),
            "set" => each("SADD", |at| format!("e{at}")),
            "zset" => each("ZADD", |at| format!("{at} e{at}")),
            "hash" => each("HSET", |at| format!("e{at} {at}")),
            "stream" => {
                let entries = numbers.iter().map(|at| format!("XADD stream {at}-1 f {at}"));
                let group =
                    ["XGROUP CREATE stream g0 0", "XREADGROUP GROUP g0 c0 COUNT 300 STREAMS stream >"];
                entries.chain(group.map(str::to_owned)).collect()
            }
            _ => vec![format!("SETRANGE string 0 {}", "x".repeat(20_000 + 10 * self.len))],
        }
    }

    /// Returns the commands between two pushes.
    pub(super) fn round(&mut self, has_large_changes: bool) -> Vec<String> {
        let mut lines = Vec::new();
        for _ in 0..self.random.random_range(1..60) {
            let forms = match self.random.random_range(0..40) {
                0..4 if self.fields_expire => OF_FIELDS,
                4 if self.fields_expire && has_large_changes => &[EXPIRING_FIELDS],
                5..8 if has_large_changes => LARGE,
                8 if has_large_changes => {
                    let key = self.key();
                    lines.push(format!("DEL {key}"));
                    lines.extend(self.create(key));
                    continue;
                }
                _ => SMALL,
            };
            for form in forms.choose(&mut self.random).into_iter().flat_map(|forms| forms.split("; ")) {
                lines.push(Vec::from_iter(form.split(' ').map(|word| self.word(word))).join(" "));
            }
        }
        lines
    }

    fn key(&mut self) -> &'static str {
        KEYS[self.random.random_range(0..KEYS.len())]
    }

    fn word(&mut self, word: &str) -> String {
        let number = self.random.random_range(0..self.len);
        match word {
            "E" => format!("e{number}"),
            "I" => format!("{number}-1"),
            "N" => number.to_string(),
            "F" => (1 + number % 9).to_string(),
            "T" => (4_102_444_000_000 + number).to_string(),
            "K" => self.key().to_owned(),
            "G" => format!("g{}", number % 3),
            "C" => format!("c{}", number % 3),
            _ => word.to_owned(),
        }
    }
}

/// Sends commands whose words are separated by blanks. The node may refuse any of them.
pub(super) async fn send(node: &mut Server, lines: &[String]) -> Result<()> {
    for part in lines.chunks(1000) {
        let mut pipeline = redis::pipe();
        for line in part {
            pipeline.add_command(redis::Cmd::new().arg(Vec::from_iter(line.split(' '))).to_owned());
        }
        node.client.connection().req_packed_commands(&pipeline, 0, part.len()).await?;
    }
    Ok(())
}
