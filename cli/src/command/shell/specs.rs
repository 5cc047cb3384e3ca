//! Help, hints and completions, from the node's descriptions of its commands (COMMAND DOCS).

use std::collections::{BTreeMap, BTreeSet};

use redis::Value;

/// The descriptions by name in lower case. A blank stands before the name of a subcommand.
#[derive(Clone, Debug, Default)]
pub(super) struct Specs(BTreeMap<String, Spec>);

#[derive(Clone, Debug, Default)]
struct Spec {
    syntax: String,
    summary: String,
    group: String,
}

impl Specs {
    /// Reads the reply to COMMAND DOCS, in either protocol. Skips what it cannot read.
    pub(super) fn of(docs: &Value) -> Self {
        let text = |value: &Value| redis::from_redis_value_ref::<String>(value).unwrap_or_default();
        let mut specs = BTreeMap::new();
        for (name, fields) in docs.as_map_iter().into_iter().flatten() {
            let mut spec = Spec::default();
            for (field, value) in fields.as_map_iter().into_iter().flatten() {
                match text(field).as_str() {
                    "syntax" => spec.syntax = text(value),
                    "summary" => spec.summary = text(value),
                    "group" => spec.group = text(value),
                    "subcommands" => specs.extend(Self::of(value).0),
                    _ => {}
                }
            }
            specs.insert(text(name).to_ascii_lowercase().replace('|', " "), spec);
        }
        Self(specs)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the node has a command of this name, in lower case.
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns the description of the command that the words begin with, and its arguments.
    fn find<'a>(&self, words: &'a [String]) -> Option<(&Spec, &'a [String])> {
        [2, 1].into_iter().find_map(|length| {
            let (name, arguments) = words.split_at_checked(length)?;
            Some((self.0.get(&name.join(" ").to_ascii_lowercase())?, arguments))
        })
    }

    /// Returns the words that can follow, in upper case: commands, subcommands or options.
    pub(super) fn next_words(&self, words: &[String]) -> BTreeSet<String> {
        let before: String = words.iter().map(|word| word.to_ascii_lowercase() + " ").collect();
        let names = self.0.keys().filter_map(|name| name.strip_prefix(&before));
        let mut next: BTreeSet<_> = names.filter(|name| !name.contains(' ')).map(str::to_uppercase).collect();
        // An option is no candidate for the place of a key.
        if let Some(rest) = self.hint(words).filter(|rest| !rest.starts_with(char::is_lowercase)) {
            next.extend(keywords(&rest).map(str::to_owned));
        }
        next
    }

    /// Returns the part of the syntax that the words have not used yet.
    pub(super) fn hint(&self, words: &[String]) -> Option<String> {
        let (spec, arguments) = self.find(words)?;
        let mut parts = parts(&spec.syntax);
        // Alternatives at the top level have no fixed places.
        if parts.iter().any(|part| !part.starts_with(['[', '(']) && part.contains('|')) {
            return Some(spec.syntax.clone());
        }
        for argument in arguments {
            let has_keyword = |part: &&str| keywords(part).any(|word| word.eq_ignore_ascii_case(argument));
            let is_placeholder = |part: &&str| !part.starts_with('[') || keywords(part).next().is_none();
            let used = match parts.first() {
                Some(first) if is_placeholder(first) => (!first.contains("...")).then_some(0),
                _ => parts.iter().position(has_keyword),
            };
            if let Some(place) = used {
                parts.remove(place);
            }
        }
        Some(parts.join(" ")).filter(|rest| !rest.is_empty())
    }

    /// Returns syntax and summary of a command and its subcommands, or of the commands of `@group`.
    pub(super) fn help(&self, topic: &str) -> Option<String> {
        let is_meant = |(name, spec): &(&String, &Spec)| match topic.strip_prefix('@') {
            Some(group) => spec.group == group,
            None => name.strip_prefix(topic).is_some_and(|rest| rest.is_empty() || rest.starts_with(' ')),
        };
        let entry = |(name, spec): (&String, &Spec)| {
            format!("{}\n  {}", format!("{} {}", name.to_uppercase(), spec.syntax).trim_end(), spec.summary)
        };
        let entries: Vec<String> = self.0.iter().filter(is_meant).map(entry).collect();
        (!entries.is_empty()).then(|| entries.join("\n"))
    }

    /// Returns the groups of the commands, each with `@`.
    pub(super) fn groups(&self) -> BTreeSet<String> {
        self.0.values().filter(|spec| !spec.group.is_empty()).map(|spec| format!("@{}", spec.group)).collect()
    }
}

/// Splits a syntax at the blanks outside of brackets.
fn parts(syntax: &str) -> Vec<&str> {
    let mut depth = 0_i32;
    let is_gap = |letter: char| {
        depth += i32::from(matches!(letter, '[' | '(')) - i32::from(matches!(letter, ']' | ')'));
        letter == ' ' && depth == 0
    };
    syntax.split(is_gap).filter(|part| !part.is_empty()).collect()
}

/// Returns the words of a syntax that are typed as they stand.
fn keywords(syntax: &str) -> impl Iterator<Item = &str> {
    let words = syntax.split(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter));
    words.filter(|word| word.starts_with(char::is_uppercase) && !word.contains(char::is_lowercase))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn specs() -> Specs {
        let spec = |syntax: &str| Spec { syntax: syntax.into(), summary: "Does.".into(), group: "g".into() };
        let all =
            [("set", "key value [NX|XX] [EX s]"), ("del", "key..."), ("acl", ""), ("acl cat", "[kind]")];
        Specs(all.into_iter().map(|(name, syntax)| (name.to_owned(), spec(syntax))).collect())
    }

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn hint_shrinks_with_each_argument() {
        for (line, hint) in [
            ("SET", Some("key value [NX|XX] [EX s]")),
            ("set nx", Some("value [NX|XX] [EX s]")),
            ("set k v ex 5", Some("[NX|XX]")),
            ("del a b", Some("key...")),
            ("ACL cat", Some("[kind]")),
            ("acl cat read", None),
            ("other", None),
        ] {
            assert_eq!(specs().hint(&words(line)).as_deref(), hint, "{line}");
        }
    }

    #[test]
    fn commands_subcommands_and_options_are_completed() {
        for (line, next) in [("", "ACL DEL SET"), ("acl", "CAT"), ("set k", ""), ("set k v nx", "EX")] {
            assert_eq!(Vec::from_iter(specs().next_words(&words(line))), words(next), "{line}");
        }
        assert_eq!(specs().help("acl").unwrap(), "ACL\n  Does.\nACL CAT [kind]\n  Does.");
        assert_eq!(specs().help("ac"), None);
    }
}
