//! Reads the commands of an append-only file.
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
const COMMAND_BYTES_MAX: usize = 2 << 30;

type Words = Vec<Vec<u8>>;

/// Applies the commands of a file. Returns the place at which the file is cut, if it is.
pub(super) fn load(
    input: impl BufRead,
    replay: &mut Replay,
    account: &mut Account,
) -> anyhow::Result<Option<String>> {
    let mut file = Commands { input, offset: 0, held_bytes: 0 };
    // The offset of MULTI, and the commands since.
    let mut transaction: Option<(u64, Vec<Words>)> = None;
    replay.database = 0;
    loop {
        let offset = file.offset;
        if transaction.is_none() {
            file.held_bytes = 0;
        }
        let damaged = || format!("the file is damaged after byte {offset} of its commands");
        let Some(words) = file.next().with_context(damaged)? else {
            let (whole, what) = transaction.map_or((offset, "command"), |(begin, _)| (begin, "transaction"));
            let rest = file.offset - whole;
            return Ok((rest > 0).then(|| format!("within a {what}, of which {rest} bytes are left out")));
        };
        let Some(name) = words.first() else { continue };
        match (name.to_ascii_lowercase().as_slice(), &mut transaction) {
            (b"multi", None) => transaction = Some((offset, Vec::new())),
            (b"discard", Some(_)) => transaction = None,
            (b"exec", Some((_, commands))) => {
                commands.iter().try_for_each(|words| replay.apply(words, account))?;
                transaction = None;
            }
            (_, Some((_, commands))) => commands.push(words),
            (_, None) => replay.apply(&words, account)?,
        }
    }
}

struct Commands<R> {
    input: R,
    /// Number of bytes that were read.
    offset: u64,
    /// Bytes of the words in memory.
    held_bytes: usize,
}

impl<R: BufRead> Commands<R> {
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
