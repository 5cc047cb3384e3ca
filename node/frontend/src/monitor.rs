//! The lines of MONITOR, in the format of Redis: `1700000000.123456 [0 127.0.0.1:5000] "set" "k" "v"`.
//!
//! A line has only printable ASCII, and a bounded length: long arguments and long lists of them are cut, with
//! the words of Redis's SLOWLOG. The protocols decide which commands are shown, and hide passwords.

use std::fmt::Display;
use std::io::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use caskade_data::Monitors;

/// Bytes of an argument that a line shows.
// docs/limits.md#administration-and-monitoring: MONITOR: length of an argument | truncated
const ARG_BYTES_MAX: usize = 512;
/// Length of a line after which it shows no further argument.
// docs/limits.md#administration-and-monitoring: MONITOR: length of a line | truncated
const LINE_BYTES_MAX: usize = 4096;
/// Bytes of the lines of one script's commands. Further commands are only counted.
const SCRIPT_BYTES_MAX: usize = 64 << 10;
/// The client of the commands that a script calls.
const SCRIPT: &str = "lua";

/// Returns the wall clock in microseconds since 1970.
pub(super) fn now_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
}

/// Returns the line of a command, without its time.
pub(super) fn line<'a>(
    database: u16,
    client: impl Display,
    mut args: impl Iterator<Item = &'a [u8]>,
) -> Bytes {
    let mut line = Vec::with_capacity(128);
    // Writing to a vector does not fail.
    let _ = write!(line, "[{database} {client}]");
    while let Some(arg) = args.next() {
        if line.len() >= LINE_BYTES_MAX {
            let _ = write!(line, " \"... ({} more arguments)\"", 1 + args.count());
            break;
        }
        let (shown, cut) = arg.split_at(arg.len().min(ARG_BYTES_MAX));
        line.extend_from_slice(b" \"");
        shown.iter().for_each(|byte| escape(*byte, &mut line));
        if !cut.is_empty() {
            let _ = write!(line, "... ({} more bytes)", cut.len());
        }
        line.push(b'"');
    }
    // Limits count the length, so the line must keep no spare capacity.
    line.into_boxed_slice().into()
}

/// Appends a byte as redis-cli reads it between double quotes.
fn escape(byte: u8, line: &mut Vec<u8>) {
    match byte {
        b'\'' => line.push(byte),
        0x07 => line.extend_from_slice(b"\\a"),
        0x08 => line.extend_from_slice(b"\\b"),
        _ => line.extend(byte.escape_ascii()),
    }
}

/// Records a line with the present time.
pub(super) fn record(monitors: &Monitors, line: Bytes) {
    monitors.record(now_us(), [line]);
}

/// The commands of one run of a script. They are recorded when the run counts: a script runs again if one of
/// its keys has changed meanwhile.
#[derive(Debug, Default)]
pub(super) struct ScriptLines {
    lines: Vec<Bytes>,
    bytes: usize,
    left_out: u64,
}

impl ScriptLines {
    pub(super) fn add<'a>(&mut self, database: u16, args: impl Iterator<Item = &'a [u8]>) {
        if self.bytes >= SCRIPT_BYTES_MAX {
            self.left_out += 1;
            return;
        }
        let line = line(database, SCRIPT, args);
        self.bytes += line.len();
        self.lines.push(line);
    }

    pub(super) fn record(mut self, monitors: &Monitors) {
        if self.lines.is_empty() {
            return;
        }
        if self.left_out > 0 {
            let rest = format!("... ({} more commands)", self.left_out);
            self.lines.push(line(0, SCRIPT, std::iter::once(rest.as_bytes())));
        }
        monitors.record(now_us(), self.lines);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_arguments_and_long_lists_are_cut() {
        let long = vec![b'v'; ARG_BYTES_MAX + 7];
        let expected = format!("[0 c] \"{}... (7 more bytes)\"", "v".repeat(ARG_BYTES_MAX));
        assert_eq!(line(0, "c", std::iter::once(&long[..])), expected);
        let binary = vec![0xff; 1 << 20];
        let many = line(0, "c", std::iter::repeat_n(&binary[..], 1000));
        assert!(many.len() < 2 * LINE_BYTES_MAX && many.ends_with(b" \"... (998 more arguments)\""));
    }

    #[test]
    fn commands_of_a_long_script_are_only_counted() {
        let mut script = ScriptLines::default();
        (0..100_000).for_each(|_| script.add(0, std::iter::once(&b"ping"[..])));
        assert_eq!(script.lines.len() as u64 + script.left_out, 100_000);
        assert!(script.bytes < SCRIPT_BYTES_MAX + LINE_BYTES_MAX);
    }
}
