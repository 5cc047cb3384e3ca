//! Atomic writes of two new keys, within a partition and across two. No later write hides a lost half.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;

use super::read_finally;
use crate::clients::{Clients, pair};
use crate::history::{Ask, Reply, When};
use crate::world::World;

/// Longer than a node keeps a request.
const PATIENCE: Duration = Duration::from_secs(10);
const VALUE: Bytes = Bytes::from_static(b"both");

/// The pairs of one simulation.
pub(super) struct Pairs {
    world: Arc<Mutex<World>>,
    clients: Arc<Clients>,
    acknowledged: Mutex<Vec<Bytes>>,
    /// Those in flight, too.
    unknown: Mutex<Vec<Bytes>>,
}

impl Pairs {
    pub(super) fn new(world: Arc<Mutex<World>>) -> Self {
        let clients = Clients::new(world.clone(), true);
        Self { world, clients, acknowledged: Mutex::default(), unknown: Mutex::default() }
    }

    pub(super) async fn write(&self, node: usize, number: u32, is_far: bool) {
        let key = pair(number.into(), is_far);
        self.unknown.lock().push(key.clone());
        match self.clients.ask(node, key.clone(), Ask::SetBoth(VALUE), PATIENCE).await {
            Reply::Unknown => return,
            Reply::Refused => {}
            _ => self.acknowledged.lock().push(key.clone()),
        }
        self.unknown.lock().retain(|other| *other != key);
    }

    /// Sets the first key of each pair with an unknown outcome, if it is absent. A stray then comes back by
    /// half.
    pub(super) async fn occupy_absent(&self, node: usize) {
        let unknown = self.unknown.lock().clone();
        let ask = Ask::Set(Bytes::from_static(b"one"), When::Absent);
        join_all(unknown.into_iter().map(|key| self.clients.ask(node, key, ask.clone(), PATIENCE))).await;
    }

    /// Checks that the acknowledged pairs are whole. Without a give-up, the others are whole or absent.
    pub(super) async fn check(&self, has_given_up: bool) -> Result<(), String> {
        let acknowledged = self.acknowledged.lock().clone();
        try_join_all(acknowledged.iter().map(|key| self.check_pair(key, true))).await?;
        let unknown = if has_given_up { Vec::new() } else { self.unknown.lock().clone() };
        try_join_all(unknown.iter().map(|key| self.check_pair(key, false))).await.map(drop)
    }

    async fn check_pair(&self, key: &Bytes, is_acknowledged: bool) -> Result<(), String> {
        let node = self.world.lock().staying_member();
        let one = read_finally(&self.clients, &self.world, node, key, &Ask::Read).await?;
        let other = read_finally(&self.clients, &self.world, node, key, &Ask::ReadOther).await?;
        match [&one, &other].map(|half| *half == Reply::Value(Some(VALUE))) {
            [true, true] => Ok(()),
            [false, false] if !is_acknowledged => Ok(()),
            _ => Err(format!("{key:?} has {one:?} and {other:?}; acknowledged: {is_acknowledged}")),
        }
    }
}
