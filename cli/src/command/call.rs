//! `call`: any command of the node, on one node or on all.

use caskade_api::MemberStatus;
use redis::{Cmd, Value};
use serde_json::json;

use crate::args::CallArgs;
use crate::client::{Addr, Client};
use crate::delay;
use crate::exit::Exit;
use crate::members::{self, Answer};
use crate::output::{Output, View, json_of};

/// Sends the command, and prints the reply of each node that was asked.
pub(crate) async fn run(addr: &Addr, args: &CallArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let mut command = Cmd::new();
    for word in &args.words {
        command.arg(word.as_encoded_bytes());
    }
    let view = out.view(args.raw);
    if !args.all {
        let asking = async { Client::connect(addr).await?.ask(&command).await };
        let reply: Value = delay::explained(addr, asking).await?;
        if out.json {
            out.line(&json_of(&reply).to_string())?
        } else {
            out.raw(&text_of(&reply, view))?
        }
        return Ok(Exit::Done);
    }
    let answers: Vec<Answer<Value>> = members::send(addr, command).await?;
    let all_answered = answers.iter().all(|answer| answer.answer.is_ok());
    for Answer { member, answer } in answers {
        if out.json {
            let (reply, error) = (answer.as_ref().ok().map(json_of), answer.as_ref().err());
            out.line(&json!({ "node": member.id, "reply": reply, "error": error }).to_string())?;
            continue;
        }
        out.line(&header(&member))?;
        match answer {
            Ok(reply) => out.raw(&text_of(&reply, view))?,
            Err(why) => out.line(&format!("error: {why}"))?,
        }
    }
    Ok(if all_answered { Exit::Done } else { Exit::No })
}

/// Returns the line above the reply of a member.
fn header(member: &MemberStatus) -> String {
    match member.label() {
        name if name == member.client_addr => format!("# {name}"),
        name => format!("# {} ({name})", member.client_addr),
    }
}

/// Returns a reply as lines: one for each element, indented within other elements. A reply that is one text,
/// as that of INFO, keeps its lines.
fn text_of(reply: &Value, view: View) -> Vec<u8> {
    let mut text = Vec::new();
    match elements_of(reply) {
        Some(elements) => add_lines(&elements, 0, view, &mut text),
        None => add_line(&view.text(&trimmed(&bytes_of(reply), view)), 0, view, &mut text),
    }
    text
}

fn add_lines(elements: &[&Value], depth: usize, view: View, text: &mut Vec<u8>) {
    if elements.is_empty() {
        add_line(b"(empty)", depth, view, text);
    }
    for element in elements {
        match elements_of(element) {
            Some(inner) => {
                add_line(b"-", depth, view, text);
                add_lines(&inner, depth + 1, view, text);
            }
            None => add_line(&view.item(&bytes_of(element)), depth, view, text),
        }
    }
}

fn add_line(line: &[u8], depth: usize, view: View, text: &mut Vec<u8>) {
    text.extend("  ".repeat(depth).bytes().chain(trimmed(line, view)).chain(*b"\n"));
}

/// Returns the bytes as text without blanks at its end, unless exact bytes are wanted.
fn trimmed(bytes: &[u8], view: View) -> Vec<u8> {
    match view {
        View::Exact => bytes.to_vec(),
        View::Pipe => String::from_utf8_lossy(bytes).trim_end().into(),
        View::Terminal => bytes.trim_ascii_end().to_vec(),
    }
}

/// Returns the elements of a reply; `None`: it is a single value.
fn elements_of(reply: &Value) -> Option<Vec<&Value>> {
    match reply {
        Value::Array(items) | Value::Set(items) => Some(items.iter().collect()),
        Value::Map(pairs) => Some(pairs.iter().flat_map(|(name, value)| [name, value]).collect()),
        _ => None,
    }
}

fn bytes_of(single: &Value) -> Vec<u8> {
    match single {
        Value::Nil => "(nil)".into(),
        Value::BulkString(bytes) => bytes.clone(),
        other => json_of(other).as_str().map_or_else(|| json_of(other).to_string(), str::to_owned).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_has_the_name_of_the_member() {
        for (name, line) in [("oak", "# db1:7900 (oak)"), ("db1:7900", "# db1:7900")] {
            let (id, client_addr) = ("12D3aaQ7vTnm".into(), "db1:7900".into());
            assert_eq!(
                header(&MemberStatus { id, name: name.into(), client_addr, ..Default::default() }),
                line
            );
        }
    }

    #[test]
    fn nested_replies_are_indented() {
        let text_of = |reply: &Value| String::from_utf8(text_of(reply, View::Pipe)).unwrap();
        let text = |text: &str| Value::BulkString(text.into());
        let reply = Value::Array(vec![text("a"), Value::Int(5), Value::Array(vec![Value::Nil, text("b")])]);
        assert_eq!(text_of(&reply), "a\n5\n-\n  (nil)\n  b\n");
        assert_eq!(json_of(&reply), json!(["a", 5, [null, "b"]]));
        assert_eq!(text_of(&Value::Okay), "OK\n");
        assert_eq!(text_of(&Value::Array(Vec::new())), "(empty)\n");
        assert_eq!(text_of(&text("a:1\r\nb:2\r\n")), "a:1\r\nb:2\n");
        assert_eq!(text_of(&Value::Array(vec![text("a\n"), text("a")])), "\"a\\n\"\na\n");
    }
}
