//! The failure of another node delays the writes in flight. Each gets its reply, and takes effect once.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, eventually, with_cluster};
use tokio::task::spawn_blocking;

use super::super::driver::pipeline;
use super::{LIMIT, wait_for_protocol};

/// The commands of a round, and their replies. `@` stands for a key of the writer, and `#` for the round.
const ROUNDS: [(&str, &str); 7] = [
    ("INCR @", "#"),
    ("SET @ # NX; DEL @", "OK; 1"),
    ("INCR @a; INCR @b; INCR @c", "#; #; #"),
    ("MSET @a # @b #; DEL @a @b", "OK; 2"),
    ("MULTI; INCR @a; INCR @b; EXEC", "OK; QUEUED; QUEUED; # #"),
    ("EVAL return(redis.call('INCR',KEYS[1])) 1 @", "#"),
    // These writes share their call and their receipt.
    ("CASK.ORDER KEY; SET {@}a #; SET {@}b #; DEL {@}a; DEL {@}b", "OK; OK; OK; 1; 1"),
];
/// Number of the writers: three for each kind of rounds, and three of memcached.
const WRITERS: usize = 3 * (ROUNDS.len() + 1);

#[derive(Default)]
struct Writers {
    is_stopped: AtomicBool,
    rounds: [AtomicU64; WRITERS],
}

impl Writers {
    /// Calls `write` with the number of each round, until a writer stops.
    fn repeat(&self, writer: usize, mut write: impl FnMut(u64) -> Result<()>) -> Result<()> {
        let mut rounds = (1..).take_while(|_| !self.is_stopped.load(Ordering::SeqCst));
        let result = rounds.try_for_each(|round| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            write(round).map(|()| self.rounds[writer].store(round, Ordering::SeqCst))
        });
        self.is_stopped.store(true, Ordering::SeqCst);
        result
    }

    fn write(&self, writer: usize, addr: &str, memcached_addr: &str) -> Result<()> {
        let key = format!("w{writer}:");
        let Some((commands, replies)) = ROUNDS.get(writer / 3) else {
            return self.write_by_memcached(writer, memcached_addr, &key);
        };
        let mut wire = Wire::connect(addr)?;
        self.repeat(writer, |round| {
            let filled = |text: &str| text.replace('@', &key).replace('#', &round.to_string());
            let got = pipeline(&mut wire, filled(commands).split("; "))?.join("; ");
            ensure!(got == filled(replies), "{} gets {got}", filled(commands));
            Ok(())
        })
    }

    fn write_by_memcached(&self, writer: usize, addr: &str, key: &str) -> Result<()> {
        let mut stream = BufReader::new(TcpStream::connect(addr)?);
        stream.get_ref().set_read_timeout(Some(LIMIT))?;
        self.repeat(writer, |_| {
            for (command, expected) in
                [("add @ 0 0 1\r\n1", "STORED"), ("incr @ 1", "2"), ("delete @", "DELETED")]
            {
                stream.get_mut().write_all(format!("{}\r\n", command.replace('@', key)).as_bytes())?;
                let mut reply = String::new();
                stream.read_line(&mut reply)?;
                ensure!(reply.trim_end() == expected, "{command} gets {reply}");
            }
            Ok(())
        })
    }

    /// Waits until each writer has ended its present round and another one, or one of them has failed.
    async fn wait_for_rounds(&self) -> Result<()> {
        let now = || self.rounds.iter().map(|round| round.load(Ordering::SeqCst));
        let before = Vec::from_iter(now());
        let have_gone_on = async || {
            let is_stopped = self.is_stopped.load(Ordering::SeqCst);
            ensure!(is_stopped || now().zip(&before).all(|(now, before)| now >= before + 2));
            Ok(())
        };
        eventually("all writers go on", LIMIT, have_gone_on).await
    }
}

async fn fail_other_nodes(cluster: &mut Cluster, writers: &Writers) -> Result<()> {
    writers.wait_for_rounds().await?;
    // A frozen process takes the writes into its socket, so no node can know their outcome.
    cluster.node_mut(2)?.pause()?;
    writers.wait_for_rounds().await?;
    cluster.node_mut(2)?.resume()?;
    cluster.wait_converged(LIMIT).await?;
    cluster.node_mut(1)?.kill9()?;
    writers.wait_for_rounds().await?;
    cluster.node_mut(1)?.restart().await?;
    cluster.wait_converged(LIMIT).await?;
    cluster.node_mut(2)?.stop().await?;
    writers.wait_for_rounds().await
}

#[test]
fn writes_in_flight_take_effect_once_without_an_error_while_another_node_freezes_dies_or_stops() {
    // A failover on a busy machine can take longer than the default.
    with_cluster(Builder::new(3).arg("--request-timeout-ms", "60000"), LIMIT, async |cluster| {
        wait_for_protocol(&cluster.addrs()).await?;
        let writers = Arc::new(Writers::default());
        let entry = cluster.node(0)?;
        let tasks = Vec::from_iter((0..WRITERS).map(|writer| {
            let writers = Arc::clone(&writers);
            let addr = entry.addr();
            let memcached_addr = entry.memcached_addr();
            spawn_blocking(move || writers.write(writer, &addr, &memcached_addr))
        }));
        let faults = fail_other_nodes(cluster, &writers).await;
        writers.is_stopped.store(true, Ordering::SeqCst);
        for task in tasks {
            task.await??;
        }
        faults
    });
}
