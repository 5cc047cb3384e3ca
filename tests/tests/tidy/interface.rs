//! Checks that the libraries offer exactly the recorded items, so no promise is broken or made by chance.
//!
//! An item is known by its crate, its type if it has one, and its name. Signatures are not compared.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

use super::source::{SOURCES, Source, is_word, read, root};

/// Each line has a crate, a type or `-`, and the names of its items.
const LIST: &str = "tests/releases/interface.txt";
const KEYWORDS: [&str; 11] =
    ["pub", "async", "unsafe", "fn", "const", "static", "struct", "enum", "trait", "type", "mod"];

/// Crate, type and name.
type Item = [String; 3];

fn first_name(code: &str) -> &str {
    code.split(|letter| !is_word(letter))
        .find(|word| !word.is_empty() && !KEYWORDS.contains(word))
        .unwrap_or_default()
}

#[derive(Default)]
struct Interface {
    /// Each item, after the path of its file.
    items: Vec<(String, Item)>,
    /// Paths of hidden modules without `.rs`, and hidden types after their crates.
    hidden: BTreeSet<String>,
}

impl Interface {
    fn add(&mut self, source: &Source, package: &str) {
        let module = ["/lib.rs", "/mod.rs", ".rs"].iter().find_map(|end| source.path.strip_suffix(end));
        let mut owner = "-";
        // Variants, and the functions of a trait, need no `pub`.
        let mut is_open = false;
        let mut is_hidden = false;
        for (_, line) in (1..).zip(source.code.lines()).filter(|(number, _)| !source.is_test_at(*number)) {
            let code = line.trim_start();
            if code.is_empty() || code.starts_with('#') {
                is_hidden |= code == "#[doc(hidden)]" || code.starts_with("#[cfg(") && code.contains("test");
                continue;
            }
            let depth = line.len() - code.len();
            let name = first_name(code);
            let is_member =
                is_open && depth == 4 && (code.starts_with(char::is_uppercase) || code.starts_with("fn "));
            if std::mem::take(&mut is_hidden) {
                if depth == 0 {
                    self.hidden.extend([
                        format!("{}/{name}", module.unwrap_or_default()),
                        format!("{package} {name}"),
                    ]);
                }
            } else if is_member || code.starts_with("pub ") && name != "use" && !code.contains('$') {
                let owner = if depth == 0 { "-" } else { owner };
                self.items.push((source.path.clone(), [package, owner, name].map(str::to_owned)));
            }
            if depth == 0 {
                is_open = code.starts_with("pub enum") || code.starts_with("pub trait");
                let head = if code.starts_with("impl<") {
                    code.split_once("> ").map(|it| it.1)
                } else {
                    code.strip_prefix("impl")
                };
                owner = Some(head.map_or(name, first_name)).filter(|name| !name.is_empty()).unwrap_or("-");
            }
        }
    }

    fn shown(self) -> BTreeSet<Item> {
        let is_shown = |(path, [package, owner, _]): &(String, Item)| {
            let mut modules = path.match_indices(['/', '.']).map(|(end, _)| &path[..end]);
            !modules.any(|it| self.hidden.contains(it))
                && !self.hidden.contains(&format!("{package} {owner}"))
        };
        self.items.into_iter().filter(is_shown).map(|(_, item)| item).collect()
    }
}

fn record(items: &BTreeSet<Item>) -> Result<()> {
    let mut lines = BTreeMap::new();
    for [package, owner, name] in items {
        let line = lines.entry((package, owner)).or_insert_with(|| format!("{package} {owner}"));
        line.extend([" ", name]);
    }
    Ok(std::fs::write(root().join(LIST), Vec::from_iter(lines.into_values()).join("\n") + "\n")?)
}

#[test]
fn public_items_are_the_recorded_ones() -> Result<()> {
    let mut interface = Interface::default();
    for source in
        SOURCES.iter().filter(|it| ["engine/", "node/", "tui/"].iter().any(|top| it.path.starts_with(top)))
    {
        if let Some((package, _)) = source.path.split_once("/src/") {
            interface.add(source, package);
        }
    }
    let found = interface.shown();
    let mut recorded = BTreeSet::new();
    for line in read(LIST)?.lines() {
        if let [package, owner, ref names @ ..] = Vec::from_iter(line.split(' '))[..] {
            recorded.extend(names.iter().map(|name| [package, owner, name].map(str::to_owned)));
        }
    }
    let lost = Vec::from_iter(recorded.difference(&found));
    ensure!(lost.is_empty(), "programs may use these items, so they must stay: {lost:?}");
    if std::env::var_os("CASKADE_PROMISE").is_some() {
        return record(&found);
    }
    let new = Vec::from_iter(found.difference(&recorded));
    ensure!(
        new.is_empty(),
        "mark these items #[doc(hidden)], or promise them with CASKADE_PROMISE=1: {new:?}"
    );
    Ok(())
}
