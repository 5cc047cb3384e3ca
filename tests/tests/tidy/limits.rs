//! Renders the tables of `docs/limits.md` from comments in the source. The text around the tables stays.
//!
//! A constant that users can meet has a comment for each of its rows, directly above `const`:
//! `docs/limits.md#lua: Captures of a Lua pattern | error`, which may continue on further lines. Its value is
//! a product or shift of numbers and of constants in its file. Its name or type gives the unit.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, ensure};

use super::exceptions::Found;
use super::source::{SOURCES, Source, is_word, read};

pub(crate) const PAGE: &str = "docs/limits.md";
const MARKER: &str = "// docs/limits.md#";
const TABLE_HEAD: &str = "| limit | value | beyond it |\n|---|---|---|\n";
/// Units with their multiples of the smallest one, from the largest on.
const SIZES: &[(&str, u64)] = &[(" GiB", 1 << 30), (" MiB", 1 << 20), (" KiB", 1 << 10), (" bytes", 1)];
const TIMES: &[(&str, u64)] = &[(" h", 3_600_000), (" min", 60_000), (" s", 1000), (" ms", 1)];

/// Returns the page with a table at the end of each section.
///
/// # Errors
/// A comment is malformed or names no section, or a section has no row.
pub(crate) fn page() -> Result<String> {
    let mut rows: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for source in SOURCES.iter().filter(|source| !source.path.starts_with("tests/")) {
        for (at, _) in source.text.match_indices(MARKER) {
            let (anchor, text) = row(source, &source.text[at..]).with_context(|| source.path.clone())?;
            rows.entry(anchor).or_default().insert(text);
        }
    }
    let committed = read(PAGE)?;
    let mut sections = committed.split("\n## ");
    let mut page = sections.next().unwrap_or_default().to_owned();
    for section in sections {
        let anchor = section.lines().next().unwrap_or_default().to_lowercase().replace(' ', "-");
        let table = rows.remove(anchor.as_str()).with_context(|| format!("no comment names #{anchor}"))?;
        let text = section.split(TABLE_HEAD).next().unwrap_or_default().trim_end();
        page += &format!("\n## {text}\n\n{TABLE_HEAD}{}", String::from_iter(table));
    }
    ensure!(rows.is_empty(), "{PAGE} has no section for {rows:?}");
    Ok(page)
}

/// Returns the anchor and the row of the comment with which `rest` begins.
fn row<'a>(source: &Source, rest: &'a str) -> Result<(&'a str, String)> {
    let (anchor, rest) = rest[MARKER.len()..].split_once(": ").context("no colon behind the anchor")?;
    let mut lines = rest.lines().map(str::trim);
    let first = lines.next();
    let further =
        lines.clone().map_while(|line| line.strip_prefix("// ").filter(|_| !line.starts_with(MARKER)));
    let text = Vec::from_iter(first.into_iter().chain(further)).join(" ");
    let (limit, effect) = text.split_once(" | ").with_context(|| format!("no ` | ` in {text:?}"))?;
    let name = lines.find(|line| !line.starts_with("//")).and_then(constant_name);
    let name = name.with_context(|| format!("no constant below {text:?}"))?;
    let value = value(&source.code, name).with_context(|| format!("cannot compute {name}"))?;
    Ok((anchor, format!("| {limit} | {value} | {effect} |\n")))
}

fn constant_name(line: &str) -> Option<&str> {
    let (name, _) = line.split_once("const ")?.1.split_once(':')?;
    name.chars().all(is_word).then_some(name)
}

/// Returns the value of a constant, in the largest unit that states it exactly with one decimal.
fn value(code: &str, name: &str) -> Option<String> {
    let text = expression(code, name)?;
    let seconds = text.strip_prefix("Duration::from_secs(").and_then(|rest| rest.strip_suffix(')'));
    let (units, factor) = match seconds {
        Some(_) => (TIMES, 1000),
        None if name.contains("_MS") => (TIMES, 1),
        None if name.contains("_KIB") => (SIZES, 1024),
        None if name.contains("BYTES") => (SIZES, 1),
        None => (&[("", 1)][..], 1),
    };
    let number: u64 = evaluate(code, seconds.unwrap_or(text))? * factor;
    let (unit, size) =
        units.iter().find(|(_, size)| number >= *size && (number * 10).is_multiple_of(*size))?;
    let decimal = match number * 10 / size % 10 {
        0 => String::new(),
        tenths => format!(".{tenths}"),
    };
    Some(format!("{}{decimal}{unit}", grouped(number / size)))
}

fn expression<'a>(code: &'a str, name: &str) -> Option<&'a str> {
    Some(code.split_once(&format!("const {name}:"))?.1.split_once('=')?.1.split_once(';')?.0.trim())
}

fn evaluate(code: &str, text: &str) -> Option<u64> {
    if let Some((left, right)) = text.split_once(" << ") {
        return Some(evaluate(code, left)? << evaluate(code, right)?);
    }
    let factor =
        |text: &str| text.replace('_', "").parse().ok().or_else(|| evaluate(code, expression(code, text)?));
    text.split(" * ").map(factor).product()
}

fn grouped(number: u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1000),
    }
}

/// Returns the constants of engine and node that have MAX in their names and no doc comment.
pub(crate) fn undocumented() -> Vec<Found> {
    let is_product = |source: &&Source| {
        (source.path.starts_with("engine/src/") || source.path.starts_with("node/"))
            && !source.path.contains("fuzz")
    };
    let mut found = Vec::new();
    for source in SOURCES.iter().filter(is_product) {
        let mut has_doc = false;
        for (line, number) in source.text.lines().zip(1..) {
            let name =
                constant_name(line).filter(|name| name.contains("MAX") && !line.starts_with([' ', '/']));
            found.extend(
                name.filter(|_| !has_doc && !source.is_test_at(number)).map(|name| source.at(number, name)),
            );
            has_doc = line.starts_with("///") || (has_doc && line.starts_with(['/', '#']));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_read_exact_values_in_the_largest_unit() {
        for (name, expression, shown) in [
            ("A_BYTES_MAX", "66_048 << 10", Some("64.5 MiB")),
            ("A_BYTES_MAX", "65_535", Some("65,535 bytes")),
            ("A_BYTES_MAX", "8 * OTHER", Some("512 MiB")),
            ("A_KIB_MAX", "1024 * 1024", Some("1 GiB")),
            ("A_MS_MAX", "600_000", Some("10 min")),
            ("A_MAX", "Duration::from_secs(5)", Some("5 s")),
            ("A_MAX", "1 << 20", Some("1,048,576")),
            ("A_MAX", "OTHER + 1", None),
        ] {
            let code = format!("const OTHER: u64 = 64 << 20; const {name}: T = {expression};");
            assert_eq!(value(&code, name).as_deref(), shown);
        }
    }
}
