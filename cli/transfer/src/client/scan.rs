//! Steps of a walk over the keys of the whole cluster.

use caskade_client::scan::of_all_nodes;
use redis::{Cmd, cmd};

use super::{Client, ClientError};

/// Returns the SCAN for the keys with a prefix.
pub(crate) fn scan(cursor: &str, prefix: &[u8], count: usize) -> Cmd {
    let mut command = cmd("SCAN");
    command.arg(cursor).arg("COUNT").arg(count);
    if !prefix.is_empty() {
        let mut pattern = Vec::new();
        for byte in prefix {
            pattern.extend(b"*?[]\\".contains(byte).then_some(b'\\'));
            pattern.push(*byte);
        }
        pattern.push(b'*');
        command.arg("MATCH").arg(pattern);
    }
    command
}

/// A walk over the keys that begin with a prefix.
pub struct Walk {
    /// `None` after the last page.
    cursor: Option<String>,
    count: usize,
    /// Whether the server is a node, which is asked for the keys of all nodes.
    is_cluster: bool,
}

impl Walk {
    pub fn new(count: usize, is_cluster: bool) -> Self {
        Self { cursor: Some("0".to_owned()), count, is_cluster }
    }

    /// Returns the next page; `None` after the last one.
    pub async fn next(
        &mut self,
        client: &mut Client,
        prefix: &[u8],
    ) -> Result<Option<Vec<Vec<u8>>>, ClientError> {
        let Some(scan) = self.cursor.as_ref().map(|at| scan(at, prefix, self.count)) else { return Ok(None) };
        let scan = if self.is_cluster { of_all_nodes(&scan) } else { scan };
        let (next, keys): (String, _) = client.ask(&scan).await?;
        self.cursor = Some(next).filter(|next| next != "0");
        Ok(Some(keys))
    }
}
