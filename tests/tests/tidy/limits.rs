//! Compares each row of `docs/bounds.md` with the constant, setting or option that it names, and renders
//! `docs/limits.md` from its tables, for users: without constants and files, and in the largest units.
//!
//! A row is `` | `NAME`: meaning | value and unit | `file` | at the limit | ``. Internal bounds, whose
//! meaning their doc comments state, have a line for each file:
//! `` - `file`: `NAME` value and unit (at the limit); ... ``. Values of the source are numbers, their shifts,
//! sums, products and quotients, other constants, and `Duration`s.

use anyhow::{Context as _, Result, bail, ensure};

use super::exceptions::Found;
use super::source::{SOURCES, Source, is_word, read, root};

const PAGE: &str = "docs/bounds.md";
const USERS_PAGE: &str = "docs/limits.md";
/// Precedes the rendered part of [`USERS_PAGE`].
const RENDERED: &str =
    "<!-- The rest is rendered from bounds.md: CASKADE_BLESS=1 cargo test --workspace --test tidy -->\n";
/// Each unit with the next larger one and their ratio, from the smallest on.
const LARGER_UNITS: [(&str, &str, u64); 6] = [
    ("bytes", "KiB", 1024),
    ("KiB", "MiB", 1024),
    ("MiB", "GiB", 1024),
    ("ms", "s", 1000),
    ("s", "min", 60),
    ("min", "h", 60),
];

/// Compares all rows. With `CASKADE_BLESS` set, writes the values that differ, and the users' page.
///
/// # Errors
/// The rows that differ, with the values of the source.
pub(crate) fn check_rows() -> Result<()> {
    let page = read(PAGE)?;
    let (mut text, mut problems, mut rows) = (String::new(), Vec::new(), 0);
    for line in page.lines() {
        let made = match line.get(..3) {
            Some("| `") => row(line),
            Some("- `") => bounds_of_file(line),
            _ => Ok(line.to_owned()),
        };
        let made = made.with_context(|| format!("in {PAGE}: {line}"))?;
        rows += usize::from(is_row(line));
        if made != line {
            problems.push(format!("is      {line}\nmust be {made}"));
        }
        text.push_str(&made);
        text.push('\n');
    }
    ensure!(rows > 100, "{PAGE} has only {rows} rows that are looked at");
    let committed = read(USERS_PAGE)?;
    let (head, _) =
        committed.split_once(RENDERED).with_context(|| format!("{USERS_PAGE} lacks {RENDERED}"))?;
    let rendered = format!("{head}{RENDERED}{}", tables_for_users(&text));
    if std::env::var_os("CASKADE_BLESS").is_some() {
        std::fs::write(root().join(USERS_PAGE), rendered).context(USERS_PAGE)?;
        return std::fs::write(root().join(PAGE), text).with_context(|| format!("cannot write {PAGE}"));
    }
    ensure!(problems.is_empty(), "{PAGE} is not what the source has:\n{}", problems.join("\n"));
    ensure!(committed == rendered, "{USERS_PAGE} is out of date; rewrite it with CASKADE_BLESS=1");
    Ok(())
}

/// Returns the sections of a page that have a table, without the names of constants and files.
fn tables_for_users(page: &str) -> String {
    let mut text = String::new();
    for section in page.split("\n## ").skip(1) {
        if let Some((head, table)) = section.split_once("\n| limit |") {
            let rows: String = table.lines().filter_map(row_for_users).collect();
            text.push_str(&format!("\n## {head}\n| limit | value | beyond it |\n|---|---|---|\n{rows}"));
        }
    }
    text
}

fn row_for_users(line: &str) -> Option<String> {
    let (name, rest) = line.strip_prefix("| `")?.split_once("`: ")?;
    let cells: Vec<&str> = rest.split(" | ").collect();
    let [meaning, value, _, effect] = cells[..] else { return None };
    let setting = if name.starts_with(char::is_lowercase) { format!(" (`{name}`)") } else { String::new() };
    Some(format!("| {meaning} | {}{setting} | {effect}\n", value_for_users(value)))
}

/// Returns a value with grouped digits, in the largest unit that states it exactly with one decimal.
fn value_for_users(value: &str) -> String {
    let (number, mut unit) = value.split_once(' ').unwrap_or((value, ""));
    let Ok(mut tenths) = number.parse::<u64>().map(|number| number * 10) else { return value.to_owned() };
    for (smaller, larger, ratio) in LARGER_UNITS {
        if unit == smaller && tenths >= ratio * 10 && tenths.is_multiple_of(ratio) {
            tenths /= ratio;
            unit = larger;
        }
    }
    let decimal = if tenths.is_multiple_of(10) { String::new() } else { format!(".{}", tenths % 10) };
    format!("{}{decimal} {unit}", grouped(tenths / 10)).trim_end().to_owned()
}

fn grouped(number: u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1000),
    }
}

/// Returns the constants with MAX in their names, outside of tests and fuzzing, that no row names.
///
/// # Errors
/// The page cannot be read.
pub(crate) fn without_row() -> Result<Vec<Found>> {
    let page = read(PAGE)?;
    let rows: Vec<&str> = page.lines().filter(|line| is_row(line)).collect();
    let has_row = |name: &str, path: &str| {
        let (names, path) = (['|', ':', ';'].map(|sign| format!("{sign} `{name}`")), format!("`{path}`"));
        rows.iter().any(|row| names.iter().any(|name| row.contains(name)) && row.contains(&path))
    };
    let mut found = Vec::new();
    let looked_at = |source: &&Source| {
        let is_in = |folder: &str| source.path.starts_with(folder);
        (is_in("engine/src/") || is_in("node/")) && !is_in("node/client/") && !source.path.contains("fuzz")
    };
    for source in SOURCES.iter().filter(looked_at) {
        for (line, number) in source.text.lines().zip(1..) {
            let name =
                line.split("const ").nth(1).and_then(|rest| rest.split(':').next()).unwrap_or_default();
            let top = !line.starts_with(' ') && !source.is_test_at(number);
            if top && name.contains("MAX") && name.chars().all(is_word) && !has_row(name, &source.path) {
                found.push(source.at(number, name));
            }
        }
    }
    Ok(found)
}

fn is_row(line: &str) -> bool {
    line.starts_with("| `") || line.starts_with("- `")
}

/// Returns a row with the value that the source has.
fn row(line: &str) -> Result<String> {
    let mut cells: Vec<&str> = line.split(" | ").collect();
    let [first, value, path, _] = cells[..] else { bail!("a row has four cells") };
    let name = first.split('`').nth(1).context("no name in backticks")?;
    let made = present_value(name, path.trim_matches('`'), value)?;
    cells[1] = &made;
    Ok(cells.join(" | "))
}

/// Returns the line of a file with the values that the source has.
fn bounds_of_file(line: &str) -> Result<String> {
    let (path, bounds) = line[3..].split_once("`: ").context("no file before a colon")?;
    let bound = |bound: &str| {
        let (name, rest) = bound.trim_start_matches('`').split_once("` ").context("no name in backticks")?;
        let (value, effect) = rest.split_at(rest.find(" (").unwrap_or(rest.len()));
        Ok(format!("`{name}` {}{effect}", present_value(name, path, value)?))
    };
    Ok(format!("- `{path}`: {}", bounds.split("; ").map(bound).collect::<Result<Vec<_>>>()?.join("; ")))
}

/// Returns the value that a file gives a name, in the unit of `value`.
fn present_value(name: &str, path: &str, value: &str) -> Result<String> {
    let unit = value.split_once(' ').map_or("", |(_, unit)| unit);
    let source = SOURCES.iter().find(|source| source.path == path).context("no such file")?;
    let found = find(source, name).with_context(|| format!("the file does not define {name} as a number"))?;
    let (scale, divided) = (scale(name, found.is_time, unit)?, found.number);
    ensure!(divided % scale == 0, "{divided} is no whole number of {unit}");
    Ok(format!("{} {unit}", divided / scale).trim_end().to_owned())
}

/// Returns the number of units of the source in one unit of the row.
fn scale(name: &str, is_time: bool, unit: &str) -> Result<i128> {
    let in_ms = is_time || name.to_ascii_lowercase().split('_').any(|part| part == "ms");
    Ok(match (unit, in_ms) {
        ("ms", true) => 1,
        ("s", true) => 1000,
        (_, true) => bail!("a time is in ms or s"),
        ("KiB", _) if name.contains("_KIB") => 1,
        ("KiB", _) => 1 << 10,
        ("MiB", _) => 1 << 20,
        ("GiB", _) => 1 << 30,
        _ => 1,
    })
}

/// A number of the source; times are in milliseconds.
#[derive(Clone, Copy)]
struct Value {
    number: i128,
    is_time: bool,
}

/// Returns the value of a constant, of a setting, or of a field where it gets its default.
fn find(source: &Source, name: &str) -> Option<Value> {
    let code = &source.code;
    if let Some((_, rest)) = code.split_once(&format!("const {name}:")) {
        return evaluate(rest.split_once('=')?.1.split_once(';')?.0, source);
    }
    let begin = format!("    {name}: ");
    code.lines().filter(|line| line.contains(&begin)).find_map(|line| {
        let rest = line.split_once(&begin)?.1.trim_end_matches([';', ',']);
        // In the table of settings, the default may be followed by the way in which the setting changes.
        let rest = rest.trim_end_matches(", Live").trim_end_matches(", AtFounding");
        evaluate(rest.rsplit(", ").next()?, source)
    })
}

fn evaluate(text: &str, source: &Source) -> Option<Value> {
    let mut tokens = tokens(text);
    tokens.reverse();
    let value = shifted(&mut tokens, source)?;
    tokens.is_empty().then_some(value)
}

/// Splits an expression into names with their paths, numbers and signs.
fn tokens(text: &str) -> Vec<String> {
    let mut tokens: Vec<String> = Vec::new();
    let mut joins = false;
    for c in text.chars() {
        let in_name = is_word(c) || c == ':';
        match tokens.last_mut() {
            Some(last) if joins && in_name => last.push(c),
            Some(last) if c == '<' && last == "<" => last.push(c),
            _ if !c.is_whitespace() => tokens.push(c.to_string()),
            _ => {}
        }
        joins = in_name;
    }
    tokens
}

fn shifted(tokens: &mut Vec<String>, source: &Source) -> Option<Value> {
    let mut left = sum(tokens, source)?;
    while tokens.last().is_some_and(|token| token == "<<") {
        tokens.pop();
        left.number <<= u32::try_from(sum(tokens, source)?.number).ok()?;
    }
    Some(left)
}

fn sum(tokens: &mut Vec<String>, source: &Source) -> Option<Value> {
    let mut left = product(tokens, source)?;
    while let Some(sign) = tokens.pop_if(|token| token == "+" || token == "-") {
        let right = product(tokens, source)?.number;
        left.number += if sign == "+" { right } else { -right };
    }
    Some(left)
}

fn product(tokens: &mut Vec<String>, source: &Source) -> Option<Value> {
    let mut left = atom(tokens, source)?;
    while let Some(sign) = tokens.pop_if(|token| token == "*" || token == "/") {
        let right = atom(tokens, source)?.number;
        left.number = if sign == "*" { left.number * right } else { left.number.checked_div(right)? };
    }
    Some(left)
}

fn atom(tokens: &mut Vec<String>, source: &Source) -> Option<Value> {
    let token = tokens.pop()?;
    let value = match token.as_str() {
        "(" => inside(tokens, source)?,
        "Duration::from_secs" | "Duration::from_millis" => {
            tokens.pop_if(|token| token == "(")?;
            let unit = if token.ends_with("secs") { 1000 } else { 1 };
            Value { number: inside(tokens, source)?.number * unit, is_time: true }
        }
        _ if token.starts_with(|c: char| c.is_ascii_digit()) => {
            Value { number: token.replace('_', "").parse().ok()?, is_time: false }
        }
        name => named(name, source)?,
    };
    while tokens.pop_if(|token| token == "as").is_some() {
        tokens.pop()?;
    }
    Some(value)
}

fn inside(tokens: &mut Vec<String>, source: &Source) -> Option<Value> {
    let value = shifted(tokens, source)?;
    tokens.pop_if(|token| token == ")")?;
    Some(value)
}

/// Returns the value of another constant: of the same file, or of any if it is not defined there.
fn named(name: &str, source: &Source) -> Option<Value> {
    let defined = |source: &&Source| source.text.contains(&format!("const {name}:"));
    let source = Some(source).filter(defined).or_else(|| SOURCES.iter().find(defined))?;
    find(source, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_read_exact_values_in_the_largest_unit() {
        for (value, shown) in [
            ("66048 KiB", "64.5 MiB"),
            ("1048576 KiB", "1 GiB"),
            ("65535 bytes", "65,535 bytes"),
            ("512 MiB", "512 MiB"),
            ("600000 ms", "10 min"),
            ("1048576", "1,048,576"),
            ("1000 levels", "1,000 levels"),
        ] {
            assert_eq!(value_for_users(value), shown);
        }
    }
}
