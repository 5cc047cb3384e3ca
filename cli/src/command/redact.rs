//! Removes from collected answers what names people, machines and data: users, addresses and keys.
//!
//! Users, addresses and the names of nodes become numbers, the same ones in all answers, so that the answers
//! still fit together. Keys, and the arguments of commands, are left out. Ids of nodes, zones and paths stay.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use caskade_client::collected::Collected;
use serde_json::Value;

/// Stands for what is left out.
const LEFT_OUT: &str = "(redacted)";
/// Precedes the keys in an event about the return of a node.
const BEFORE_KEYS: &str = "of the present generation: ";
/// Precedes the command in an event about an administrator.
const BEFORE_COMMAND: &str = " sent ";
/// Words after which the name of a user or a client follows.
const BEFORE_USER: [&str; 2] = ["user", "name"];
/// Words after which the name of a host follows.
const BEFORE_HOST: [&str; 3] = ["dns", "dns4", "dns6"];
/// Settings that name hosts.
const HOST_SETTINGS: [&str; 3] = ["advertise", "advertise_clients", "bootstrap"];

/// Texts of events and log lines after which a node of an earlier version, or an event that it stored, may
/// have a password.
const BEFORE_PASSWORD: [&str; 5] =
    [" sent acl setuser ", "log-in failed", "acl setuser modifier", " masterauth ", " requirepass "];
/// Texts of log lines after which keys or other data of users follow.
const BEFORE_DATA: [&str; 2] = [BEFORE_KEYS, "a script logs"];

/// Removes the arguments of commands that may have had a password from events and log lines.
pub(crate) fn remove_passwords(collected: &mut Collected) {
    let answers = collected.nodes.iter_mut().flat_map(|node| &mut node.answers);
    for (_, answer) in
        answers.filter(|(name, _)| name.starts_with("CASK.LOGS") || name.starts_with("CASK.EVENTS"))
    {
        for item in answer.as_array_mut().into_iter().flatten() {
            let text = if item.is_object() { item.get_mut("message") } else { Some(item) };
            if let Some(Value::String(text)) = text {
                cut_after(text, &BEFORE_PASSWORD);
            }
        }
    }
}

/// Leaves out all that follows the first of the marks, which are in lower case.
fn cut_after(text: &mut String, marks: &[&str]) {
    let lower = text.to_ascii_lowercase();
    if let Some(at) = marks.iter().filter_map(|mark| Some(lower.find(mark)? + mark.trim_end().len())).min() {
        text.truncate(at);
        text.extend([" ", LEFT_OUT]);
    }
}

/// Removes the names from the answers.
pub(crate) fn redact(collected: &mut Collected) {
    let mut names = Names::of(collected);
    for node in &mut collected.nodes {
        node.address = names.replaced(&node.address);
        node.error = node.error.as_ref().map(|error| names.replaced(error));
        for (question, answer) in &mut node.answers {
            let change: fn(&mut Value) = match question.split(' ').next() {
                Some("SLOWLOG") => without_arguments,
                Some("CASK.LOGS") => without_data_of_line,
                Some("CASK.EVENTS") => without_names_of_event,
                Some("ACL") => without_patterns,
                _ => |_| (),
            };
            answer.as_array_mut().into_iter().flatten().for_each(change);
            names.replace_in(answer);
        }
    }
}

/// Leaves the name of a slow command, and not its arguments.
fn without_arguments(entry: &mut Value) {
    let words = entry.get_mut(3).and_then(Value::as_array_mut).into_iter().flatten();
    words.skip(1).for_each(|word| *word = LEFT_OUT.into());
}

/// Leaves out a log line about a key. The log also has the events, with their keys and arguments.
fn without_data_of_line(line: &mut Value) {
    let Value::String(line) = line else { return };
    if line.contains("key=") || line.contains("\"key\"") {
        *line = LEFT_OUT.into();
    }
    // The kind of the event is at the end of the line, which may have been cut.
    let is_admin = line.contains("user ");
    without_data(line, is_admin);
}

fn without_names_of_event(event: &mut Value) {
    let is_admin = event["kind"] == "admin";
    if let Some(Value::String(message)) = event.get_mut("message") {
        without_data(message, is_admin);
    }
}

fn without_data(text: &mut String, is_admin: bool) {
    let command = text.find(BEFORE_COMMAND).filter(|_| is_admin).map(|at| at + BEFORE_COMMAND.len());
    if let Some(arguments) = command.and_then(|at| Some(at + text.get(at..)?.find(' ')? + 1)) {
        text.truncate(arguments);
        text.push_str(LEFT_OUT);
    }
    cut_after(text, &BEFORE_DATA);
}

/// Removes the patterns of keys and channels from a line of ACL LIST.
fn without_patterns(user: &mut Value) {
    let words = user.as_str().unwrap_or_default().split(' ');
    *user = words.filter(|word| !word.starts_with(['~', '%', '&'])).collect::<Vec<_>>().join(" ").into();
}

/// Returns the names of the members and of joining nodes, and those that the events have for former members.
fn names_of_nodes(answers: &BTreeMap<String, Value>) -> Vec<&str> {
    let list = |question: &str, path: &str| {
        let answer = answers.iter().find(|(asked, _)| asked.starts_with(question));
        answer.and_then(|(_, answer)| answer.pointer(path)?.as_array()).into_iter().flatten()
    };
    let present = list("CASK.STATUS", "/members").chain(list("CASK.NODES", "/nodes"));
    let former = list("CASK.EVENTS", "").filter(|event| event["kind"] == "member").filter_map(|event| {
        let name = event["message"].as_str()?.strip_prefix("node ")?.split([' ', ',']).next()?;
        let name = name.trim_end_matches(':');
        (!event["node"].as_str()?.ends_with(name)).then_some(name)
    });
    present.filter_map(|node| node["name"].as_str()).chain(former).collect()
}

/// The known names, and the numbers that replace them.
#[derive(Default)]
struct Names {
    hosts: BTreeSet<String>,
    users: BTreeSet<String>,
    nodes: BTreeSet<String>,
    numbers: BTreeMap<String, usize>,
}

impl Names {
    /// Finds the names of hosts and users in the answers that list them.
    fn of(collected: &Collected) -> Self {
        let mut names = Self::default();
        let host = |address: &str| address.rsplit_once(':').map_or(address, |(host, _)| host).to_owned();
        for node in &collected.nodes {
            names.hosts.insert(host(&node.address));
            for name in names_of_nodes(&node.answers) {
                // Members that share a name have the end of their id after it. A default name is an address.
                let shared = name.split('@').next().unwrap_or(name);
                if shared.contains(':') {
                    names.hosts.insert(host(shared));
                }
                names.nodes.extend([name, shared].map(str::to_owned));
            }
            let lines = |question: &str| match node.answers.get(question) {
                Some(Value::String(text)) => text.lines().map(str::to_owned).collect(),
                Some(Value::Array(lines)) => {
                    lines.iter().filter_map(Value::as_str).map(str::to_owned).collect::<Vec<_>>()
                }
                _ => Vec::new(),
            };
            for line in lines("CLIENT LIST").iter().chain(&lines("ACL LIST")) {
                let words: Vec<&str> = line.split([' ', '=']).collect();
                let follows = words.windows(2).filter(|pair| BEFORE_USER.contains(&pair[0]));
                names.users.extend(follows.map(|pair| pair[1].to_owned()));
            }
            for pair in
                lines("CONFIG GET *").chunks(2).filter(|pair| HOST_SETTINGS.contains(&pair[0].as_str()))
            {
                names.hosts.extend(pair.iter().skip(1).flat_map(|value| value.split(',')).map(host));
            }
        }
        names.users.retain(|user| !user.is_empty() && user != "default");
        names.hosts.remove("");
        // A number names no machine, and stands in many other places.
        names.nodes.retain(|name| !name.chars().all(|letter| letter.is_ascii_digit()));
        names
    }

    /// Replaces the names in all texts of an answer.
    fn replace_in(&mut self, answer: &mut Value) {
        match answer {
            Value::String(text) => *text = self.replaced(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.replace_in(item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| self.replace_in(field)),
            _ => {}
        }
    }

    /// Returns the text with the names replaced.
    fn replaced(&mut self, text: &str) -> String {
        let is_part = |letter: char| letter.is_alphanumeric() || ".:-_%@".contains(letter);
        let (mut new, mut before, mut rest) = (String::with_capacity(text.len()), "", text);
        while !rest.is_empty() {
            let (word, after) = rest.split_at(rest.find(|letter| !is_part(letter)).unwrap_or(rest.len()));
            // A name may stand before the colon or the full stop of a sentence.
            let (bare, end) = word.split_at(word.trim_end_matches([':', '.']).len());
            let replaced = self.word(before, word).or_else(|| Some(self.word(before, bare)? + end));
            new.push_str(replaced.as_deref().unwrap_or(word));
            let (between, next) = after.split_at(after.find(is_part).unwrap_or(after.len()));
            new.push_str(between);
            (before, rest) = (word, next);
        }
        new
    }

    /// Returns the replacement for a word after another one; `None`: it is no name.
    fn word(&mut self, before: &str, word: &str) -> Option<String> {
        if BEFORE_USER.contains(&before) && self.users.contains(word) {
            return Some(self.number("user", word));
        }
        if word.parse::<IpAddr>().is_ok() || self.hosts.contains(word) || BEFORE_HOST.contains(&before) {
            return Some(self.number("address", word));
        }
        let address = word.rsplit_once(':');
        match address.filter(|(host, _)| word.parse::<SocketAddr>().is_ok() || self.hosts.contains(*host)) {
            Some((host, port)) => Some(format!("{}:{port}", self.number("address", host))),
            None => self.nodes.contains(word).then(|| self.number("name", word)),
        }
    }

    fn number(&mut self, kind: &str, name: &str) -> String {
        let next = self.numbers.len() + 1;
        format!("{kind}-{}", self.numbers.entry(format!("{kind} {name}")).or_insert(next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use caskade_client::collected::CollectedNode;
    use serde_json::json;

    #[test]
    fn passwords_that_earlier_versions_logged_are_left_out() {
        let sent = "user default at 10.0.0.7:5123 sent ACL SETUSER bob on hunter2";
        let lines =
            json!([format!("INFO {sent} kind=\"admin\""), "DEBUG log-in failed user=hunter2", "INFO up"]);
        let answers = [("CASK.EVENTS 10000", json!([{ "message": sent }])), ("CASK.LOGS 1000", lines)];
        let answers = answers.map(|(question, answer)| (question.to_owned(), answer)).into();
        let nodes = vec![CollectedNode { answers, ..CollectedNode::default() }];
        let mut collected = Collected { nodes, ..Collected::default() };
        remove_passwords(&mut collected);
        let text = serde_json::to_string(&collected).unwrap();
        assert!(!text.contains("hunter2") && text.contains("sent ACL SETUSER") && text.contains("INFO up"));
    }

    #[test]
    fn names_of_present_and_former_nodes_are_replaced() {
        let event = |message: &str| json!({ "kind": "member", "node": "12D3Q7vTnm", "message": message });
        let names = ["vault:7900", "paris-1@Q7vTnm"].map(|name| json!({ "name": name }));
        let events = ["node tokyo.shop joined", "node oslo:7900 left", "node Q7vTnm joined"].map(event);
        let answers = [
            ("CASK.STATUS", json!({ "members": names, "warnings": ["node vault:7900: low. See paris-1."] })),
            ("CASK.EVENTS 10000", json!(events)),
            ("CASK.LOGS 1000", json!(["INFO tokyo.shop and oslo:7900 are down name=paris-1"])),
        ];
        let answers = answers.map(|(question, answer)| (question.to_owned(), answer)).into();
        let nodes = vec![CollectedNode { answers, ..CollectedNode::default() }];
        let mut collected = Collected { nodes, ..Collected::default() };
        redact(&mut collected);
        let text = serde_json::to_string(&collected).unwrap();
        for name in ["vault", "paris", "tokyo", "oslo"] {
            assert!(!text.contains(name), "{name} is in {text}");
        }
        assert!(text.contains("node Q7vTnm joined") && text.contains(":7900: low."), "{text}");
    }

    #[test]
    fn names_are_replaced_alike_in_all_answers_and_keys_are_left_out() {
        let answers = [
            ("CASK.STATUS", json!({ "client_addr": "db1.shop:7900", "peer_addrs": ["/dns4/in.shop/tcp/1"] })),
            ("CLIENT LIST", json!("id=1 addr=10.0.0.7:5123 name=till user=alice db=0\nid=2 user=default\n")),
            ("SLOWLOG GET 128", json!([[1, 2, 3, ["SET", "order:7", "x"], "10.0.0.7:5123", "till"]])),
            ("ACL LIST", json!(["user alice on ~order:* +@all", "user default on nopass ~* +@all"])),
            (
                "CASK.EVENTS 10000",
                json!([
                    { "kind": "admin", "message": "user alice at 10.0.0.7:5123 sent CONFIG SET zone vault" },
                    { "kind": "member", "message": "2 keep the value of the present generation: order:7, b" },
                ]),
            ),
            ("CASK.LOGS 1000", json!(["WARN key=order:7 no", "INFO listening on [fe80::7]:7901"])),
            ("CONFIG GET *", json!(["zone", "rack 1", "bootstrap", "db2.shop:7901,db1.shop:7901"])),
        ];
        let answers = answers.map(|(question, answer)| (question.to_owned(), answer)).into();
        let address = "db1.shop:7900".to_owned();
        let node = CollectedNode { address, answers, ..CollectedNode::default() };
        let mut collected = Collected { nodes: vec![node], ..Collected::default() };
        redact(&mut collected);
        let text = serde_json::to_string(&collected).unwrap();
        for name in ["shop", "10.0.0.7", "fe80", "alice", "order", "vault"] {
            assert!(!text.contains(name), "{name} is in {text}");
        }
        let node = &collected.nodes[0];
        assert_eq!(node.answers["CASK.STATUS"]["client_addr"], node.address.as_str());
        for kept in ["sent CONFIG ", "user default on nopass", "rack 1", "\"SET\"", ":7901"] {
            assert!(text.contains(kept), "{kept} is not in {text}");
        }
    }
}
