//! Queues whose workers lose their node amid blocking pops (rules R21 and R32).
//!
//! Invariant: each pushed job was delivered, or is in its queue once.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, try_join_all};
use parking_lot::Mutex;
use rand::rngs::StdRng;

use super::reply::lines;
use super::wire::Site;
use crate::world::World;

const QUEUES: usize = 24;
/// Jobs of the longest queue, which has pages.
const JOBS: usize = 48;
/// Time for which the workers pop.
const WORK: Duration = Duration::from_millis(40);

/// The jobs that no worker has received, by queue.
pub(crate) struct Queues {
    site: Site,
    waiting: Vec<Vec<String>>,
}

impl Queues {
    /// Fills queues, and crashes a node while its clients pop from them.
    pub(crate) async fn abandon(
        world: &Arc<Mutex<World>>,
        node: usize,
        rng: &mut StdRng,
    ) -> Result<Self, String> {
        let mut queues = Self { site: Site::new(world, Vec::new()), waiting: vec![Vec::new(); QUEUES] };
        queues.site.stop();
        for queue in 0..QUEUES {
            let count = if queue % 2 == 0 { JOBS } else { 1 + queue / 4 };
            queues.push(rng, queue, (0..count).map(|job| format!("job{job}")).collect()).await?;
        }
        let site = &queues.site;
        let workers = queues.waiting.iter_mut().enumerate().map(|(queue, waiting)| async move {
            let mut wire = site.connect_steadily(node)?;
            loop {
                wire.send(&lines(&format!("BLPOP queue{queue} 0")));
                let Some(reply) = wire.read_within(2 * WORK).await else { return Ok::<_, String>(()) };
                waiting.retain(|job| !reply.texts().contains(&job.as_str()));
            }
        });
        let crash = async {
            tokio::time::sleep(WORK).await;
            world.lock().crash(node, true);
        };
        join(try_join_all(workers), crash).await.0?;
        Ok(queues)
    }

    async fn push(&mut self, rng: &mut StdRng, queue: usize, jobs: Vec<String>) -> Result<(), String> {
        self.site.insist(rng, &lines(&format!("RPUSH queue{queue} {}", jobs.join(" ")))).await?;
        self.waiting[queue].extend(jobs);
        Ok(())
    }

    /// Adds a job to most queues.
    pub(crate) async fn push_more(&mut self, rng: &mut StdRng) -> Result<(), String> {
        for queue in (0..QUEUES).filter(|queue| queue % 5 != 0) {
            self.push(rng, queue, vec!["late".to_owned()]).await?;
        }
        Ok(())
    }

    /// Checks the invariant.
    pub(crate) async fn check(&self, rng: &mut StdRng) -> Result<(), String> {
        for (queue, waiting) in self.waiting.iter().enumerate() {
            let reply = self.site.insist(rng, &lines(&format!("LRANGE queue{queue} 0 -1"))).await?;
            let found = reply.texts();
            if let Some(job) = waiting.iter().find(|job| found.iter().filter(|it| it == job).count() != 1) {
                return Err(format!("queue{queue} must have {job} once, and has {found:?}"));
            }
        }
        Ok(())
    }
}
