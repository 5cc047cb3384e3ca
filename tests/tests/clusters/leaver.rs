//! A node that leaves its cluster ends its clients first.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, binary, eventually, run, with_cluster};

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

/// The founder is the coordinator, and retires itself.
#[test]
fn clients_of_a_leaver_are_disconnected_while_it_is_a_member() {
    let named = Builder::new(4).node_variable(0, "CASKADE_NAME", "n0").node_variable(3, "CASKADE_NAME", "n3");
    with_cluster(named.replicas(1), LIMIT, async |cluster| {
        for leaver in [0, 3] {
            let wire = Wire::connect(&cluster.node(leaver)?.addr())?;
            let worker = tokio::task::spawn_blocking(|| work(wire));
            eventually("the plan is committed", LIMIT / 2, async || {
                let mut leave = std::process::Command::new(binary("caskctl")?);
                leave.args([
                    "--addr",
                    &cluster.node(1)?.addr(),
                    "plan",
                    "leave",
                    &format!("n{leaver}"),
                    "--commit",
                ]);
                run(leave).await?.success()
            })
            .await?;
            cluster.node_mut(leaver)?.wait_end(LIMIT / 2).await?.success()?;
            worker.await??;
        }
        Ok(())
    });
}
