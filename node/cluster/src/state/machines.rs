//! Keeps the copies of a partition on different machines where zones do not, from peer protocol 7 on.
//!
//! A *machine* is known by the hosts of the peer addresses that its nodes announce, and by the kernel that
//! its containers share. It counts as the zone of these nodes, unless their own zones divide the cluster.
//! Invariant: a cluster on one machine, or with one node on each, is placed by its zones and weights alone.
//! Deterministic.

use std::collections::{BTreeMap, BTreeSet};

use caskade_base::documents::DocumentName;
use caskade_base::id::{NodeId, Partition};

use super::bugs::ClusterBug;
use super::operations::AdminOperation;
use super::parts::{KERNELS, text_of};
use super::ring::{RingMember, spread_over_zones};
use super::{Announcement, Change, ClusterState, Member};

/// The machine of each member, named by its hosts. Empty if machines do not matter for the placement.
pub(super) type Machines = BTreeMap<NodeId, String>;

/// The members that share a kernel. Each set has at least two.
type Kernels = BTreeSet<BTreeSet<NodeId>>;

fn hosts(announcement: &Announcement) -> BTreeSet<&str> {
    announcement.peer_addrs.iter().filter_map(|addr| addr.split('/').nth(2)).collect()
}

impl ClusterState {
    /// Returns the machines, if the data nodes run on several ones and two members share one.
    pub fn machines(&self) -> Machines {
        if !self.uses_protocol_7() || ClusterBug::CopiesShareMachine.is_planted() {
            return Machines::new();
        }
        let known: BTreeSet<BTreeSet<&str>> =
            self.members.values().map(|it| hosts(&it.announcement)).filter(|it| !it.is_empty()).collect();
        let machine_of = |(node, member): (&NodeId, &Member)| {
            let own: BTreeSet<&str> = hosts(&member.announcement);
            // A node on all addresses also announces those of bridges, which other machines have too, and
            // which change between two starts.
            let part = || known.iter().filter(|it| it.is_subset(&own)).min_by_key(|it| it.len());
            let smallest: &BTreeSet<&str> = if own.len() > 1 { part().unwrap_or(&own) } else { &own };
            let name: String = Vec::from_iter(smallest.iter().copied()).join(",");
            (*node, if name.is_empty() { node.short() } else { name })
        };
        let mut machines: Machines = self.members.iter().map(machine_of).collect();
        // By name, so that a node which has joined since then stays with those of its address.
        let mut joined: BTreeMap<String, String> = BTreeMap::new();
        for nodes in self.part::<Kernels>(KERNELS, None) {
            let names: Vec<&String> = nodes.iter().filter_map(|node| machines.get(node)).collect();
            joined.extend(names.iter().map(|name| (String::clone(name), names[0].clone())));
        }
        for name in machines.values_mut() {
            joined.get(name).into_iter().for_each(|first| name.clone_from(first));
        }
        let of_data: BTreeSet<&String> =
            machines.iter().filter(|(node, _)| self.holds_data(**node)).map(|(_, it)| it).collect();
        let is_shared: bool = BTreeSet::from_iter(machines.values()).len() < machines.len();
        if of_data.len() > 1 && is_shared { machines } else { Machines::new() }
    }

    /// Returns the change that records which members share a kernel, if that differs. `boot_of` returns the
    /// id of the boot in which an incarnation of a member runs.
    ///
    /// A reboot changes that id, so ids are compared only while all members are up. If all are equal, the
    /// addresses alone decide: such a cluster is a trial, and its addresses stand for machines.
    pub fn kernels_due(&self, boot_of: impl Fn(&Announcement) -> Option<u64>) -> Option<Change> {
        let mut by_boot: BTreeMap<u64, BTreeSet<NodeId>> = BTreeMap::new();
        for (node, member) in self.members.iter() {
            let boot: u64 = boot_of(&member.announcement).filter(|_| self.is_up(*node))?;
            by_boot.entry(boot).or_default().insert(*node);
        }
        // The boot of a system without such an id.
        by_boot.remove(&0);
        let kernels: Kernels =
            by_boot.into_values().filter(|nodes| (2..self.members.len()).contains(&nodes.len())).collect();
        let name = DocumentName::Part { number: KERNELS, node: None };
        let replaces = self.documents.get(&name).map_or(0, |document| document.since);
        (kernels != self.part::<Kernels>(KERNELS, None)).then(|| Change::WriteDocument {
            name,
            replaces,
            text: text_of(&kernels),
        })
    }

    /// Returns the number of the followers on the primary's machine, if a stand-in has put them there. They
    /// may share its disk, so they do not replace a copy on another machine.
    pub(super) fn followers_beside_primary(&self, partition: Partition) -> usize {
        let has_stand_in: bool = self.receiving(partition).any(|replica| replica.stand_in.is_some());
        if !has_stand_in || ClusterBug::NeighbourSuffices.is_planted() {
            return 0;
        }
        let machines: Machines = self.machines();
        let Some(own) = self.primary(partition).and_then(|node| machines.get(&node)) else { return 0 };
        let beside = || self.receiving(partition).filter(|replica| machines.get(&replica.node) == Some(own));
        if beside().any(|replica| replica.stand_in.is_some()) { beside().count() - 1 } else { 0 }
    }

    fn holds_data(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| self.share_of(member) > 0)
    }

    /// Returns whether the data nodes are in several zones.
    fn has_zones(&self) -> bool {
        let holders = self.members.values().filter(|member| self.share_of(member) > 0);
        holders.map(|member| self.zone_of(member)).collect::<BTreeSet<&str>>().len() > 1
    }

    /// Returns for each member the zone or the machine with which it fails. Empty: it fails alone.
    pub(crate) fn failure_domains(&self) -> BTreeMap<NodeId, String> {
        let mut machines: Machines = self.machines();
        let has_zones: bool = self.has_zones();
        let domain = |(node, member): (&NodeId, &Member)| {
            let zone: &str = self.zone_of(member);
            let machine: Option<String> = machines.remove(node).filter(|_| zone.is_empty() || !has_zones);
            (*node, machine.unwrap_or_else(|| zone.to_owned()))
        };
        self.members.iter().map(domain).collect()
    }

    /// Returns the members as the ring needs them, in their order.
    pub(super) fn ring_members(&self) -> Vec<RingMember> {
        let member = |(member, (node, zone)): (&Member, (NodeId, String))| RingMember {
            node,
            weight: self.share_of(member),
            zone,
        };
        let mut members: Vec<RingMember> =
            self.members.values().zip(self.failure_domains()).map(member).collect();
        // An operator who names zones also chooses their weights. Nobody has chosen those of machines.
        if !self.has_zones() && !self.machines().is_empty() {
            spread_over_zones(&mut members, self.replication_factor);
        }
        members
    }

    /// Returns the number of partitions that the ring puts on fewer machines than it could.
    pub(super) fn sharing_a_machine(&self) -> u32 {
        let mut machines: Machines = self.machines();
        machines.retain(|node, _| self.holds_data(*node));
        if machines.is_empty() || self.has_zones() {
            return 0;
        }
        let count: usize = BTreeSet::from_iter(machines.values()).len();
        let is_crowded = |(_, row): &(Partition, &[NodeId])| {
            let used: BTreeSet<Option<&String>> = row.iter().map(|node| machines.get(node)).collect();
            used.len() < row.len().min(count)
        };
        self.ring.iter().filter(is_crowded).count() as u32
    }

    /// Returns the change that moves copies apart after an upgrade, a replacement or a change of addresses.
    /// `None` if no copies share a machine, if a plan runs, or if an operator starts each rebalance.
    pub fn spreading_due(&self) -> Option<Change> {
        let is_idle: bool = self.plans.running.is_none() && self.placement.waiting.is_empty();
        (is_idle && !self.manual_rebalance && self.sharing_a_machine() > 0)
            .then(|| Change::Operate { operations: vec![AdminOperation::Rebalance], basis: None })
    }
}

#[cfg(test)]
mod tests;
