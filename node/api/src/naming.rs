//! The names of nodes: how programs show a node, and which node an operator means.
//!
//! A node of an older release knows no names; the end of the id stands in for them. Rejects a text that fits
//! several members.

use crate::text::short;
use crate::{MemberStatus, NodeRow, Status};

/// Fewest characters of the end of an id that name a node in a cluster with given names: a mistyped `b` must
/// not mean the node whose id ends so.
const ID_END_CHARS_MIN: usize = 6;

fn label<'a>(name: &'a str, id: &'a str) -> &'a str {
    if name.is_empty() { short(id) } else { name }
}

impl MemberStatus {
    /// Returns its name, or the end of its id if it has none.
    pub fn label(&self) -> &str {
        label(&self.name, &self.id)
    }

    /// Returns whether an operator's `name` can mean this member: its name, its id, the end of that, or its
    /// address for clients. [`Status::member_named`] chooses among the members.
    pub fn is_named(&self, name: &str) -> bool {
        !name.is_empty() && (self.name == name || self.id.ends_with(name) || self.client_addr == name)
    }
}

impl NodeRow {
    /// Returns its name, or the end of its id if it has none.
    pub fn label(&self) -> &str {
        label(&self.name, &self.id)
    }
}

impl Status {
    /// Returns the name of the node with this id, or the end of the id if no member has a name for it.
    pub fn name_of<'a>(&'a self, id: &'a str) -> &'a str {
        self.members.iter().find(|member| member.id == id).map_or_else(|| short(id), MemberStatus::label)
    }

    /// Returns the member that an operator means: the one with this name, else with this address for clients,
    /// else with an id that ends so.
    ///
    /// # Errors
    /// Several members fit; the text lists them.
    pub fn member_named(&self, text: &str) -> Result<Option<&MemberStatus>, String> {
        // A default name is an address.
        let is_given = |member: &MemberStatus| !member.name.is_empty() && !member.name.contains(':');
        let may_end_id = text.len() >= ID_END_CHARS_MIN || !self.members.iter().any(is_given);
        // A node that listens on `localhost` announces this address.
        let loopback = text.strip_prefix("localhost:").map(|port| format!("127.0.0.1:{port}"));
        let rules: [&dyn Fn(&MemberStatus) -> bool; 5] = [
            &|member| member.name == text,
            // Members that share a name have the end of their id after it.
            &|member| member.name.rsplit_once('@').is_some_and(|(shared, _)| shared == text),
            &|member| member.client_addr == text,
            &|member| loopback.as_ref() == Some(&member.client_addr),
            &|member| may_end_id && member.id.ends_with(text),
        ];
        let found = rules.iter().find_map(|fits| {
            let fitting: Vec<&MemberStatus> = self.members.iter().filter(|member| fits(member)).collect();
            (!fitting.is_empty()).then_some(fitting)
        });
        match found.as_deref().filter(|_| !text.is_empty()) {
            None => Ok(None),
            Some([member]) => Ok(Some(member)),
            Some(several) => {
                let each = several.iter().map(|member| format!("{} ({})", member.label(), member.id));
                let each = each.collect::<Vec<_>>().join(", ");
                Err(format!("'{text}' fits several nodes: {each}; nothing was changed; name one of them"))
            }
        }
    }
}

/// Returns the key by which lists order the names of nodes: `node2` precedes `node10`.
pub fn name_order(name: &str) -> String {
    let runs = name.as_bytes().chunk_by(|one, other| one.is_ascii_digit() == other.is_ascii_digit());
    let padded = |run: &[u8]| {
        let width = if run.iter().all(u8::is_ascii_digit) { 10 } else { 0 };
        format!("{:0>width$}", String::from_utf8_lossy(run))
    };
    runs.map(padded).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(members: &[(&str, &str)]) -> Status {
        let member = |(at, (id, name)): (usize, &(&str, &str))| MemberStatus {
            id: (*id).into(),
            name: (*name).into(),
            client_addr: format!("host:{at}"),
            ..MemberStatus::default()
        };
        Status { members: members.iter().enumerate().map(member).collect(), ..Status::default() }
    }

    fn meant(status: &Status, text: &str) -> Result<Option<String>, String> {
        Ok(status.member_named(text)?.map(|member| member.id.clone()))
    }

    #[test]
    fn name_wins_over_the_end_of_an_id_and_a_short_end_is_no_name() {
        let status = cluster(&[("12D3walnut", "oak"), ("12D3Q7vTnb", "walnut")]);
        for text in ["walnut", "Q7vTnb", "12D3Q7vTnb", "host:1"] {
            assert_eq!(meant(&status, text), Ok(Some("12D3Q7vTnb".into())), "{text}");
        }
        for text in ["b", "", "Oak", "host:2"] {
            assert_eq!(meant(&status, text), Ok(None), "{text}");
        }
        assert_eq!((status.name_of("12D3walnut"), status.name_of("12D3removed")), ("oak", "emoved"));
    }

    #[test]
    fn localhost_means_the_member_on_that_port_of_loopback() {
        let mut status = cluster(&[("12D3walnut", "oak")]);
        status.members[0].client_addr = "127.0.0.1:7910".into();
        assert_eq!(meant(&status, "localhost:7910"), Ok(Some("12D3walnut".into())));
        assert_eq!(meant(&status, "localhost:7920"), Ok(None));
    }

    #[test]
    fn text_that_fits_several_members_is_refused() {
        let status = cluster(&[("12D3aaaaaa", "db@aaaaaa"), ("12D3bbbbbb", "db@bbbbbb")]);
        assert!(meant(&status, "db").is_err_and(|error| error.contains("db@bbbbbb (12D3bbbbbb)")));
        assert_eq!(meant(&status, "db@aaaaaa"), Ok(Some("12D3aaaaaa".into())));
    }

    #[test]
    fn members_without_names_go_by_any_end_of_their_ids() {
        let status = cluster(&[("12D3aaQ7vTnm", ""), ("12D3bbQ7vTam", "")]);
        assert_eq!(meant(&status, "nm"), Ok(Some("12D3aaQ7vTnm".into())));
        assert!(meant(&status, "m").is_err() && meant(&status, "") == Ok(None));
        assert_eq!(status.name_of("12D3aaQ7vTnm"), "Q7vTnm");
    }
}
