//! A node stays within its memory, whatever clients ask. The loads are cases of `tests/speed.py`.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, binary, run_for, tools, with_cluster, with_own_nodes};
use redis::cmd;

const LIMIT: Duration = Duration::from_secs(1800);

/// Runs a case, which fails on what it finds.
fn passes(words: &[&str]) {
    with_own_nodes(LIMIT, async || {
        let mut case = tools::command("python3")?;
        case.args(["-B", concat!(env!("CARGO_MANIFEST_DIR"), "/speed.py")]).args(words);
        case.arg("--caskd").arg(binary("caskd")?);
        run_for(case, LIMIT).await?.success().map(drop)
    });
}

#[test]
fn every_command_has_a_case_and_common_ones_stay_within_their_reservations() {
    passes(&["reservations", "--sizes", "long", "--only", "^. (GET|SET|get|set) @?text"]);
}

#[test]
fn all_commands_stay_within_their_reservations() {
    passes(&["reservations"]);
}

#[test]
fn large_reads_and_writes_wait_for_each_other() {
    passes(&["small_memory", "--loads", "many_gets", "many_sets", "--placements", "together"]);
}

#[test]
fn all_loads_stay_within_the_limit() {
    passes(&["small_memory", "--seconds", "20"]);
}

#[test]
fn slow_clients_delay_no_ordinary_request() {
    passes(&["slow_clients", "--loads", "steady_upload", "stopped_transactions", "--peer", "none"]);
}

#[test]
fn all_slow_and_large_clients_stay_within_the_limit() {
    passes(&["slow_clients", "--peer", "none"]);
}

#[test]
fn reply_that_can_never_fit_is_refused_without_an_effect() {
    with_cluster(Builder::new(1).sync("never").arg("--memory-limit", "96M"), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        for _ in 0..80 {
            client.ask::<()>(cmd("RPUSH").arg("list").arg(vec!["e".repeat(1000); 1000])).await?;
        }
        for words in [&["LRANGE", "list", "0", "-1"][..], &["LPOP", "list", "80000"]] {
            let reply: Result<(), _> = client.ask(cmd(words[0]).arg(&words[1..])).await;
            let text = reply.err().map(|error| error.to_string()).unwrap_or_default();
            ensure!(text.contains("needs at least") && text.contains("memory_limit"), "{words:?}: {text}");
        }
        ensure!(client.ask::<usize>(cmd("LLEN").arg("list")).await? == 80_000);
        ensure!(client.ask::<Vec<String>>(cmd("LRANGE").arg(&["list", "0", "999"])).await?.len() == 1000);
        Ok(())
    });
}
