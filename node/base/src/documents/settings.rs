//! The layout of [`DocumentName::Settings`](super::DocumentName): the settings that all nodes share, the
//! default users of the nodes that ask for a password, and each node's values of those that must agree.
//!
//! The text is a JSON object of numbers, because release 8164da6 reads nothing else. That release keeps the
//! names that it does not know. So a value that is a text stands in the name: `"merge_window=never": 0`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Document;

/// Begins the name of a node's default user; the node's id follows.
const DEFAULT_USER: &str = "default-user:";
/// Begins the name of a value that a node's own settings have; its id, a colon and the setting follow.
const NAMED: &str = "named:";
/// The name that marks a cluster as protected.
const PROTECTED: &str = "default-user:all";

/// The content of the document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedSettings(BTreeMap<String, i64>);

impl SharedSettings {
    /// Parses the document.
    ///
    /// # Errors
    /// The text has a layout that this version does not know.
    pub fn read(document: &Document) -> Result<Self, String> {
        if document.text.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_slice(&document.text).map(Self).map_err(|error| error.to_string())
    }

    /// Returns the text of the document.
    pub fn encode(&self) -> Bytes {
        // A map of numbers by strings always encodes.
        serde_json::to_vec(&self.0).unwrap_or_default().into()
    }

    /// Returns the value of a name, if it is a number.
    pub fn number(&self, name: &str) -> Option<i64> {
        self.0.get(name).copied()
    }

    /// Returns the value of a name, if it is a text.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.texts().find(|(found, _)| *found == name).map(|(_, text)| text)
    }

    fn texts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.keys().filter_map(|entry| entry.split_once('='))
    }

    /// Gives a name a number.
    pub fn set_number(&mut self, name: &str, number: i64) {
        self.remove(name);
        self.0.insert(name.to_owned(), number);
    }

    /// Gives a name a text.
    pub fn set_text(&mut self, name: &str, text: &str) {
        self.remove(name);
        self.0.insert(format!("{name}={text}"), 0);
    }

    /// Removes the value of a name.
    pub fn remove(&mut self, name: &str) {
        self.0.retain(|entry, _| entry.split('=').next() != Some(name));
    }

    /// Returns the id of each node that asks for a password, with its default user as a line of an ACL file.
    pub fn default_users(&self) -> impl Iterator<Item = (&str, &str)> {
        self.texts().filter_map(|(name, line)| Some((name.strip_prefix(DEFAULT_USER)?, line)))
    }

    /// Sets or removes the default user of a node.
    pub fn set_default_user(&mut self, node: &str, line: Option<&str>) {
        let name = format!("{DEFAULT_USER}{node}");
        match line {
            Some(line) => self.set_text(&name, line),
            None => self.remove(&name),
        }
    }

    /// Returns whether the nodes without a password must take the default user of another node.
    pub fn is_protected(&self) -> bool {
        self.0.contains_key(PROTECTED)
    }

    /// Marks the cluster as protected once all these members ask for a password, and until no node does.
    pub fn update_protection(&mut self, members: &[String]) {
        let asking: Vec<&str> = self.default_users().map(|(node, _)| node).collect();
        let all_ask = members.iter().all(|member| asking.contains(&member.as_str()));
        if !asking.is_empty() && (all_ask || self.is_protected()) {
            self.set_number(PROTECTED, 1);
        } else {
            self.remove(PROTECTED);
        }
    }

    /// Returns the value that a node's own settings have for a setting.
    pub fn named(&self, node: &str, setting: &str) -> Option<&str> {
        self.text(&format!("{NAMED}{node}:{setting}"))
    }

    /// Replaces the values that a node names, and forgets those of the nodes that are no members.
    pub fn set_named(&mut self, node: &str, values: &[(String, String)], members: &[String]) {
        let is_outdated = |rest: &str| {
            rest.split(':').next().is_some_and(|of| of == node || members.iter().all(|member| member != of))
        };
        self.0.retain(|entry, _| !entry.strip_prefix(NAMED).is_some_and(is_outdated));
        values.iter().for_each(|(setting, text)| self.set_text(&format!("{NAMED}{node}:{setting}"), text));
    }

    /// Returns whether two documents differ in more than what the nodes write about themselves.
    pub fn differ(old: Option<&Document>, new: &Document) -> bool {
        let of_operators = |document: &Document| {
            let mut shared = Self::read(document).ok()?;
            shared.0.retain(|entry, _| !entry.starts_with(DEFAULT_USER) && !entry.starts_with(NAMED));
            Some(shared)
        };
        of_operators(old.unwrap_or(&Document::default())) != of_operators(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(shared: &SharedSettings) -> Document {
        Document { since: 1, text: shared.encode() }
    }

    #[test]
    fn texts_are_written_as_an_object_of_numbers() {
        let mut shared = SharedSettings::default();
        shared.set_number("timeout", 7);
        shared.set_text("log_level", "warn");
        shared.set_text("log_level", "info,a=debug");
        assert_eq!(shared.encode(), r#"{"log_level=info,a=debug":0,"timeout":7}"#);
        let read = SharedSettings::read(&document(&shared)).unwrap();
        assert_eq!((read.number("timeout"), read.text("log_level")), (Some(7), Some("info,a=debug")));
    }

    #[test]
    fn cluster_is_protected_from_the_last_password_that_is_set_to_the_last_that_is_removed() {
        let (mut shared, members) = (SharedSettings::default(), ["a".to_owned(), "b".to_owned()]);
        for (node, asks, is_protected) in
            [("a", true, false), ("b", true, true), ("a", false, true), ("b", false, false)]
        {
            shared.set_default_user(node, asks.then_some("user default off"));
            shared.update_protection(&members);
            assert_eq!(shared.is_protected(), is_protected, "{shared:?}");
            assert!(!SharedSettings::differ(None, &document(&shared)));
        }
        assert_eq!(shared, SharedSettings::default());
    }

    #[test]
    fn default_user_of_a_node_is_no_change_by_an_operator() {
        let mut shared = SharedSettings::default();
        shared.set_default_user("a", Some("user default off"));
        assert_eq!(shared.default_users().collect::<Vec<_>>(), [("a", "user default off")]);
        assert!(!SharedSettings::differ(None, &document(&shared)));
        shared.set_number("timeout", 7);
        assert!(SharedSettings::differ(None, &document(&shared)));
    }
}
