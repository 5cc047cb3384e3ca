//! The input and the output of a check.

use std::collections::BTreeMap;

use crate::{NodeRow, Nodes, RingView, Status};

/// The answers that a doctor examines.
#[derive(Clone, Debug, Default)]
pub struct Examined {
    /// `CASK.STATUS` of one node.
    pub status: Status,
    /// `CASK.NODES` of the same node.
    pub nodes: Nodes,
    /// `CASK.RING` of the same node.
    pub ring: RingView,
    /// The answers of each member that is up, by id.
    pub members: BTreeMap<String, Member>,
}

/// The answers of one member.
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// The reason why it did not answer.
    pub unreachable: Option<String>,
    /// `CONFIG GET *`.
    pub settings: BTreeMap<String, String>,
    /// `INFO everything`.
    pub info: BTreeMap<String, String>,
    /// Whether the default user has no password.
    pub needs_no_password: bool,
}

/// Name of the figure that has the text about a member's rolled back transactions.
pub(super) const ROLLED_BACK: &str = "rolled_back";
/// Name of the figure that lists a member's clients that need `redirect = standalone`.
pub(super) const NEED_STANDALONE: &str = "need_standalone";
/// Name of the figure that has a member's [`SecretsMatch`](crate::SecretsMatch), and the compared member.
pub(super) const SECRETS_OF_NEXT: &str = "secrets_of_next";
/// The libraries that turn into cluster clients by themselves, as CLIENT LIST names them.
const DETECTING: [&str; 4] = ["rueidis", "SE.Redis", "NRedisStack", "Glide"];

impl Member {
    /// Adds all that the checks need from this member's CLIENT LIST to its figures.
    pub fn note_clients(&mut self, list: &str) {
        let first_of = |library: &&str| {
            // The id 0 marks a client of another node.
            let mut own = list.lines().filter(|line| !line.starts_with("id=0 "));
            let name = format!(" lib-name={library}");
            let mut fields = own.find(|line| line.contains(&name))?.split(' ');
            Some(format!("{library} at {}", fields.find_map(|field| field.strip_prefix("addr="))?))
        };
        let found = Vec::from_iter(DETECTING.iter().filter_map(first_of)).join(", ");
        self.info.extend((!found.is_empty()).then(|| (NEED_STANDALONE.to_owned(), found)));
    }

    /// Adds all that the checks need from this member's own `CASK.STATUS` to its figures.
    pub fn note_status(&mut self, own: &Status) {
        self.note_ages(own);
        let compared = own.secrets_of_next.as_ref().map(|(next, found)| format!("{found:?} {next}"));
        self.info.extend(compared.map(|figure| (SECRETS_OF_NEXT.to_owned(), figure)));
        self.info.extend(own.rolled_back.as_ref().map(|keys| (ROLLED_BACK.to_owned(), keys.text())));
    }

    /// Adds the ages of the counters of trouble from this member's own `CASK.STATUS` to its figures, so that
    /// trouble that has ended is no finding.
    pub fn note_ages(&mut self, own: &Status) {
        self.info.extend(own.counter_ages_s.iter().map(|(name, age_s)| (age_name(name), age_s.to_string())));
    }
}

/// Returns the name of the figure that has the age of a counter.
pub(super) fn age_name(counter: &str) -> String {
    format!("{counter}_age_s")
}

impl Examined {
    /// Returns the rows of the members that are up.
    pub(super) fn up(&self) -> impl Iterator<Item = &NodeRow> {
        self.nodes.nodes.iter().filter(|row| row.state == "up")
    }

    /// Returns a setting of each member that answered, with the member's id.
    pub(super) fn setting<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let values = self.members.iter();
        values.filter_map(move |(id, member)| Some((id.as_str(), member.settings.get(name)?.as_str())))
    }

    /// Returns a number of INFO of each member that answered, with the member's id.
    pub(super) fn figure<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
        let values = self.members.iter();
        values.filter_map(move |(id, member)| Some((id.as_str(), member.info.get(name)?.parse().ok()?)))
    }
}

/// The cause and the remedy of a finding.
pub(super) struct Advised {
    pub(super) cause: String,
    pub(super) remedy: String,
}
