//! Many wide pipelines at one moment wait for their turn, and none of their commands fails.

use anyhow::{Result, ensure};
use caskade_tests::Cluster;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

/// Twice as many as exhaust the time-out of requests if their pipelines compete for locks.
const CLIENTS: usize = 96;
const COMMANDS: usize = 500;

fn keys_of(client: usize) -> Vec<String> {
    (0..COMMANDS).map(|number| format!("own:{client}:{number}")).collect()
}

/// Sends one pipeline of INCR for each client, on its own keys, and checks all replies and counters.
pub(super) async fn check(cluster: &Cluster) -> Result<()> {
    // The harness's clients limit the time of a reply, but the last of a queue may wait for all others.
    let mut streams = Vec::new();
    for addr in cluster.addrs().iter().cycle().take(CLIENTS) {
        streams.push(TcpStream::connect(addr).await?);
    }
    for (client, stream) in streams.iter_mut().enumerate() {
        let commands = Vec::from_iter(keys_of(client).iter().map(|key| format!("INCR {key}\r\n")));
        stream.write_all(commands.concat().as_bytes()).await?;
    }
    let mut wrong = Vec::new();
    for stream in streams {
        let mut lines = BufReader::new(stream).lines();
        for _ in 0..COMMANDS {
            let reply = lines.next_line().await?;
            if reply.as_deref() != Some(":1") {
                wrong.push(reply);
            }
        }
    }
    ensure!(wrong.is_empty(), "{} commands have failed, the first with {:?}", wrong.len(), wrong.first());

    let mut reader = cluster.node(0)?.client().await?;
    for client in 0..CLIENTS {
        let counters: Vec<Option<u64>> = reader.ask(redis::cmd("MGET").arg(keys_of(client))).await?;
        ensure!(counters == [Some(1); COMMANDS], "the counters of client {client} are {counters:?}");
    }
    Ok(())
}
