//! Sends commands to a Redis server in groups, and counts them. The methods of a pipeline block.

use std::collections::BTreeMap;

use tokio::runtime::Handle;

use crate::client::wire::Wire;

/// Bytes of commands after which their replies are read.
const PIPELINE_BYTES: usize = 256 << 10;

/// The number of the executed commands whose names begin with X, by their first word in lower case.
pub(super) type Calls = BTreeMap<String, u64>;

/// Counts an encoded command, if it is one of streams.
pub(super) fn count(calls: &mut Calls, command: &[u8]) {
    // The lines before the name have the number of the words, and the length of the name.
    if let Some(name @ [b'X', ..]) = command.split(|byte| *byte == b'\n').nth(2) {
        *calls.entry(String::from_utf8_lossy(name.trim_ascii_end()).to_lowercase()).or_default() += 1;
    }
}

pub(super) struct Pipeline<'a> {
    wire: &'a mut Wire,
    calls: &'a mut Calls,
    bytes: Vec<u8>,
    commands: usize,
}

impl<'a> Pipeline<'a> {
    pub(super) fn new(wire: &'a mut Wire, calls: &'a mut Calls) -> Self {
        Self { wire, calls, bytes: Vec::new(), commands: 0 }
    }

    pub(super) fn add(&mut self, command: &[u8]) -> anyhow::Result<()> {
        count(self.calls, command);
        self.bytes.extend_from_slice(command);
        self.commands += 1;
        if self.bytes.len() < PIPELINE_BYTES { Ok(()) } else { self.send() }
    }

    /// Sends the commands, and fails at the first one that the server refuses.
    pub(super) fn send(&mut self) -> anyhow::Result<()> {
        Handle::current().block_on(async {
            self.wire.send(&std::mem::take(&mut self.bytes)).await?;
            for _ in 0..std::mem::take(&mut self.commands) {
                self.wire.reply().await?;
            }
            Ok(())
        })
    }
}
