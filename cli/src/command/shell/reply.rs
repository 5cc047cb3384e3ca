//! Replies of a node in the two forms of redis-cli, and as JSON.

use std::io;

use caskade_api::escape;
use redis::Value;
use serde_json::json;

use super::words::{Words, quoted};
use crate::output::{Output, View, json_of};

/// The form in which replies are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// With types, quotes and numbered elements.
    Typed,
    /// A line for each element.
    Raw(View),
    /// A line of JSON for each reply.
    Json,
}

impl Form {
    /// Prints the reply to a command.
    pub(super) fn print(self, words: &Words, reply: &Value, out: &mut Output) -> io::Result<()> {
        match (self, reply) {
            (Self::Json, _) => out.line(&json(reply).to_string())?,
            (Self::Typed, Value::BulkString(text)) if is_report(words) => {
                out.raw(escape::lines(text.trim_ascii_end()).as_bytes())?;
                out.raw(b"\n")?;
            }
            (Self::Typed, _) => out.line(&typed(reply, 0))?,
            (Self::Raw(view), _) => out.raw(&[raw(reply, view, true).as_slice(), b"\n"].concat())?,
        }
        out.flush()
    }
}

/// Returns the text of a reply that is an error.
pub(super) fn error_of(reply: &Value) -> Option<String> {
    let Value::ServerError(error) = reply else { return None };
    Some([error.code()].into_iter().chain(error.details()).collect::<Vec<_>>().join(" "))
}

/// Returns whether the command replies with a text for people, which quotes would make unreadable.
fn is_report(words: &Words) -> bool {
    match (words.name(0).as_str(), words.name(1).as_str()) {
        ("info" | "lolwut", _) | ("client", "list" | "info") | ("cluster", "nodes" | "info") => true,
        ("memory", "doctor" | "malloc-stats") | ("latency", "doctor" | "graph") => true,
        (name, _) => name.starts_with("cask."),
    }
}

/// Returns the elements of an array, set or message, with the mark of their numbers and the type's name.
fn elements(reply: &Value) -> Option<(Vec<Value>, char, &'static str)> {
    match reply {
        Value::Array(items) => Some((items.clone(), ')', "array")),
        Value::Set(items) => Some((items.clone(), '~', "set")),
        Value::Push { kind, data } => {
            let kind = Value::BulkString(kind.to_string().into_bytes());
            Some(([kind].into_iter().chain(data.iter().cloned()).collect(), ')', "push"))
        }
        _ => None,
    }
}

/// Returns a reply with its types. Lines after the first begin with `indent` blanks.
fn typed(reply: &Value, indent: usize) -> String {
    if let Some((items, mark, kind)) = elements(reply) {
        return numbered(&items, (mark, kind), indent, typed);
    }
    match reply {
        Value::Map(pairs) => numbered(pairs, ('#', "hash"), indent, |(name, value), indent| {
            let (name, value) = (typed(name, indent), typed(value, indent));
            let gap = if value.contains('\n') { format!("\n{:indent$}", "") } else { " ".to_owned() };
            format!("{name} =>{gap}{value}")
        }),
        Value::Nil => "(nil)".to_owned(),
        Value::Int(number) => format!("(integer) {number}"),
        Value::Double(number) => format!("(double) {number}"),
        Value::BulkString(bytes) => quoted(bytes),
        Value::ServerError(_) => format!("(error) {}", plain(reply)),
        _ => plain(reply).trim_end().to_owned(),
    }
}

fn numbered<T>(
    items: &[T],
    (mark, kind): (char, &str),
    indent: usize,
    text: impl Fn(&T, usize) -> String,
) -> String {
    if items.is_empty() {
        return format!("(empty {kind})");
    }
    let width = items.len().to_string().len();
    let line =
        |(item, number): (&T, usize)| format!("{number:width$}{mark} {}", text(item, indent + width + 2));
    items.iter().zip(1..).map(line).collect::<Vec<_>>().join(&format!("\n{:indent$}", ""))
}

/// Returns a reply without types. Only a text that is the whole reply keeps its line breaks.
fn raw(reply: &Value, view: View, is_whole: bool) -> Vec<u8> {
    let inner = |item: &Value| raw(item, view, false);
    if let Some((items, ..)) = elements(reply) {
        return items.iter().map(inner).collect::<Vec<_>>().join(&b'\n');
    }
    let shown = |bytes: &[u8]| if is_whole { view.text(bytes) } else { view.item(bytes) }.into_owned();
    match reply {
        Value::Map(pairs) => {
            let pair = |(name, value): &(Value, Value)| [inner(name), inner(value)].join(&b' ');
            pairs.iter().map(pair).collect::<Vec<_>>().join(&b'\n')
        }
        Value::BulkString(bytes) => shown(bytes),
        // As in redis-cli, an empty line follows an error.
        Value::ServerError(_) => [shown(plain(reply).as_bytes()), b"\n".to_vec()].concat(),
        _ => shown(plain(reply).as_bytes()),
    }
}

/// Returns the text of a reply that has neither elements nor arbitrary bytes.
fn plain(reply: &Value) -> String {
    match reply {
        Value::Nil => String::new(),
        Value::Okay => "OK".to_owned(),
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => text.clone(),
        Value::Int(number) => number.to_string(),
        Value::Double(number) => number.to_string(),
        Value::Boolean(is) => format!("({is})"),
        Value::BigNumber(digits) => String::from_utf8_lossy(digits).into_owned(),
        other => error_of(other).unwrap_or_else(|| format!("{other:?}")),
    }
}

fn json(reply: &Value) -> serde_json::Value {
    match (error_of(reply), elements(reply)) {
        (Some(error), _) => json!({ "error": error }),
        (None, Some((items, ..))) => items.iter().map(json).collect(),
        (None, None) => json_of(reply),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(bytes: &str) -> Value {
        redis::parse_redis_value(bytes.replace(' ', "\r\n").as_bytes()).unwrap()
    }

    #[test]
    fn messages_of_both_protocols_look_alike() {
        for kind in ['*', '>'] {
            let message = reply(&format!("{kind}3 $7 message $1 c $2 hi "));
            assert_eq!(typed(&message, 0), "1) \"message\"\n2) \"c\"\n3) \"hi\"");
            assert_eq!(json(&message), json!(["message", "c", "hi"]));
        }
    }

    #[test]
    fn only_exact_bytes_control_a_terminal_or_forge_an_element() {
        let list = reply("*2 $3 a\nb $1 \x1b ");
        assert_eq!(raw(&list, View::Pipe, true), b"\"a\\nb\"\n\"\\x1b\"");
        assert_eq!(raw(&list, View::Exact, true), b"a\nb\n\x1b");
        assert_eq!(json(&reply("*1 -NO ")), json!([{ "error": "NO" }]));
    }
}
