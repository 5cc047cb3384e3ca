//! A node that leaves its cluster ends its clients first.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, binary, run, with_cluster};

const LIMIT: Duration = Duration::from_secs(240);

/// Pushes and pops jobs until the connection ends.
fn work(mut wire: Wire) -> Result<()> {
    for job in 0_u64.. {
        for words in [["LPUSH", "jobs", &job.to_string()], ["BLPOP", "jobs", "0"]] {
            let Ok(reply) = wire.ask(&words) else { return Ok(()) };
            let text = String::from_utf8_lossy(reply.error().unwrap_or_default());
            ensure!(!text.contains("no member"), "{text}");
            if matches!(reply, Reply::Error(_)) {
                break;
            }
        }
    }
    Ok(())
}

#[test]
fn clients_of_a_leaver_are_disconnected_while_it_is_a_member() {
    with_cluster(Builder::new(2).replicas(1), LIMIT, async |cluster| {
        let leaver = cluster.add_node_with(&[("--name", "leaver")]).await?;
        cluster.wait_converged(LIMIT / 2).await?;
        let wire = Wire::connect(&cluster.node(leaver)?.addr())?;
        let worker = tokio::task::spawn_blocking(|| work(wire));
        let mut leave = std::process::Command::new(binary("caskctl")?);
        leave.args(["--addr", &cluster.node(0)?.addr(), "plan", "leave", "leaver", "--commit"]);
        run(leave).await?.success()?;
        cluster.node_mut(leaver)?.wait_end(LIMIT / 2).await?.success()?;
        worker.await?
    });
}
