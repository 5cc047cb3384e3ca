//! The choices of an operator that each seed draws apart from its faults, so that each choice meets all
//! faults.
//!
//! A process runs one seed, so the result is global. A kind of faults lacks a choice only by a row of
//! [`exclusion`]. Without a draw, as in the scenes of former bugs, nothing is chosen.

#[cfg(test)]
mod tests;

use std::sync::OnceLock;

use rand::RngExt as _;

use crate::faults::Profile;
use crate::streams::RandomStreams;
use crate::together;

/// One of so many seeds has each choice.
const CHOSEN_EVERY: u32 = 4;

/// A departure from the defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, clap::ValueEnum)]
pub enum Choice {
    /// The stores sync late. No machine loses unsynced bytes, so no write may be lost.
    WeakSync,
    /// `min_replicas_to_write` is 1.
    DemandedFollower,
    /// The last of three or more nodes holds no data.
    Witness,
    /// Each key has three copies.
    ThreeCopies,
    /// The clients' databases are kept together.
    Together,
    /// The nodes keep a history.
    History,
    /// A further client counts with a script, and sets keys that expire.
    Scripts,
    /// A further client overfills a database that has a limit.
    Limit,
    /// After the faults, a copy of a directory starts while its original is down.
    CopiedDirectory,
    /// After the faults, a node dies while it leaves, and stays dead.
    DeathInPlan,
    /// The nodes have little memory for requests, and often none.
    TinyPool,
    /// `min_replicas_to_write` is 0, unless a follower is demanded.
    LoneWrites,
    /// Each two nodes share a machine.
    SharedMachines,
    /// Before the faults, all wall clocks are set to another time.
    CorrectedClock,
    /// `compression` is `on`, so merges pack the padded values of the clients.
    Compression,
}

static CHOSEN: OnceLock<Vec<Choice>> = OnceLock::new();

/// Returns the reason why a kind of faults never has a choice.
fn exclusion(kind: Profile, choice: Choice) -> Option<&'static str> {
    use Profile::{
        Absences, Bursts, Collections, Counts, Deliveries, Flush, Full, GiveUp, Half, History, Large,
        Membership, Mixed, OlderBase, Paces, Reassembly, Restored, Scripts, Sequences, Sharing, Soak,
        Strangers, Takeover, Weak,
    };
    match (choice, kind) {
        (_, Sequences) => Some("its clusters are listed"),
        (
            Choice::CopiedDirectory | Choice::DeathInPlan | Choice::CorrectedClock,
            Mixed | Membership | Half | History | Collections | Large | Scripts,
        ) => None,
        (Choice::CopiedDirectory | Choice::DeathInPlan | Choice::CorrectedClock, _) => {
            Some("it has a course of its own")
        }
        (Choice::SharedMachines, Mixed | Membership | Half | History | Collections | Large) => None,
        (Choice::SharedMachines, _) => Some("it needs keys whose copies are on given nodes"),
        (Choice::Together | Choice::Witness, _) if !together::fits(kind) => {
            Some("it needs keys whose primaries are given nodes")
        }
        (Choice::WeakSync, Weak | Absences) => Some("it chooses `sync` itself, and loses unsynced bytes"),
        (Choice::WeakSync, Counts | Bursts) => Some("it checks the syncs that a reply waits for"),
        (Choice::History, Counts) => Some("with a history, a transaction waits for a second sync"),
        (Choice::Scripts | Choice::Limit, Counts) => Some("it counts the work of all clients"),
        (Choice::TinyPool, Counts | Bursts | Deliveries | Strangers | Sharing) => {
            Some("it bounds rounds or waits")
        }
        (Choice::TinyPool, Full | Paces) => Some("it sets the memory of its nodes itself"),
        (Choice::ThreeCopies, Absences | Strangers) => Some("it chooses the number of copies itself"),
        (Choice::Witness | Choice::ThreeCopies, OlderBase | Reassembly | GiveUp | Soak)
        | (Choice::Witness, Restored) => Some("its course needs a stand-in among three nodes"),
        (Choice::History, Flush) => Some("with a history, a flush drops no partition"),
        (Choice::History, Reassembly) => Some("it draws a history itself, except for its flush"),
        (Choice::Witness | Choice::ThreeCopies, Takeover) => Some("it has two nodes"),
        _ => None,
    }
}

/// Draws the choices of a seed that these kinds allow. Each has its own stream.
fn draw(seed: u64, kinds: &[Profile]) -> Vec<Choice> {
    let mut streams = RandomStreams::new(seed);
    let mut chosen = <Choice as clap::ValueEnum>::value_variants().to_vec();
    chosen.retain(|choice| kinds.iter().all(|kind| exclusion(*kind, *choice).is_none()));
    chosen.retain(|choice| {
        streams.of((choice, kinds.first().map(|kind| *kind as u8))).random_ratio(1, CHOSEN_EVERY)
    });
    chosen
}

/// Gives the seed of this process exactly these choices.
pub fn fix(choices: &[Choice]) {
    CHOSEN.get_or_init(|| choices.to_vec());
}

/// Draws the choices of this process, unless they are fixed.
pub(crate) fn choose(seed: u64, kinds: &[Profile]) {
    fix(&draw(seed, kinds));
    if has(Choice::Together) {
        together::turn_on();
    }
}

pub(crate) fn chosen() -> &'static [Choice] {
    CHOSEN.get().map_or(&[], Vec::as_slice)
}

pub(crate) fn has(choice: Choice) -> bool {
    chosen().contains(&choice)
}
