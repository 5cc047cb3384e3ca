//! Recognises the format of a file by its first bytes, and reads all of it before anything is written.
//!
//! Reads dumps, append-only files and JSON lines, each also compressed by gzip. Rejects other formats by
//! their name, and every damaged file.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use anyhow::{Context as _, bail, ensure};
use caskade_api::saved;
use flate2::read::MultiGzDecoder;

use super::account::Account;
use super::cluster::Clock;
use super::replay::Replay;
use super::stage::Stage;
use super::{aof, lines, manifest, rdb};

/// Bytes by which a format is recognised.
const HEAD_BYTES: u64 = 512;
/// Bytes that are read together.
const BUFFER_BYTES: usize = 256 << 10;
/// Length of the mark after a dump that `redis-cli --rdb -` has fetched.
const END_MARK_LEN: usize = 40;
/// The annotation that Redis writes into an append-only file.
const TIMESTAMP: &[u8] = b"#TS:";
const GZIP: &[u8] = b"\x1f\x8b";
/// Formats that are not read: offset, first bytes, name and remedy.
const FOREIGN: [(usize, &[u8], &str); 10] = [
    (0, b"\x28\xb5\x2f\xfd", "compressed by zstd: use `zstd -dc FILE | caskctl import -`"),
    (0, b"\xfd7zXZ\0", "compressed by xz: use `xz -dc FILE | caskctl import -`"),
    (0, b"BZh", "compressed by bzip2: use `bzip2 -dc FILE | caskctl import -`"),
    (0, b"\x04\x22\x4d\x18", "compressed by lz4: use `lz4 -dc FILE | caskctl import -`"),
    (0, GZIP, "compressed by gzip twice: use `gzip -dc FILE | caskctl import -`"),
    (0, b"PK\x03\x04", "a zip archive or a spreadsheet: unpack the dump, or export JSON lines"),
    (0, b"7z\xbc\xaf\x27\x1c", "a 7z archive: unpack it"),
    (257, b"ustar", "a tar archive: unpack it"),
    (0, b"SQLite format 3", "a database of SQLite: write its rows as JSON lines"),
    (0, b"file ", "the manifest of an append-only file: name its directory"),
];

/// Reads a source that is a path, or `-`. Returns the stage with its keys, and a text that identifies its
/// bytes.
pub(super) fn load(
    source: &str,
    stage: Stage,
    clock: &Clock,
    account: &mut Account,
) -> anyhow::Result<(Stage, String)> {
    let mut inputs: Vec<(String, Box<dyn Read>)> = Vec::new();
    if source == "-" {
        inputs.push(("standard input".to_owned(), Box::new(io::stdin())));
    } else {
        // All files are opened first: a running server removes them after it has rewritten them.
        for path in manifest::files(Path::new(source)).with_context(|| format!("cannot import {source}"))? {
            let name = path.display().to_string();
            let file = File::open(&path).with_context(|| format!("cannot open {name}"))?;
            inputs.push((name, Box::new(file)));
        }
    }
    let (mut replay, mut sum) = (Replay::new(stage, clock.clone()), Sum::default());
    let files = inputs.len();
    for (at, (name, input)) in inputs.into_iter().enumerate() {
        let failed = || format!("cannot import {name}");
        let Some(cut) = read(Summed(input, &mut sum), &mut replay, account).with_context(failed)? else {
            continue;
        };
        ensure!(at + 1 == files, "{}: it ends {cut}, and later files follow; copy them again", failed());
        account.gap(format!("the end of {name}: the file is cut {cut}"));
    }
    if sum.len == 0 {
        account.notes.push("the file is empty, as the output of a program that was killed can be".to_owned());
    }
    Ok((replay.stage, format!("{} bytes, CRC-32 {:08x}", sum.len, sum.checksum.finalize())))
}

/// Reads one file. Returns the place at which an append-only file is cut, if it is.
fn read(input: impl Read, replay: &mut Replay, account: &mut Account) -> anyhow::Result<Option<String>> {
    let (mut head, mut input) = peek(input)?;
    if head.starts_with(GZIP) {
        (head, input) = peek(Unpacked(MultiGzDecoder::new(input)))?;
    }
    if let Some((.., name)) =
        FOREIGN.iter().find(|(at, first, _)| head.get(*at..at + first.len()) == Some(first))
    {
        bail!("it is {name}");
    }
    if head.starts_with(b"REDIS") || head.starts_with(b"VALKEY") {
        replay.note_server(&head[..]);
        rdb::load(&mut input, &mut replay.stage, account)?;
        (head, input) = peek(input)?;
        if head.is_empty() || (head.len() == END_MARK_LEN && head.iter().all(u8::is_ascii_hexdigit)) {
            return Ok(None);
        }
        let has_commands = matches!(head.first(), Some(b'*' | b'#'));
        ensure!(has_commands, "the file is damaged: bytes that are no commands follow the end of the dump");
        return aof::load(input, replay, account);
    }
    if head.starts_with(b"*") || head.starts_with(TIMESTAMP) {
        return aof::load(input, replay, account);
    }
    if head.starts_with(b"#") {
        // Other text files have comments, too.
        (head, input) = peek_behind_comments(input)?;
        if matches!(head.first(), None | Some(b'*' | b'#')) {
            return aof::load(input, replay, account);
        }
    } else {
        (head, input) = peek(saved::reader(input))?;
    }
    check_json_lines(&head)?;
    lines::load(input, &mut replay.stage, account).map(|()| None)
}

/// Checks that a text begins as JSON lines do.
///
/// # Errors
/// It has another format, which the error names if it can.
fn check_json_lines(head: &[u8]) -> anyhow::Result<()> {
    let text = head.trim_ascii_start();
    let is_text = |byte: &u8| !byte.is_ascii_control() || byte.is_ascii_whitespace();
    let mut first_line = head.iter().take_while(|byte| !b"\n{".contains(byte));
    match text {
        _ if text.is_empty() || text.starts_with(b"{") => Ok(()),
        [b'[', ..] => bail!("it is an array of JSON: use `jq -c '.[]' FILE | caskctl import -`"),
        _ if head.iter().all(is_text) && first_line.any(|byte| b",;\t".contains(byte)) => {
            bail!("it seems to be CSV, which only other programs read: export with `--format jsonl`")
        }
        _ => bail!(
            "its format is unknown; known are dumps (RDB) and append-only files of Redis and Valkey, and the \
             JSON lines of `caskctl export`, each also compressed by gzip; send lines of commands with \
             `redis-cli --pipe`"
        ),
    }
}

/// Returns the first bytes, and a reader that begins with them.
fn peek<'a>(mut input: impl Read + 'a) -> io::Result<(Vec<u8>, Box<dyn BufRead + 'a>)> {
    let mut head = Vec::new();
    input.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(BufReader::with_capacity(BUFFER_BYTES, Cursor::new(head).chain(input)))))
}

/// Returns the first bytes after the lines that begin with `#`, and a reader that still has these lines.
fn peek_behind_comments<'a>(mut input: impl BufRead + 'a) -> io::Result<(Vec<u8>, Box<dyn BufRead + 'a>)> {
    let mut comments = Vec::new();
    while comments.len() < BUFFER_BYTES && input.fill_buf()?.starts_with(b"#") {
        input.by_ref().take(BUFFER_BYTES as u64).read_until(b'\n', &mut comments)?;
    }
    let (head, rest) = peek(input)?;
    Ok((head, Box::new(Cursor::new(comments).chain(rest))))
}

/// Length and checksum of the bytes of a source.
#[derive(Default)]
struct Sum {
    len: u64,
    checksum: crc32fast::Hasher,
}

/// A reader that adds its bytes to a sum.
struct Summed<'a>(Box<dyn Read>, &'a mut Sum);

impl Read for Summed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        self.1.len += len as u64;
        self.1.checksum.update(buffer.get(..len).unwrap_or_default());
        Ok(len)
    }
}

/// A reader of gzip whose errors name the compression as the damaged part.
struct Unpacked<R>(MultiGzDecoder<R>);

impl<R: Read> Read for Unpacked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| match error.raw_os_error() {
            Some(_) => error,
            None => io::Error::other(format!("the file is damaged: gzip: {error}; copy it again")),
        })
    }
}
