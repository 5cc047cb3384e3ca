//! Lets the transactions of this node that share a key commit together, in *groups*.
//!
//! Work joins the queue in which one of its known keys is running or waiting. One task serves a queue, group
//! after group, and a group takes members until it has its first locks. The members come from different
//! requests in flight, so any order of them is right. Invariant: a queue has an entry while its task runs.
//! The limits on clients and on waiting requests bound it.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use tokio::sync::oneshot;
use xxhash_rust::xxh3::xxh3_64;

use super::store::Driver;
use super::work::{Ended, Work};
use crate::data::route::router::Router;
use crate::host::Heavy;

/// Upper bounds of the parts, and of the bytes of the steps, up to which a group takes further members.
const GROUP_PARTS_MAX: usize = 2048;
const GROUP_BYTES_MAX: u64 = 512 << 10;

/// Work, and the receiver of its result.
pub(super) struct Member {
    pub(super) work: Arc<Work>,
    pub(super) reply: oneshot::Sender<Ended>,
    /// The hashes that it has counted as uses of its queue.
    claims: Vec<u64>,
}

impl Member {
    pub(super) fn new(work: Work) -> (Self, oneshot::Receiver<Ended>) {
        let (reply, ended) = oneshot::channel();
        (Self { work: Arc::new(work), reply, claims: Vec::new() }, ended)
    }
}

/// The work that commits together.
pub(super) struct Group {
    pub(super) members: Vec<Member>,
    /// `None`: it has one member, and gets no other.
    queue: Option<(Arc<Router>, u64)>,
}

impl Group {
    pub(super) fn of(member: Member) -> Self {
        Self { members: vec![member], queue: None }
    }

    /// Takes waiting members. Returns whether there were any.
    pub(super) fn admit(&mut self) -> bool {
        let Some((router, number)) = &self.queue else { return false };
        let (before, mut table) = (self.members.len(), router.queues.lock());
        let mut parts: usize = self.members.iter().map(|member| member.work.parts.len()).sum();
        let mut bytes: u64 = self.members.iter().map(|member| member.work.bytes()).sum();
        let waiting = table.waiting.entry(*number).or_default();
        while let Some(Member { work, .. }) = waiting.front().and_then(|it| it.downcast_ref()) {
            (parts, bytes) = (parts + work.parts.len(), bytes + work.bytes());
            if !self.members.is_empty() && (parts > GROUP_PARTS_MAX || bytes > GROUP_BYTES_MAX) {
                break;
            }
            self.members
                .extend(waiting.pop_front().and_then(|it| it.downcast().ok()).map(|it: Box<Member>| *it));
        }
        if self.members.is_empty() {
            table.waiting.remove(number);
        }
        self.members.len() > before
    }

    /// Lets the members add their late parts. Returns whether there were any.
    pub(super) fn extend(&mut self) -> bool {
        let before: usize = self.members.iter().map(|member| member.work.parts.len()).sum();
        let mut parts = before;
        for work in self.members.iter_mut().filter_map(|member| Arc::get_mut(&mut member.work)) {
            if let Some(add) = work.late_parts.take().filter(|_| parts < GROUP_PARTS_MAX) {
                parts -= work.parts.len();
                add(&mut work.parts);
                parts += work.parts.len();
            }
        }
        parts > before
    }

    /// Removes members from the group and from its queue.
    pub(super) fn take(&mut self, places: std::ops::Range<usize>) -> Vec<Member> {
        let mut members = Vec::from_iter(self.members.drain(places));
        let Some((router, _)) = &self.queue else { return members };
        let mut table = router.queues.lock();
        for hash in members.iter_mut().flat_map(|member| member.claims.drain(..)) {
            match table.keys.entry(hash) {
                Entry::Occupied(mut entry) if entry.get().1 > 1 => entry.get_mut().1 -= 1,
                Entry::Occupied(entry) => drop(entry.remove()),
                Entry::Vacant(_) => {}
            }
        }
        members
    }
}

impl Driver {
    /// Starts work in the queue of its keys.
    pub(super) fn enqueue(&self, router: &Arc<Router>, mut member: Member) {
        // Work that has to wait for a failover must not delay others.
        if !member.work.can_share() || !member.work.keys().all(|key| self.is_served(key)) {
            return self.start(router, Group::of(member));
        }
        member.claims = member.work.keys().map(|key| xxh3_64(key)).collect();
        let mut table = router.queues.lock();
        let found = member.claims.iter().find_map(|hash| table.keys.get(hash)).map(|(number, _)| *number);
        table.numbers += 1;
        let number = found.unwrap_or(table.numbers);
        member.claims.retain(|hash| {
            let (queue, uses) = table.keys.entry(*hash).or_insert((number, 0));
            *uses += usize::from(*queue == number);
            *queue == number
        });
        table.waiting.entry(number).or_default().push_back(Box::new(member));
        drop(table);
        if found.is_none() {
            self.start(router, Group { members: Vec::new(), queue: Some((Arc::clone(router), number)) });
        }
    }

    /// Executes a member apart from its group, so that a failure is its own.
    pub(super) fn start_alone(&self, member: Member) {
        if let Some(router) = &self.router {
            self.start(router, Group::of(member));
        }
    }

    // A task, because a client that leaves must not end a commit halfway.
    fn start(&self, router: &Router, mut group: Group) {
        let (mut driver, host) = (self.clone(), router.shared.host.clone());
        router.shared.host.spawn_here(async move {
            while group.admit() || !group.members.is_empty() {
                driver.heavy = Heavy::default();
                let heavy = driver.heavy.clone();
                let executed = async move {
                    driver.execute_group(&mut group).await;
                    (driver, group)
                };
                (driver, group) = heavy.run(&host, executed).await;
            }
        });
    }
}
