//! Checks that the stored files of the releases are those that the releases wrote.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use caskade_tests::object_store::sha256;

use super::source::{FILES, read, root};

const FOLDER: &str = "tests/releases/stored/";
/// In the format of `sha256sum`. No variable rewrites it: a release only adds lines.
const CHECKSUMS: &str = "tests/releases/stored.sha256";

#[test]
fn no_stored_file_of_a_release_is_changed_removed_or_added() -> Result<()> {
    let recorded: BTreeSet<String> = read(CHECKSUMS)?.lines().map(str::to_owned).collect();
    let mut found = BTreeSet::new();
    for name in FILES.iter().filter_map(|path| path.strip_prefix(FOLDER)) {
        found.insert(format!("{}  {name}", sha256(&std::fs::read(root().join(FOLDER).join(name))?)));
    }
    let lines = recorded.symmetric_difference(&found);
    let names = BTreeSet::from_iter(lines.filter_map(|line| line.split(' ').next_back()));
    ensure!(
        names.is_empty(),
        "these files differ from {CHECKSUMS}; restore them from the history: {names:#?}"
    );
    Ok(())
}
