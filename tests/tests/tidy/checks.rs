//! Renders `docs/checks.md` from the checks of the doctor and from the alert rules.
//!
//! Rejects an alert without a severity, a summary or an action, and two entries with one anchor.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use caskade_api::doctor::{self, About};
use caskade_tests::pages;

use super::source::{is_word, read};

const HEAD: &str = "\
<!-- Generated from node/api/src/doctor and monitoring/alerts.yml. To rewrite it, run:
CASKADE_BLESS=1 cargo test --workspace --test tidy -- checks -->

# Checks and alerts

Look up a finding of `caskctl doctor` or an alert of Prometheus here by its name. A finding ends with the
name of its check:

```console
$ caskctl doctor
warning: node db2 is down (node-down)
  if its data directory exists, start it again as before: it fetches what it missed
```

The doctor prints the likely remedy. Add `--all-remedies` for the others; `--json` always has all of them.
The commands in these remedies have the names and addresses of your cluster.

| level | meaning | exit code |
|---|---|--:|
| error | Requests fail, or acknowledged data are at risk now. | 3 |
| warning | Nothing fails yet. | 1 |
| advice | A harm may follow. With `--strict`, advice counts as a warning. | 0 |
";
const OF_CLUSTER: &str = "
## Checks of the cluster

`caskctl doctor` runs these checks. Those whose names end with `-behind` watch the
[background jobs](monitoring.md#background-jobs).
";
const OF_MACHINE: &str = "
## Checks of a machine

`caskctl doctor --local` runs these checks on the machine of a running node, and `caskd check` runs them
before a start.
";
const ALERTS: &str = "
## Alerts

`monitoring/alerts.yml` has these rules for Prometheus, with their expressions. In an alert, the name of the
node and the measured value replace the words in capitals.
";
/// The templates in the summaries of alerts, and the words that stand for them.
const TEMPLATES: [(&str, &str); 5] = [
    ("{{ $labels.instance }}", "NODE"),
    ("{{ $labels.database }}", "NUMBER"),
    ("{{ $labels.kind }}", "KIND"),
    ("{{ $value | humanizeDuration }}", "TIME"),
    ("{{ $value }}", "NUMBER"),
];

#[test]
fn the_page_has_each_check_and_each_alert() -> Result<()> {
    let of_cluster = doctor::about_cluster();
    let mut page = format!("{HEAD}{OF_CLUSTER}");
    page.extend(of_cluster.iter().map(|about| check(about.name, about)));
    page.push_str(OF_MACHINE);
    for about in doctor::about_machine() {
        let is_shared = of_cluster.iter().any(|other| other.name == about.name);
        page.push_str(&check(&format!("{}{}", about.name, if is_shared { " (local)" } else { "" }), &about));
    }
    page.push_str(ALERTS);
    for rule in read("monitoring/alerts.yml")?.split("- alert: ").skip(1) {
        page.push_str(&alert(rule)?);
    }
    let mut headings = BTreeSet::new();
    for heading in page.lines().filter(|line| line.starts_with("### ")) {
        ensure!(headings.insert(heading.to_lowercase()), "two entries have the heading {heading}");
    }
    pages::check("docs/checks.md", &page)
}

fn check(heading: &str, about: &About) -> String {
    entry(heading, about.level(), &about.meaning, about.remedy)
}

/// Renders a rule, whose text begins with its name.
fn alert(rule: &str) -> Result<String> {
    let name = rule.lines().next().context("an alert has no name")?;
    let field = |key: &str| {
        let value = rule.lines().find_map(|line| line.trim_start().strip_prefix(key));
        value.map(|value| value.trim_matches('"')).with_context(|| format!("{name} lacks {key}"))
    };
    let summary = TEMPLATES
        .iter()
        .fold(field("summary: ")?.to_owned(), |text, (template, word)| text.replace(template, word));
    ensure!(!summary.contains("{{"), "TEMPLATES lacks a template of {name}: {summary}");
    let severity = field("labels: {severity: ")?.trim_end_matches('}');
    let level =
        field("for: ").map_or_else(|_| severity.to_owned(), |time| format!("{severity} after {time}"));
    Ok(entry(name, &level, &summary, field("action: ")?))
}

fn entry(heading: &str, level: &str, meaning: &str, remedy: &str) -> String {
    format!("\n### {heading}\n\n**{}.** {}\n\n{}\n", capital(level), sentence(meaning), sentence(remedy))
}

fn capital(text: &str) -> String {
    let mut rest = text.chars();
    rest.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(rest).collect()
}

/// Turns a text for a terminal into a sentence of Markdown, with links for pointers and settings as code.
fn sentence(text: &str) -> String {
    let word = |word: &str| {
        let bare = word.trim_matches(|c| !is_word(c));
        match bare.strip_prefix("docs/") {
            Some(link) => word.replace(bare, &format!("[{link}]({link})")),
            None if bare.contains('_') => word.replace(bare, &format!("`{bare}`")),
            None => word.to_owned(),
        }
    };
    // The parts in backticks are the odd ones.
    let parts = text.trim_end_matches('.').split('`').enumerate().map(|(at, part)| match at % 2 {
        0 => Vec::from_iter(part.split(' ').map(word)).join(" "),
        _ => part.to_owned(),
    });
    capital(&Vec::from_iter(parts).join("`")) + "."
}
