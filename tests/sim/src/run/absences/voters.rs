//! Compares the spread of the voters with all other choices of as many voters.

use caskade_base::id::NodeId;

use crate::world::World;

/// Returns a choice of voters among the members that are up, if it is more even than the present one.
pub(super) fn better_choice(world: &World) -> Option<String> {
    let state = world.log.state();
    let zone = |node: &NodeId| state.member(*node).map_or("", |member| state.zone_of(member));
    // Counts the pairs of voters that fail together. A node without a zone is a zone of its own.
    let unevenness = |voters: &[NodeId]| {
        let pairs = voters.iter().flat_map(|a| voters.iter().map(move |b| (a, b)));
        pairs.filter(|(a, b)| a == b || !zone(a).is_empty() && zone(a) == zone(b)).count()
    };
    let may_vote = |node: &NodeId| state.is_up(*node) && !state.placement.leaving.contains(node);
    let up: Vec<NodeId> = state.members.keys().copied().filter(may_vote).collect();
    let voters = Vec::from_iter(world.log.voters());
    let chosen = |bits: u32| Vec::from_iter((0..up.len()).filter(|at| bits >> at & 1 == 1).map(|at| up[at]));
    let mut choices =
        (0..1_u32 << up.len()).filter(|bits| bits.count_ones() as usize == voters.len()).map(chosen);
    let better = choices.find(|choice| unevenness(choice) < unevenness(&voters))?;
    let zones = |voters: &[NodeId]| Vec::from_iter(voters.iter().map(zone));
    Some(format!("the voters are in the zones {:?}, and could be in {:?}", zones(&voters), zones(&better)))
}
