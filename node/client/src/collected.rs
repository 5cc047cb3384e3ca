//! The file of `caskctl debug collect`: answers of all nodes at one moment. A program can ask the file
//! instead of the cluster.
//!
//! It gives a connection within the process, over which the file answers the collected
//! questions as the node did, and rejects all others. So every command that only reads works on a file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use anyhow::Context as _;
use caskade_api::saved;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};

use crate::address::Address;
use crate::surroundings::{Stream, Surroundings};

/// Beginning of the file, by which it is recognised.
const MARK: &[u8] = b"{\"caskctl\":";
/// Bytes at the beginning of a file within which [`MARK`] is sought.
const BEGIN_BYTES: u64 = 256;
/// Bytes of questions or answers in flight on one connection.
const BUFFER_BYTES: usize = 64 << 10;
/// Longest word of a question, in bytes.
const WORD_BYTES_MAX: usize = 64 << 10;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collected {
    /// Version of the program that has collected it; the first field, because the file is recognised by it.
    pub caskctl: String,
    /// Time of the collection, milliseconds since 1970.
    pub time_ms: u64,
    /// The nodes that were up.
    pub nodes: Vec<CollectedNode>,
}

/// The answers of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectedNode {
    /// PeerId.
    pub id: String,
    /// Address for clients.
    pub address: String,
    /// The answers by their questions, `CASK.EVENTS 10000` for instance. An object with `error` is the error
    /// of the node.
    #[serde(default)]
    pub answers: BTreeMap<String, Value>,
    /// The reason why the node did not answer.
    pub error: Option<String>,
}

impl Collected {
    /// Reads a file. Returns `None` if it is no file of `debug collect`.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub fn open(path: &Path) -> anyhow::Result<Option<Self>> {
        let read = || -> io::Result<Option<Vec<u8>>> {
            let mut file = saved::reader(File::open(path)?);
            let mut text = Vec::new();
            file.by_ref().take(BEGIN_BYTES).read_to_end(&mut text)?;
            // An editor or `jq` may have added blanks.
            if !text.iter().filter(|byte| !byte.is_ascii_whitespace()).take(MARK.len()).eq(MARK) {
                return Ok(None);
            }
            file.read_to_end(&mut text)?;
            Ok(Some(text))
        };
        let Some(text) = read().with_context(|| format!("cannot read {}", path.display()))? else {
            return Ok(None);
        };
        let collected = serde_json::from_slice(&text)
            .with_context(|| format!("{} is damaged: collect it again", path.display()))?;
        Ok(Some(collected))
    }
}

impl Surroundings for Collected {
    fn open(&self, host: &str, port: u16) -> io::Result<Box<dyn Stream>> {
        let address = Address { host: host.to_owned(), port }.to_string();
        let node = self.nodes.iter().find(|node| node.address == address && node.error.is_none());
        let node = node.ok_or_else(|| io::Error::other("the file has no answers of this node"))?.clone();
        let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
        tokio::spawn(serve(theirs, node.answers));
        Ok(Box::new(ours))
    }
}

/// Answers the questions of one connection until it is closed.
async fn serve(stream: DuplexStream, answers: BTreeMap<String, Value>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut words = Vec::new();
        for _ in 0..read_length(&mut stream, '*').await? {
            let mut word = vec![0; read_length(&mut stream, '$').await? + b"\r\n".len()];
            stream.read_exact(&mut word).await?;
            words.push(String::from_utf8_lossy(&word).trim_end().to_owned());
        }
        stream.write_all(&reply(&words, &answers)).await?;
    }
}

async fn read_length(stream: &mut BufReader<DuplexStream>, kind: char) -> io::Result<usize> {
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    let length = line.strip_prefix(kind).and_then(|digits| digits.trim_end().parse().ok());
    length.filter(|length| *length <= WORD_BYTES_MAX).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn reply(words: &[String], answers: &BTreeMap<String, Value>) -> Vec<u8> {
    // The client library names itself after it has connected.
    if words.first().is_some_and(|name| name.eq_ignore_ascii_case("CLIENT")) && !is_like(words, "CLIENT LIST")
    {
        return b"+OK\r\n".to_vec();
    }
    let Some((question, answer)) = answers.iter().find(|(question, _)| is_like(words, question)) else {
        return b"-ERR the file has no answer to this command: it needs the running cluster\r\n".to_vec();
    };
    if let Some(error) = answer.get("error").and_then(Value::as_str) {
        return format!("-{}\r\n", error.replace(['\r', '\n'], " ")).into_bytes();
    }
    let mut reply = Vec::new();
    match answer {
        // Nodes answer these with JSON in a text.
        json if question.starts_with("CASK.") && !json.is_string() => {
            encode(&Value::String(json.to_string()), &mut reply);
        }
        other => encode(other, &mut reply),
    }
    reply
}

/// Returns whether the words are a collected question. Numbers do not count: they limit the answer.
fn is_like(words: &[String], question: &str) -> bool {
    let is_word = |word: &&str| word.parse::<u64>().is_err();
    let asked = words.iter().map(String::as_str).filter(is_word);
    let collected = question.split(' ').filter(is_word);
    asked.map(str::to_ascii_lowercase).eq(collected.map(str::to_ascii_lowercase))
}

/// Appends a reply in RESP2.
fn encode(value: &Value, reply: &mut Vec<u8>) {
    let mut text = |bytes: &[u8]| {
        reply.extend_from_slice(format!("${}\r\n", bytes.len()).as_bytes());
        reply.extend_from_slice(bytes);
        reply.extend_from_slice(b"\r\n");
    };
    match value {
        Value::Null => reply.extend_from_slice(b"$-1\r\n"),
        Value::String(string) => text(string.as_bytes()),
        Value::Number(number) if number.is_i64() => {
            reply.extend_from_slice(format!(":{number}\r\n").as_bytes());
        }
        Value::Array(items) => {
            reply.extend_from_slice(format!("*{}\r\n", items.len()).as_bytes());
            items.iter().for_each(|item| encode(item, reply));
        }
        other => text(other.to_string().as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redis::aio::MultiplexedConnection;
    use redis::{RedisConnectionInfo, RedisResult};
    use serde_json::json;

    fn answers() -> BTreeMap<String, Value> {
        let answers = [
            ("CASK.TASKS", json!([{ "id": "t" }])),
            ("CASK.EVENTS 10000", json!([])),
            ("SLOWLOG GET 128", json!([[1, 2, ["GET", "k"]]])),
            ("INFO everything", json!("a:1\r\n")),
            ("CONFIG GET *", json!({ "error": "NOPERM no" })),
        ];
        answers.map(|(question, answer)| (question.to_owned(), answer)).into()
    }

    #[tokio::test]
    async fn a_file_answers_what_was_collected_like_the_node() {
        let node =
            CollectedNode { address: "db1:7900".to_owned(), answers: answers(), ..CollectedNode::default() };
        let silent =
            CollectedNode { address: "db2:7900".to_owned(), error: Some("down".to_owned()), ..node.clone() };
        let collected = Collected { nodes: vec![node, silent], ..Collected::default() };
        assert!(collected.open("db2", 7900).is_err());
        let stream = collected.open("db1", 7900).unwrap();
        let info = RedisConnectionInfo::default();
        let (mut connection, driver) =
            MultiplexedConnection::new_with_config(&info, stream, redis::AsyncConnectionConfig::new())
                .await
                .unwrap();
        tokio::spawn(driver);
        let mut ask = async |words: &[&str]| -> RedisResult<redis::Value> {
            redis::Cmd::new().arg(words).query_async(&mut connection).await
        };
        let text = |text: &str| redis::Value::BulkString(text.into());
        assert_eq!(ask(&["CASK.TASKS"]).await.unwrap(), text(r#"[{"id":"t"}]"#));
        assert_eq!(ask(&["CASK.EVENTS", "100"]).await.unwrap(), text("[]"));
        assert_eq!(ask(&["info", "everything"]).await.unwrap(), text("a:1\r\n"));
        let slow = ask(&["SLOWLOG", "GET", "5"]).await.unwrap();
        let (id, took, command): (u64, u64, Vec<String>) =
            redis::from_redis_value::<Vec<_>>(slow).unwrap().remove(0);
        assert_eq!((id, took, command.join(" ")), (1, 2, "GET k".to_owned()));
        assert_eq!(ask(&["CONFIG", "GET", "*"]).await.unwrap_err().code(), Some("NOPERM"));
        let refused = ask(&["SET", "a", "b"]).await.unwrap_err().to_string();
        assert!(refused.contains("needs the running cluster"), "{refused}");
    }

    #[test]
    fn a_file_is_recognised_by_its_beginning() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("facts.json");
        let collected = Collected { caskctl: "1".to_owned(), ..Collected::default() };
        std::fs::write(&path, serde_json::to_vec(&collected).unwrap()).unwrap();
        assert_eq!(Collected::open(&path).unwrap(), Some(collected));
        for other in ["", "{\"at_ms\":0,\"is_whole\":true}\n"] {
            std::fs::write(&path, other).unwrap();
            assert_eq!(Collected::open(&path).unwrap(), None);
        }
        std::fs::write(&path, "{\"caskctl\":").unwrap();
        assert!(Collected::open(&path).unwrap_err().to_string().contains("damaged"));
        assert!(Collected::open(&folder.path().join("absent")).is_err());
    }
}
