//! Reads JSON into Lua values as lua-cjson does: strings of any bytes, numbers as `tonumber` reads them, and
//! deeper nesting than serde_json allows.

use mlua::{Lua, Value};

use super::json_settings::{DEPTH_MAX, JsonSettings};
use super::run::{raise, step};

/// Returns the value of a text.
pub(super) fn read(lua: &Lua, text: &[u8], settings: JsonSettings) -> mlua::Result<Value> {
    let mut reader = Reader { lua, text, at: 0, settings };
    let value = reader.value(0)?;
    if reader.peek().is_some() { Err(reader.expected("the end")) } else { Ok(value) }
}

struct Reader<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    at: usize,
    settings: JsonSettings,
}

impl Reader<'_> {
    fn rest(&self) -> &[u8] {
        self.text.get(self.at..).unwrap_or_default()
    }

    /// Skips blanks, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.at += self.rest().iter().take_while(|byte| b" \t\n\r".contains(byte)).count();
        self.rest().first().copied()
    }

    /// Skips a word if it is next.
    fn take(&mut self, word: &str) -> bool {
        let is_next = self.peek().is_some() && self.rest().starts_with(word.as_bytes());
        self.at += if is_next { word.len() } else { 0 };
        is_next
    }

    #[cold]
    fn expected(&self, what: &str) -> mlua::Error {
        let found = match self.rest().first() {
            None => "T_END",
            Some(b'{') => "T_OBJ_BEGIN",
            Some(b'}') => "T_OBJ_END",
            Some(b'[') => "T_ARR_BEGIN",
            Some(b']') => "T_ARR_END",
            Some(b',') => "T_COMMA",
            Some(b':') => "T_COLON",
            Some(b'"') => "T_STRING",
            Some(b'0'..=b'9' | b'-') => "T_NUMBER",
            Some(_) => "invalid token",
        };
        self.found(what, found)
    }

    #[cold]
    fn found(&self, what: &str, found: &str) -> mlua::Error {
        raise(self.lua, format!("Expected {what} but found {found} at character {}", self.at + 1))
    }

    fn value(&mut self, depth: i64) -> mlua::Result<Value> {
        step(self.lua, 0).map_err(|why| raise(self.lua, why))?;
        match self.peek() {
            Some(b'"') => self.string(),
            _ if self.take("[") => self.table(false, depth + 1),
            _ if self.take("{") => self.table(true, depth + 1),
            _ if self.take("true") => Ok(Value::Boolean(true)),
            _ if self.take("false") => Ok(Value::Boolean(false)),
            _ if self.take("null") => Ok(Value::NULL),
            _ => self.number(),
        }
    }

    fn table(&mut self, is_object: bool, depth: i64) -> mlua::Result<Value> {
        if depth > self.settings.decode_depth.min(DEPTH_MAX) {
            return Err(raise(
                self.lua,
                format!("Found too many nested data structures ({depth}) at character {}", self.at),
            ));
        }
        let (table, end) = (self.lua.create_table()?, if is_object { "}" } else { "]" });
        let mut count = 0;
        while !self.take(end) {
            if count > 0 && !self.take(",") {
                return Err(self.expected(if is_object {
                    "comma or object end"
                } else {
                    "comma or array end"
                }));
            }
            count += 1;
            let name = if is_object { self.name()? } else { Value::Integer(count) };
            table.raw_set(name, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn name(&mut self) -> mlua::Result<Value> {
        let name = if self.peek() == Some(b'"') {
            self.string()?
        } else {
            return Err(self.expected("object key string"));
        };
        if self.take(":") { Ok(name) } else { Err(self.expected("colon")) }
    }

    fn number(&mut self) -> mlua::Result<Value> {
        let len = self
            .rest()
            .iter()
            .take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte))
            .count();
        let word = str::from_utf8(self.rest().get(..len).unwrap_or_default()).unwrap_or_default();
        let digits = word.strip_prefix('-').unwrap_or(word);
        let is_json =
            matches!(digits.as_bytes(), [b'0'] | [b'0', b'.' | b'e' | b'E', ..] | [b'1'..=b'9', ..]);
        let hexadecimal = || {
            let number =
                u64::from_str_radix(digits.strip_prefix("0x").or(digits.strip_prefix("0X"))?, 16).ok()?;
            Some(if word.starts_with('-') { -(number as f64) } else { number as f64 })
        };
        let number = word.parse().ok().or_else(hexadecimal).filter(|_| !word.starts_with('.'));
        let number = number
            .filter(|_| is_json || self.settings.decodes_invalid != 0)
            .ok_or_else(|| self.expected("value"))?;
        self.at += len;
        Ok(Value::Number(number))
    }

    fn string(&mut self) -> mlua::Result<Value> {
        let mut text = Vec::new();
        self.at += 1;
        loop {
            let plain = self.rest().iter().take_while(|byte| !b"\"\\\0".contains(byte)).count();
            text.extend_from_slice(self.rest().get(..plain).unwrap_or_default());
            self.at += plain;
            match *self.rest() {
                [b'"', ..] => break,
                [b'\\', b'u', ..] => {
                    let letter =
                        self.letter().ok_or_else(|| self.found("value", "invalid unicode escape code"))?;
                    text.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                }
                [b'\\', escaped, ..] => {
                    let known =
                        b"\"\\/bfnrt".iter().zip(b"\"\\/\x08\x0c\n\r\t").find(|(name, _)| **name == escaped);
                    text.push(*known.ok_or_else(|| self.found("value", "invalid escape code"))?.1);
                    self.at += 2;
                }
                _ => return Err(self.found("value", "unexpected end of string")),
            }
        }
        self.at += 1;
        self.lua.create_string(text).map(Value::String)
    }

    /// Reads an escape of UTF-16, or a pair of them.
    fn letter(&mut self) -> Option<char> {
        let unit = |at: usize| {
            let digits = self
                .rest()
                .get(at..at + 6)?
                .strip_prefix(b"\\u")
                .filter(|it| it.iter().all(u8::is_ascii_hexdigit))?;
            u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
        };
        let letter = char::decode_utf16([unit(0)?].into_iter().chain(unit(6))).next()?.ok()?;
        self.at += 6 * letter.len_utf16();
        Some(letter)
    }
}
