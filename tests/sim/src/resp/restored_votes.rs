//! Transactions over many partitions, around the moment at which a directory is copied or lost (rule R17).
//!
//! Invariant: each key shows the last acknowledged transaction, unless its only copy went back or an event
//! names it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;

use super::reply::{Reply, lines};
use super::wire::Site;
use crate::world::World;

/// Number of the strings of a transaction.
const STRINGS: usize = 12;
/// Elements that a transaction adds to a list: enough for several pages.
const ELEMENTS: usize = 30;
/// Part of the event about transactions that may have been acknowledged.
const ROLLED_BACK: &str = "may have been acknowledged";

/// A client, and the state that its transactions have left.
pub(crate) struct Writer {
    site: Site,
    /// For each key, the command that reads it and the texts of the reply.
    expected: BTreeMap<String, (String, Vec<String>)>,
    /// A node that has a copy of each key.
    holder: Option<usize>,
}

impl Writer {
    pub(crate) fn new(world: &Arc<Mutex<World>>) -> Self {
        let site = Site::new(world, Vec::new());
        site.stop();
        Self { site, expected: BTreeMap::new(), holder: None }
    }

    /// Leaves out of its transactions the keys of which this node has no copy when they are first written.
    pub(crate) fn use_only_keys_on(&mut self, node: usize) {
        self.holder = Some(node);
    }

    fn uses(&self, key: &str) -> bool {
        self.expected.contains_key(key) || self.holder.is_none_or(|node| self.is_on(node, key))
    }

    /// Returns a transaction that changes strings, lists with pages and a short list, and expects its effect.
    /// `family` begins the names of its keys.
    pub(crate) fn transaction(&mut self, family: &str, value: &str) -> String {
        let mut commands = Vec::new();
        for number in 0..STRINGS {
            let key = format!("{family}:{number}");
            if !self.uses(&key) {
                continue;
            }
            let deletes = number % 4 == 0 && value == "last";
            commands.push(if deletes { format!("DEL {key}") } else { format!("SET {key} {value}") });
            let texts = Vec::from_iter((!deletes).then(|| value.to_owned()));
            self.expected.insert(key.clone(), (format!("GET {key}"), texts));
        }
        for (name, count) in [("long", ELEMENTS), ("longer", 2 * ELEMENTS), ("short", 1)] {
            let key = format!("{family}:{name}");
            if !self.uses(&key) {
                continue;
            }
            let elements = Vec::from_iter((0..count).map(|number| format!("{value}{number}")));
            commands.push(format!("RPUSH {key} {}", elements.join(" ")));
            let empty = (format!("LRANGE {key} 0 -1"), Vec::new());
            self.expected.entry(key).or_insert(empty).1.extend(elements);
        }
        format!("MULTI; {}; EXEC", commands.join("; "))
    }

    /// Sends a transaction to a node, and returns at its reply.
    ///
    /// # Errors
    /// It is not acknowledged.
    pub(crate) async fn commit(&self, node: usize, transaction: &str) -> Result<(), String> {
        let commands = lines(transaction);
        let replies = self.site.connect_steadily(node)?.exchange(&commands).await;
        match replies.get(commands.len() - 1) {
            Some(Reply::List(_)) => Ok(()),
            reply => Err(format!("a transaction without a fault gets {reply:?}")),
        }
    }

    /// Returns the keys that do not show the last transaction.
    ///
    /// # Errors
    /// A key cannot be read.
    pub(crate) async fn stale_keys(&self, rng: &mut StdRng) -> Result<Vec<String>, String> {
        let mut stale = Vec::new();
        for (key, (read, texts)) in &self.expected {
            if self.site.insist(rng, &lines(read)).await?.texts() != *texts {
                stale.push(key.clone());
            }
        }
        Ok(stale)
    }

    /// Returns the number of its keys.
    pub(crate) fn keys(&self) -> usize {
        self.expected.len()
    }

    /// Returns whether a node has a copy of a key.
    pub(crate) fn is_on(&self, node: usize, key: &str) -> bool {
        self.site.copies_of(key).1.contains(&node)
    }

    /// Returns whether a node names a key in an event, and in the status that the doctor reads.
    pub(crate) fn is_reported(&self, key: &str) -> bool {
        let name = format!("\"{key}\"");
        let is_in_event = self.alarms().iter().any(|alarm| alarm.contains(&name));
        let world = self.site.world.lock();
        let processes = world.nodes.iter().filter_map(|node| node.process.as_ref());
        let mut statuses = processes.filter_map(|process| process.node.admin.status().rolled_back);
        is_in_event && statuses.any(|rolled_back| rolled_back.keys.contains(&name))
    }

    /// Returns the events of all nodes about transactions that may have been acknowledged.
    pub(crate) fn alarms(&self) -> Vec<String> {
        let world = self.site.world.lock();
        let processes = world.nodes.iter().filter_map(|node| node.process.as_ref());
        let events = processes.flat_map(|process| process.node.admin.newest_events(usize::MAX));
        events.map(|event| event.message).filter(|message| message.contains(ROLLED_BACK)).collect()
    }
}
