//! Data that `casktop` requests only while a screen shows them: alerts, clients, slow commands, one key.

use std::collections::BTreeMap;

use caskade_api::doctor::{self, Examined, Finding};
use caskade_api::{KeyHistory, LoadHistory, PartitionLoads, StoreFile};
use serde::{Deserialize, Serialize};

/// Maximum number of members that are asked for details: the first ones that are up.
pub(crate) const MEMBERS_MAX: usize = 64;

/// Maximum number of bytes of a value that is shown.
// docs/limits.md#administration-and-monitoring: `casktop`: size of a shown value | truncated
pub const VALUE_BYTES_MAX: usize = 64 * 1024;

/// Beginning of the entry of [`Snapshot::missing`](crate::model::Snapshot::missing) that says why the history
/// of a key was not read.
pub(crate) const HISTORY_MISSING: &str = "CASK.HISTORY: ";

/// The details that a screen needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Wanted {
    /// None.
    #[default]
    Nothing,
    /// The findings of all checks, with the settings of each node.
    Alerts,
    /// The connected clients.
    Clients,
    /// The slow commands.
    SlowLog,
    /// The load that the nodes keep.
    Load {
        /// Whether by the minute, over a day; else by the second, over ten minutes.
        by_minute: bool,
    },
    /// Load and size of the partitions.
    Partitions,
    /// The data files of the node with this id; empty: of the first node.
    Files(String),
    /// The copies and the value of this key.
    Key(String),
}

/// The answers about details. `None`: not asked.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    /// Causes of trouble, the most urgent first.
    pub alerts: Vec<Alert>,
    /// Clients of all nodes.
    pub clients: Option<Vec<ClientRow>>,
    /// Slow commands of all nodes, the newest first.
    pub slow: Option<Vec<SlowRow>>,
    /// The load that each node keeps, by id.
    pub load: Option<BTreeMap<String, LoadHistory>>,
    /// Load and size of each partition, by number; one without a live primary has none.
    pub partitions: Option<Vec<PartitionStats>>,
    /// The data files of one node, the oldest first, or the reason why it did not answer.
    pub files: Option<Result<Vec<StoreFile>, String>>,
    /// The key, or the reason why it was not read.
    pub key: Option<Result<KeyView, String>>,
}

/// Load and size of a partition, as its primary counts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionStats {
    /// Live keys.
    pub keys: u64,
    /// Bytes of their records.
    pub bytes: u64,
    /// Operations per second, estimated from a sample.
    pub ops_per_s: f64,
    /// Age in milliseconds of the oldest write that not all copies have.
    pub write_age_ms: u64,
}

/// One cause of trouble.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// `error`: requests fail, or data are at risk now; `warning`: nothing fails yet.
    pub severity: String,
    /// Name of the check that found it.
    pub check: String,
    /// The cause.
    pub cause: String,
    /// Action for the operator.
    pub remedy: String,
}

/// Runs all checks.
pub fn alerts(examined: &Examined) -> Vec<Alert> {
    let alert = |finding: Finding| Alert {
        severity: finding.severity.word().to_owned(),
        check: finding.check.to_owned(),
        cause: finding.cause,
        remedy: finding.remedy,
    };
    doctor::examine(examined).into_iter().map(alert).collect()
}

/// Returns the figures of all partitions, from the answers of their primaries.
pub fn by_partition(answers: impl IntoIterator<Item = PartitionLoads>) -> Vec<PartitionStats> {
    let mut all = Vec::new();
    for loads in answers {
        let figures = loads.keys.iter().zip(&loads.bytes).zip(&loads.ops_per_s).zip(&loads.write_age_ms);
        for (partition, (((keys, bytes), ops_per_s), write_age_ms)) in loads.partitions.iter().zip(figures) {
            let place = usize::from(*partition);
            if all.len() <= place {
                all.resize(place + 1, PartitionStats::default());
            }
            let (keys, bytes, ops_per_s, write_age_ms) = (*keys, *bytes, *ops_per_s, *write_age_ms);
            all[place] = PartitionStats { keys, bytes, ops_per_s, write_age_ms };
        }
    }
    all
}

/// One connection of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRow {
    /// PeerId of its node.
    pub node: String,
    /// Number of the connection on its node.
    pub id: u64,
    /// Address of the client.
    pub addr: String,
    /// Name that the client gave itself, or the name of its library.
    pub name: String,
    /// User.
    pub user: String,
    /// Last command.
    pub command: String,
    /// Seconds since it connected.
    pub age_s: u64,
    /// Seconds since its last command.
    pub idle_s: u64,
    /// Bytes of its requests and replies in the node's memory.
    pub memory_bytes: u64,
}

impl ClientRow {
    /// Parses a line of CLIENT LIST: `id=7 addr=127.0.0.1:51512 ... cmd=get`.
    pub fn parse(node: &str, line: &str) -> Self {
        let value = |name: &str| {
            let mut pairs = line.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.find(|(of, _)| *of == name).map(|(_, value)| value).unwrap_or_default()
        };
        let number = |name: &str| value(name).parse().unwrap_or_default();
        let name = if value("name").is_empty() { value("lib-name") } else { value("name") };
        Self {
            node: node.to_owned(),
            id: number("id"),
            addr: value("addr").to_owned(),
            name: name.to_owned(),
            user: value("user").to_owned(),
            command: value("cmd").to_owned(),
            age_s: number("age"),
            idle_s: number("idle"),
            memory_bytes: number("tot-mem"),
        }
    }
}

/// One slow command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowRow {
    /// PeerId of its node.
    pub node: String,
    /// Number of the entry on its node.
    pub id: u64,
    /// Time at which it ended, seconds since 1970.
    pub time_s: u64,
    /// Its duration in microseconds.
    pub took_us: u64,
    /// The command, without its arguments.
    pub command: String,
    /// Address of the client.
    pub addr: String,
    /// Name of the client.
    pub name: String,
}

/// A key: its place and its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyView {
    /// The key.
    pub key: String,
    /// Its slot.
    pub slot: u16,
    /// Its partition.
    pub partition: u16,
    /// Term of the partition.
    pub term: u32,
    /// The copies, the primary first.
    pub copies: Vec<KeyCopy>,
    /// Milliseconds to live; -1: it does not expire; -2: there is no such key.
    pub ttl_ms: i64,
    /// Length of the value in bytes.
    pub length: u64,
    /// The first [`VALUE_BYTES_MAX`] bytes of the value.
    pub value: Vec<u8>,
    /// Its versions on the primary; `None` if that keeps no history.
    #[serde(default)]
    pub history: Option<KeyHistory>,
}

/// One copy of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCopy {
    /// PeerId of the node.
    pub node: String,
    /// Its address for clients.
    pub addr: String,
    /// `primary`, `in-sync`, `syncing`, `away`, `stand-in` or `in-sync stand-in`.
    pub role: String,
}

/// Form in which a value is shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// Text; control characters are shown as `·`.
    #[default]
    Text,
    /// Bytes in hexadecimal, and as ASCII.
    Hex,
    /// JSON with one value a line.
    Json,
}

impl Form {
    /// Returns the next form.
    pub const fn next(self) -> Self {
        match self {
            Self::Text => Self::Hex,
            Self::Hex => Self::Json,
            Self::Json => Self::Text,
        }
    }

    /// Returns the name of the form.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Hex => "hex",
            Self::Json => "JSON",
        }
    }

    /// Returns the lines of a value, at most `width` columns wide.
    pub fn lines(self, value: &[u8], width: usize) -> Vec<String> {
        match self {
            Self::Text => text(&String::from_utf8_lossy(value), width),
            Self::Hex => value.chunks(16).enumerate().map(|(row, bytes)| hex_row(row * 16, bytes)).collect(),
            Self::Json => match serde_json::from_slice::<serde_json::Value>(value) {
                Ok(json) => text(&format!("{json:#}"), width),
                Err(error) => vec![format!("not JSON: {error}")],
            },
        }
    }
}

/// Breaks a text into lines; control characters are shown as `·`.
fn text(text: &str, width: usize) -> Vec<String> {
    let shown = |letter: char| if caskade_api::escape::is_unprintable(letter) { '·' } else { letter };
    let mut lines = Vec::new();
    for line in text.lines() {
        let letters: Vec<char> = line.chars().map(shown).collect();
        let parts = letters.chunks(width.max(1)).map(|part| part.iter().collect());
        lines.extend(parts.chain(letters.is_empty().then(String::new)));
    }
    lines
}

fn hex_row(at: usize, bytes: &[u8]) -> String {
    let digits: Vec<String> = bytes.chunks(1).map(hex::encode).collect();
    let letter = |byte: &u8| if byte.is_ascii_graphic() || *byte == b' ' { char::from(*byte) } else { '·' };
    format!("{at:05x}  {:<47}  {}", digits.join(" "), bytes.iter().map(letter).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_of_client_list_is_read_by_names() {
        let line = "id=7 addr=10.0.0.9:51512 laddr=10.0.0.1:7900 name= age=61 idle=3 tot-mem=2048 cmd=get \
                    user=app lib-name=redis-rs";
        let row = ClientRow::parse("n", line);
        let shown = (row.id, row.addr.as_str(), row.name.as_str(), row.command.as_str(), row.idle_s);
        assert_eq!(shown, (7, "10.0.0.9:51512", "redis-rs", "get", 3));
        assert_eq!((row.memory_bytes, row.age_s, row.user.as_str()), (2048, 61, "app"));
    }

    #[test]
    fn value_has_three_forms() {
        let value = b"{\"a\":[1]}";
        assert_eq!(Form::Text.lines(value, 5), ["{\"a\":", "[1]}"]);
        assert_eq!(Form::Json.lines(value, 80), ["{", "  \"a\": [", &format!("{:>5}", 1), "  ]", "}"]);
        let hex = format!("00000  {:<47}  {}", "7b 22 61 22 3a 5b 31 5d 7d", "{\"a\":[1]}");
        assert_eq!(Form::Hex.lines(value, 80), [hex]);
        assert!(Form::Json.lines(b"\xff", 80)[0].starts_with("not JSON"));
        assert_eq!(Form::Text.lines(b"a\x1b[2J\n\nb", 80), ["a·[2J", "", "b"]);
    }
}
