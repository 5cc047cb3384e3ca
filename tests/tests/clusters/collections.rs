//! Collections beside the commands of their types: in scripts on any node, for generic commands, for
//! memcached clients and in the tools.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::memcached::Line;
use caskade_tests::{Builder, Client, Cluster, eventually, with_cluster};
use redis::{Cmd, FromRedisValue, cmd};

use crate::caskctl::ctl;

const LIMIT: Duration = Duration::from_secs(180);

fn line(words: &str) -> Cmd {
    let mut command = Cmd::new();
    command.arg(words.split(' ').collect::<Vec<_>>());
    command
}

async fn ask<T: FromRedisValue>(client: &mut Client, words: &str) -> Result<T> {
    Ok(client.ask(&line(words)).await?)
}

async fn clients(cluster: &Cluster) -> Result<Vec<Client>> {
    let mut clients = Vec::new();
    for addr in cluster.addrs() {
        clients.push(Client::connect(&addr).await?);
    }
    Ok(clients)
}

#[test]
fn first_command_of_a_new_cluster_may_be_on_a_collection() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let client = &mut Client::connect(&cluster.node(0)?.addr()).await?;
        ensure!(ask::<u64>(client, "HSET first a 1").await? == 1);
        Ok(())
    });
}

/// Moves a random member from a set to a list, and returns it with the element in the list's middle.
const DRAW: &str = "local member = redis.call('spop', KEYS[1]) \
    local length = redis.call('rpush', KEYS[2], member) \
    return {member, redis.call('lindex', KEYS[2], math.floor(length / 2))}";

#[test]
fn scripts_on_every_node_read_and_write_the_pages_of_collections() {
    with_cluster(Builder::new(3).arg("--page-bytes", "64"), LIMIT, async |cluster| {
        let mut clients = clients(cluster).await?;
        let members: Vec<String> = (0..400).map(|n| format!("member-{n}")).collect();
        // In one partition, and in two.
        for (set, list) in [("{q}set", "{q}list"), ("set", "list")] {
            clients[0].ask::<u64>(cmd("SADD").arg(set).arg(&members)).await?;
            let draw = cmd("EVAL").arg(DRAW).arg(2).arg(set).arg(list).to_owned();
            let mut drawn: Vec<String> = Vec::new();
            for round in 0..60 {
                let client = &mut clients[round % 3];
                let replies: Vec<(String, String)> = if round % 2 == 0 {
                    vec![client.ask(&draw).await?]
                } else {
                    let mut both = redis::pipe();
                    both.atomic().add_command(draw.clone()).cmd("SCARD").arg(set).ignore();
                    client.pipeline(both.add_command(draw.clone())).await?
                };
                for (member, middle) in replies {
                    drawn.push(member);
                    ensure!(middle == drawn[drawn.len() / 2], "round {round}: {middle} in {drawn:?}");
                }
            }
            // The primary has stored the members that the scripts returned, and no others.
            ensure!(ask::<Vec<String>>(&mut clients[1], &format!("LRANGE {list} 0 -1")).await? == drawn);
            let mut all: Vec<String> = ask(&mut clients[2], &format!("SMEMBERS {set}")).await?;
            all.extend(drawn);
            ensure!(all.len() == members.len() && members.iter().all(|member| all.contains(member)));
        }
        Ok(())
    });
}

#[test]
fn script_reads_collections_of_two_partitions_that_have_one_tree_id() {
    with_cluster(Builder::new(3).arg("--page-bytes", "64"), LIMIT, async |cluster| {
        let (mut clients, keys) = (clients(cluster).await?, Vec::from_iter((0..30).map(|n| format!("l{n}"))));
        // A tree id follows from the version of its write, and each is the first of its partition.
        for (number, key) in keys.iter().enumerate() {
            clients[0].ask::<u64>(cmd("RPUSH").arg(key).arg(vec![number; 200])).await?;
        }
        let middles = "local all = {} for n, key in ipairs(KEYS) do all[n] = redis.call('lindex', key, 99) \
                       end return all";
        for client in &mut clients {
            let found: Vec<usize> = client.ask(cmd("EVAL").arg(middles).arg(keys.len()).arg(&keys)).await?;
            ensure!(found == Vec::from_iter(0..keys.len()), "{found:?}");
        }
        Ok(())
    });
}

/// Follows the names in a chain of keys to its end, which gets one more element. Declares only the first.
const FOLLOW: &str = "local key = KEYS[1] \
    while redis.call('type', key).ok == 'string' do key = redis.call('get', key) end \
    return {key, redis.call('rpush', key, ARGV[1]), redis.call('lindex', key, 0)}";

#[test]
fn script_is_right_whether_its_guesses_are_fresh_or_stale() {
    with_cluster(Builder::new(3).arg("--page-bytes", "64"), LIMIT, async |cluster| {
        let (mut clients, mut lists) = (clients(cluster).await?, vec![Vec::new(); 6]);
        let point = "redis.call('hset', KEYS[1], 'a', 1) redis.call('set', ARGV[1], ARGV[2])";
        for round in 0..300_usize {
            // Each node remembers what its own scripts wrote, and the next one changes that.
            let (chain, list) = (round / 2 % 5, round * 7 / 4 % lists.len());
            let (first, link, end) = (format!("first{chain}"), format!("link{chain}"), format!("end{list}"));
            for (from, to) in [(&first, &link), (&link, &end)] {
                let point = cmd("EVAL").arg(point).arg(1).arg("other").arg(from).arg(to).to_owned();
                clients[round % 3].ask::<()>(&point).await?;
            }
            if let Some(head) = lists[list].first_mut() {
                *head = round;
                ask::<()>(&mut clients[round / 7 % 3], &format!("LSET {end} 0 {round}")).await?;
            }
            lists[list].push(round);
            let follow = cmd("EVAL").arg(FOLLOW).arg(1).arg(&first).arg(round).to_owned();
            let found: (String, usize, usize) = clients[round / 3 % 3].ask(&follow).await?;
            ensure!(found == (end, lists[list].len(), round), "round {round}: {found:?}");
        }
        for (number, list) in lists.iter().enumerate() {
            ensure!(ask::<Vec<usize>>(&mut clients[0], &format!("LRANGE end{number} 0 -1")).await? == *list);
        }
        Ok(())
    });
}

#[test]
fn script_never_takes_a_changed_page_for_a_damaged_one() {
    with_cluster(Builder::new(2).arg("--page-bytes", "64"), LIMIT, async |cluster| {
        let numbers: Vec<u32> = (0..200).collect();
        let (mut readers, mut writers) = (clients(cluster).await?, clients(cluster).await?);
        writers[0].ask::<u64>(cmd("RPUSH").arg("ring").arg(&numbers)).await?;
        let sum = "local sum = 0 for _, n in ipairs(redis.call('lrange', KEYS[1], 0, -1)) do \
                   sum = sum + n end \
                   return sum";
        let read = cmd("EVAL").arg(sum).arg(1).arg("ring").to_owned();
        for round in 0..100 {
            let turn = ask::<u32>(&mut writers[round % 2], "LMOVE ring ring LEFT RIGHT");
            let (sum, turned) = tokio::join!(readers[round / 2 % 2].ask::<u32>(&read), turn);
            ensure!(turned? == round as u32 && sum? == numbers.iter().sum::<u32>());
        }
        Ok(())
    });
}

#[test]
fn collection_is_no_string_for_commands_memcached_and_tools() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let client = &mut clients(cluster).await?.remove(0);
        let elements: Vec<String> = (0..1000).map(|n| format!("secret-{n:013}")).collect();
        client.ask::<u64>(cmd("RPUSH").arg("big").arg(&elements)).await?;
        ask::<String>(client, "XADD small * field secret").await?;
        client.set("text", "plain").await?;
        for key in ["big", "small"] {
            for words in
                ["GET", "STRLEN", "GETDEL", "INCR", "BITCOUNT", "DIGEST", "CASK.GETV", "BITOP NOT to"]
            {
                let error = ask::<redis::Value>(client, &format!("{words} {key}")).await.unwrap_err();
                ensure!(error.to_string().contains("WRONGTYPE"), "{words} {key}: {error}");
            }
        }
        let values: Vec<Option<String>> = ask(client, "MGET big text small").await?;
        ensure!(values == [None, Some("plain".to_owned()), None]);
        for (words, reply) in
            [("TYPE big", "list"), ("TYPE small", "stream"), ("OBJECT ENCODING big", "quicklist")]
        {
            ensure!(ask::<String>(client, words).await? == reply, "{words}");
        }
        let bytes: u64 = ask(client, "MEMORY USAGE big").await?;
        ensure!((20_000..25_000).contains(&bytes), "{bytes}");
        ensure!(ask::<u64>(client, "DBSIZE").await? == 3);

        let mut memcached = Line::connect(&cluster.node(0)?.memcached_addr())?;
        let commands =
            ["get big small text", "gat 0 big", "mg small v s", "me big", "append small 0 0 1\r\nx"];
        let replies = memcached.ask(&commands.map(|command| format!("{command}\r\n").into_bytes()))?;
        let replies: Vec<_> = replies.iter().map(|reply| String::from_utf8_lossy(reply)).collect();
        ensure!(
            replies[..4] == ["VALUE text 0 5\r\nplain\r\nEND\r\n", "END\r\n", "EN\r\n", "EN\r\n"],
            "{replies:?}"
        );
        ensure!(replies[4].starts_with("SERVER_ERROR"), "{replies:?}");

        let big: serde_json::Value =
            serde_json::from_str(&ctl(cluster, &["bigkeys", "--json"]).await?.success()?)?;
        ensure!(big[0]["key"] == "big" && big[0]["type"] == "list" && big[0]["bytes"] == bytes, "{big}");
        let place = ctl(cluster, &["key", "where", "big"]).await?.success()?;
        ensure!(place.contains("list of"), "{place}");

        // A string replaces a collection, whose pages are removed later.
        client.set("big", "short").await?;
        eventually("the pages are removed", LIMIT, async || {
            let figures: std::collections::BTreeMap<String, u64> = ask(client, "MEMORY STATS").await?;
            ensure!(figures["dataset.bytes"] < 1000, "{figures:?}");
            Ok(())
        })
        .await
    });
}

#[test]
fn thresholds_of_encodings_are_set_all_or_none() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let client = &mut clients(cluster).await?.remove(0);
        ask::<()>(client, "CONFIG SET zset-max-ziplist-entries 0 timeout 77 stream-node-max-entries 2")
            .await?;
        ensure!(ask::<()>(client, "CONFIG SET zset-max-listpack-entries 5 timeout never").await.is_err());
        ensure!(ask::<()>(client, "CONFIG SET timeout 5 set-max-intset-entries -1").await.is_err());
        let values: Vec<String> = ask(client, "CONFIG GET zset-max-listpack-entries").await?;
        ensure!(values[1] == "0" && ask::<Vec<String>>(client, "CONFIG GET timeout").await?[1] == "77");
        for _ in 0..5 {
            ask::<String>(client, "XADD s * a b").await?;
        }
        ensure!(ask::<u64>(client, "XTRIM s MAXLEN ~ 2").await? == 2);
        Ok(())
    });
}
