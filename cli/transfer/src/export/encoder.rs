//! The formats of an export.

use anyhow::ensure;
use caskade_api::rdb::{self, RdbEncoder};
use caskade_commands::{content, dump};
use caskade_engine::Record;
use caskade_engine::spaces::Database;
use caskade_kv::collection::{Collection, Element, Kind};
use serde_json::{Value, json};

use super::commands::Commands;
use super::json::{self, line, nonzero, with};
use crate::args::Form;
use crate::output::{count, json_bytes};

/// First letters of a formula: those of ASCII, and the wide forms that spreadsheets for East Asia accept.
const FORMULA: [&str; 8] = ["=", "+", "-", "@", "\u{ff1d}", "\u{ff0b}", "\u{ff0d}", "\u{ff20}"];

/// The first version of RDB that has functions: that of Redis 7.0.
const FUNCTIONS_VERSION: u16 = 10;

/// Upper bound of the elements of a collection in one line, row or command.
const PART_ELEMENTS_MAX: usize = 1000;
/// Bytes of elements after which such a part ends.
pub(super) const PART_BYTES: u64 = 64 << 10;

/// The receiver of the output. Each call has a record, or another part that is only valid as a whole.
pub(super) type Out<'a> = &'a mut dyn FnMut(Vec<u8>) -> anyhow::Result<()>;

/// The facts about all keys on which the begin of an output depends.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Survey {
    pub(super) has_databases: bool,
    pub(super) has_functions: bool,
    /// The version of RDB that its collections need; `None`: it has none.
    pub(super) version: Option<u16>,
}

impl Survey {
    fn is_plain(self) -> bool {
        !self.has_databases && self.version.is_none()
    }

    fn has_expiring_fields(self) -> bool {
        self.version == Some(dump::version_for(Kind::Hash, true))
    }
}

/// Turns records into bytes, and counts what the format changes.
pub(super) struct Encoder {
    form: Form,
    /// Whether the cells of CSV stay as they are.
    is_exact: bool,
    rdb: Option<RdbEncoder>,
    survey: Survey,
    /// The database that a reader of the output has selected; `None`: unknown.
    selected: Option<Database>,
    /// Whether commands set the counters of streams, which Redis 6.2 lacks.
    has_counters: bool,
    has_streams: bool,
    pub(super) keys: u64,
    pub(super) libraries: usize,
    guarded_cells: u64,
    dropped_flags: u64,
}

impl Encoder {
    /// Returns the encoder and the first bytes of its output.
    pub(super) fn begin(form: Form, is_exact: bool, survey: Survey) -> (Self, Vec<u8>) {
        let (rdb, first) = match form {
            Form::Csv if survey.is_plain() => (None, b"key,value,expires_ms,flags\n".to_vec()),
            Form::Csv => (None, b"key,value,expires_ms,flags,database,type\n".to_vec()),
            Form::Jsonl | Form::Resp => (None, Vec::new()),
            Form::Rdb => {
                let version = survey.version.max(survey.has_functions.then_some(FUNCTIONS_VERSION));
                let version = version.unwrap_or(rdb::VERSION);
                let (encoder, first) = RdbEncoder::begin_version(version);
                (Some(encoder), first)
            }
        };
        // Commands without SELECT go to the database that their reader has chosen.
        let selected = (!survey.has_databases).then_some(0);
        let encoder = Self {
            form,
            is_exact,
            rdb,
            survey,
            selected,
            has_counters: true,
            has_streams: false,
            keys: 0,
            libraries: 0,
            guarded_cells: 0,
            dropped_flags: 0,
        };
        (encoder, first)
    }

    /// Leaves out the commands that Redis 6.2 refuses.
    ///
    /// # Errors
    /// The output has no commands, or Redis 6.2 cannot hold the keys.
    pub(super) fn restrict_to_redis_6(&mut self) -> anyhow::Result<()> {
        ensure!(self.form == Form::Resp, "--redis-6 needs --format resp; no key was exported");
        ensure!(
            !self.survey.has_expiring_fields(),
            "fields of hashes expire, which Redis 6.2 cannot hold; no key was exported; use Redis 7.4 or \
             Valkey 9, without --redis-6"
        );
        self.has_counters = false;
        Ok(())
    }

    pub(super) fn can_hold_functions(&self) -> bool {
        matches!(self.form, Form::Resp | Form::Rdb)
    }

    /// Writes a library of functions, if the format can hold it.
    pub(super) fn library(&mut self, code: &[u8], out: Out<'_>) -> anyhow::Result<()> {
        self.libraries += usize::from(self.can_hold_functions());
        match (self.form, &mut self.rdb) {
            (_, Some(encoder)) => out(encoder.library(code)),
            (Form::Resp, _) => {
                out(redis::cmd("FUNCTION").arg("LOAD").arg("REPLACE").arg(code).get_packed_command())
            }
            _ => Ok(()),
        }
    }

    fn select(&mut self, database: Database, out: Out<'_>) -> anyhow::Result<()> {
        match (self.selected.replace(database) == Some(database), self.form, &mut self.rdb) {
            (false, _, Some(encoder)) => out(encoder.select(database.into())),
            (false, Form::Resp, _) => out(redis::cmd("SELECT").arg(database).get_packed_command()),
            _ => Ok(()),
        }
    }

    /// Writes a string. The record has the key by which clients know it.
    pub(super) fn string(&mut self, database: Database, record: &Record, out: Out<'_>) -> anyhow::Result<()> {
        let value = record.value.as_deref().unwrap_or_default();
        self.keys += 1;
        self.dropped_flags +=
            u64::from(record.user_flags != 0 && matches!(self.form, Form::Resp | Form::Rdb));
        self.select(database, out)?;
        out(match (self.form, &mut self.rdb) {
            (_, Some(encoder)) => encoder.entry(&record.key, value, record.expiry_ms),
            (Form::Csv, _) => self.row(database, record, value),
            (Form::Resp, _) => {
                let mut command = redis::cmd("SET");
                command.arg(&record.key[..]).arg(value);
                if record.expiry_ms != 0 {
                    command.arg("PXAT").arg(record.expiry_ms);
                }
                command.get_packed_command()
            }
            _ => json_line(database, line(record)),
        })
    }

    /// Writes a collection, unless all its fields have expired at `time_ms`. `head` has the key by which
    /// clients know it.
    pub(super) fn collection(
        &mut self,
        (database, head): (Database, &Record),
        collection: &Collection<'_>,
        time_ms: u64,
        out: Out<'_>,
    ) -> anyhow::Result<()> {
        let has_expired = |element: &Result<Element, _>| match element {
            Ok(Element::Field { expiry_ms, .. }) => (1..=time_ms).contains(expiry_ms),
            _ => false,
        };
        let mut elements = content::elements(collection).filter(|element| !has_expired(element)).peekable();
        if elements.peek().is_none() {
            return Ok(());
        }
        self.keys += 1;
        self.select(database, out)?;
        if let Some(file) = &mut self.rdb {
            let mut value = dump::Encoder::new(collection)?;
            out(file.key(&head.key, value.encoding, head.expiry_ms))?;
            return value.try_for_each(|part| out(file.count(part?)));
        }
        let kind = collection.kind();
        self.has_streams |= kind == Kind::Stream;
        let mut commands =
            (self.form == Form::Resp).then(|| Commands::new(&head.key, collection)).transpose()?;
        let mut number = 0;
        while elements.peek().is_some() {
            let (mut part, mut bytes) = (Vec::new(), 0);
            while let Some(element) =
                elements.next_if(|_| part.len() < PART_ELEMENTS_MAX && bytes < PART_BYTES)
            {
                let element = element?;
                bytes += dump::weight(&element);
                part.push(element);
            }
            let value = || part.iter().map(json::element).collect::<Value>();
            match &mut commands {
                Some(commands) => {
                    commands.of(&part).iter().try_for_each(|one| out(one.get_packed_command()))?
                }
                None if self.form == Form::Csv => {
                    out(self.row(database, head, value().to_string().as_bytes()))?
                }
                None => {
                    let line = json!({ "key": json_bytes(&head.key), "type": kind.name(), "value": value() });
                    let line =
                        with(with(line, "expires_ms", nonzero(head.expiry_ms)), "part", nonzero(number));
                    out(json_line(database, with(line, "more", elements.peek().map(|_| true))))?;
                }
            }
            number += 1;
        }
        let last = commands.map(|commands| commands.end(head.expiry_ms, self.has_counters));
        last.iter().flatten().try_for_each(|one| out(one.get_packed_command()))
    }

    fn row(&mut self, database: Database, record: &Record, value: &[u8]) -> Vec<u8> {
        let kind = Kind::of(record.user_flags);
        let flags = if kind.is_some() { 0 } else { record.user_flags };
        let mut row = [self.cell(&record.key), self.cell(value)].join(&b',');
        row.extend(format!(",{},{flags}", record.expiry_ms).into_bytes());
        if !self.survey.is_plain() {
            row.extend(format!(",{database},{}", kind.map_or("string", Kind::name)).into_bytes());
        }
        row.push(b'\n');
        row
    }

    /// Returns the last bytes of the output.
    pub(super) fn end(&mut self) -> Vec<u8> {
        self.rdb.take().map(RdbEncoder::end).unwrap_or_default()
    }

    /// Returns a sentence for each thing that a reader of the output may not expect.
    pub(super) fn changes(&self) -> Vec<String> {
        let (cells, keys) = (count(self.guarded_cells), count(self.dropped_flags));
        let guarded = format!(
            "{cells} cells begin with an added apostrophe, so that no spreadsheet evaluates them; --exact \
             leaves it out"
        );
        let dropped =
            format!("the output lacks the memcached flags of {keys} keys; --format jsonl keeps them");
        let rows =
            "the value of a collection is an array of JSON, and a large one has several rows".to_owned();
        let fields = "fields of hashes expire, so the file needs Redis 7.4; for Valkey 9 use --format resp";
        let has_fields = self.survey.has_expiring_fields();
        let expiries = "fields of hashes expire, so the commands need Redis 7.4 or Valkey 9";
        let counters = "the commands for streams need Redis 7.0; for Redis 6.2 add --redis-6";
        let is_resp = self.form == Form::Resp;
        let sentences = [
            (self.guarded_cells > 0, guarded),
            (self.dropped_flags > 0, dropped),
            (self.libraries > 0, "the output has libraries of functions, which need Redis 7.0".to_owned()),
            (self.form == Form::Csv && self.survey.version.is_some(), rows),
            (self.form == Form::Rdb && has_fields, fields.to_owned()),
            (is_resp && has_fields, expiries.to_owned()),
            (is_resp && !has_fields && self.has_streams && self.has_counters, counters.to_owned()),
        ];
        sentences.into_iter().filter_map(|(applies, sentence)| applies.then_some(sentence)).collect()
    }

    /// Returns a field of CSV (RFC 4180): the bytes within quotes, each quote twice.
    fn cell(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut field = vec![b'"'];
        if !self.is_exact && is_formula(bytes) {
            self.guarded_cells += 1;
            field.push(b'\'');
        }
        let start = field.len();
        field.resize(start + 2 * bytes.len(), 0);
        let (.., written) = csv_core::quote(bytes, &mut field[start..], b'"', b'"', true);
        field.truncate(start + written);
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

fn json_line(database: Database, line: Value) -> Vec<u8> {
    (with(line, "database", nonzero(database.into())).to_string() + "\n").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_has_any_bytes_within_quotes() {
        let (mut encoder, header) = Encoder::begin(Form::Csv, false, Survey::default());
        let (key, value) = (b"a,\"b".as_slice().into(), Some(b"x\ny\xff".as_slice().into()));
        let record = Record { key, version: 1, expiry_ms: 5, user_flags: 7, value };
        assert_eq!(header, b"key,value,expires_ms,flags\n");
        assert_eq!(
            encoder.row(0, &record, record.value.as_deref().unwrap()),
            b"\"a,\"\"b\",\"x\ny\xff\",5,7\n"
        );
    }
}
