//! Lets the code of `caskctl` use a cluster of three nodes, and disturbs that cluster.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use caskade_client::login::Login;
use caskade_client::stream::{Stream, Surroundings};
use caskade_client::target::{Address, Target};
use caskade_transfer::client::Addr;
use caskade_transfer::moves;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::reply::{Reply, lines};
use super::wire::{Site, Wire, any};
use crate::faults::Fault;
use crate::machine::{WALL_BEGIN_MS, virtual_us};
use crate::socket::Socket;
use crate::world::World;

pub(super) struct Cluster(pub(super) AssertUnwindSafe<Arc<Mutex<World>>>);

impl Surroundings for Cluster {
    fn open(&self, host: &str, _port: u16) -> io::Result<Box<dyn Stream>> {
        let node = host.strip_prefix("node-").and_then(|number| number.parse().ok());
        let [ours, theirs] = Socket::pair(virtual_us());
        node.and_then(|node| self.0.lock().connect(node, theirs)).ok_or(io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(ours))
    }

    fn now_ms(&self) -> Option<u64> {
        Some(WALL_BEGIN_MS + virtual_us() / 1000)
    }
}

/// Returns the replies to commands, if all have arrived and none is an error.
pub(super) async fn succeed(wire: &mut Wire, text: &str) -> Option<Vec<Reply>> {
    let commands = lines(text);
    let replies = wire.exchange(&commands).await;
    tracing::info!("{text:.120} -> {replies:?}");
    (replies.len() == commands.len() && replies.iter().all(|it| it.code().is_none())).then_some(replies)
}

impl Site {
    /// Returns the value of `--addr` that names one node.
    pub(super) fn target(&self, node: usize) -> Target {
        let login = Login::within(Cluster(AssertUnwindSafe(Arc::clone(&self.world))));
        Target { first: Address { host: format!("node-{node}"), port: 7900 }, others: Vec::new(), login }
    }

    /// Runs `caskctl database together --move`, or `spread --move`.
    pub(super) async fn run_mover(
        &self,
        node: usize,
        database: u16,
        is_together: bool,
    ) -> Result<(), String> {
        let addr = Addr::of(self.target(node)).await;
        let moved = Box::pin(moves::run(&addr, database, is_together, None, &std::future::pending)).await;
        let moved = moved.map(drop).map_err(|error| format!("{error:#}"));
        self.world.lock().note(&format!("the mover ends: {moved:?}"));
        moved
    }

    /// Begins a fault that ends by itself.
    pub(super) fn disturb(&self, rng: &mut StdRng, length: Duration) {
        let node = any(rng, &[0, 1, 2]);
        let others = [0, 1, 2].into_iter().filter(|other| *other != node);
        let links = Vec::from_iter(others.flat_map(|other| [(node, other), (other, node)]));
        let (begin, end): (Vec<Fault>, Vec<Fault>) = match rng.random_range(0..4) {
            0 => (vec![Fault::Kill(node)], vec![Fault::Restart(node)]),
            1 => (vec![Fault::Pause(node)], vec![Fault::Resume(node)]),
            2 => (vec![Fault::LateLog(node, 1_000)], vec![Fault::LateLog(node, 0)]),
            _ => links.into_iter().map(|(from, to)| (Fault::Block(from, to), Fault::Open(from, to))).unzip(),
        };
        let world = Arc::clone(&self.world);
        // So that the fault also falls into the next step.
        let delay = Duration::from_millis(rng.random_range(0..400));
        tokio::spawn(async move {
            for (wait, faults) in [(delay, begin), (length, end)] {
                sleep(wait).await;
                faults.iter().for_each(|fault| world.lock().apply_fault(fault));
            }
        });
    }
}
