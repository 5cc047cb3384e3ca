//! Holds a command while its node lacks the present users, or its connection the numbering of the databases.

use caskade_kv::Failure;

use super::{Command, Pipeline, Resp, commands};

impl Resp {
    /// Returns whether the current command must call [`Resp::end_hold`] before it starts.
    #[inline]
    pub(super) fn is_held(&mut self, command: Option<&'static Command>, pipeline: &Pipeline) -> bool {
        let (server, client, batch) = (self.server.as_ref(), &self.client, &self.batch);
        let need = || batch.current().map(|args| commands::need((server, client), command, args));
        self.state_check.holds(server.node.as_ref(), pipeline.read_at, || need().unwrap_or_default())
            || command.is_some_and(|command| command.uses_databases) && !client.database.enter(&self.user)
    }

    /// Waits for the state that the current command needs. Returns `None` if the command is not held, and
    /// `Some(Ok(()))` if it must start again under that state.
    pub(super) async fn end_hold(&mut self, command: Option<&Command>) -> Option<Result<(), Failure>> {
        if self.state_check.is_holding() {
            self.user.leave();
            return Some(self.state_check.wait(self.server.node.as_ref()).await);
        }
        if command.is_none_or(|command| !command.uses_databases) {
            self.user.leave();
        } else if !self.client.database.enter(&self.user) {
            return Some(commands::renew(&mut self.client, &mut self.user).await);
        }
        None
    }
}
