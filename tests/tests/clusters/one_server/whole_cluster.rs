//! Commands that a client of one node must not see half done, or get past through another node.

use super::*;
use crate::blocking::until_reply;

fn many(command: &str, keys: usize, value: &str) -> String {
    command.to_owned() + &String::from_iter((0..keys).map(|number| format!(" k{number}{value}")))
}

#[test]
fn command_on_very_many_keys_is_atomic_or_refused() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let mut wire = Wire::connect(&cluster.node(0)?.addr())?;
        let refusal = "ERR a command on more than 131072 keys cannot be atomic";
        talk(&mut wire, &[("SET k0 old", "OK")])?;
        for (command, value) in
            [("MSET", " new"), ("MGET", ""), ("DEL", ""), ("UNLINK", ""), ("EXISTS", ""), ("TOUCH", "")]
        {
            let reply = ask(&mut wire, &many(command, 131_073, value))?;
            ensure!(reply.starts_with(refusal), "{command}: {reply:.100}");
        }
        talk(&mut wire, &[("DBSIZE", "1"), ("GET k0", "old")])?;

        let mut reader = Wire::connect(&cluster.node(0)?.addr())?;
        block_in_place(|| {
            thread::scope(|scope| {
                let writer = scope.spawn(|| talk(&mut wire, &[(&many("MSET", 70_000, " new"), "OK")]));
                while !writer.is_finished() {
                    let found = ask(&mut reader, "EXISTS k1 k69999")?;
                    ensure!(found != "1", "a reader sees a part of the keys");
                }
                writer.join().unwrap_or_else(|panic| resume_unwind(panic))
            })
        })?;
        talk(&mut wire, &[("DBSIZE", "70000")])
    });
}

#[test]
fn pause_holds_the_writes_of_all_nodes_until_any_node_ends_it() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let mut operators = connect(&cluster.addrs())?;
        let mut writers = connect(&cluster.addrs())?;
        talk(&mut operators[0], &[("CLIENT PAUSE 1000000 WRITE", "OK")])?;
        for (writer, operator) in writers.iter_mut().zip(&mut operators) {
            writer.send(b"INCR count\r\n")?;
            until_reply(operator, "INFO clients", "blocked_clients:1").await?;
        }
        talk(&mut operators[2], &[("GET count", "null"), ("CLIENT UNPAUSE", "OK")])?;
        writers.iter_mut().try_for_each(|writer| writer.read().map(drop))?;
        talk(&mut operators[1], &[("GET count", "3")])
    });
}

#[test]
fn operator_finds_and_ends_a_pause_of_all_commands_and_no_abandoned_write_runs() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let (mut operator, mut writer) = (Wire::connect(&addr)?, Wire::connect(&addr)?);
        talk(&mut operator, &[("CLIENT PAUSE 1000000 WRITE", "OK")])?;
        writer.send(b"INCR count\r\n")?;
        until_reply(&mut operator, "INFO clients", "blocked_clients:1").await?;
        drop(writer);
        talk(&mut operator, &[("CLIENT PAUSE 1000000 ALL", "OK")])?;

        let ctl = async |args: &[&str]| {
            let mut command = std::process::Command::new(caskade_tests::binary("caskctl")?);
            command.args(["--addr", &addr]).args(args);
            anyhow::Ok(caskade_tests::run_for(command, LIMIT).await?.stdout)
        };
        let status = ctl(&["status"]).await?;
        ensure!(status.contains("CLIENT PAUSE holds all commands"), "{status}");
        let findings = ctl(&["doctor"]).await?;
        ensure!(findings.contains("CLIENT PAUSE holds all commands"), "{findings}");
        ensure!(ctl(&["call", "CLIENT", "UNPAUSE"]).await?.contains("OK"));
        until_reply(&mut operator, "INFO clients", "connected_clients:1\r").await?;
        talk(&mut operator, &[("GET count", "null")])
    });
}

#[test]
fn pause_holds_a_node_that_restarts_and_its_memcached_port() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        talk(&mut Wire::connect(&cluster.node(0)?.addr())?, &[("CLIENT PAUSE 1000000 WRITE", "OK")])?;
        cluster.node_mut(2)?.kill9()?;
        cluster.node_mut(2)?.restart().await?;
        cluster.wait_converged(LIMIT).await?;
        let mut memcached = std::net::TcpStream::connect(cluster.node(2)?.memcached_addr())?;
        let mut lines = std::io::BufRead::lines(std::io::BufReader::new(memcached.try_clone()?));
        std::io::Write::write_all(&mut memcached, b"get text\r\nset text 0 0 1\r\nx\r\n")?;
        ensure!(lines.next().transpose()?.as_deref() == Some("END"), "a read does not pass");

        let addr = cluster.node(2)?.addr();
        let (mut writer, mut operator) = (Wire::connect(&addr)?, Wire::connect(&addr)?);
        writer.send(b"INCR count\r\n")?;
        until_reply(&mut operator, "INFO clients", "blocked_clients:1").await?;
        ensure!(ask(&mut operator, "INFO clients")?.contains("paused_actions:write"));
        ensure!(ask(&mut operator, "CASK.STATUS")?.contains("CLIENT PAUSE holds the writes"));
        talk(&mut operator, &[("GET count", "null"), ("GET text", "null"), ("CLIENT UNPAUSE", "OK")])?;
        ensure!(lines.next().transpose()?.as_deref() == Some("STORED"));
        writer.read().map(drop)
    });
}

#[test]
fn scripts_and_transactions_that_count_keys_admit_no_more_than_their_limit() {
    with_three(|addrs| {
        let forms = [
            "redis.call('DBSIZE') == 0",
            "#redis.call('KEYS', 'seat*') == 0",
            "#redis.call('SCAN', 0, 'COUNT', 1000)[2] == 0",
            "not redis.call('RANDOMKEY')",
        ];
        let mut wires = connect(addrs)?;
        for (round, is_free) in forms.iter().cycle().take(24).enumerate() {
            let script = format!("if {is_free} then redis.call('SET', KEYS[1], 1) return 1 end return 0");
            let is_script = round % 3 > 0;
            for (node, wire) in wires.iter_mut().enumerate() {
                let seat = format!("seat:{round}:{node}");
                let script = ["EVAL", &script, "1", &seat].map(|word| word.as_bytes().to_vec());
                let transaction = format!("MULTI\r\nDBSIZE\r\nSET {seat} 1\r\nEXEC\r\n").into_bytes();
                // The second script lets both join a slice.
                wire.send(&if is_script { encoded(&script.to_vec()).repeat(2) } else { transaction })?;
            }
            let mut replies = Vec::new();
            for wire in &mut wires {
                for _ in 0..if is_script { 2 } else { 4 } {
                    replies.push(shown(&wire.read()?));
                }
            }
            replies.retain(|reply| reply != "OK" && reply != "QUEUED");
            replies.sort();
            let expected = if is_script { "0,0,0,0,0,1" } else { "0 OK,1 OK,2 OK" };
            ensure!(replies.join(",") == expected, "round {round}: {replies:?}");
            talk(&mut wires[0], &[("FLUSHDB", "OK")])?;
        }
        Ok(())
    });
}

#[test]
fn transaction_that_only_lists_and_counts_sees_one_state_and_stops_no_writer() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        let mut wire = Wire::connect(&addrs[0])?;
        talk(&mut wire, &[("SET new:job 1", "OK"), ("SET other 1", "OK")])?;
        let epoch = |wire: &mut Wire| {
            let status: serde_json::Value = serde_json::from_str(&ask(wire, "CASK.STATUS")?)?;
            status["epoch"].as_u64().ok_or_else(|| anyhow::anyhow!("no epoch in {status}"))
        };
        let before = epoch(&mut wire)?;
        let is_over = AtomicBool::new(false);
        let work = |node, wire: &mut Wire| {
            while node == 1 && !is_over.load(Ordering::Relaxed) {
                talk(wire, &[("RENAME new:job done:job", "OK"), ("RENAME done:job new:job", "OK")])?;
            }
            let looked = (0..100).take_while(|_| node == 2).try_for_each(|_| {
                let commands = ["KEYS new:*", "KEYS done:*", "DBSIZE", "GET other"];
                talk(wire, &[("MULTI", "OK")])?;
                talk(wire, &commands.map(|command| (command, "QUEUED")))?;
                let reply = ask(wire, "EXEC")?;
                ensure!(["new:job  2 1", " done:job 2 1"].contains(&&*reply), "{reply}");
                Ok(())
            });
            is_over.fetch_or(node == 2, Ordering::Relaxed);
            looked
        };
        block_in_place(|| on_each_node(&addrs, work))?;
        let entries = epoch(&mut wire)? - before;
        ensure!(entries < 50, "the monitor has caused {entries} entries of the topology log");
        Ok(())
    });
}
