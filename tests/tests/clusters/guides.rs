//! Runs the guides: the commands of each page in their order, against real nodes, and compares the output
//! that the page states. [`page`] describes how a page marks its commands.
//!
//! A test runs one or more parts of pages in one shell, in an empty home directory that has a clone at
//! `~/caskade`. The programs must know the commands and flags of every block that no test runs.

mod page;
mod readme;

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::tools::{self, Tool};
use caskade_tests::{Program, Python, binary, with_limit, with_own_nodes};
use rustix::process::{Pid, Signal, kill_process_group};

use self::page::{Step, blocks, steps};
use super::migrate::MEMCACHED_TOOL;

/// Starts three protected nodes. Other pages continue from there.
const CLUSTER: &str = "deploy.md#cluster";
/// The programs that every page may run, besides those of Caskade.
const BASE_PROGRAMS: [&str; 11] =
    ["base64", "cat", "cp", "date", "grep", "head", "mkdir", "mv", "rm", "sleep", "tail"];
/// Includes the wait for the clusters of other tests.
const LIMIT: Duration = Duration::from_secs(1800);
const PAGE_MAX: Duration = Duration::from_secs(600);
/// Begins the output of each block; its place follows.
const MARK: &str = "@@ line ";

#[test]
fn start_guide_does_what_it_states() {
    with_own_nodes(LIMIT, async || {
        let Some(unshare) = own_network()? else { return Ok(()) };
        let steps = steps_of(&["start.md#start", "../README.md#undo", "start.md#stop"])?;
        let shell = shell(&["ip", "redis-cli"])?;
        let mut command = unshare;
        command.arg(shell.path());
        command.envs(shell.command().get_envs().filter_map(|(name, value)| Some((name, value?))));
        compare(&steps, &run_script(command, &script("ip link set lo up", &steps)).await?)
    });
}

#[test]
fn two_machines_and_a_witness_continue_after_the_loss_of_any_one() {
    run(&["deploy.md#two-machines"], &[]);
}

#[test]
fn operating_guide_does_what_it_states() {
    let parts = [CLUSTER, "deploy.md#client", "monitoring.md#prometheus", "operate.md#tasks"];
    run(&parts, &["awk", "prometheus", "promtool", "redis-cli"]);
}

#[test]
fn security_guide_does_what_it_states() {
    let changes = ["security.md#secret", "security.md#password", "security.md#certificates"];
    run(&[[CLUSTER, "deploy.md#compression", "operate.md#stop"], changes].concat(), &[]);
}

#[test]
fn failures_guide_does_what_it_states() {
    run(&["failures.md#incidents"], &[]);
}

#[test]
fn change_feed_guide_does_what_it_states() {
    run(&["change-feed.md#watch"], &[]);
}

#[test]
fn backup_guide_does_what_it_states() {
    run(&["backup.md#backup"], &[]);
}

#[test]
fn migrating_guide_does_what_it_states() {
    run(&["migrate.md#migrate"], &["redis-server", "redis-cli", "memcached", MEMCACHED_TOOL, "gzip", "zcat"]);
}

#[test]
fn guide_to_data_does_what_it_states() {
    run(&[CLUSTER, "data.md#data"], &[]);
}

#[test]
fn programs_of_the_applications_guide_survive_the_loss_of_their_node() {
    with_own_nodes(LIMIT, async || {
        let Some(python) = Python::with(&["redis~=6.4"]).await? else { return Ok(()) };
        let command = python.command(Path::new(""));
        let folder = Path::new(command.get_program()).parent().context("Python is in no folder")?;
        let steps = steps_of(&[CLUSTER, "clients.md#python"])?;
        run_on_loopback(&format!("PATH='{}':$PATH", folder.display()), &steps, &[]).await
    });
}

#[test]
fn a_test_runs_each_marked_part_of_a_page() -> Result<()> {
    let tests = include_str!("guides.rs");
    for path in documents()? {
        let name = path.file_name().context("no name")?.to_string_lossy();
        for part in blocks(&fs::read_to_string(&path)?).into_iter().filter_map(|block| block.part) {
            ensure!(tests.contains(&format!("{name}#{part}\"")), "no test runs {name}#{part}");
        }
    }
    Ok(())
}

/// Begins a command line of a document. Some documents show the prompt.
const PROGRAMS: [&str; 3] = ["caskctl ", "caskd ", "casktop "];

#[test]
fn programs_know_the_commands_and_flags_in_all_documents() {
    with_limit(LIMIT, async || {
        let mut checked = 0;
        for path in documents()? {
            let blocks = blocks(&fs::read_to_string(&path)?);
            // A test runs the other blocks, or compares them with the output.
            let shown = blocks.iter().filter(|block| block.part.is_none());
            for line in shown.flat_map(|block| command_lines(&block.text)) {
                let mut words = line.split_whitespace().map(|word| word.trim_matches(['"', '\'']));
                let mut command = Command::new(binary(words.next().context("no program")?)?);
                // The parser reads what precedes this flag first, and stops at an unknown word.
                let output = command.args(words).arg("--help").output()?;
                let error = String::from_utf8_lossy(&output.stderr);
                ensure!(output.status.success(), "{}: {line}\n{error}", path.display());
                checked += 1;
            }
        }
        ensure!(checked > 40, "only {checked} commands were found");
        Ok(())
    });
}

/// Returns the commands of Caskade's programs in a block, without comments and pipes.
fn command_lines(block: &str) -> Vec<String> {
    let joined = block.replace("\\\n", " ");
    let mut commands = Vec::new();
    for line in joined.lines().map(str::trim) {
        let line = line.strip_prefix("$ ").unwrap_or(line);
        // `call` sends whatever follows it to a node.
        if PROGRAMS.iter().any(|program| line.starts_with(program)) && !line.contains(" call ") {
            let end =
                [" #", " |", " &", " >", " <", ";", " ..."].iter().filter_map(|end| line.find(end)).min();
            commands.push(line[..end.unwrap_or(line.len())].to_owned());
        }
    }
    commands
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(page: &str) -> Result<String> {
    fs::read_to_string(root().join(page)).with_context(|| format!("reading {page}"))
}

/// Returns the paths of the pages that show commands to users.
fn documents() -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for folder in ["", "docs", "packaging"] {
        for entry in fs::read_dir(root().join(folder))? {
            paths.push(entry?.path());
        }
    }
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    Ok(paths)
}

/// Returns the steps of `parts` in their order. Each is named as `PAGE#PART`, with a page of `docs/`.
fn steps_of(parts: &[&str]) -> Result<Vec<Step>> {
    let mut all = Vec::new();
    for name in parts {
        let (page, part) = name.split_once('#').context("a part is named as PAGE#PART")?;
        let page = format!("docs/{page}");
        let mut blocks = blocks(&read(&page)?);
        blocks.retain(|block| block.part.as_deref() == Some(part));
        all.extend(Step::from_blocks(&page, blocks).context(name.to_string())?);
    }
    Ok(all)
}

/// Runs `parts`, whose commands need `programs` besides [`BASE_PROGRAMS`].
fn run(parts: &[&str], programs: &[&str]) {
    with_own_nodes(LIMIT, async || run_on_loopback("", &steps_of(parts)?, programs).await);
}

/// Runs `set_up` and then `steps`, with the addresses of a loopback network that only this test uses.
async fn run_on_loopback(set_up: &str, steps: &[Step], programs: &[&str]) -> Result<()> {
    let shell = shell(programs)?;
    let (high, low) = (rand::random_range(1..=254), rand::random_range(0..=254));
    let network = format!("127.{high}.{low}.");
    let output = run_script(shell.command(), &script(set_up, steps).replace("127.0.0.", &network)).await?;
    compare(steps, &output.replace(&network, "127.0.0."))
}

fn shell(programs: &[&str]) -> Result<Tool> {
    Tool::shell("bash", &[programs, &BASE_PROGRAMS].concat())
}

/// Returns the command that runs its arguments in a new network namespace, where the default ports are free.
/// `None`: this machine permits none, and the test is reported as skipped.
fn own_network() -> Result<Option<Command>> {
    const FLAGS: [&str; 2] = ["--map-root-user", "--net"];
    let unshare = Tool::find("unshare")?;
    let trial = unshare.command().args(FLAGS).arg(unshare.path()).arg("--version").output()?;
    if !trial.status.success() {
        tools::skip(&format!("no network namespace: {}", String::from_utf8_lossy(&trial.stderr)));
        return Ok(None);
    }
    let mut command = unshare.command();
    command.args(FLAGS);
    Ok(Some(command))
}

/// Returns the steps as one script.
fn script(set_up: &str, steps: &[Step]) -> String {
    let mut script = format!("exec 2>&1\nset -eu\nPATH=~/caskade/target/release:$PATH\n{set_up}\n");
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
    script + "printf '\\n@@ end\\n'\n"
}

/// Runs a script to its end by the command of a shell, and returns its output. Then kills every process that
/// it has started.
async fn run_script(mut shell: Command, script: &str) -> Result<String> {
    let folder = tempfile::tempdir()?;
    let home = folder.path();
    let clone = home.join("caskade");
    fs::create_dir_all(clone.join("target"))?;
    symlink(binary("caskd")?.parent().context("no folder")?, clone.join("target/release"))?;
    symlink(root().join("monitoring").canonicalize()?, clone.join("monitoring"))?;
    let file = home.join("script");
    fs::write(&file, script)?;
    for (name, _) in std::env::vars_os().filter(|(name, _)| name != "PATH") {
        shell.env_remove(name);
    }
    shell.arg(&file).current_dir(home).process_group(0).env("HOME", home);
    let mut program = Program::start(shell, &home.join("page"))?;
    let ended = program.wait(PAGE_MAX).await;
    let group = i32::try_from(program.id()).ok().and_then(Pid::from_raw).context("no process id")?;
    // An error means that no process is left.
    let _ = kill_process_group(group, Signal::KILL);
    let output = program.output();
    ended.with_context(|| format!("its output:\n{output}"))?;
    Ok(output)
}

/// Checks that the script ran every step, and that each printed the lines of its page.
fn compare(steps: &[Step], output: &str) -> Result<()> {
    let mut outputs = output.split(MARK).skip(1);
    for step in steps {
        let output = outputs.next().with_context(|| format!("{} did not run:\n{output}", step.place))?;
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

/// Returns whether a line has the expected words.
fn fits(expected: &str, line: &str) -> bool {
    let any = |word: &str| {
        word.contains(|c: char| c.is_ascii_digit()) && word.contains(|c: char| c.is_ascii_alphabetic())
    };
    let (mut expected, mut words) = (expected.split_whitespace(), line.split_whitespace());
    expected.by_ref().all(|wanted| words.next().is_some_and(|word| any(wanted) || word == wanted))
        && words.next().is_none()
}
