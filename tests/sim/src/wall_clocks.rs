//! The wall clocks of a seed, and their correction.
//!
//! Where the clients' models know only TTLs, the clocks are as drawn, and a majority of them can correct the
//! cluster's time amid the faults. A model of absolute times needs one correction for a whole run. There no
//! two clocks agree, except during [`correct`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::faults::Profile;
use crate::invariants::Watch;
use crate::machine::{KEPT_AFTER_US, WALL_BEGIN_MS, virtual_us};
use crate::run::apply_faults;
use crate::world::World;

/// Distance between the clocks of two nodes that must not agree, in milliseconds.
const APART_MS: i64 = 3 * 3_600_000;
/// Time within which absolute times follow the wall clocks, in seconds.
const FOLLOWS_WITHIN_S: u64 = 30;
/// Error that remains then, in milliseconds: the rounding to seconds, and the drift of the worst clocks.
const REMAINING_MS: u64 = 1_000;

static ARE_APART: AtomicBool = AtomicBool::new(false);

/// Decides about the clocks of this process by the kind of its clients.
pub(crate) fn choose(kind: Profile) {
    use Profile::{Damage, Disk, Half, History, Membership, Mixed, Restored, Takeover, Weak};
    let knows_only_ttls =
        matches!(kind, Damage | Disk | Half | History | Membership | Mixed | Restored | Takeover | Weak);
    ARE_APART.store(!knows_only_ttls, Ordering::Relaxed);
}

/// Returns the error that a node's clock has beside the drawn one, in milliseconds.
pub(crate) fn own_skew_ms(node: usize) -> i64 {
    if ARE_APART.load(Ordering::Relaxed) { (node as i64 + 1) * APART_MS } else { 0 }
}

/// Sets all wall clocks to one time, and checks that each node follows.
pub(crate) async fn correct(
    rng: &mut StdRng,
    world: &Arc<Mutex<World>>,
    watched: &mut [Box<dyn Watch>],
) -> Result<(), String> {
    if !world.lock().log.state().uses_protocol_7() {
        return Ok(());
    }
    let skew_ms = rng.random_range(-1_000 * APART_MS..1_000 * APART_MS);
    world.lock().note(&format!("all wall clocks are set, wrong by {skew_ms} ms"));
    world.lock().nodes.iter_mut().for_each(|node| node.clocks.set_wall_clock(skew_ms));
    let follows = || {
        let wall_ms = WALL_BEGIN_MS.saturating_add_signed(skew_ms) + virtual_us() / 1000;
        let world = world.lock();
        let mut planes = world.nodes.iter().filter_map(|node| Some(&node.process.as_ref()?.node.plane));
        planes.all(|it| it.correction().to_unix_ms(it.cluster_ms()).abs_diff(wall_ms) <= REMAINING_MS)
    };
    for waited_s in 0.. {
        if follows() {
            break;
        }
        if waited_s == FOLLOWS_WITHIN_S {
            return Err("absolute times do not follow the wall clocks".to_owned());
        }
        apply_faults(world, watched, &[], 1_000).await?;
    }
    for (number, node) in world.lock().nodes.iter_mut().enumerate() {
        node.clocks.set_wall_clock(skew_ms + own_skew_ms(number));
    }
    // Otherwise a power loss of all machines would take the setting back.
    apply_faults(world, watched, &[], KEPT_AFTER_US / 1000).await
}
