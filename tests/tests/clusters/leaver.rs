//! A node that leaves its cluster ends its clients first.

use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, binary, eventually, run, with_cluster};

const LIMIT: Duration = Duration::from_secs(240);
/// Time within which the job of an unconfirmed pop returns to its list.
const RETURN_TIME: Duration = Duration::from_secs(18);

/// Pushes and pops jobs until the connection ends. Returns the delivered ones.
fn work(mut wire: Wire, node: usize) -> Result<Vec<Reply>> {
    let mut delivered = Vec::new();
    for job in 0_u64.. {
        for words in [["LPUSH", "jobs", &format!("{node}:{job}")], ["BLPOP", "jobs", "0"]] {
            let Ok(reply) = wire.ask(&words) else { return Ok(delivered) };
            delivered.extend(reply.elements().and_then(<[Reply]>::last).cloned());
            let text = String::from_utf8_lossy(reply.error().unwrap_or_default());
            ensure!(!text.contains("no member"), "{text}");
            if matches!(reply, Reply::Error(_)) {
                break;
            }
        }
    }
    Ok(delivered)
}

/// The founder is the coordinator, and retires itself.
#[test]
fn clients_of_a_leaver_are_disconnected_while_it_is_a_member() {
    let named = Builder::new(4).node_variable(0, "CASKADE_NAME", "n0").node_variable(3, "CASKADE_NAME", "n3");
    with_cluster(named.replicas(1), LIMIT, async |cluster| {
        let mut delivered = Vec::new();
        for leaver in [0, 3] {
            let wire = Wire::connect(&cluster.node(leaver)?.addr())?;
            let worker = tokio::task::spawn_blocking(move || work(wire, leaver));
            eventually("the plan is done", LIMIT / 2, async || {
                let mut leave = std::process::Command::new(binary("caskctl")?);
                leave.args([
                    "--addr",
                    &cluster.node(leaver)?.addr(),
                    "plan",
                    "leave",
                    &format!("n{leaver}"),
                    "--commit",
                    "--wait",
                ]);
                run(leave).await?.success()
            })
            .await?;
            cluster.node_mut(leaver)?.wait_end(LIMIT / 2).await?.success()?;
            delivered.extend(worker.await??);
        }
        tokio::time::sleep(RETURN_TIME).await;
        let left = Wire::connect(&cluster.node(1)?.addr())?.ask(&["LRANGE", "jobs", "0", "-1"])?;
        ensure!(
            left.elements().is_some_and(|left| left.iter().all(|job| !delivered.contains(job))),
            "delivered jobs have returned: {left:?}"
        );
        Ok(())
    });
}
