//! Checks the links between documents: the file exists, and so does the heading that an anchor names. This
//! holds in the repository, and among the files that the packages carry, and for the pointers to the manual
//! in programs, alerts, the chart and scripts.
//!
//! Skips blocks of code, and links to other places than files of the repository.

use anyhow::{Result, ensure};

use super::exceptions::Found;
use super::source::{FILES, read};

const README: &str = "README.md";
/// Lists the files and folders that `packaging/release` copies into the packages.
const MANUAL: &str = "packaging/manual.txt";
/// The asset of the Debian package that installs these copies. The package compresses none of their pages.
const MANUAL_ASSET: &str = r#"["../target/package/manual/**/*", "usr/share/doc/caskade/", "644"]"#;

/// Returns the links that lead nowhere.
///
/// # Errors
/// A document cannot be read.
pub(crate) fn broken() -> Result<Vec<Found>> {
    broken_among(&FILES)
}

/// Returns the pointers such as `docs/checks.md#alerts` in files other than documents that lead nowhere.
///
/// # Errors
/// A page that a pointer names cannot be read.
pub(crate) fn broken_pointers() -> Result<Vec<Found>> {
    let mut found: Vec<Found> = Vec::new();
    // The tests of these rules name pages that do not exist on purpose.
    for path in FILES.iter().filter(|path| !path.ends_with(".md") && !is_within(path, "tests/tests/tidy")) {
        // Stored data are no text.
        let Ok(text) = read(path) else { continue };
        for (line, pointer) in pointers(&text) {
            if !leads_somewhere(&FILES, README, pointer)? {
                found.push(Found { path: path.clone(), line, what: format!("{pointer} does not exist") });
            }
        }
    }
    Ok(found)
}

/// Returns the pointers of a text to pages in docs/, each from the root of the repository, with their lines.
fn pointers(text: &str) -> Vec<(usize, &str)> {
    let in_pointer = |c: char| c.is_ascii_alphanumeric() || "/#._-".contains(c);
    let mut found: Vec<(usize, &str)> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        // An address of another site has a name before its `docs/`.
        let words = line.split(|c| !in_pointer(c)).map(|word| word.trim_matches(['.', '/']));
        let pages = words.filter(|word| word.starts_with("docs/") && word.contains(".md"));
        found.extend(pages.map(|pointer| (number, pointer)));
    }
    found
}

/// Returns the links of the packaged manual that lead to no packaged file or heading.
///
/// # Errors
/// The list of the manual names something that does not exist, or the Debian package does not use it.
pub(crate) fn broken_in_packages() -> Result<Vec<Found>> {
    ensure!(
        read("node/Cargo.toml")?.contains(MANUAL_ASSET),
        "node/Cargo.toml lacks the asset {MANUAL_ASSET}"
    );
    let mut packaged = Vec::new();
    for entry in read(MANUAL)?.lines().filter(|line| !line.starts_with('#')) {
        let before = packaged.len();
        packaged.extend(FILES.iter().filter(|file| is_within(file, entry)).cloned());
        ensure!(packaged.len() > before, "{MANUAL} names {entry}, which does not exist");
    }
    ensure!(packaged.iter().any(|file| file == README), "{MANUAL} lacks {README}, which the unit names");
    broken_among(&packaged)
}

/// Returns the links of the documents among `files` that lead to none of `files`, or to no heading there.
fn broken_among(files: &[String]) -> Result<Vec<Found>> {
    let mut found = Vec::new();
    for path in files.iter().filter(|path| path.ends_with(".md")) {
        for (line, link) in links(&read(path)?) {
            if !leads_somewhere(files, path, &link)? {
                found.push(Found { path: path.clone(), line, what: format!("{link} does not exist") });
            }
        }
    }
    Ok(found)
}

/// Returns the documents that the README does not link. A link to their folder does not count.
///
/// # Errors
/// The README cannot be read.
pub(crate) fn not_in_readme() -> Result<Vec<Found>> {
    let target = |(_, link): &(usize, String)| resolve(README, link.split('#').next().unwrap_or_default());
    let linked: Vec<String> = links(&read(README)?).iter().map(target).collect();
    let pages = FILES.iter().filter(|path| path.ends_with(".md") && *path != README);
    let found = |path: &String| Found { path: path.clone(), line: 1, what: "no link to it".to_owned() };
    Ok(pages.filter(|path| !linked.contains(path)).map(found).collect())
}

/// Returns the lines of a document outside of blocks of code, numbered from 1.
fn lines(document: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_block = false;
    let text = move |(_, line): &(usize, &str)| {
        let fence = line.trim_start().starts_with("```");
        in_block ^= fence;
        !in_block && !fence
    };
    (1..).zip(document.lines()).filter(text)
}

fn links(document: &str) -> Vec<(usize, String)> {
    let of = |(number, line): (usize, &str)| -> Vec<(usize, String)> {
        let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let inner = targets.filter(|target| !target.contains("://") && !target.starts_with("mailto:"));
        inner.map(|target| (number, target.to_owned())).collect()
    };
    lines(document).flat_map(of).collect()
}

/// Returns whether a file is `path` itself, or lies in the folder `path`.
fn is_within(file: &str, path: &str) -> bool {
    file.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn leads_somewhere(files: &[String], from: &str, link: &str) -> Result<bool> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let path = if file.is_empty() { from.to_owned() } else { resolve(from, file) };
    if !files.iter().any(|known| is_within(known, &path)) {
        return Ok(false);
    }
    Ok(anchor.is_empty() || lines(&read(&path)?).filter_map(|(_, line)| heading(line)).any(|id| id == anchor))
}

/// Returns the path that a relative link in a document leads to.
fn resolve(from: &str, link: &str) -> String {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            ".." => drop(parts.pop()),
            "." | "" => {}
            name => parts.push(name),
        }
    }
    parts.join("/")
}

/// Returns the anchor of a heading, as GitHub makes it; `None` if the line is no heading.
fn heading(line: &str) -> Option<String> {
    let text = line.trim_start_matches('#').strip_prefix(' ').filter(|_| line.starts_with('#'))?;
    let kept = text.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    Some(kept.collect::<String>().to_lowercase().replace(' ', "-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_read_outside_of_code_and_resolved_from_their_document() {
        let document = "see [a](a.md#b), [c](https://c)\n```\n[d](d.md)\n```\n[e](../e.md)";
        assert_eq!(links(document), [(1, "a.md#b".to_owned()), (5, "../e.md".to_owned())]);
        assert_eq!(resolve("docs/design/x.md", "../a.md"), "docs/a.md");
        assert_eq!(heading("## `CASK.X`, and more").as_deref(), Some("caskx-and-more"));
        assert_eq!(heading("#no heading"), None);
    }

    #[test]
    fn pointer_needs_its_page_and_its_heading() -> Result<()> {
        let text = "see docs/a.md#b-c.\n(\"/../docs/d/e.md\") https://f.example/docs/g.md docs/images";
        assert_eq!(pointers(text), [(1, "docs/a.md#b-c"), (2, "docs/d/e.md")]);
        assert!(leads_somewhere(&FILES, README, "docs/checks.md#node-down")?);
        assert!(!leads_somewhere(&FILES, README, "docs/checks.md#node-gone")?);
        assert!(!leads_somewhere(&FILES, README, "docs/absent.md")?);
        Ok(())
    }

    #[test]
    fn link_to_a_file_that_is_left_out_is_broken() -> Result<()> {
        let without: Vec<String> = FILES.iter().filter(|file| *file != "CONTRIBUTING.md").cloned().collect();
        assert!(broken_among(&without)?.iter().any(|found| found.what.contains("CONTRIBUTING.md")));
        Ok(())
    }
}
