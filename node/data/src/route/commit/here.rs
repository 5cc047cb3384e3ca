//! Executes an operation at once, if this node is its primary and nothing has to be awaited before.

use std::sync::atomic::Ordering;

use caskade_base::exchange::{AnswerSender, Ticket};
use caskade_base::id::{Partition, Term};
use caskade_kv::Operation;

use super::committer::Committer;
use crate::cells::Reply;
use crate::cells::execute::Executed;
use crate::route::way::Placement as _;

/// An operation that is answered, or waits only for a publication.
pub(crate) struct Started {
    /// It is *ordered* if operations on any key may follow it now.
    pub(crate) ticket: Ticket,
    /// Whether it waits for a write of its own.
    pub(crate) has_written: bool,
    /// The term of the write for which it waits.
    pub(crate) term: Term,
}

impl Committer {
    /// Returns `None` if nothing was done.
    #[inline]
    pub(crate) fn start_here(&self, partition: Partition, operation: &Operation) -> Option<Started> {
        let cells = &self.router.cells;
        let (sender, answer) = AnswerSender::new();
        let mut has_written = false;
        let mut is_failing = false;
        let mut term: Term = 0;
        let failures = cells.failed_appends.load(Ordering::Relaxed);
        let executed = cells.execute_and_look(partition, operation, Reply::Local(sender), |primary, last| {
            has_written = primary.writer_after(last).is_some();
            is_failing = primary.repeats_appends();
            term = primary.term();
        });
        let ticket: Ticket = match executed {
            Executed::Done(result, Reply::Local(sender)) => {
                sender.give_back(answer);
                Ticket::Ready(result)
            }
            Executed::Ordered => {
                // An overloaded log rejects an append at once, and takes it later, behind others.
                is_failing |= cells.failed_appends.load(Ordering::Relaxed) != failures;
                Ticket::Waiting { answer, ordered: self.is_sole() && !is_failing }
            }
            _ => return None,
        };
        Some(Started { ticket, has_written, term })
    }
}
