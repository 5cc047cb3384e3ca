//! A relay in front of a Redis server that cuts the links of replicas at random bytes, and splits their data.
//! It offers PSYNC under a name of its own, as a provider may.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use caskade_tests::free_port;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

pub(super) const PSYNC: &str = "XSYNC";
/// Upper bound of the bytes that pass before a dump is cut. The dumps of the tests are longer.
const DUMP_BYTES_MAX: usize = 5000;
/// Upper bound of the bytes of commands that pass on one link.
const COMMAND_BYTES_MAX: usize = 20_000;

#[derive(Default)]
pub(super) struct Counts {
    /// Requests for a dump. Every second one is cut.
    pub(super) dumps: AtomicU64,
    pub(super) cuts: AtomicU64,
}

pub(super) struct Cutter {
    pub(super) url: String,
    pub(super) counts: Arc<Counts>,
    _task: JoinSet<()>,
}

impl Cutter {
    pub(super) async fn start(server: &str) -> Result<Self> {
        let (listener, counts) =
            (TcpListener::bind(("127.0.0.1", free_port()?)).await?, Arc::<Counts>::default());
        let (url, mut task) = (format!("redis://{}", listener.local_addr()?), JoinSet::new());
        let (server, shared) = (server.to_owned(), Arc::clone(&counts));
        task.spawn(async move {
            let mut relays = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                relays.spawn(relay(client, server.clone(), Arc::clone(&shared)));
            }
        });
        Ok(Self { url, counts, _task: task })
    }
}

async fn relay(mut client: TcpStream, server: String, counts: Arc<Counts>) -> Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    let mut random = StdRng::seed_from_u64(counts.cuts.load(Ordering::SeqCst));
    let (mut request, mut reply, mut left) = ([0; 4096], [0; 300], None);
    while left != Some(0) {
        let piece = random.random_range(1..=reply.len()).min(left.unwrap_or(usize::MAX));
        tokio::select! {
            read = client.read(&mut request) => {
                let len @ 1.. = read? else { return Ok(()) };
                let text = String::from_utf8_lossy(&request[..len]);
                if text.contains(&format!("{PSYNC}\r\n$1\r\n?")) {
                    let is_cut = counts.dumps.fetch_add(1, Ordering::SeqCst).is_multiple_of(2);
                    left = is_cut.then(|| random.random_range(1..DUMP_BYTES_MAX));
                } else if left.is_none() && (text.contains(PSYNC) || text.contains("ACK")) {
                    left = Some(random.random_range(1..COMMAND_BYTES_MAX));
                }
                let renamed = text.contains(PSYNC).then(|| text.replace(PSYNC, "PSYNC").into_bytes());
                server.write_all(renamed.as_deref().unwrap_or(&request[..len])).await?;
            }
            read = server.read(&mut reply[..piece]) => {
                let len @ 1.. = read? else { return Ok(()) };
                client.write_all(&reply[..len]).await?;
                left = left.map(|left| left - len);
            }
        }
    }
    counts.cuts.fetch_add(1, Ordering::SeqCst);
    Ok(())
}
