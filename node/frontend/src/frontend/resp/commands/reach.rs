//! The databases that a script reaches, by SELECT, MOVE or COPY.
//!
//! A script begins with copies of its KEYS in the connection's database. A run that names one of them in
//! another database is void. The script runs again with copies of its KEYS in that database, too.

use bytes::Bytes;

use super::command::Command;
use super::copies::Copies;
use super::databases;
use crate::databases::{Namespace, name_of};
use crate::frontend::databases::Selected;
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::Refusal;
use crate::frontend::resp::scripts::Call;
use crate::frontend::resp::state::ServerState;

/// Upper bound of the databases in which one script uses keys.
const REACHED_MAX: usize = 16;
const UNDECLARED: &str = "ERR Script attempted to access a key that is not among its KEYS";

/// The databases of one script.
#[derive(Clone, Debug)]
pub(super) struct Reach {
    /// The database in which each run begins.
    pub(super) start: Selected,
    /// Number of further databases that the script may reach.
    left: usize,
    /// A stored key in a database whose copies this run has lacked.
    pub(super) lacked: Option<Bytes>,
}

impl Reach {
    /// Begins in a connection's database. A script in a transaction stays there: its keys are read already.
    pub(super) fn new(start: &Selected, is_in_transaction: bool) -> Self {
        Self { start: start.clone(), left: if is_in_transaction { 0 } else { REACHED_MAX - 1 }, lacked: None }
    }

    /// Checks that there are copies of all keys of a command.
    ///
    /// # Errors
    /// A key is not among KEYS, or the run is void.
    pub(super) fn check(
        &mut self,
        (server, selected): (&ServerState, &Selected),
        copies: &Copies,
        command: &Command,
        args: Args<'_>,
    ) -> Result<(), Refusal> {
        let names = || command.keys.of(args).map(|index| args.get(index));
        names().try_for_each(|name| selected.namespace().check(name))?;
        if selected.is_plain() && !databases::has_target(command) && names().all(|name| copies.has(name)) {
            return Ok(());
        }
        let keys = databases::keys_of(server, &mut selected.clone(), command, args);
        let Some(key) = keys.into_iter().find(|key| !copies.has(key)) else { return Ok(()) };
        if !self.start.namespace().stored_key(name_of(&key)).is_ok_and(|declared| copies.has(&declared)) {
            return Err(UNDECLARED.into());
        }
        if self.left == 0 {
            return Err(format!(
                "ERR a script uses keys of at most {REACHED_MAX} databases, and in MULTI of the selected one \
                 only"
            )
            .into());
        }
        self.lacked.get_or_insert(key);
        Err("ERR this run of the script is void; it is repeated with the keys that it lacks".into())
    }

    /// Returns the call with its KEYS in the database that the last run has lacked, if there is one.
    pub(super) fn widen(&mut self, call: &Call) -> Option<Call> {
        let namespace = Namespace::of(&self.lacked.take()?)?;
        self.left -= 1;
        let more = call.names().iter().filter_map(|name| namespace.stored_key(name).ok());
        let keys = call.keys.iter().cloned().chain(more).collect();
        let (program, arguments) = (call.program.clone(), call.arguments.clone());
        Some(Call { program, keys, names: Some(call.names().to_vec()), arguments })
    }
}

/// Returns the client's names of a script's stored keys; `None` if they are the same.
pub(super) fn names_of(selected: &Selected, keys: &[Bytes]) -> Option<Vec<Bytes>> {
    (!selected.is_plain()).then(|| keys.iter().map(|key| key.slice_ref(name_of(key))).collect())
}
