//! Reads that do not count as uses of their keys in a database with a limit (CLIENT NO-TOUCH).
//!
//! Such a read is a transaction whose last step is a stamp without a value, which no client can send. A
//! primary that does not know this form answers it all the same.

use caskade_base::exchange::Ticket;
use caskade_kv::{Action, Answer, Operation, Outcome, Step, Transaction};
use tokio::sync::oneshot;

use crate::connection::order::of_only_step;
use crate::databases::capacity::limit_of;
use crate::resp::state::ServerState;

/// Returns whether the nodes note the uses of the keys in a database.
pub(super) fn notes_uses(server: &ServerState, database: u16) -> bool {
    limit_of(&server.plane, database).limit_bytes > 0
}

/// Starts a read without a use of its keys.
pub(super) fn submit(server: &ServerState, Operation { key, action }: Operation) -> Ticket {
    let is_transaction = matches!(action, Action::Transaction(_));
    let mut transaction = match action {
        Action::Transaction(transaction) => transaction,
        // It is no use anyway.
        Action::Inspect => return server.plane.submit(Operation { key, action }),
        action => Transaction::of(Step::One(Operation { key: key.clone(), action })),
    };
    let mark = Operation { key: key.clone(), action: Action::Stamp { with_value: false } };
    transaction.steps.push(Step::One(mark));
    let without_mark = move |mut answer: Answer| {
        if let Ok(Outcome::Transaction(Some(outcomes))) = &mut answer {
            outcomes.pop();
        }
        if is_transaction { answer } else { of_only_step(answer) }
    };
    match server.plane.submit(Operation { key, action: Action::Transaction(transaction) }) {
        Ticket::Ready(answer) => Ticket::Ready(without_mark(answer)),
        ticket => {
            let (sender, answer) = oneshot::channel();
            server.host.spawn_here(async move { drop(sender.send(without_mark(ticket.wait().await))) });
            Ticket::Waiting { answer, ordered: false }
        }
    }
}
