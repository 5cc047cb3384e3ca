//! The order of a connection's commands, with real threads; batches of GETs; repeated writes.

mod bystander;
mod crowd;
mod long_script;
mod repeats;
mod script_errors;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, eventually, with_cluster};
use tokio::task::block_in_place;

use super::calls::{ask, talk};
use super::driver::{pipeline, with_nodes};

const LIMIT: Duration = Duration::from_secs(300);
const KEYS: usize = 24;

async fn wait_for_protocol(addrs: &[String]) -> Result<()> {
    for addr in addrs {
        let has_lists = async || talk(&mut Wire::connect(addr)?, &[("LLEN l", "0")]);
        eventually("the node has collections", LIMIT, has_lists).await?;
    }
    Ok(())
}

/// Reads the counters from the last one on. None may be behind one that is incremented after it.
fn read_backwards(addr: &str, is_done: &AtomicBool) -> Result<()> {
    let mut wire = Wire::connect(addr)?;
    while !is_done.load(Ordering::SeqCst) {
        let seen = pipeline(&mut wire, (0..KEYS).rev().map(|key| format!("GET {key}")))?;
        let counts = seen.iter().map(|it| it.parse()).collect::<Result<Vec<u64>, _>>();
        ensure!(counts.is_ok_and(|counts| counts.is_sorted()), "{seen:?}");
    }
    Ok(())
}

#[test]
fn no_reader_sees_a_write_without_those_before_it_in_its_pipeline() {
    for nodes in [1, 3] {
        with_cluster(Builder::new(nodes), LIMIT, async |cluster| {
            let (addrs, is_done) = (cluster.addrs(), &AtomicBool::new(false));
            wait_for_protocol(&addrs).await?;
            let mut wire = Wire::connect(&addrs[0])?;
            let mut write = |round: u64| {
                let counts = pipeline(&mut wire, (0..KEYS).map(|key| format!("INCR {key}")))?;
                ensure!(counts.iter().all(|count| *count == round.to_string()), "{counts:?}");
                Ok(())
            };
            write(1)?;
            block_in_place(|| {
                std::thread::scope(|threads| {
                    let readers = [1, 2]
                        .map(|it| &addrs[it % nodes])
                        .map(|addr| threads.spawn(|| read_backwards(addr, is_done)));
                    let written = (2..300).try_for_each(write);
                    is_done.store(true, Ordering::SeqCst);
                    readers.into_iter().try_for_each(|reader| reader.join().unwrap()).and(written)
                })
            })
        });
    }
}

#[test]
fn error_of_a_script_stops_no_pipeline_on_one_node() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        wait_for_protocol(&addrs).await?;
        block_in_place(|| script_errors::check(&addrs[0]))
    });
}

#[test]
fn neither_a_crowd_nor_a_long_or_failing_script_stops_a_pipeline_on_three_nodes() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        wait_for_protocol(&addrs).await?;
        let scripts = block_in_place(|| addrs.iter().try_for_each(|addr| script_errors::check(addr)));
        block_in_place(|| long_script::check(&addrs))?;
        let crowd = crowd::check(cluster).await;
        ensure!(scripts.is_ok() && crowd.is_ok(), "scripts: {scripts:?}\ncrowd: {crowd:?}");
        Ok(())
    });
}

#[test]
fn each_command_of_a_pipeline_has_its_own_reply_under_both_orders() {
    let commands =
        "DEL a b l; SET a 1; RPUSH l x; INCR l; MSET a 2 b 3; GET a; GET l; GET b; RENAME a b; GET b";
    for nodes in [1, 2] {
        with_nodes(nodes, |wires| {
            for order in ["all", "KEY"] {
                talk(&mut wires[0], &[(&format!("CASK.ORDER {order}"), "OK"), ("CASK.ORDER none", "ERR *")])?;
                let replies = pipeline(&mut wires[0], commands.split("; "))?;
                let codes =
                    Vec::from_iter(replies[1..].iter().filter_map(|it| it.split(' ').next())).join(" ");
                ensure!(codes == "OK 1 WRONGTYPE OK 2 WRONGTYPE 3 OK 2", "{replies:?}");
            }
            Ok(())
        });
    }
}

#[test]
fn script_sees_the_keys_before_it_and_time_passes_for_the_commands_behind_it() {
    with_nodes(1, |wires| {
        let replies = pipeline(&mut wires[0], ["SET a 1", "SET b 2", "EVAL return(redis.call('DBSIZE')) 0"])?;
        ensure!(replies[2] == "2", "{replies:?}");
        let slow = "EVAL for\ti=1,1e7\tdo\tend 2 a b";
        let replies = pipeline(&mut wires[0], ["MSET a 1 b 2", "PEXPIRE a 1", slow, "EXISTS a"])?;
        ensure!(replies[3] == "0", "{replies:?}");
        Ok(())
    });
}

#[test]
fn batch_of_gets_checks_and_counts_each_command() {
    with_nodes(1, |wires| {
        let (wire, large) = (&mut wires[0], "v".repeat(100_000));
        let set_up =
            format!("SET a 1; SET secret 2; SET al {large}; SET ax 3 PXAT 1; ACL SETUSER u on >p ~a* +@all");
        pipeline(wire, set_up.split("; ").chain(["AUTH u p", "CONFIG RESETSTAT"]))?;
        let reads = ["GET a", "get absent", "GET secret", "GET a", "GET al", "GET a a", "GET ax", "GET a"];
        let together = pipeline(wire, reads)?;
        let info = ask(wire, "INFO all")?;
        for count in ["caskade_gets:6", "keyspace_hits:4", "keyspace_misses:2", "cmdstat_get:calls=6,"] {
            ensure!(info.contains(count), "no {count} in {info}");
        }
        ensure!([0, 3, 7].iter().all(|place| together[*place] == "1") && together[4] == large);
        ensure!(
            together[2].starts_with("NOPERM") && together[5].starts_with("ERR") && together[6] == together[1]
        );
        Ok(())
    });
}
