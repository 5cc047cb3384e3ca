//! Reads the commands of an append-only file, or of the stream that a primary sends to its replicas.
//!
//! ```text
//! file:     (command | "#" annotation "\r\n")*
//! command:  "*" count "\r\n" ("$" length "\r\n" bytes "\r\n")*
//! ```
//! As in Redis, a command that the end of the file cuts has no effect, nor has a transaction without its
//! EXEC. Rejects all other bytes.

use std::io::{BufRead, Read as _};

use anyhow::{Context as _, bail, ensure};

use super::account::Account;
use super::replay::{Replay, STRING_BYTES_MAX, number};

/// Longest annotation, or line with a number, in bytes.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// Bytes of memory for one command or transaction.
// docs/limits.md#import: Append-only file: a command or transaction | error; nothing is written
const COMMAND_BYTES_MAX: usize = 2 << 30;

type Words = Vec<Vec<u8>>;

/// Applies the commands of a file. Returns the place at which the file is cut, if it is.
pub(super) fn load(
    input: impl BufRead,
    replay: &mut Replay,
    account: &mut Account,
) -> anyhow::Result<Option<String>> {
    let mut file = Commands::new(input);
    replay.database = 0;
    loop {
        let whole = file.offset;
        let damaged = || format!("the file is damaged after byte {whole} of its commands");
        let Some(commands) = file.next_unit().with_context(damaged)? else {
            let (rest, what) =
                (file.offset - whole, if file.is_in_transaction { "transaction" } else { "command" });
            return Ok((rest > 0).then(|| format!("within a {what}, of which {rest} bytes are left out")));
        };
        commands.iter().try_for_each(|words| replay.apply(words, account))?;
    }
}

pub(super) struct Commands<R> {
    input: R,
    /// Number of bytes that were read.
    pub(super) offset: u64,
    /// Bytes of the words in memory.
    held_bytes: usize,
    /// Whether the last unit began with MULTI.
    is_in_transaction: bool,
}

impl<R: BufRead> Commands<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, offset: 0, held_bytes: 0, is_in_transaction: false }
    }

    /// Returns the next command, or all commands of the next transaction; `None` if the input ends first.
    pub(super) fn next_unit(&mut self) -> anyhow::Result<Option<Vec<Words>>> {
        let mut commands = Vec::new();
        (self.held_bytes, self.is_in_transaction) = (0, false);
        while let Some(words) = self.next()? {
            let name = words.first().map(|name| name.to_ascii_lowercase()).unwrap_or_default();
            match (name.as_slice(), self.is_in_transaction) {
                (b"multi", false) => self.is_in_transaction = true,
                (b"discard", true) => return Ok(Some(Vec::new())),
                // Redis 6.2 logs an EXEC without MULTI for a transaction that has only read pending entries.
                (b"exec", _) => return Ok(Some(commands)),
                (_, true) => commands.push(words),
                (_, false) => return Ok(Some(vec![words])),
            }
        }
        Ok(None)
    }

    /// Returns the next command, without words for an annotation; `None` if the file ends first.
    fn next(&mut self) -> anyhow::Result<Option<Words>> {
        let Some(line) = self.line(b"*#")? else { return Ok(None) };
        if line.starts_with(b"#") {
            return Ok(Some(Vec::new()));
        }
        let count = length(&line).filter(|count| *count > 0).context("a command has no number of words")?;
        let mut words = Vec::new();
        for _ in 0..count {
            let Some(line) = self.line(b"$")? else { return Ok(None) };
            let len = length(&line).filter(|len| *len <= STRING_BYTES_MAX);
            let len = len.context("a word has no length of at most 512 MiB")?;
            self.held_bytes += len + size_of::<Vec<u8>>();
            ensure!(self.held_bytes <= COMMAND_BYTES_MAX, "a command or transaction has more than 2 GiB");
            // Grows with the input: a damaged length allocates nothing.
            let mut word = Vec::new();
            self.offset += self.input.by_ref().take(len as u64 + 2).read_to_end(&mut word)? as u64;
            if word.len() < len + 2 {
                return Ok(None);
            }
            ensure!(word.ends_with(b"\r\n"), "a word has another length than it claims");
            word.truncate(len);
            words.push(word);
        }
        Ok(Some(words))
    }

    /// Returns a line that begins with one of these bytes; `None` if the file ends first.
    fn line(&mut self, first: &[u8]) -> anyhow::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        let len = self.input.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
        self.offset += len;
        if line.first().is_some_and(|byte| !first.contains(byte)) || len == LINE_BYTES_MAX {
            bail!("a line is no part of a command; `redis-check-aof --fix` cuts a copy of the file there");
        }
        Ok(Some(line).filter(|line| line.ends_with(b"\n")))
    }
}

/// Returns the number after the first byte of a line.
fn length(line: &[u8]) -> Option<usize> {
    number(line.get(1..)?.strip_suffix(b"\r\n")?).ok()
}
