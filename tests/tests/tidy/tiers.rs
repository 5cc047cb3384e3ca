//! Checks that the tiers of `.ci/run` run every test that `cargo test --workspace` leaves out.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};

use super::function_name;
use super::source::{FILES, SOURCES, Source, read, root};

const GATE: &str = ".ci/run";
/// Ends of the only reasons for which neither tier runs a test.
const OUTSIDE_THE_GATE: [&str; 3] =
    ["prints figures\"]", "bash tests/releases/run\"]", "bash tests/releases/run fixtures\"]"];

/// Returns the words of one of the gate's arrays, which a `cargo test` of the gate must use.
fn array(name: &str) -> Result<BTreeSet<String>> {
    let (gate, used) = (read(GATE)?, format!("\"${{{name}[@]}}\""));
    let runs = |line: &str| line.trim_start().starts_with("$test_command ") && line.contains(&used);
    ensure!(gate.lines().any(runs), "{GATE} does not run {name}");
    let words = gate.split_once(&format!("\n{name}=(")).and_then(|(_, rest)| rest.split_once(')'));
    let (words, _) = words.with_context(|| format!("{GATE} has no array {name}"))?;
    Ok(words.split_whitespace().map(str::to_owned).collect())
}

/// Returns the words of the timed and the untimed array of `targets` or `tests`.
fn named(kind: &str) -> Result<BTreeSet<String>> {
    Ok(&array(&format!("timed_{kind}"))? | &array(&format!("untimed_{kind}"))?)
}

#[test]
fn the_gate_names_every_target_outside_the_quick_tier() -> Result<()> {
    let mut left_out = BTreeSet::new();
    for path in FILES.iter().filter(|path| !path.starts_with("tests/fuzz/")) {
        let Some(folder) = path.strip_suffix("/Cargo.toml") else { continue };
        let manifest = read(path)?;
        ensure!(!manifest.contains("autotests"), "{path}: `autotests` hides tests from the gate");
        for table in manifest.split("\n[").filter(|table| table.contains("\ntest = false")) {
            if table.starts_with("[test]]") {
                let name = table.lines().find_map(|line| line.strip_prefix("name = "));
                left_out.insert(format!("--test={}", name.context("a test has a name")?.trim_matches('"')));
            } else {
                let has_tests = |it: &Source| it.path.starts_with(folder) && it.code.contains("cfg(test)");
                ensure!(!SOURCES.iter().any(has_tests), "{path}: `test = false` hides unit tests");
            }
        }
    }
    ensure!(named("targets")? == left_out, "the targets of {GATE} must be {left_out:?}");
    Ok(())
}

#[test]
fn the_gate_names_every_ignored_test() -> Result<()> {
    let mut ignored = BTreeSet::new();
    for source in SOURCES.iter() {
        for (index, line) in source.text.lines().enumerate() {
            let is_outside = OUTSIDE_THE_GATE.iter().any(|reason| line.ends_with(reason));
            if line.trim_start().starts_with("#[ignore") && !is_outside {
                ignored.extend(source.text.lines().skip(index).find_map(function_name).map(str::to_owned));
            }
        }
    }
    ensure!(&named("tests")? | &array("long_tests")? == ignored, "the tests of {GATE} must be {ignored:#?}");
    Ok(())
}

#[test]
fn budgets_of_the_gate_fit_an_hour_on_two_processors() -> Result<()> {
    let mut is_long = false;
    let mut sum = 0;
    for line in read(GATE)?.lines() {
        // The functions of the long tier have such names, and no empty line.
        is_long = line.starts_with("long") || is_long && !line.is_empty();
        let step = line.rsplit("|| ").next().unwrap_or(line).trim_start().strip_prefix("step ");
        if let Some((budget, _)) = step.and_then(|step| step.split_once(' ')) {
            let budget: u32 = budget.parse().with_context(|| format!("{line}: the step has no budget"))?;
            sum += if is_long { 0 } else { budget };
        }
    }
    ensure!((1..=2 * 3600).contains(&sum), "the budgets add up to {sum} s; move work to the long tier");
    Ok(())
}

#[test]
fn every_row_of_the_changed_paths_names_files_and_tests() -> Result<()> {
    let seeds = read("tests/sim/tests/seeds.rs")?;
    let steps = read(".ci/changed")?;
    for row in rows_of(&read(".ci/changed.txt")?) {
        let mut words = row.split_whitespace();
        let path = words.next().unwrap_or_default();
        ensure!(path.starts_with('*') || root().join(path).exists(), "{path} does not exist");
        for word in words {
            let exists = match word.split_once(':') {
                Some(("unit", folder)) => root().join(folder).join("Cargo.toml").exists(),
                Some(("clusters", name)) => root().join(format!("tests/tests/clusters/{name}.rs")).exists(),
                Some(("faults", kind)) => seeds.contains(&format!("must_be_clean(\"{kind}\"")),
                _ => steps.contains(&format!("selects {word} ")),
            };
            ensure!(exists, "{path}: {word} selects nothing");
        }
    }
    Ok(())
}

/// Returns the full names of the tests with real processes.
fn tests_with_processes() -> Vec<String> {
    let mut tests = Vec::new();
    for source in SOURCES.iter() {
        let file = source.path.strip_prefix("tests/tests/").and_then(|path| path.split_once('/'));
        let Some((_, file)) = file else { continue };
        let module = file.trim_end_matches(".rs").replace('/', "::");
        let names = source.text.split("#[test]").skip(1).filter_map(|it| it.lines().find_map(function_name));
        tests.extend(names.map(|name| format!("{module}::{name}")));
    }
    tests
}

/// Returns the rows of a table, without its comments.
fn rows_of(table: &str) -> impl Iterator<Item = &str> {
    table.lines().filter(|row| !row.is_empty() && !row.starts_with('#'))
}

#[test]
fn long_tier_takes_no_test_of_a_promise_of_the_readme_or_of_a_release() -> Result<()> {
    let rules = read("docs/rules.md")?;
    let is_promise = |row: &&str| row.strip_prefix("| P").is_some_and(|it| it.starts_with(char::is_numeric));
    let promises = Vec::from_iter(rules.lines().filter(is_promise));
    ensure!(promises.len() == 6, "docs/rules.md must have a row for each promise");
    let modules = promises.iter().flat_map(|row| row.split('`').skip(1).step_by(2));
    let kept = Vec::from_iter(modules.chain(["lost_disk", "releases"]).map(|module| format!("{module}::")));
    let tests = tests_with_processes();
    for row in rows_of(&read(".ci/long.txt")?) {
        ensure!(tests.iter().any(|test| test.starts_with(row)), "{row}: no test has such a name");
        // A filter matches anywhere in a name.
        for test in tests.iter().filter(|test| test.contains(row)) {
            ensure!(!kept.iter().any(|module| test.starts_with(module)), "{test} must stay in the gate");
        }
    }
    Ok(())
}

#[test]
fn every_row_of_the_demands_names_a_test() -> Result<()> {
    let tests = tests_with_processes();
    for row in rows_of(&read("tests/demands.txt")?) {
        let (kind, start) = row.split_once(' ').unwrap_or_default();
        ensure!(["alone", "heavy", "calm", "faults"].contains(&kind), "{row}: the kind is unknown");
        ensure!(tests.iter().any(|test| test.starts_with(start)), "{row}: no test has such a name");
    }
    Ok(())
}
