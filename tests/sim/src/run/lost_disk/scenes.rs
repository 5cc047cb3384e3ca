//! Absences that random events seldom produce. Each ends with a base and a stand-in, and without the primary.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::{EVENTS, LostDisk, sudden_end};
use crate::faults::Fault;
use crate::run::apply_faults;

/// The events after a node has died with writes that its partner lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scene {
    /// The partner continues, and then loses its disk.
    StraysOfBase,
    /// It first loses power, with writes that only the stand-in has.
    StraysOfStandIn,
    /// It first drops all keys.
    Flush,
    /// It is only cut off when the base starts, and returns with writes that nobody has acknowledged.
    CutOff,
    /// The base returns, and follows for a moment before the disk is lost.
    CatchingUp,
}

impl Scene {
    pub(super) const ALL: [Self; 4] = [Self::StraysOfBase, Self::StraysOfStandIn, Self::Flush, Self::CutOff];
}

impl LostDisk {
    pub(super) async fn play_scene(&mut self, scene: Scene) -> Result<(), String> {
        self.note_stores();
        let base = self.rng.random_range(0..3);
        let partner = (base + 1) % 3;
        let stand_in = (base + 2) % 3;
        self.amid_writes(&[(0, Fault::Block(base, partner)), (50, Fault::Kill(base))]).await?;
        self.apply(&[(3_000, Fault::Open(base, partner))], 4_000).await?;
        match scene {
            Scene::StraysOfStandIn => {
                self.amid_writes(&[(0, Fault::HungDisk(partner, true)), (50, sudden_end(partner))]).await?;
                self.apply(&[(0, Fault::HungDisk(partner, false)), (10, Fault::Restart(partner))], 8_000)
                    .await?;
            }
            Scene::Flush => self.ledger.flush(stand_in).await?,
            Scene::StraysOfBase | Scene::CutOff | Scene::CatchingUp => {}
        }
        self.change_keys(EVENTS as u32).await;
        if scene == Scene::CutOff {
            let cuts = [base, stand_in]
                .map(|other| [(0, Fault::Block(partner, other)), (0, Fault::Block(other, partner))]);
            self.amid_writes(cuts.as_flattened()).await?;
            return self.apply(&[(0, Fault::Restart(base))], 8_000).await;
        }
        if scene == Scene::CatchingUp {
            let length_ms = self.rng.random_range(0..1_500);
            self.apply(&[(0, Fault::Restart(base))], length_ms).await?;
        }
        self.amid_writes(&[]).await?;
        self.world.lock().lose_disk(partner);
        Ok(())
    }

    /// Applies faults within 60 ms, while the writers do not pause.
    async fn amid_writes(&mut self, schedule: &[(u64, Fault)]) -> Result<(), String> {
        self.unique.hurries.store(true, Ordering::Relaxed);
        sleep(Duration::from_millis(220)).await;
        for node in (0..3).cycle().take(12).filter(|_| self.unique.hashes.is_some()) {
            let unique = self.unique.clone();
            let mut rng = StdRng::seed_from_u64(self.rng.random());
            tokio::spawn(async move {
                if let Some(hashes) = &unique.hashes {
                    hashes.change(node, &mut rng).await;
                }
            });
        }
        self.apply(schedule, 60).await?;
        self.unique.hurries.store(false, Ordering::Relaxed);
        Ok(())
    }

    async fn apply(&mut self, schedule: &[(u64, Fault)], length_ms: u64) -> Result<(), String> {
        apply_faults(&self.world, &mut self.watched, schedule, length_ms).await?;
        self.world.lock().merge_all();
        Ok(())
    }
}
