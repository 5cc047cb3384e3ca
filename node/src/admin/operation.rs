//! The words of `CASK.PLAN` and `CASK.COMMIT`.

use std::str::FromStr;

use caskade_base::documents::DocumentName;
use caskade_base::id::NodeId;
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::operations::AdminOperation;
use caskade_cluster::state::plan::Question;

/// Syntax of the commands.
pub(super) const USAGE: &str = "CASK.PLAN STATUS | PAUSE | RESUME | ABORT | THROTTLE BYTES-PER-S|DEFAULT | \
    AUTO ON|OFF | JOIN [WEIGHT n] [ZONE name] | STAGE operations | UNSTAGE | operations | STAGED; \
    CASK.COMMIT operations|STAGED TOKEN; where operations are one or more of LEAVE node | \
    REMOVE node [ACCEPT-LOSS] | REPLACE old new [ACCEPT-LOSS] | WEIGHT node n | ZONE node name | \
    REPLICAS n | REBALANCE";

/// A parsed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Status,
    Ask(Question),
    Stage(Vec<AdminOperation>),
    Unstage,
    Pause,
    Resume,
    Abort,
    Throttle(Option<u64>),
    Auto(bool),
}

/// Returns the operations that are staged, in the order of their execution.
///
/// # Errors
/// A newer version has staged an operation that this one does not have.
pub(super) fn staged(state: &ClusterState) -> Result<Vec<AdminOperation>, String> {
    match state.documents.get(&DocumentName::StagedPlan) {
        Some(staged) if !staged.text.is_empty() => serde_json::from_slice(&staged.text).map_err(|error| {
            format!("cannot read the staged operations ({error}): ask a node of the newest version")
        }),
        _ => Ok(Vec::new()),
    }
}

/// Returns the words for a question, as [`parse`] takes them.
pub(super) fn words_of(question: &Question) -> Vec<String> {
    let words = |operation: &AdminOperation| -> Vec<String> {
        let loss = |accepted: &bool| accepted.then(|| "ACCEPT-LOSS".to_owned());
        let word = |word: &str| word.to_owned();
        match operation {
            AdminOperation::Leave { node } => vec![word("LEAVE"), node.to_string()],
            AdminOperation::Remove { node, accept_loss, .. } => {
                [word("REMOVE"), node.to_string()].into_iter().chain(loss(accept_loss)).collect()
            }
            AdminOperation::Replace { old, new, accept_loss } => {
                let words = [word("REPLACE"), old.to_string(), new.to_string()];
                words.into_iter().chain(loss(accept_loss)).collect()
            }
            AdminOperation::SetWeight { node, weight } => {
                vec![word("WEIGHT"), node.to_string(), weight.to_string()]
            }
            AdminOperation::SetZone { node, zone } => vec![word("ZONE"), node.to_string(), zone.clone()],
            AdminOperation::SetReplicas { copies } => vec![word("REPLICAS"), copies.to_string()],
            AdminOperation::Rebalance => vec![word("REBALANCE")],
        }
    };
    match question {
        Question::Join { weight, zone } => {
            ["JOIN", "WEIGHT", &weight.to_string(), "ZONE", zone].map(str::to_owned).to_vec()
        }
        Question::Operations(operations) => operations.iter().flat_map(words).collect(),
    }
}

/// Returns words as one text for people, with quotes around those that are empty or have blanks.
pub(super) fn text(words: &[String]) -> String {
    let shown = words.iter().map(|word| match word.is_empty() || word.contains(char::is_whitespace) {
        true => format!("'{word}'"),
        false => word.clone(),
    });
    shown.collect::<Vec<_>>().join(" ")
}

/// Parses the words after the name of the command.
pub(super) fn parse(state: &ClusterState, words: &[String]) -> Result<Request, String> {
    let first = words.first().map(|word| word.to_ascii_uppercase()).unwrap_or_default();
    let rest: Vec<&str> = words.iter().skip(1).map(String::as_str).collect();
    let is = |word: &str, wanted: &str| word.eq_ignore_ascii_case(wanted);
    match (first.as_str(), &rest[..]) {
        ("STATUS", []) => Ok(Request::Status),
        ("PAUSE", []) => Ok(Request::Pause),
        ("RESUME", []) => Ok(Request::Resume),
        ("ABORT", []) => Ok(Request::Abort),
        ("THROTTLE", [word]) if is(word, "DEFAULT") => Ok(Request::Throttle(None)),
        ("THROTTLE", [bytes]) => Ok(Request::Throttle(Some(number(bytes)?))),
        ("AUTO", [word]) if is(word, "ON") => Ok(Request::Auto(true)),
        ("AUTO", [word]) if is(word, "OFF") => Ok(Request::Auto(false)),
        ("JOIN", options) => parse_join(options),
        ("STAGE", operations) => Ok(Request::Stage(parse_operations(state, operations)?)),
        ("UNSTAGE", []) => Ok(Request::Unstage),
        ("STAGED", []) => match staged(state)? {
            none if none.is_empty() => {
                Err("no operation is staged: stage one with `caskctl plan ... --stage`".to_owned())
            }
            staged => Ok(Request::Ask(Question::Operations(staged))),
        },
        _ => {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            Ok(Request::Ask(Question::Operations(parse_operations(state, &words)?)))
        }
    }
}

/// Parses operations that follow one another.
fn parse_operations(state: &ClusterState, mut words: &[&str]) -> Result<Vec<AdminOperation>, String> {
    let mut operations = Vec::new();
    while let [name, rest @ ..] = words {
        let (operation, rest) = match (name.to_ascii_uppercase().as_str(), rest) {
            ("LEAVE", [node, rest @ ..]) => (AdminOperation::Leave { node: member(state, node)? }, rest),
            ("REMOVE", [node, rest @ ..]) => {
                let (accept_loss, rest) = accept_loss(rest);
                (removal(state, node, accept_loss)?, rest)
            }
            ("REPLACE", [old, new, rest @ ..]) => {
                let (accept_loss, rest) = accept_loss(rest);
                let old = member_or_replaced(state, old)?;
                let new = member(state, new)?;
                (AdminOperation::Replace { old, new, accept_loss }, rest)
            }
            ("WEIGHT", [node, weight, rest @ ..]) => {
                let (node, weight) = (member(state, node)?, number(weight)?);
                (AdminOperation::SetWeight { node, weight }, rest)
            }
            ("ZONE", [node, zone, rest @ ..]) => {
                (AdminOperation::SetZone { node: member(state, node)?, zone: (*zone).to_owned() }, rest)
            }
            ("REPLICAS", [copies, rest @ ..]) => {
                (AdminOperation::SetReplicas { copies: number(copies)? }, rest)
            }
            ("REBALANCE", rest) => (AdminOperation::Rebalance, rest),
            _ => return Err(format!("usage: {USAGE}")),
        };
        operations.push(operation);
        words = rest;
    }
    if operations.is_empty() { Err(format!("usage: {USAGE}")) } else { Ok(operations) }
}

/// Splits off the word by which an operator accepts a loss of data.
fn accept_loss<'a, 'b>(words: &'a [&'b str]) -> (bool, &'a [&'b str]) {
    match words {
        [word, rest @ ..] if word.eq_ignore_ascii_case("ACCEPT-LOSS") => (true, rest),
        _ => (false, words),
    }
}

fn parse_join(options: &[&str]) -> Result<Request, String> {
    let (mut weight, mut zone) = (100, String::new());
    for pair in options.chunks(2) {
        match pair {
            [name, value] if name.eq_ignore_ascii_case("WEIGHT") => weight = number(value)?,
            [name, value] if name.eq_ignore_ascii_case("ZONE") => (*value).clone_into(&mut zone),
            _ => return Err(format!("usage: {USAGE}")),
        }
    }
    Ok(Request::Ask(Question::Join { weight, zone }))
}

fn removal(state: &ClusterState, node: &str, accept_loss: bool) -> Result<AdminOperation, String> {
    let node = member_or_replaced(state, node)?;
    let incarnation = state.member(node).map_or(0, |member| member.announcement.incarnation);
    Ok(AdminOperation::Remove { node, incarnation, accept_loss })
}

fn number<T: FromStr>(word: &str) -> Result<T, String> {
    word.parse().map_err(|_| format!("'{word}' is not a valid number here"))
}

fn member(state: &ClusterState, name: &str) -> Result<NodeId, String> {
    Ok(state.find_member(name)?.node)
}

/// Also finds, by its id, a node whose place an empty one has taken. A script may still remove or replace it.
fn member_or_replaced(state: &ClusterState, name: &str) -> Result<NodeId, String> {
    let is_meant = |old: &NodeId| {
        name.ends_with(&old.short()) && old.to_string().ends_with(name.rsplit('@').next().unwrap_or(name))
    };
    member(state, name)
        .or_else(|reason| state.predecessors().map(|(old, _)| old).find(is_meant).ok_or(reason))
}

#[cfg(test)]
mod tests {
    use caskade_base::id::ClusterId;
    use caskade_cluster::state::{Announcement, Change, StoreCondition};

    use super::*;

    fn cluster() -> ClusterState {
        let founder = Announcement {
            node: NodeId::from_bytes([1; 32]),
            incarnation: 3,
            peer_addrs: Vec::new(),
            client_addr: String::new(),
            zone: String::new(),
            weight: 100,
            weight_given: true,
            build: String::new(),
            protocol: 1,
            protocol_min: 1,
            store: StoreCondition::Whole,
        };
        let mut state = ClusterState::default();
        let cluster_id = ClusterId::default();
        state.apply(&[Change::Found {
            cluster_id,
            replication_factor: 2,
            lease_ms: 2000,
            rebuild_delay_ms: 1000,
            founder: founder.clone(),
        }]);
        state.apply(&[Change::Register(Announcement { node: NodeId::from_bytes([2; 32]), ..founder })]);
        state
    }

    fn parsed(text: &str) -> Result<Request, String> {
        parse(&cluster(), &text.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn described_operation_is_parsed_back_as_the_same() {
        let (node, other) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        for operation in [
            AdminOperation::Leave { node },
            AdminOperation::Remove { node, incarnation: 3, accept_loss: false },
            AdminOperation::Remove { node, incarnation: 3, accept_loss: true },
            AdminOperation::Replace { old: node, new: other, accept_loss: true },
            AdminOperation::SetWeight { node, weight: 50 },
            AdminOperation::SetReplicas { copies: 3 },
            AdminOperation::Rebalance,
        ] {
            let question = Question::Operations(vec![operation]);
            assert_eq!(parse(&cluster(), &words_of(&question)), Ok(Request::Ask(question)));
        }
    }

    #[test]
    fn several_operations_follow_one_another() {
        let (node, other) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        let operations = vec![
            AdminOperation::SetZone { node, zone: "rack b".to_owned() },
            AdminOperation::SetZone { node: other, zone: String::new() },
            AdminOperation::Remove { node, incarnation: 3, accept_loss: false },
            AdminOperation::SetReplicas { copies: 3 },
            AdminOperation::Rebalance,
        ];
        let question = Question::Operations(operations.clone());
        let words = words_of(&question);
        assert_eq!(parse(&cluster(), &words), Ok(Request::Ask(question)));
        assert!(text(&words).contains("'rack b' ZONE") && text(&words).ends_with("REPLICAS 3 REBALANCE"));
        let stage = [vec!["stage".to_owned()], words].concat();
        assert_eq!(parse(&cluster(), &stage), Ok(Request::Stage(operations)));
        assert!(parsed("rebalance status").is_err() && parsed("stage").is_err() && parsed("staged").is_err());
    }

    #[test]
    fn node_is_named_by_the_end_of_its_name_and_nonsense_is_rejected_with_the_usage() {
        let node = NodeId::from_bytes([1; 32]);
        let leave = Request::Ask(Question::Operations(vec![AdminOperation::Leave { node }]));
        assert_eq!(parsed(&format!("leave {}", node.short())), Ok(leave));
        assert!(parsed("leave nobody").unwrap_err().contains("no member is named 'nobody'"));
        for text in
            ["", "leave", "remove a b c", "throttle fast", "auto maybe", "join weight", "replicas 300"]
        {
            assert!(parsed(text).is_err(), "{text}");
        }
        assert_eq!(parsed("throttle default"), Ok(Request::Throttle(None)));
        let join = Question::Join { weight: 7, zone: "b".to_owned() };
        assert_eq!(parsed("join zone b weight 7"), Ok(Request::Ask(join)));
    }
}
