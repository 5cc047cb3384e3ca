//! Runs the guides for operators: the commands of each page in their order, against real nodes, and compares
//! the output that the page states.
//!
//! A block `sh` has commands, and ends with code 0 or that of `exit=N`. A block `text` after it has lines
//! that the commands print, in this order, among others. A word with letters and digits stands for any word:
//! ids and sizes differ. A block `python` is a file, whose name is the comment in its first line.

mod readme;

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::tools::Tool;
use caskade_tests::{Program, Python, binary, with_limit, with_own_nodes};
use rustix::process::{Pid, Signal, kill_process_group};

use super::migrate::MEMCACHED_TOOL;

/// The pages that are run.
const GUIDES: [&str; 8] = [
    "docs/operating.md",
    "docs/two-machines.md",
    "docs/backup.md",
    "docs/migrating.md",
    "docs/applications.md",
    "docs/production.md",
    "docs/standby.md",
    "docs/caches.md",
];
/// The heading of the operating guide before which its first cluster runs. Other pages continue from there.
const AFTER_FIRST_CLUSTER: &str = "\n## Connect a client\n";
/// The programs that every page may run, besides those of Caskade.
const BASE_PROGRAMS: [&str; 11] =
    ["base64", "cat", "cp", "date", "grep", "head", "mkdir", "mv", "rm", "sleep", "tail"];
/// Includes the wait for the clusters of other tests.
const LIMIT: Duration = Duration::from_secs(1800);
const PAGE_MAX: Duration = Duration::from_secs(600);
/// Begins the output of each block; its place follows.
const MARK: &str = "@@ line ";

#[test]
fn operating_guide_does_what_it_states() {
    let programs = ["awk", "prometheus", "promtool", "redis-cli"];
    with_own_nodes(LIMIT, async || run_page(GUIDES[0], &programs).await);
}

#[test]
fn two_machines_and_a_witness_continue_after_the_loss_of_any_one() {
    with_own_nodes(LIMIT, async || run_page(GUIDES[1], &[]).await);
}

#[test]
fn backup_guide_does_what_it_states() {
    with_own_nodes(LIMIT, async || run_page(GUIDES[2], &[]).await);
}

#[test]
fn migrating_guide_does_what_it_states() {
    let programs = ["redis-server", "redis-cli", "memcached", MEMCACHED_TOOL, "gzip", "zcat"];
    with_own_nodes(LIMIT, async || run_page(GUIDES[3], &programs).await);
}

#[test]
fn standby_guide_does_what_it_states() {
    with_own_nodes(LIMIT, async || run_page(GUIDES[6], &[]).await);
}

#[test]
fn guide_to_caches_does_what_it_states() {
    with_own_nodes(LIMIT, async || run_steps(&steps_on_first_cluster("docs/caches.md")?, &[]).await);
}

#[test]
fn programs_of_the_applications_guide_survive_the_loss_of_their_node() {
    with_own_nodes(LIMIT, async || {
        let Some(python) = Python::with(&["redis~=6.4"]).await? else { return Ok(()) };
        let command = python.command(Path::new(""));
        let folder = Path::new(command.get_program()).parent().context("Python is in no folder")?;
        let mut steps = steps_on_first_cluster(GUIDES[4])?;
        steps[0].commands.push_str(&format!("\nPATH='{}':$PATH", folder.display()));
        run_steps(&steps, &[]).await
    });
}

#[test]
fn production_guide_does_what_it_states() {
    with_own_nodes(LIMIT, async || run_steps(&steps_on_first_cluster(GUIDES[5])?, &[]).await);
}

/// Begins a command line of a document. Some documents show the prompt.
const PROGRAMS: [&str; 3] = ["caskctl ", "caskd ", "casktop "];

#[test]
fn programs_know_the_commands_and_flags_in_all_documents() {
    with_limit(LIMIT, async || {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut checked = 0;
        for folder in ["", "docs", "packaging"] {
            for entry in fs::read_dir(root.join(folder))? {
                let path = entry?.path();
                let runs = GUIDES.iter().any(|guide| path.ends_with(guide));
                if runs || path.extension().is_none_or(|extension| extension != "md") {
                    continue;
                }
                for line in command_lines(&fs::read_to_string(&path)?) {
                    let mut words = line.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
                    let mut command = Command::new(binary(words.next().context("no program")?)?);
                    // The parser reads what precedes this flag first, and stops at an unknown word.
                    let output = command.args(words).arg("--help").output()?;
                    let error = String::from_utf8_lossy(&output.stderr);
                    ensure!(output.status.success(), "{}: {line}\n{error}", path.display());
                    checked += 1;
                }
            }
        }
        ensure!(checked > 40, "only {checked} commands were found");
        Ok(())
    });
}

/// Returns the commands of Caskade's programs in the blocks of a document, without comments and pipes.
fn command_lines(document: &str) -> Vec<String> {
    let mut in_block = false;
    let joined = document.replace("\\\n", " ");
    let mut commands = Vec::new();
    for line in joined.lines().map(str::trim) {
        in_block ^= line.starts_with("```");
        let line = line.strip_prefix("$ ").unwrap_or(line);
        // `call` sends whatever follows it to a node.
        if in_block && PROGRAMS.iter().any(|program| line.starts_with(program)) && !line.contains(" call ") {
            let end =
                [" #", " |", " &", " >", " <", ";", " ..."].iter().filter_map(|end| line.find(end)).min();
            commands.push(line[..end.unwrap_or(line.len())].to_owned());
        }
    }
    commands
}

/// A block of commands, and the lines that it must print.
#[derive(Debug, Default)]
struct Step {
    /// The page and its line, counted from 1.
    place: String,
    commands: String,
    code: String,
    output: Vec<String>,
}

fn read(page: &str) -> Result<String> {
    Ok(fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page))?)
}

async fn run_page(page: &str, programs: &[&str]) -> Result<()> {
    run_steps(&steps(page, &read(page)?)?, programs).await
}

/// Returns the steps that start the first cluster of the operating guide, and then those of `page`.
fn steps_on_first_cluster(page: &str) -> Result<Vec<Step>> {
    let guide = read(GUIDES[0])?;
    let (start, _) = guide.split_once(AFTER_FIRST_CLUSTER).context("the operating guide lacks a heading")?;
    Ok(steps(GUIDES[0], start)?.into_iter().chain(steps(page, &read(page)?)?).collect())
}

/// Runs steps, whose commands need `programs` besides [`BASE_PROGRAMS`].
async fn run_steps(steps: &[Step], programs: &[&str]) -> Result<()> {
    let shell = Tool::shell("bash", &[programs, &BASE_PROGRAMS].concat())?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let home = tempfile::tempdir()?;
    let clone = home.path().join("caskade");
    fs::create_dir_all(clone.join("target"))?;
    symlink(binary("caskd")?.parent().context("no folder")?, clone.join("target/release"))?;
    symlink(root.join("monitoring").canonicalize()?, clone.join("monitoring"))?;
    let output = run_script(&shell, &script(steps), home.path()).await?;
    let mut outputs = output.split(MARK).skip(1);
    for step in steps {
        let output = outputs.next().with_context(|| format!("{} did not run", step.place))?;
        let is_last = outputs.clone().next().is_none();
        ensure!(!is_last || output.contains("@@ end"), "{} failed:\n{output}", step.place);
        let mut lines = output.lines();
        for expected in &step.output {
            let found = lines.any(|line| fits(expected, line));
            ensure!(found, "{} does not print {expected:?}, but:\n{output}", step.place);
        }
    }
    Ok(())
}

fn steps(page: &str, text: &str) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    let mut lines = text.lines().zip(1..);
    while let Some((fence, line)) = lines.next() {
        let Some(kind) = fence.strip_prefix("```") else { continue };
        let block = lines.by_ref().map(|(line, _)| line).take_while(|line| *line != "```");
        let block: Vec<String> = block.map(str::to_owned).collect();
        let place = format!("{page}:{line}");
        match (kind.split_once(" exit=").unwrap_or((kind, "0")), steps.last_mut()) {
            (("sh", code), _) => {
                steps.push(Step { place, commands: block.join("\n"), code: code.to_owned(), output: vec![] });
            }
            (("python", code), _) => {
                let name = block.first().and_then(|line| line.strip_prefix("# "));
                let name = name.with_context(|| format!("{place}: the first line names no file"))?;
                let commands = format!("cat >{name} <<'END'\n{}\nEND", block.join("\n"));
                steps.push(Step { place, commands, code: code.to_owned(), output: vec![] });
            }
            (("text", _), Some(step)) => step.output = block,
            _ => bail!("{place}: a guide has only blocks `python` and `sh`, and `text` after them"),
        }
    }
    ensure!(!steps.is_empty(), "the page has no commands");
    Ok(steps)
}

/// Returns the page as one script. The addresses are those of a loopback network that only this test uses.
fn script(steps: &[Step]) -> String {
    let mut script = "exec 2>&1\nset -eu\n".to_owned();
    for Step { place, commands, code, .. } in steps {
        script.push_str(&format!("printf '\\n%s%s\\n' '{MARK}' {place}\n"));
        match code.as_str() {
            "0" => script.push_str(&format!("{commands}\n")),
            // Within a condition, `set -e` does not end the script.
            _ => script.push_str(&format!(
                "if {{\n{commands}\n}}; then code=0; else code=$?; fi\n[ $code = {code} ]\n"
            )),
        }
    }
    script.push_str("printf '\\n@@ end\\n'\n");
    let (high, low) = (rand::random_range(1..=254), rand::random_range(0..=254));
    script.replace("127.0.0.", &format!("127.{high}.{low}."))
}

/// Runs a script to its end, and returns its output. Then kills every process that it has started.
async fn run_script(shell: &Tool, script: &str, home: &Path) -> Result<String> {
    let file = home.join("script");
    fs::write(&file, script)?;
    let mut command = shell.command();
    for (name, _) in std::env::vars_os().filter(|(name, _)| name != "PATH") {
        command.env_remove(name);
    }
    command.arg(&file).current_dir(home).process_group(0).env("HOME", home);
    let mut program = Program::start(command, &home.join("page"))?;
    let ended = program.wait(PAGE_MAX).await;
    let group = i32::try_from(program.id()).ok().and_then(Pid::from_raw).context("no process id")?;
    // An error means that no process is left.
    let _ = kill_process_group(group, Signal::KILL);
    let output = program.output();
    ended.with_context(|| format!("its output:\n{output}"))?;
    Ok(output)
}

/// Returns whether a line has the expected words.
fn fits(expected: &str, line: &str) -> bool {
    let any = |word: &str| {
        word.contains(|c: char| c.is_ascii_digit()) && word.contains(|c: char| c.is_ascii_alphabetic())
    };
    let (mut expected, mut words) = (expected.split_whitespace(), line.split_whitespace());
    expected.by_ref().all(|wanted| words.next().is_some_and(|word| any(wanted) || word == wanted))
        && words.next().is_none()
}
