//! Conversion of Lua values to arguments and replies, by Redis's rules.

use bytes::Bytes;
use caskade_commands::double;
use mlua::{Lua, Table, Value};

use super::number::general;
use super::run::{Run, step};
use super::{Reply, Void};

/// Depth of nested tables that a reply may have, as in Redis.
const DEPTH_MAX: usize = 1000;

/// An argument of a command that a script calls.
pub(crate) enum Argument<'a> {
    /// A string of the script; not a copy of it.
    Text(&'a [u8]),
    /// A number, as Redis writes it.
    Number(String),
}

impl AsRef<[u8]> for Argument<'_> {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

impl Argument<'_> {
    pub(super) fn of_number(number: f64) -> Self {
        // The sum has no negative zero.
        Self::Number(if number.is_nan() { general(number, 17) } else { double::print(number + 0.0) })
    }

    /// Returns the bytes that the command receives.
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text,
            Self::Number(number) => number.as_bytes(),
        }
    }
}

/// Converts the value that a script returned. In RESP2 `true` is 1 and `false` is null.
///
/// # Errors
/// The reply needs more memory or time than the run has.
pub(super) fn from_lua(lua: &Lua, value: &Value) -> Result<Reply, Void> {
    let resp3 = lua.app_data_ref::<Run>().is_some_and(|run| run.resp3);
    let converted = Conversion { lua, resp3, bytes: 0, names: Vec::new() }.reply(value, 0);
    converted
        .map_err(|why| Void(format!("ERR Error running script: {why} for its reply; nothing was changed")))
}

type Converted<T> = Result<T, &'static str>;

/// The conversion of one result.
struct Conversion<'a> {
    lua: &'a Lua,
    resp3: bool,
    /// Memory of the reply so far.
    bytes: usize,
    /// The names of fields as Lua's strings. Creating them for each table would keep the collector busy.
    names: Vec<(&'static str, mlua::LuaString)>,
}

impl Conversion<'_> {
    fn reply(&mut self, value: &Value, depth: usize) -> Converted<Reply> {
        self.bytes += size_of::<Reply>();
        step(self.lua, self.bytes)?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.copy(text)),
            Value::Integer(number) => Reply::Integer(*number),
            // Redis converts by a C cast. For a number out of range, x86-64 processors return the least
            // integer.
            Value::Number(number) => Reply::Integer(match *number as i64 {
                i64::MAX => i64::MIN,
                0 if number.is_nan() => i64::MIN,
                whole => whole,
            }),
            Value::Boolean(is) if self.resp3 => Reply::Boolean(*is),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth >= DEPTH_MAX => Reply::Error(Bytes::from("ERR reached lua stack limit")),
            Value::Table(table) => match self.named(table) {
                Some(reply) => reply,
                None => self.collection(table, depth + 1)?,
            },
            _ => Reply::Null,
        })
    }

    fn copy(&mut self, text: &mlua::LuaString) -> Bytes {
        let copy = Bytes::copy_from_slice(&text.as_bytes());
        self.bytes += copy.len();
        copy
    }

    /// Converts a table with one of the fields that name a type without elements.
    fn named(&mut self, table: &Table) -> Option<Reply> {
        if let Value::String(error) = self.field(table, "err") {
            return Some(Reply::Error(self.copy(&error)));
        }
        if let Value::String(status) = self.field(table, "ok") {
            return Some(Reply::Status(self.copy(&status)));
        }
        match self.field(table, "double") {
            Value::Number(number) => return Some(Reply::Double(number)),
            // The library presents a whole number so.
            Value::Integer(number) => return Some(Reply::Double(number as f64)),
            _ => {}
        }
        if let Value::String(digits) = self.field(table, "big_number") {
            return Some(Reply::BigNumber(self.copy(&digits)));
        }
        let Value::Table(verbatim) = self.field(table, "verbatim_string") else { return None };
        let (format, text) = (verbatim.raw_get("format").ok()?, verbatim.raw_get("string").ok()?);
        Some(Reply::Verbatim(self.copy(&format), self.copy(&text)))
    }

    /// Converts a map, a set, or the elements of an array up to the first that is missing.
    fn collection(&mut self, table: &Table, depth: usize) -> Converted<Reply> {
        if let Value::Table(map) = self.field(table, "map") {
            return self.pairs(&map, depth).map(Reply::Map);
        }
        if let Value::Table(set) = self.field(table, "set") {
            return Ok(Reply::Set(self.pairs(&set, depth)?.into_iter().map(|(name, _)| name).collect()));
        }
        let mut elements = Vec::new();
        for value in table.sequence_values::<Value>().map_while(Result::ok) {
            elements.push(self.reply(&value, depth)?);
        }
        Ok(Reply::Array(elements))
    }

    fn pairs(&mut self, table: &Table, depth: usize) -> Converted<Vec<(Reply, Reply)>> {
        let mut pairs = Vec::new();
        for (name, value) in table.pairs::<Value, Value>().flatten() {
            pairs.push((self.reply(&name, depth)?, self.reply(&value, depth)?));
        }
        Ok(pairs)
    }

    fn field(&mut self, table: &Table, name: &'static str) -> Value {
        if let Some((_, text)) = self.names.iter().find(|(known, _)| *known == name) {
            return table.raw_get(text).unwrap_or_default();
        }
        let Ok(text) = self.lua.create_string(name) else { return Value::Nil };
        self.names.push((name, text));
        self.field(table, name)
    }
}
