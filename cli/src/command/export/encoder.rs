//! The formats of an export.

use caskade_api::rdb::RdbEncoder;
use caskade_engine::Record;
use serde_json::{Value, json};

use crate::args::Form;
use crate::output::{count, json_bytes};

/// First letters of a formula: those of ASCII, and the wide forms that spreadsheets for East Asia accept.
const FORMULA: [&str; 8] = ["=", "+", "-", "@", "\u{ff1d}", "\u{ff0b}", "\u{ff0d}", "\u{ff20}"];

/// Turns records into bytes, and counts what the format changes.
pub(super) struct Encoder {
    form: Form,
    /// Whether the cells of CSV stay as they are.
    is_exact: bool,
    rdb: Option<RdbEncoder>,
    pub(super) keys: u64,
    guarded_cells: u64,
    dropped_flags: u64,
}

impl Encoder {
    /// Returns the encoder and the first bytes of its output.
    pub(super) fn begin(form: Form, is_exact: bool) -> (Self, Vec<u8>) {
        let (rdb, first) = match form {
            Form::Csv => (None, b"key,value,expires_ms,flags\n".to_vec()),
            Form::Jsonl | Form::Resp => (None, Vec::new()),
            Form::Rdb => {
                let (encoder, first) = RdbEncoder::begin();
                (Some(encoder), first)
            }
        };
        (Self { form, is_exact, rdb, keys: 0, guarded_cells: 0, dropped_flags: 0 }, first)
    }

    pub(super) fn encode(&mut self, record: &Record) -> Vec<u8> {
        let value = record.value.as_deref().unwrap_or_default();
        self.keys += 1;
        self.dropped_flags +=
            u64::from(record.user_flags != 0 && matches!(self.form, Form::Resp | Form::Rdb));
        match (self.form, &mut self.rdb) {
            (_, Some(encoder)) => encoder.entry(&record.key, value, record.expiry_ms),
            (Form::Csv, _) => {
                let mut line = self.cell(&record.key);
                line.push(b',');
                line.extend(self.cell(value));
                line.extend(format!(",{},{}\n", record.expiry_ms, record.user_flags).into_bytes());
                line
            }
            (Form::Resp, _) => {
                let mut command = redis::cmd("SET");
                command.arg(&record.key[..]).arg(value);
                if record.expiry_ms != 0 {
                    command.arg("PXAT").arg(record.expiry_ms);
                }
                command.get_packed_command()
            }
            _ => (line(record).to_string() + "\n").into_bytes(),
        }
    }

    /// Returns the last bytes of the output.
    pub(super) fn end(&mut self) -> Vec<u8> {
        self.rdb.take().map(RdbEncoder::end).unwrap_or_default()
    }

    /// Returns a sentence about what the output has otherwise than the keys, if there is anything.
    pub(super) fn changes(&self) -> Option<String> {
        let (cells, keys) = (count(self.guarded_cells), count(self.dropped_flags));
        if self.guarded_cells > 0 {
            return Some(format!(
                "{cells} cells begin with an added apostrophe, so that no spreadsheet evaluates them; \
                 --exact leaves it out"
            ));
        }
        let dropped =
            format!("the output lacks the memcached flags of {keys} keys; --format jsonl keeps them");
        (self.dropped_flags > 0).then_some(dropped)
    }

    /// Returns a field of CSV (RFC 4180): the bytes within quotes, each quote twice.
    fn cell(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut field = vec![b'"'];
        if !self.is_exact && is_formula(bytes) {
            self.guarded_cells += 1;
            field.push(b'\'');
        }
        for byte in bytes {
            field.extend(std::iter::repeat_n(*byte, 1 + usize::from(*byte == b'"')));
        }
        field.push(b'"');
        field
    }
}

/// Returns whether a spreadsheet may evaluate a cell. A number with a sign is only a number.
fn is_formula(cell: &[u8]) -> bool {
    // Spreadsheets drop blanks and control characters before they look at a cell.
    let text = cell.get(cell.iter().take_while(|byte| **byte <= b' ').count()..).unwrap_or_default();
    let is_number =
        |digits: &[u8]| !digits.is_empty() && digits.iter().all(|byte| b"0123456789.".contains(byte));
    match cell {
        [b'+' | b'-', digits @ ..] if is_number(digits) => false,
        [b'\t' | b'\r', ..] => true,
        _ => FORMULA.iter().any(|first| text.starts_with(first.as_bytes())),
    }
}

/// Returns the begin of an output without any end, which no reader of the format takes for a whole one.
pub(super) fn torso(form: Form) -> &'static [u8] {
    match form {
        Form::Csv => b"\"",
        Form::Jsonl => b"{",
        Form::Resp => b"*",
        Form::Rdb => b"REDIS",
    }
}

/// Returns a record as JSON. Fields that a key does not have are absent.
pub(crate) fn line(record: &Record) -> Value {
    let value = record.value.as_deref().unwrap_or_default();
    let mut line = json!({ "key": json_bytes(&record.key), "value": json_bytes(value) });
    if record.expiry_ms != 0 {
        line["expires_ms"] = record.expiry_ms.into();
    }
    if record.user_flags != 0 {
        line["flags"] = record.user_flags.into();
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_has_any_bytes_within_quotes() {
        let (mut encoder, header) = Encoder::begin(Form::Csv, false);
        let (key, value) = (b"a,\"b".as_slice().into(), Some(b"x\ny\xff".as_slice().into()));
        let record = Record { key, version: 1, expiry_ms: 5, user_flags: 7, value };
        assert_eq!(header, b"key,value,expires_ms,flags\n");
        assert_eq!(encoder.encode(&record), b"\"a,\"\"b\",\"x\ny\xff\",5,7\n");
    }
}
