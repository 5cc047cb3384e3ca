//! The flag `--together`: the cluster is founded with databases that are kept together, and the clients'
//! keys are in them. Only the keys of the walks, the moments and the check of progress stay spread.
//!
//! Without the flag each function leaves its argument unchanged, and none draws a random number.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use caskade_api::databases::Databases;
use caskade_engine::slots::is_reserved;
use caskade_engine::spaces::{Database, Placement, stored_key};

use crate::faults::Profile;

/// The databases of the clients that call the data plane: two for strings, so that transactions cross
/// partitions, and one for collections. Redis clients select 0 to 2.
pub(crate) const STRINGS: [Database; 2] = [3, 4];
pub(crate) const COLLECTIONS: Database = 5;

static IS_ON: AtomicBool = AtomicBool::new(false);

/// Sets the flag for the seed that this process runs.
pub fn turn_on() {
    IS_ON.store(true, Ordering::Relaxed);
}

pub(crate) fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

/// Returns whether a profile can run with the flag. The others choose keys by their different primaries.
pub fn fits(profile: Profile) -> bool {
    use Profile::{Bursts, Counts, Deliveries, Moves, RestoredVotes, Sharing, Strangers, Votes};
    !matches!(profile, Votes | RestoredVotes | Counts | Strangers | Sharing | Bursts | Deliveries | Moves)
}

/// Returns the numbers of the databases that are kept together.
pub(crate) fn numbers() -> Vec<u16> {
    (0..=COLLECTIONS).filter(|_| is_on()).collect()
}

/// Returns the placement of each of these databases.
pub(crate) fn placement() -> Placement {
    if is_on() { Placement::Together } else { Placement::Spread }
}

/// Returns the stored key of a name in one of these databases.
pub(crate) fn key(database: Database, name: &[u8]) -> Bytes {
    stored_key(if is_on() { database } else { 0 }, placement(), name).into()
}

/// Returns the stored key of a name that a Redis client uses in database 0. A stored key stays as it is.
pub(crate) fn in_first_database(name: &[u8]) -> Bytes {
    if !is_on() || is_reserved(name) {
        return Bytes::copy_from_slice(name);
    }
    let mut databases = Databases::default();
    databases.place(0, true);
    key(databases.stored(0), name)
}
