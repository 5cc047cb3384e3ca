//! The state of a transaction at the prompt.
//!
//! Invariant: a command that was meant for a transaction is never sent without it. After WATCH or MULTI has
//! failed, or their connection is lost, commands are withheld up to the one that ends the transaction.

/// The state of the connection, as far as a transaction depends on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Transaction {
    #[default]
    None,
    /// After WATCH.
    Watching,
    /// After MULTI.
    Queuing,
    /// The node has dropped the watched keys, or never took them.
    LostWatch,
    /// The node has dropped the queued commands, or never began to queue.
    LostQueue,
}

/// The outcome of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Accepted,
    /// The node has rejected its form: wrong arguments, or the wrong place.
    Malformed,
    /// The node has rejected it for another reason.
    Rejected,
    /// It was withheld, or has no reply: the connection is gone.
    Lost,
}

impl Transaction {
    pub(super) fn is_lost(self) -> bool {
        matches!(self, Self::LostWatch | Self::LostQueue)
    }

    /// Returns whether commands belong to a MULTI.
    pub(super) fn is_queue(self) -> bool {
        matches!(self, Self::Queuing | Self::LostQueue)
    }

    /// Returns the state without the connection.
    pub(super) fn lost(self) -> Self {
        match self {
            Self::None => Self::None,
            Self::Watching | Self::LostWatch => Self::LostWatch,
            Self::Queuing | Self::LostQueue => Self::LostQueue,
        }
    }

    /// Returns the state after a command, whose name is in lower case.
    pub(super) fn after(self, name: &str, outcome: Outcome) -> Self {
        use Outcome::{Accepted, Lost, Malformed, Rejected};
        match (name, outcome) {
            ("exec" | "discard" | "reset", Accepted | Lost) => Self::None,
            ("exec", Rejected) if self.is_queue() => Self::None,
            (_, Lost) if self.is_queue() => Self::LostQueue,
            _ if self.is_queue() => self,
            ("unwatch", Accepted | Lost) => Self::None,
            ("multi", Accepted) => Self::Queuing,
            ("multi", _) => Self::LostQueue,
            ("watch", Accepted) => Self::Watching,
            ("watch", Rejected | Lost) => Self::LostWatch,
            (_, Lost) => self.lost(),
            (_, Accepted | Malformed | Rejected) => self,
        }
    }

    /// Returns its mark in the prompt.
    pub(super) fn mark(self) -> &'static str {
        match self {
            Self::None => "",
            Self::Watching => "(WATCH)",
            Self::Queuing => "(TX)",
            Self::LostWatch | Self::LostQueue => "(TX lost)",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the commands of a script that are sent. `!` marks a lost one, and `?` a rejected one.
    fn sent(script: &str) -> String {
        let (mut state, mut sent) = (Transaction::None, Vec::new());
        for step in script.split(' ') {
            let name = step.trim_end_matches(['!', '?']);
            let outcome = match step.chars().last() {
                _ if state.is_lost() => Outcome::Lost,
                Some('!') => Outcome::Lost,
                Some('?') => Outcome::Rejected,
                _ => Outcome::Accepted,
            };
            sent.extend((!state.is_lost()).then_some(name));
            state = state.after(name, outcome);
        }
        sent.join(" ")
    }

    #[test]
    fn rest_of_a_lost_transaction_is_withheld_and_what_follows_is_sent() {
        for (script, expected) in [
            ("multi a b? c exec? z", "multi a b c exec z"),
            ("multi a! b unwatch c exec z", "multi a z"),
            ("multi! a discard z", "multi z"),
            ("multi? a exec z", "multi z"),
            ("watch a! b multi c unwatch d exec z", "watch a z"),
            ("watch? a unwatch z", "watch z"),
            ("watch multi a exec! z", "watch multi a exec z"),
            ("watch exec? a! b", "watch exec a"),
            ("a! z", "a z"),
        ] {
            assert_eq!(sent(script), expected, "{script}");
        }
    }
}
