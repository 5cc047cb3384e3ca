//! The ports that a joining node chooses for itself, and the file of its data directory that keeps them.
//!
//! Invariant: a chosen port stands only in the place of a default, so a file, variable or flag wins over it.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;

use super::saved::{Values, parse};
use super::source::{PORTS_FILE, Problem, Source};
use super::table::{SETTINGS, Settings};

/// The settings whose ports a node may choose.
pub const CHOSEN_PORTS: [&str; 3] = ["listen", "peer_listen", "http_listen"];
/// The settings that show that the operator has planned the node's addresses. `bootstrap_expect` counts the
/// node itself among its bootstrap peers.
const PLANNED: [&str; 5] = ["listen", "peer_listen", "advertise", "advertise_clients", "bootstrap_expect"];

const HEAD: &str = "# Written by caskd: the ports that this node chose when it joined its cluster.
# The settings file, variables and flags win over them.
";

impl Settings {
    /// Returns whether these settings let a new node choose its ports: it joins, and they name no address.
    pub fn may_choose_ports(&self) -> bool {
        !self.bootstrap.is_empty() && !PLANNED.iter().any(|key| self.is_explicit(key))
    }

    /// Returns whether the node has chosen the value of `key`.
    pub fn has_chosen(&self, key: &str) -> bool {
        self.source(key) == Some(&Source::Chosen)
    }

    /// Returns the settings with `choose(default)` for each of the [`CHOSEN_PORTS`] that they do not name.
    #[must_use]
    pub fn with_chosen_ports(&self, choose: impl Fn(u16) -> u16) -> Self {
        let mut chosen: Self = Self::default();
        for address in [&mut chosen.listen, &mut chosen.peer_listen, &mut chosen.http_listen] {
            address.set_port(choose(address.port()));
        }
        chosen.sources.fill(Source::Chosen);
        let unnamed: Vec<&str> = CHOSEN_PORTS.into_iter().filter(|key| !self.is_explicit(key)).collect();
        let mut settings: Self = self.clone();
        settings.adopt(&chosen, &unnamed);
        settings
    }

    /// Returns the addresses that the node has chosen, each with the key of its setting.
    pub fn chosen_addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        self.addresses().into_iter().filter(|(key, _)| self.has_chosen(key)).collect()
    }

    /// Returns the content of the [`PORTS_FILE`].
    pub fn ports_file_text(&self) -> String {
        let line = |(key, address): (&str, SocketAddr)| format!("{key} = \"{address}\"\n");
        HEAD.to_owned() + &self.chosen_addresses().into_iter().map(line).collect::<String>()
    }
}

/// Puts the ports of the data directory in the place of the defaults. Blocks.
pub(super) fn load_beneath(settings: &mut Settings, problems: &mut Vec<Problem>) {
    let path: PathBuf = settings.data_dir.join(PORTS_FILE);
    let text: io::Result<String> = std::fs::read(&path).and_then(caskade_api::saved::decode_text);
    let outcome: Result<(), String> = match text.and_then(|text| parse(&text)) {
        Ok(values) => take(settings, &values),
        Err(error) => match error.kind() {
            // Other users than the node's may run `caskd config`.
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied => Ok(()),
            _ => Err(error.to_string()),
        },
    };
    if let Err(why) = outcome {
        let what: String = format!(
            "cannot read {}: {why}; correct the file, or remove it and give the node its ports with --listen \
             and --peer-listen",
            path.display()
        );
        problems.push(Problem::new(settings.source("data_dir").unwrap_or(&Source::Default), what));
    }
}

fn take(settings: &mut Settings, values: &Values) -> Result<(), String> {
    for setting in SETTINGS.iter().filter(|setting| CHOSEN_PORTS.contains(&setting.key)) {
        if let Some((text, _)) = values.get(setting.key).filter(|_| !settings.is_explicit(setting.key)) {
            settings.set(setting, text).map_err(|why| format!("{} {why}", setting.key))?;
            settings.set_source(setting.key, &Source::Chosen);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{ServerArgs, load};

    fn loaded(data_dir: &Path, variables: &[(&str, &str)]) -> Result<Settings, Vec<Problem>> {
        let usual = [("DATA_DIR", data_dir.to_str().unwrap()), ("BOOTSTRAP", "7901")];
        let all = usual.iter().chain(variables);
        let all = all.map(|(name, value)| (format!("CASKADE_{name}"), (*value).to_owned()));
        load(&ServerArgs::default(), all).map(|loaded| loaded.settings)
    }

    fn ports(settings: &Settings) -> [u16; 3] {
        [settings.listen, settings.peer_listen, settings.http_listen].map(|address| address.port())
    }

    #[test]
    fn named_port_is_never_changed_and_the_others_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let given = loaded(folder.path(), &[("HTTP_LISTEN", "9000")]).unwrap();
        assert!(given.may_choose_ports());
        let chosen = given.with_chosen_ports(|port| port + 20);
        assert_eq!(ports(&chosen), [7920, 7921, 9000]);

        std::fs::write(folder.path().join(PORTS_FILE), chosen.ports_file_text()).unwrap();
        assert_eq!(ports(&loaded(folder.path(), &[]).unwrap()), [7920, 7921, 7908]);
        assert_eq!(ports(&loaded(folder.path(), &[("LISTEN", "7900")]).unwrap()), [7900, 7921, 7908]);
    }

    #[test]
    fn node_that_names_an_address_or_joins_nobody_chooses_nothing() {
        let folder = tempfile::tempdir().unwrap();
        for given in [("LISTEN", "7900"), ("PEER_LISTEN", "7901"), ("ADVERTISE", "db1"), ("BOOTSTRAP", "")] {
            assert!(!loaded(folder.path(), &[given]).unwrap().may_choose_ports(), "{given:?}");
        }
    }

    #[test]
    fn damaged_file_prevents_the_start_instead_of_moving_the_node() {
        let folder = tempfile::tempdir().unwrap();
        for text in ["listen = ", "listen = 'nowhere'"] {
            std::fs::write(folder.path().join(PORTS_FILE), text).unwrap();
            let problems = loaded(folder.path(), &[]).unwrap_err();
            assert!(problems[0].what.contains(PORTS_FILE), "{problems:?}");
        }
    }
}
