//! Steps of a walk over the keys of the whole cluster.

use caskade_client::scan::{lacks_option, of_all_nodes};
use redis::Cmd;

use super::{Client, ClientError};

impl Client {
    /// Sends a SCAN for the keys of all nodes. Returns the next cursor, and the keys.
    pub(crate) async fn scan(&mut self, scan: &Cmd) -> Result<(String, Vec<Vec<u8>>), ClientError> {
        match self.ask(&of_all_nodes(scan)).await {
            Err(ClientError::Refused { answer, .. }) if lacks_option(&answer) => self.ask(scan).await,
            answer => answer,
        }
    }
}
