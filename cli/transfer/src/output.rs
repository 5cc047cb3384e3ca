//! Standard output: raw values, lines, tables, JSON; and the number format of text output.
//!
//! Invariant: lines, reports and tables have no control characters of users, on a terminal and in a pipe.
//! [`View`] decides about keys and values.

use std::borrow::Cow;
use std::io::{self, BufWriter, IsTerminal as _, Stdout, Write as _};

use caskade_api::escape::{self, is_unprintable};
use comfy_table::{CellAlignment, Table, presets};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value, json};

/// The form in which keys and values are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// Byte for byte.
    Exact,
    /// Byte for byte, unless that breaks a line or controls a terminal, in which many pipes end.
    Pipe,
    /// Only printable text.
    Terminal,
}

impl View {
    /// Returns a key or value as one line of a list: unchanged, or else in quotes with escapes.
    pub fn item(self, bytes: &[u8]) -> Cow<'_, [u8]> {
        let is_unchanged = match self {
            Self::Exact => true,
            Self::Pipe => !has_effect(bytes, &[]),
            Self::Terminal => !bytes.starts_with(b"\"") && escape::line(bytes).as_bytes() == bytes,
        };
        if is_unchanged { bytes.into() } else { escape::quoted(bytes).into_bytes().into() }
    }

    /// Returns a value that is printed alone: it keeps its line ends.
    pub fn text(self, bytes: &[u8]) -> Cow<'_, [u8]> {
        match self {
            Self::Exact => bytes.into(),
            Self::Pipe if !has_effect(bytes, &['\n']) => bytes.into(),
            Self::Pipe | Self::Terminal => escape::lines(bytes).into_owned().into_bytes().into(),
        }
    }
}

/// Returns whether the bytes have a character, other than those of `allowed`, that breaks a line or controls
/// a terminal. The characters by which programs separate the parts of keys do neither.
fn has_effect(bytes: &[u8], allowed: &[char]) -> bool {
    let separates = |letter: char| matches!(letter, '\0'..='\x04' | '\t' | '\x1c'..='\x1f');
    let mut letters = bytes.utf8_chunks().flat_map(|chunk| chunk.valid().chars());
    letters.any(|letter| is_unprintable(letter) && !separates(letter) && !allowed.contains(&letter))
}

/// Standard output and the requested form.
pub struct Output {
    // Not locked: the dashboard writes to standard output too, from other threads.
    stdout: BufWriter<Stdout>,
    /// Output that replaces the former one on the terminal when it is complete.
    frame: Option<Vec<u8>>,
    /// Whether `--json` was given.
    pub json: bool,
    /// Whether standard output is a terminal.
    pub is_terminal: bool,
    /// Whether reports have colours: on a terminal, unless NO_COLOR is set.
    pub has_colours: bool,
    /// Whether the command continues if nobody reads its output.
    outlasts_reader: bool,
}

impl Output {
    pub fn new(json: bool) -> Self {
        let stdout = io::stdout();
        let is_terminal = stdout.is_terminal();
        let no_colour = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let has_colours =
            is_terminal && !no_colour && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
        Self {
            stdout: BufWriter::new(stdout),
            frame: None,
            json,
            is_terminal,
            has_colours,
            outlasts_reader: false,
        }
    }

    /// Creates an output that nobody sees.
    pub fn unseen() -> Self {
        Self { frame: Some(Vec::new()), ..Self::new(false) }
    }

    /// Returns the text of an output that is [unseen](Self::unseen).
    pub fn into_text(mut self) -> String {
        String::from_utf8_lossy(&self.frame.take().unwrap_or_default()).into_owned()
    }

    /// Makes a closed pipe no error, for a command whose exit code is its result: an early end would be
    /// exit code 0.
    pub fn outlast_reader(&mut self) {
        self.outlasts_reader = true;
    }

    fn unless_unread(&self, written: io::Result<()>) -> io::Result<()> {
        match written {
            Err(error) if self.outlasts_reader && error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            written => written,
        }
    }

    /// Writes bytes unchanged.
    pub fn raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.frame {
            Some(frame) => {
                frame.extend_from_slice(bytes);
                Ok(())
            }
            None => {
                let written = self.stdout.write_all(bytes);
                self.unless_unread(written)
            }
        }
    }

    /// Begins an output that replaces the former one on a terminal, and follows it elsewhere.
    pub fn begin_frame(&mut self) {
        self.frame = (self.is_terminal && !self.json).then(Vec::new);
    }

    /// Shows the output since [`Output::begin_frame`].
    pub fn end_frame(&mut self) -> io::Result<()> {
        match self.frame.take() {
            Some(frame) => {
                let (columns, rows) = crossterm::terminal::size().unwrap_or((80, 24));
                let text = String::from_utf8_lossy(&frame);
                let paint = if self.has_colours { painted } else { str::to_owned };
                self.raw(redrawn(&text, columns.into(), rows.into(), paint).as_bytes())?;
            }
            None if self.json => {}
            None => self.raw(b"\n")?,
        }
        self.flush()
    }

    /// Returns the form of keys and values; `is_raw`: `--raw` was given.
    pub fn view(&self, is_raw: bool) -> View {
        match (is_raw, self.is_terminal) {
            (true, _) => View::Exact,
            (false, false) => View::Pipe,
            (false, true) => View::Terminal,
        }
    }

    /// Writes text or JSON with its control characters escaped, and a line end.
    pub fn line(&mut self, text: &str) -> io::Result<()> {
        self.raw(escape::lines(text).as_bytes())?;
        self.raw(b"\n")
    }

    /// Writes the lines of a report, with states in colours.
    pub fn report(&mut self, text: &str) -> io::Result<()> {
        // A frame gets its colours when it is cut to the terminal.
        if !self.has_colours || self.frame.is_some() {
            return self.line(text);
        }
        escape::lines(text).lines().try_for_each(|line| self.raw((painted(line) + "\n").as_bytes()))
    }

    /// Writes `json` if `--json` was given, else `text`.
    pub fn either(&mut self, text: &str, json: &Value) -> io::Result<()> {
        if self.json { self.line(&json.to_string()) } else { self.line(text) }
    }

    /// Writes the buffered bytes. Those of a frame wait for its end.
    pub fn flush(&mut self) -> io::Result<()> {
        let flushed = self.stdout.flush();
        self.unless_unread(flushed)
    }
}

/// Returns the text that draws `frame` from the upper left corner of a terminal, over its former content: the
/// lines and columns that fit.
fn redrawn(frame: &str, columns: usize, rows: usize, paint: fn(&str) -> String) -> String {
    const HOME: &str = "\x1b[H";
    const CLEAR_LINE: &str = "\x1b[K";
    const CLEAR_BELOW: &str = "\x1b[J";
    let mut text = HOME.to_owned();
    for line in frame.lines().take(rows.saturating_sub(1)) {
        text.push_str(&paint(&line.chars().take(columns).collect::<String>()));
        text.extend([CLEAR_LINE, "\n"]);
    }
    text + CLEAR_BELOW
}

/// Colours of states, as codes of the terminal.
const COLOURS: [(&str, &[&str]); 3] = [
    ("32", &["up", "ok", "healthy", "serving", "yes"]),
    (
        "33",
        &["warning", "degraded", "moving", "low", "drained", "leaving", "waiting", "joining", "silent", "no"],
    ),
    ("31", &["error", "unavailable", "down", "minimum", "full", "no-lease", "violated"]),
];

/// Returns a line with colours for the states in it: whole cells, or what precedes a colon in a cell. Cells
/// are two blanks apart.
fn painted(line: &str) -> String {
    let paint = |cell: &str| {
        let state = cell.split(':').next().unwrap_or_default().trim_end();
        let colour = COLOURS.iter().find(|(_, states)| states.contains(&state));
        match (colour, cell.strip_prefix(state)) {
            (Some((code, _)), Some(rest)) => format!("\x1b[{code}m{state}\x1b[0m{rest}"),
            _ => cell.to_owned(),
        }
    };
    line.split("  ").map(paint).collect::<Vec<_>>().join("  ")
}

/// Writes a line about the course of a command to standard error.
pub fn note(text: &str) {
    let _ = writeln!(io::stderr(), "caskctl: {}", escape::line(&escape::without_logins(text)));
}

/// Returns a progress bar for a number of things. It is on standard error, and invisible if that is no
/// terminal.
pub fn bar(what: &'static str, total: u64) -> ProgressBar {
    styled_bar(what, total, "{msg:7} {wide_bar} {pos}/{len} {per_sec} {eta} left")
}

/// Returns a progress bar like [`bar`] for bytes.
pub fn bytes_bar(what: &'static str, total: u64) -> ProgressBar {
    styled_bar(what, total, "{msg:8} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta} left")
}

fn styled_bar(what: &'static str, total: u64, template: &str) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::stderr());
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.with_message(what)
}

/// Returns a key or value as JSON: text if it is UTF-8, else `{"hex": "..."}`.
pub fn json_bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => Value::from(text),
        Err(_) => json!({ "hex": hex::encode(bytes) }),
    }
}

/// Formats a table without borders, so that `awk` can read it. A header that begins with `>` aligns right.
pub fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header.iter().map(|name| name.trim_start_matches('>')));
    let cells = |row: Vec<String>| row.iter().map(|cell| escape::line(cell).into_owned()).collect::<Vec<_>>();
    table.add_rows(rows.into_iter().map(cells));
    for (at, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if header.get(at).is_some_and(|name| name.starts_with('>')) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
}

/// Formats a line of a report: a label and, in a column of its own, a text.
pub fn row(label: &str, text: impl std::fmt::Display) -> String {
    format!("{label:<12} {}\n", escape::line(&text.to_string()))
}

/// Formats a number as `1,234,567`.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Returns a reply as JSON.
pub fn json_of(reply: &redis::Value) -> Value {
    use redis::Value;
    match reply {
        Value::Nil => serde_json::Value::Null,
        Value::Int(number) => json!(number),
        Value::Double(number) => json!(number),
        Value::Boolean(is) => json!(is),
        Value::Okay => json!("OK"),
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => json!(text),
        Value::BulkString(bytes) => json_bytes(bytes),
        Value::Array(items) | Value::Set(items) => items.iter().map(json_of).collect(),
        Value::Map(pairs) => {
            pairs.iter().map(|(name, value)| json!([json_of(name), json_of(value)])).collect()
        }
        other => json!(format!("{other:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_cut_to_the_terminal_and_leaves_nothing_of_the_former_one() {
        let plain = str::to_owned;
        assert_eq!(redrawn("abcd\nef\ngh\n", 3, 3, plain), "\x1b[Habc\x1b[K\nef\x1b[K\n\x1b[J");
    }

    #[test]
    fn only_states_have_colours() {
        assert_eq!(painted("abc  down  up to 3"), "abc  \x1b[31mdown\x1b[0m  up to 3");
        assert_eq!(painted("warning: node is down"), "\x1b[33mwarning\x1b[0m: node is down");
        assert_eq!(painted("partitions  0 unavailable"), "partitions  0 unavailable");
        assert_eq!(painted(""), "");
    }

    #[test]
    fn a_pipe_gets_more_keys_unchanged_than_a_terminal() {
        let shown = |key: &[u8]| [View::Pipe, View::Terminal].map(|view| view.item(key).into_owned());
        assert_eq!(shown("größe\\1".as_bytes()), ["größe\\1".as_bytes(); 2]);
        assert_eq!(shown(b"a\nb"), [br#""a\nb""#; 2]);
        assert_eq!(shown(b"a\x1f\xff"), [&b"a\x1f\xff"[..], br#""a\x1f\xff""#]);
        assert_eq!(shown(br#""a\nb""#), [&br#""a\nb""#[..], br#""\"a\\nb\"""#]);
        assert_eq!(View::Exact.item(b"a\n\x1b"), &b"a\n\x1b"[..]);
        assert_eq!(View::Terminal.text(b"a\n\x1b[2J"), &b"a\n\\x1b[2J"[..]);
        assert_eq!(table(&["A"], [vec!["b\nc".into()]]).lines().count(), 2);
    }

    #[test]
    fn counts_are_exact_and_grouped() {
        assert_eq!(count(7), "7");
        assert_eq!(count(1_234_567), "1,234,567");
    }

    #[test]
    fn bytes_that_are_no_text_are_hexadecimal_in_json() {
        assert_eq!(json_bytes(b"a\"b").to_string(), r#""a\"b""#);
        assert_eq!(json_bytes(&[0xff, 0]).to_string(), r#"{"hex":"ff00"}"#);
    }

    #[test]
    fn tables_align_numbers_right_and_carry_no_trailing_space() {
        let text = table(&["NAME", ">N"], [vec!["a".into(), "1".into()], vec!["bcd".into(), "1000".into()]]);
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        assert_eq!(lines, ["NAME     N", "a        1", "bcd   1000"]);
    }
}
