//! Choice of the one node that founds a cluster, among new nodes that name each other in `--bootstrap`.
//!
//! A node without a cluster *claims* the founding from the moment it listens, until it stands back. It founds
//! only after it claimed during whole rounds in which no bootstrap peer did. So of two nodes that ask each
//! other, at least one sees the other's claim. The node with the higher id then stands back.
//!
//! A peer that may run and does not answer prevents the founding: it may claim, or have a cluster. A
//! peer that does not run may have a cluster too, so all must answer unless `bootstrap_expect` is lower.

use std::collections::BTreeSet;

use caskade_base::id::NodeId;
use caskade_frontend::starting::Wait;
use parking_lot::Mutex;

use crate::control::ControlAnswer;

/// Consecutive rounds without an obstacle before a node founds a cluster.
const FOUNDING_ROUNDS: u32 = 3;

/// The nodes of this process that stand back. The network answers peers before a node has any other part.
static STANDING_BACK: Mutex<BTreeSet<NodeId>> = Mutex::new(BTreeSet::new());

/// Returns the introduction of a node that is not assembled yet. It names itself as the coordinator while it
/// claims the founding. A member that is starting claims too, so that no new node founds a second cluster.
pub(crate) fn introduce_early(own: NodeId) -> ControlAnswer {
    let claims = !STANDING_BACK.lock().contains(&own);
    ControlAnswer::Hello { cluster_id: None, coordinator: claims.then_some(own), members: Vec::new() }
}

/// Result of asking one bootstrap peer that introduced no cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Peer {
    /// The address is this node's.
    Itself,
    /// No process listens at the address.
    Absent,
    /// A node may run at the address, and did not answer.
    Silent,
    /// The node claims the founding.
    Claims(NodeId),
    /// The node waits for a cluster.
    Waits(NodeId),
}

/// One node's part in the choice.
pub(super) struct Founding {
    own: NodeId,
    /// Number of nodes that must answer in each round, including this one; 0: all of the list.
    expected: usize,
    /// A witness holds no data, and so leaves the founding to the others.
    pub(super) is_witness: bool,
    claims: bool,
    /// Consecutive rounds in which this node claimed and met no obstacle.
    clear_rounds: u32,
}

impl Founding {
    /// Creates the part of a node that claims.
    pub(super) fn new(own: NodeId, expected: usize) -> Self {
        Self { own, expected, is_witness: false, claims: true, clear_rounds: 0 }
    }

    /// Takes the results of a round in the order of the bootstrap list; returns whether this node founds.
    pub(super) fn founds_after(&mut self, peers: &[Peer]) -> bool {
        // Where no list begins with its own node, all would wait: a listed node steps in once all others do.
        let all_wait = peers.iter().all(|peer| matches!(peer, Peer::Itself | Peer::Waits(_)));
        let has_turn = peers.first() == Some(&Peer::Itself) || (all_wait && peers.contains(&Peer::Itself));
        let is_candidate = has_turn && !self.is_witness;
        let are_enough = self.answering(peers) >= self.expected(peers);
        let is_clear = are_enough && !peers.iter().any(|peer| matches!(peer, Peer::Silent | Peer::Claims(_)));
        let yields = peers.iter().any(|peer| matches!(peer, Peer::Claims(other) if *other < self.own));
        // The claim counts only if the peers could see it before they were asked.
        self.clear_rounds = if self.claims && is_candidate && is_clear { self.clear_rounds + 1 } else { 0 };
        self.set_claim(is_candidate && !yields);
        self.clear_rounds >= FOUNDING_ROUNDS || (are_enough && peers == [Peer::Itself])
    }

    /// Returns the reason why a round with these results has not ended the search.
    pub(super) fn obstacle(&self, peers: &[Peer]) -> Wait {
        let answering = self.answering(peers);
        let is_first = peers.first() == Some(&Peer::Itself);
        let all_answer = !peers.iter().any(|peer| matches!(peer, Peer::Absent | Peer::Silent));
        let expected = self.expected(peers);
        if is_first && peers.contains(&Peer::Silent) {
            Wait::SilentPeer
        } else if peers.contains(&Peer::Itself) && answering < expected {
            Wait::EmptyNodes { answering, expected }
        } else if is_first || all_answer || peers.iter().any(|peer| matches!(peer, Peer::Claims(_))) {
            Wait::Joining
        } else {
            Wait::Bootstrap
        }
    }

    /// Returns the number of nodes that must answer. An address without an answer counts as a further node.
    fn expected(&self, peers: &[Peer]) -> usize {
        let missing = peers.iter().filter(|peer| matches!(peer, Peer::Absent | Peer::Silent)).count();
        if self.expected == 0 { self.answering(peers) + missing } else { self.expected }
    }

    /// Returns the number of nodes that answered, including this one. Two addresses may lead to one node.
    fn answering(&self, peers: &[Peer]) -> usize {
        let others = peers.iter().filter_map(|peer| match peer {
            Peer::Claims(node) | Peer::Waits(node) => Some(*node),
            Peer::Itself | Peer::Absent | Peer::Silent => None,
        });
        others.chain([self.own]).collect::<BTreeSet<_>>().len()
    }

    fn set_claim(&mut self, claims: bool) {
        self.claims = claims;
        let mut standing_back = STANDING_BACK.lock();
        match claims {
            true => standing_back.remove(&self.own),
            false => standing_back.insert(self.own),
        };
    }
}

impl Drop for Founding {
    /// The node has a cluster, or founds one: its peers must wait until it introduces that cluster.
    fn drop(&mut self) {
        self.set_claim(true);
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom as _;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// A new node with its bootstrap list, and the results of its present round.
    struct New {
        founding: Option<Founding>,
        list: Vec<usize>,
        round: Vec<Peer>,
    }

    /// Starts nodes and lets them ask single peers in a random order. Returns the number of founders.
    fn founders(rng: &mut StdRng) -> usize {
        let count = rng.random_range(1..=5);
        let ids: Vec<NodeId> = (0..count).map(|_| NodeId::from_bytes(rng.random())).collect();
        let mut nodes: Vec<New> = Vec::new();
        for _ in 0..count {
            let mut list: Vec<usize> = (0..count).collect();
            list.shuffle(rng);
            nodes.push(New { founding: None, list, round: Vec::new() });
        }
        let expected = rng.random_range(0..=count);
        let mut founders = BTreeSet::new();
        for _ in 0..2000 {
            let at = rng.random_range(0..count);
            if founders.contains(&at) {
                continue;
            }
            if nodes[at].founding.is_none() {
                nodes[at].founding = rng.random_ratio(1, 10).then(|| Founding::new(ids[at], expected));
                continue;
            }
            let asked = nodes[at].list[nodes[at].round.len()];
            let peer = match introduce_early(ids[asked]) {
                _ if asked == at => Peer::Itself,
                _ if nodes[asked].founding.is_none() => Peer::Absent,
                ControlAnswer::Hello { coordinator: Some(node), .. } => Peer::Claims(node),
                _ => Peer::Waits(ids[asked]),
            };
            let New { founding, round, .. } = &mut nodes[at];
            round.push(peer);
            if round.len() == count && founding.as_mut().unwrap().founds_after(&std::mem::take(round)) {
                founders.insert(at);
            }
        }
        founders.len()
    }

    #[test]
    fn exactly_one_node_founds_in_any_order_of_lists_starts_and_answers() {
        for seed in 0..300 {
            assert_eq!(founders(&mut StdRng::seed_from_u64(seed)), 1, "seed {seed}");
        }
    }

    #[test]
    fn witness_stands_back_although_all_others_wait_for_it() {
        let [own, other] = [31, 32].map(|byte| NodeId::from_bytes([byte; 32]));
        for peers in [[Peer::Waits(other), Peer::Itself], [Peer::Itself, Peer::Waits(other)]] {
            let mut founding = Founding::new(own, 0);
            founding.is_witness = true;
            assert!((0..10).all(|_| !founding.founds_after(&peers)) && !founding.claims, "{peers:?}");
        }
    }

    #[test]
    fn by_default_every_listed_address_must_answer() {
        let founds = |peers: &[Peer]| {
            let mut founding = Founding::new(NodeId::from_bytes([8; 32]), 0);
            (0..10).any(|_| founding.founds_after(peers))
        };
        assert!(!founds(&[Peer::Itself, Peer::Absent, waits(2)]));
        assert!(founds(&[Peer::Itself]) && founds(&[Peer::Itself, Peer::Itself, waits(2), waits(2)]));
    }

    #[test]
    fn node_that_expects_only_itself_founds_beside_absent_peers_and_never_beside_a_silent_one() {
        let founds = |peers: &[Peer]| {
            let mut founding = Founding::new(NodeId::from_bytes([1; 32]), 1);
            (0..10).any(|_| founding.founds_after(peers))
        };
        assert!(founds(&[Peer::Itself, Peer::Absent, waits(2)]));
        assert!(!founds(&[Peer::Itself, Peer::Silent]));
        assert!(!founds(&[Peer::Absent, Peer::Itself]) && !founds(&[waits(2)]));
    }

    fn waits(number: u8) -> Peer {
        Peer::Waits(NodeId::from_bytes([number; 32]))
    }

    #[test]
    fn founding_needs_the_expected_number_of_different_empty_nodes() {
        let founds = |peers: &[Peer]| {
            let mut founding = Founding::new(NodeId::from_bytes([9; 32]), 3);
            (0..10).any(|_| founding.founds_after(peers))
        };
        assert!(founds(&[Peer::Itself, waits(2), waits(3), Peer::Absent]));
        assert!(!founds(&[Peer::Itself]) && !founds(&[Peer::Itself, waits(2), Peer::Absent]));
        assert!(!founds(&[Peer::Itself, Peer::Itself, waits(2), waits(2)]));
        let starting_member = Peer::Claims(NodeId::from_bytes([10; 32]));
        assert!(!founds(&[Peer::Itself, waits(2), starting_member]));
    }
}
