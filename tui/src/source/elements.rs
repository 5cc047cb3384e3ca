//! The first elements of a collection, as lines of text.

use caskade_api::escape;
use redis::aio::MultiplexedConnection;
use redis::{Cmd, RedisResult, Value, cmd, pipe};

use crate::details::VALUE_BYTES_MAX;

/// Elements that are asked for.
const SHOWN: usize = 100;
/// Bytes of one text that are shown.
const TEXT_BYTES: usize = 200;

/// Returns the commands for the length and for the first elements of a type, and the texts of one element.
fn commands(kind: &str, key: &str) -> Option<(&'static str, Cmd, usize)> {
    let scan = |name| cmd(name).arg(key).arg(0).arg("COUNT").arg(SHOWN).to_owned();
    let range = |name| cmd(name).arg(key).arg(0).arg(SHOWN - 1).to_owned();
    Some(match kind {
        "list" => ("LLEN", range("LRANGE"), 1),
        "set" => ("SCARD", scan("SSCAN"), 1),
        "hash" => ("HLEN", scan("HSCAN"), 2),
        "zset" => ("ZCARD", range("ZRANGE").arg("WITHSCORES").to_owned(), 2),
        "stream" => ("XLEN", cmd("XRANGE").arg(key).arg("-").arg("+").arg("COUNT").arg(SHOWN).to_owned(), 1),
        _ => return None,
    })
}

/// Adds the texts in a reply to a line. Each is escaped, so that none can pass for several.
fn add_texts(value: &Value, line: &mut Vec<String>) {
    match value {
        Value::Array(values) => values.iter().for_each(|value| add_texts(value, line)),
        Value::BulkString(text) if text.len() > TEXT_BYTES => {
            line.push(escape::quoted(&text[..TEXT_BYTES]) + "...")
        }
        Value::BulkString(text) => line.push(escape::quoted(text)),
        _ => {}
    }
}

fn text(kind: &str, count: u64, reply: &Value, width: usize) -> String {
    let values = match (kind, reply.as_sequence().unwrap_or_default()) {
        ("set" | "hash", [_cursor, page]) => page.as_sequence().unwrap_or_default(),
        (_, values) => values,
    };
    let (mut text, mut shown) = (format!("{kind} of length {count}\n"), 0);
    for element in values.chunks(width) {
        let mut line = Vec::new();
        element.iter().for_each(|value| add_texts(value, &mut line));
        let line = line.join(" ");
        if (text.len() + line.len()) as u64 >= VALUE_BYTES_MAX as u64 {
            break;
        }
        text = text + &line + "\n";
        shown += 1;
    }
    if count > shown { format!("{text}and {} more", count - shown) } else { text }
}

/// Returns the type, the length and the first elements of a key; `None` if it is no collection.
pub(super) async fn read(key: &str, connection: &mut MultiplexedConnection) -> RedisResult<Option<String>> {
    let kind: String = cmd("TYPE").arg(key).query_async(connection).await?;
    let Some((length, first, width)) = commands(&kind, key) else { return Ok(None) };
    let (count, reply): (u64, Value) =
        pipe().cmd(length).arg(key).add_command(first).query_async(connection).await?;
    Ok(Some(text(&kind, count, &reply, width)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_element_is_one_line_and_the_rest_is_counted() {
        let texts =
            |texts: &[&str]| Value::Array(texts.iter().map(|it| Value::BulkString((*it).into())).collect());
        let page = Value::Array(vec![Value::BulkString("7".into()), texts(&["a", "1\n2", "b", "3"])]);
        let shown = text("hash", 5, &page, 2);
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!((lines.len(), lines[0], lines[3]), (4, "hash of length 5", "and 3 more"));
        assert_eq!(text("list", 2, &texts(&["x", "y"]), 1).lines().count(), 3);
    }
}
