//! The time for which a voter does not stand for election, because disks are slow.
//!
//! The engine's election times are fixed, and it sends nothing while it syncs. A voter that stood by those
//! times alone would end each election before the syncs of that election do. So a voter also waits for a
//! multiple of the syncs that it has measured. With quick disks that wait ends before the engine's own.
//!
//! A wait only delays a candidacy, by at most [`WAIT_MAX`]. It affects no vote, entry or lease, and no
//! candidacy that a stopping coordinator asks for.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::types::{Raft, Vote};

/// Longest wait after one event. Then the voter may stand for election.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Syncs that replace the file of the vote: those of the file and of its directory.
const SYNCS_OF_A_VOTE: u32 = 2;
/// Syncs for which a leader may be silent: one for each entry that it appends in a row.
const SYNCS_OF_A_SILENCE: u32 = 4;
/// Syncs for which a node waits after its vote. The winner needs three before its first message, and a voter
/// needs four to answer if it is saving another vote.
const SYNCS_OF_AN_ELECTION: u32 = 6;
/// First wait of a candidate that lacks entries, apart from syncs. The engine itself waits about as long.
const BEHIND_WAIT: Duration = Duration::from_secs(1);

/// A voter's wait. Clones share it.
#[derive(Clone)]
pub(super) struct Patience(watch::Sender<Wait>);

struct Wait {
    until: Instant,
    /// Whether a vote is being saved.
    voting: bool,
    /// Whether the node must not stand at all, because its directory is a copy.
    is_held: bool,
    /// Durations of the last two syncs.
    syncs: [Duration; 2],
    /// The last term in which this candidate lacked entries of a voter.
    behind_in_term: u64,
    /// Number of such terms since the last message of a leader.
    behind_terms: u32,
}

impl Wait {
    /// Returns the usual duration of a sync. A single slow one does not count: it would delay a failover.
    fn sync(&self) -> Duration {
        self.syncs[0].min(self.syncs[1])
    }

    fn set(&mut self, wait: Duration) {
        self.until = Instant::now() + wait.min(WAIT_MAX);
    }

    fn extend(&mut self, wait: Duration) {
        self.until = self.until.max(Instant::now() + wait.min(WAIT_MAX));
    }
}

impl Patience {
    /// Creates the patience of a voter that has measured nothing, and does not wait.
    pub(super) fn new() -> Self {
        let until = Instant::now();
        let syncs = [Duration::ZERO; 2];
        Self(watch::Sender::new(Wait {
            until,
            voting: false,
            is_held: false,
            syncs,
            behind_in_term: 0,
            behind_terms: 0,
        }))
    }

    /// Waits for at least `wait` from now, unless a leader sends a message.
    pub(super) fn extend(&self, wait: Duration) {
        self.0.send_modify(|state| state.extend(wait));
    }

    /// Begins or ends a wait without a limit.
    pub(super) fn hold(&self, is_held: bool) {
        self.0.send_modify(|wait| wait.is_held = is_held);
    }

    /// Records the duration of a sync of the log.
    pub(super) fn synced(&self, took: Duration) {
        self.0.send_modify(|wait| wait.syncs = [wait.syncs[1], took]);
    }

    /// Runs `save`, which makes a vote durable, and then waits for the rest of that election.
    pub(super) async fn while_voting<T>(&self, save: impl Future<Output = T>) -> T {
        let began = Instant::now();
        // Begin to wait before the syncs: the engine checks its overdue timer as soon as they end.
        self.0.send_modify(|wait| wait.voting = true);
        let saved = save.await;
        let sync = began.elapsed() / SYNCS_OF_A_VOTE;
        self.0.send_modify(|wait| {
            (wait.voting, wait.syncs) = (false, [wait.syncs[1], sync]);
            wait.extend(sync * SYNCS_OF_AN_ELECTION);
        });
        saved
    }

    /// Records a message of the present leader, which ends the waits of its election.
    pub(super) fn heard_leader(&self) {
        self.0.send_modify(|wait| {
            wait.behind_terms = 0;
            wait.set(wait.sync() * SYNCS_OF_A_SILENCE);
        });
    }

    /// Records that a voter needed `took` to grant a vote. Its disk may be slower than that of this node, and
    /// it may still be saving the vote for a later candidacy.
    pub(super) fn granted(&self, took: Duration) {
        self.extend(took * 2);
    }

    /// Records that a voter has entries that this candidate of `vote` lacks. The wait doubles with each such
    /// term, because that voter can win only while this node does not raise the term.
    pub(super) fn behind(&self, vote: Vote) {
        self.0.send_modify(|wait| {
            if vote.leader_id.term > wait.behind_in_term {
                let first = BEHIND_WAIT + wait.sync() * 2 * SYNCS_OF_AN_ELECTION;
                wait.extend(first.saturating_mul(2_u32.saturating_pow(wait.behind_terms)));
                wait.behind_in_term = vote.leader_id.term;
                wait.behind_terms = wait.behind_terms.saturating_add(1);
            }
        });
    }

    /// Switches the engine's election timer off during each wait. Never returns.
    pub(super) async fn restrain(self, raft: Raft) -> ! {
        let mut waits = self.0.subscribe();
        loop {
            let Wait { until, voting, is_held, .. } = *waits.borrow_and_update();
            let over = until <= Instant::now();
            raft.runtime_config().elect(over && !voting && !is_held);
            tokio::select! {
                biased;
                _ = waits.changed() => {}
                () = tokio::time::sleep_until(until), if !over => {}
            }
        }
    }
}
