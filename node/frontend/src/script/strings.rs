//! The functions of the library `string` whose time Lua does not bound: those with patterns, and `rep`.

use mlua::{Lua, LuaString, MultiValue, Table, Value, Variadic};

use super::arguments;
use super::patterns::{Capture, Search};
use super::run::{ended, raise, step};

/// Characters that make a text more than itself as a pattern.
const SPECIAL: &[u8] = b"^$*+?.([%-";

/// Replaces the functions of `library`, and adds to `native` those from which the prelude builds `gmatch`.
pub(super) fn replace(lua: &Lua, library: &Table, native: &Table) -> mlua::Result<()> {
    let find = |lua: &Lua, args: (LuaString, LuaString, Option<f64>, Option<bool>)| find(lua, args);
    library.set("find", lua.create_function(find)?)?;
    library.set("match", lua.create_function(matched)?)?;
    native.set("two_texts", lua.create_function(|_, texts: (LuaString, LuaString)| Ok(texts))?)?;
    native.set("next_match", lua.create_function(next_match)?)?;
    library.set("rep", lua.create_function(rep)?)?;
    library.set("gsub", lua.create_function(gsub)?)
}

fn rep(lua: &Lua, args: Variadic<Value>) -> mlua::Result<LuaString> {
    let text = arguments::text(lua, "rep", &args)?.as_bytes();
    let times = usize::try_from(arguments::number(lua, "rep", &args, 2, None)?).unwrap_or(0);
    step(lua, text.len().saturating_mul(times)).map_err(|why| raise(lua, why))?;
    lua.create_string(text.repeat(times))
}

/// Returns the offset of a position, which counts from 1, or from the end if it is negative.
fn offset(position: Option<f64>, length: usize) -> usize {
    let position = position.unwrap_or(1.0) as i64;
    let from = if position < 0 { position.saturating_add(length as i64) } else { position - 1 };
    usize::try_from(from).unwrap_or(0).min(length)
}

fn find(
    lua: &Lua,
    (text, pattern, from, plain): (LuaString, LuaString, Option<f64>, Option<bool>),
) -> mlua::Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let from = offset(from, text.len());
    let found = if plain.unwrap_or(false) || !pattern.iter().any(|byte| SPECIAL.contains(byte)) {
        let rest = text.get(from..).unwrap_or_default();
        let start = memchr::memmem::find(rest, &pattern).map(|start| start + from);
        start.map(|start| (start..start + pattern.len(), Vec::new()))
    } else {
        Search::new(&text, &pattern, &|| ended(lua)).first(from).map_err(|why| raise(lua, why))?
    };
    let Some((range, captures)) = found else { return Ok(MultiValue::from_iter([Value::Nil])) };
    let place = [Value::Number(range.start as f64 + 1.0), Value::Number(range.end as f64)];
    let captures = captures.iter().map(|capture| value(lua, &text, *capture));
    Ok(place.into_iter().chain(captures.collect::<mlua::Result<Vec<_>>>()?).collect())
}

fn matched(
    lua: &Lua,
    (text, pattern, from): (LuaString, LuaString, Option<f64>),
) -> mlua::Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let from = offset(from, text.len());
    match Search::new(&text, &pattern, &|| ended(lua)).first(from).map_err(|why| raise(lua, why))? {
        Some((range, captures)) => values(lua, &text, &whole_or(captures, &range)),
        None => Ok(MultiValue::from_iter([Value::Nil])),
    }
}

/// One step of `gmatch`. Returns the offset from which the next step searches, and the captures.
fn next_match(lua: &Lua, (text, pattern, from): (LuaString, LuaString, usize)) -> mlua::Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let found = match from > text.len() {
        true => None,
        false => Search::new(&text, &pattern, &|| ended(lua)).first(from).map_err(|why| raise(lua, why))?,
    };
    let (next, mut results) = match found {
        // After an empty match the next one begins a character later.
        Some((range, captures)) => {
            (range.end + usize::from(range.is_empty()), values(lua, &text, &whole_or(captures, &range))?)
        }
        None => (text.len() + 1, MultiValue::new()),
    };
    results.push_front(Value::Number(next as f64));
    Ok(results)
}

fn gsub(
    lua: &Lua,
    (text, pattern, by, most): (LuaString, LuaString, Value, Option<f64>),
) -> mlua::Result<(LuaString, f64)> {
    if !matches!(
        by,
        Value::String(_) | Value::Number(_) | Value::Integer(_) | Value::Table(_) | Value::Function(_)
    ) {
        return Err(raise(lua, "bad argument #3 to 'gsub' (string/function/table expected)"));
    }
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let most = most.unwrap_or(f64::INFINITY);
    let (mut out, mut from, mut count) = (Vec::new(), 0, 0.0);
    while count < most && from <= text.len() {
        let found =
            Search::new(&text, &pattern, &|| ended(lua)).first(from).map_err(|why| raise(lua, why))?;
        let Some((range, captures)) = found else { break };
        step(lua, out.len()).map_err(|why| raise(lua, why))?;
        count += 1.0;
        out.extend_from_slice(text.get(from..range.start).unwrap_or_default());
        let part = text.get(range.clone()).unwrap_or_default();
        replacement(lua, &by, &text, part, &whole_or(captures, &range), &mut out)?;
        from = range.end;
        if range.is_empty() {
            out.extend(text.get(from));
            from += 1;
        }
        if pattern.first() == Some(&b'^') {
            break;
        }
    }
    out.extend_from_slice(text.get(from..).unwrap_or_default());
    Ok((lua.create_string(&out)?, count))
}

/// Appends what replaces `part` of the text.
fn replacement(
    lua: &Lua,
    by: &Value,
    text: &[u8],
    part: &[u8],
    captures: &[Capture],
    out: &mut Vec<u8>,
) -> mlua::Result<()> {
    let first = captures.first().copied().unwrap_or(Capture::Part(0, 0));
    let new = match by {
        Value::Table(table) => table.get(value(lua, text, first)?)?,
        Value::Function(function) => function.call(values(lua, text, captures)?)?,
        template => return expand(lua, template, text, part, captures, out),
    };
    match &new {
        Value::Nil | Value::Boolean(false) => out.extend_from_slice(part),
        Value::String(_) | Value::Number(_) | Value::Integer(_) => append(lua, &new, out)?,
        other => {
            return Err(raise(lua, format!("invalid replacement value (a {})", other.type_name())));
        }
    }
    Ok(())
}

/// Appends a template, with captures in place of `%1` to `%9` and the whole match in place of `%0`.
fn expand(
    lua: &Lua,
    template: &Value,
    text: &[u8],
    part: &[u8],
    captures: &[Capture],
    out: &mut Vec<u8>,
) -> mlua::Result<()> {
    let mut bytes = Vec::new();
    append(lua, template, &mut bytes)?;
    let mut rest = bytes.iter();
    while let Some(&byte) = rest.next() {
        step(lua, out.len()).map_err(|why| raise(lua, why))?;
        match (byte == b'%').then(|| rest.next().copied().unwrap_or(0)) {
            None => out.push(byte),
            Some(b'0') => out.extend_from_slice(part),
            Some(digit @ b'1'..=b'9') => {
                let capture = captures.get(usize::from(digit - b'1'));
                let capture = capture.ok_or_else(|| raise(lua, "invalid capture index"))?;
                append(lua, &value(lua, text, *capture)?, out)?;
            }
            Some(other) => out.push(other),
        }
    }
    Ok(())
}

/// Appends a string, or a number as Lua writes it.
fn append(lua: &Lua, value: &Value, out: &mut Vec<u8>) -> mlua::Result<()> {
    if let Some(text) = lua.coerce_string(value.clone())? {
        out.extend_from_slice(&text.as_bytes());
    }
    Ok(())
}

/// Returns the captures, or the whole match if the pattern has none.
fn whole_or(captures: Vec<Capture>, range: &std::ops::Range<usize>) -> Vec<Capture> {
    if captures.is_empty() { vec![Capture::Part(range.start, range.end)] } else { captures }
}

fn values(lua: &Lua, text: &[u8], captures: &[Capture]) -> mlua::Result<MultiValue> {
    captures.iter().map(|capture| value(lua, text, *capture)).collect()
}

fn value(lua: &Lua, text: &[u8], capture: Capture) -> mlua::Result<Value> {
    match capture {
        Capture::Part(start, end) => {
            lua.create_string(text.get(start..end).unwrap_or_default()).map(Value::String)
        }
        Capture::Position(place) => Ok(Value::Number(place as f64 + 1.0)),
        Capture::Open(_) => Err(raise(lua, "unfinished capture")),
    }
}
