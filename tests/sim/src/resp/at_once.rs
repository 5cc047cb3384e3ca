//! A command on several keys, or on all, acts at one moment: [`flushes`], KEYS and DBSIZE beside [`jobs`],
//! and all [`rows`] of the command table that have several keys.
//!
//! The seed selects one of these scenes, and whether it has faults. Without faults no request may fail.

mod flushes;
mod jobs;
mod rows;

use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::reply::{Reply, lines};
use super::stage::demand;
use super::tools::succeed;
use super::wire::{Site, Wire};
use crate::settings::{self, Choice};
use crate::world::World;

/// The clients of one seed.
pub(crate) struct AtOnce {
    site: Site,
    seed: u64,
    rng: Mutex<StdRng>,
}

impl AtOnce {
    pub(crate) fn new(world: &Arc<Mutex<World>>, seed: u64, rng: &mut StdRng) -> Self {
        Self {
            site: Site::new(world, Vec::new()),
            seed,
            rng: Mutex::new(StdRng::seed_from_u64(rng.random())),
        }
    }

    /// Returns whether the scene runs under a schedule of mixed faults.
    pub(crate) fn is_attacked(&self) -> bool {
        self.seed % 8 >= 4
    }

    /// Notes that the schedule has ended.
    pub(crate) fn stop(&self) {
        self.site.stop();
    }

    /// Plays the scene, and returns the number of its requests.
    ///
    /// # Errors
    /// A client has seen a violation.
    pub(crate) async fn play(&self) -> Result<u64, String> {
        if !self.is_attacked() {
            self.stop();
        }
        match self.seed % 4 {
            1 => flushes::play(self, self.seed % 16 == 9).await,
            2 => jobs::play(self).await,
            3 => rows::play(self).await,
            _ => flushes::play_with_failure(self).await,
        }?;
        Ok(self.site.next_number())
    }

    fn rng(&self) -> StdRng {
        StdRng::seed_from_u64(self.rng.lock().random())
    }

    /// Returns whether no fault and no lack of memory can make a request fail.
    fn is_calm(&self) -> bool {
        !self.is_attacked() && !self.seed.is_multiple_of(4) && !settings::has(Choice::TinyPool)
    }

    /// Connects to any node, and selects a database.
    async fn connect(&self, rng: &mut StdRng, database: u16) -> Wire {
        loop {
            let mut wire = self.site.connect(rng).await;
            if succeed(&mut wire, &format!("SELECT {database}")).await.is_some() {
                return wire;
            }
            tokio::time::sleep(super::wire::PAUSE).await;
        }
    }

    /// Sends commands, and returns the last reply if none has failed.
    async fn request(&self, wire: &mut Wire, text: &str) -> Result<Option<Reply>, String> {
        self.site.next_number();
        let replies = succeed(wire, text).await;
        demand(replies.is_some() || !self.is_calm(), || format!("{text:.80} fails without a fault"))?;
        Ok(replies.and_then(|mut replies| replies.pop()))
    }

    async fn insist(&self, rng: &mut StdRng, database: u16, text: &str) -> Result<Reply, String> {
        self.site.insist(rng, &lines(&format!("SELECT {database}; {text}"))).await
    }
}
