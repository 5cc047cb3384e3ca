//! Removes passwords and keys from collected answers, and on request what names people and machines.
//!
//! Users, addresses and the names of nodes become numbers, the same ones in all answers, so that the answers
//! still fit together. The arguments of commands are left out. Ids of nodes, zones and paths stay.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use caskade_client::collected::Collected;
use caskade_client::key_names::{self, LEFT_OUT, cut_after};
use serde_json::Value;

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

/// Removes keys, their patterns, and the arguments of commands that may have had a password.
pub(crate) fn remove_passwords_and_keys(collected: &mut Collected) {
    for (question, answer) in collected.nodes.iter_mut().flat_map(|node| &mut node.answers) {
        let name = question.split(' ').next().unwrap_or_default();
        for text in messages(name, answer) {
            cut_after(text, &BEFORE_PASSWORD);
            match name {
                "CASK.LOGS" => key_names::remove_from_log_line(text),
                _ => key_names::remove_from_message(text),
            }
        }
        if let Some(Value::Array(keys)) = answer.pointer_mut("/rolled_back/keys") {
            keys.fill(LEFT_OUT.into());
        }
        let items = answer.as_array_mut().into_iter().flatten();
        match name {
            "SLOWLOG" => items.for_each(without_arguments),
            "ACL" => items.for_each(without_patterns),
            _ => {}
        }
    }
}

/// Returns the lines of the log or the texts of the events, if the answer is that of such a command.
fn messages<'a>(command: &str, answer: &'a mut Value) -> impl Iterator<Item = &'a mut String> + use<'a> {
    let items = answer.as_array_mut().filter(|_| matches!(command, "CASK.LOGS" | "CASK.EVENTS"));
    items.into_iter().flatten().filter_map(|item| {
        match if item.is_object() { item.get_mut("message")? } else { item } {
            Value::String(text) => Some(text),
            _ => None,
        }
    })
}

/// Removes the names of people and machines from the answers.
pub(crate) fn redact(collected: &mut Collected) {
    let mut names = Names::of(collected);
    for node in &mut collected.nodes {
        node.address = names.replaced(&node.address);
        node.error = node.error.as_ref().map(|error| names.replaced(error));
        for (question, answer) in &mut node.answers {
            let name = question.split(' ').next().unwrap_or_default();
            messages(name, answer).for_each(without_arguments_of_admin);
            names.replace_in(answer);
        }
    }
}

/// Leaves the name of a slow command, and not its arguments.
fn without_arguments(entry: &mut Value) {
    let words = entry.get_mut(3).and_then(Value::as_array_mut).into_iter().flatten();
    words.skip(1).for_each(|word| *word = LEFT_OUT.into());
}

/// Leaves the name of an administrator's command in an event or a log line, and not its arguments.
fn without_arguments_of_admin(text: &mut String) {
    // The kind of the event is at the end of a log line, which may have been cut.
    let command = text.find(BEFORE_COMMAND).filter(|_| text.contains("user "));
    let command = command.map(|at| at + BEFORE_COMMAND.len());
    if let Some(arguments) = command.and_then(|at| Some(at + text.get(at..)?.find(' ')? + 1)) {
        text.truncate(arguments);
        text.push_str(LEFT_OUT);
    }
}

/// Removes the patterns of keys and channels from a line of ACL LIST, also those that open a selector.
fn without_patterns(user: &mut Value) {
    let is_pattern = |word: &str| word.trim_start_matches('(').starts_with(['~', '%', '&']);
    let words = user.as_str().unwrap_or_default().split(' ');
    let kept = words.filter_map(|word| match is_pattern(word) {
        true => word.starts_with('(').then_some("("),
        false => Some(word),
    });
    *user = kept.collect::<Vec<_>>().join(" ").into();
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
        remove_passwords_and_keys(&mut collected);
        let text = serde_json::to_string(&collected).unwrap();
        assert!(!text.contains("hunter2") && text.contains("sent ACL SETUSER") && text.contains("INFO up"));
    }

    #[test]
    fn each_answer_that_names_a_key_loses_it() {
        let rolled_back = caskade_api::RolledBack { count: 1, keys: vec!["\"cart:7\"".into()], age_s: 0 };
        let messages = [
            &rolled_back.text(),
            "1 keys had changed on both sides and keep the value of the present generation: cart:7",
            "1 keys had changed on both sides and keep the value of the surviving branch: cart:7",
            "1 keys got the writes of transactions that were open at the takeover, so check them: cart:7",
            "a page of the collection cart:7 on node db1 (partition 1, version 2) is damaged",
        ];
        let with_fields = [
            "WARN a key was changed on both sides of a takeover key=\"cart:7\"",
            "INFO rolled back an unfinished transaction count=1 keys=\"cart:7\"",
            r#"{"keys":"cart:7","message":"rolled back an unfinished transaction"}"#,
            r#"{"text":"cart:7","message":"a script logs"}"#,
            "INFO up",
        ];
        let answers = [
            ("CASK.STATUS", json!({ "rolled_back": rolled_back })),
            ("CASK.EVENTS 10000", json!(messages.map(|message| json!({ "message": message })))),
            ("CASK.LOGS 1000", json!([messages, with_fields].concat())),
            ("SLOWLOG GET 128", json!([[1, 2, 3, ["GET", "cart:7"], "10.0.0.7:5123", ""]])),
            ("ACL LIST", json!(["user ann on ~cart:7 &cart:7 +get (%R~cart:7 +set)"])),
        ];
        let answers = answers.map(|(question, answer)| (question.to_owned(), answer)).into();
        let nodes = vec![CollectedNode { answers, ..CollectedNode::default() }];
        let mut collected = Collected { nodes, ..Collected::default() };
        remove_passwords_and_keys(&mut collected);
        let text = serde_json::to_string(&collected).unwrap();
        assert!(
            !text.contains("cart") && text.contains("INFO up") && text.contains("+get ( +set)"),
            "{text}"
        );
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
        remove_passwords_and_keys(&mut collected);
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
