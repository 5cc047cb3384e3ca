//! Runs the README's cluster by hand as it is printed, and then what happens to such a cluster: nodes that
//! start in any order, a lost directory, and ports that others have taken.
//!
//! Each test has a network namespace of its own, in which the default ports are free.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_api::Status;
use caskade_tests::tools::{self, Tool};
use caskade_tests::{Finished, Program, Terminal, binary, eventually, run, wait_for_log, with_own_nodes};
use rustix::process::Signal;
use tempfile::TempDir;

use super::{LIMIT, read, steps};

const HEADING: &str = "\n## A cluster by hand\n";
const STEP_MAX: Duration = Duration::from_secs(60);
/// Number of keys that a test writes: enough for every node to have some.
const KEYS: usize = 100;

#[test]
fn readme_starts_a_cluster_whose_tools_outlive_the_first_node() {
    on_new_machine(async |shell, lines| {
        let mut nodes = shell.start_at_once(&lines[..3]).await?;
        let addrs = BTreeSet::from_iter(nodes.iter().map(|node| node.field("resp")));
        ensure!(addrs.iter().eq(&["127.0.0.1:7900", "127.0.0.1:7910", "127.0.0.1:7920"]), "{addrs:?}");
        let mut doctor = "caskctl doctor";
        for line in &lines[3..] {
            match line.split(' ').next() {
                Some("caskd") => nodes.extend(shell.start_at_once(std::slice::from_ref(line)).await?),
                Some("casktop") => shell.sees_on_dashboard(line, &nodes).await?,
                _ if line.contains("doctor") => doctor = line,
                _ => drop(shell.types(line).await?.success()?),
            }
        }

        nodes[0].program.kill9()?;
        eventually("the doctor names the dead node", STEP_MAX, async || {
            let found = shell.types(doctor).await?;
            let names_it = |line: &str| line.contains("127.0.0.1:7900") && line.contains("down");
            ensure!(found.code != Some(0) && found.stdout.lines().any(names_it), "{found:?}");
            ensure!(found.stderr.contains("127.0.0.1:7900 does not answer; using"), "{found:?}");
            Ok(())
        })
        .await?;
        shell.sees_on_dashboard("casktop", &nodes).await?;
        ensure!(shell.types("caskctl ECHO here").await?.success()? == "here\n");
        for of_one_node in ["caskctl ping", "caskctl --addr 7900 status"] {
            let refusal = shell.types(of_one_node).await?.refusal()?;
            ensure!(refusal.contains("cannot connect to 127.0.0.1:7900"), "{refusal}");
        }
        Ok(())
    });
}

#[test]
fn first_node_loses_its_directory_and_only_its_own_line_takes_its_place() {
    on_new_machine(async |shell, lines| {
        let mut nodes = shell.start_at_once(&lines[..3]).await?;
        shell.writes_keys().await?;
        nodes[0].program.kill9()?;
        std::fs::remove_dir_all(shell.home.path().join("caskade-data"))?;

        // The default ports are free now, but they are a member's.
        nodes.extend(shell.start_at_once(&["caskd --data-dir n4 --bootstrap 7911".to_owned()]).await?);
        ensure!(nodes[3].field("resp") == "127.0.0.1:7930", "{}", nodes[3].ready);

        let refusal = shell.types(&lines[0]).await?.refusal()?;
        let flags = refusal.split('`').nth(1).with_context(|| format!("no flags in {refusal}"))?;
        nodes[0] = shell.start_at_once(&[format!("{} {flags}", lines[0])]).await?.remove(0);
        ensure!(nodes[0].field("resp") == "127.0.0.1:7900", "{}", nodes[0].ready);
        shell.has_exactly(&nodes).await
    });
}

#[test]
fn lines_start_in_any_order_and_each_node_keeps_its_ports_and_its_place() {
    on_new_machine(async |shell, lines| {
        let mut early = Vec::new();
        for line in [&lines[2], &lines[1]] {
            early.push(shell.start(line)?);
        }
        wait_for_log("no bootstrap peer has answered yet", STEP_MAX, || early[0].output()).await?;
        early.push(shell.start(&lines[0])?);
        let mut nodes = Vec::new();
        for program in early {
            nodes.push(Node::when_ready(program).await?);
        }
        shell.writes_keys().await?;
        nodes[0].program.signal(Signal::HUP)?;
        let in_use = shell.types(&lines[1]).await?.refusal()?;
        ensure!(in_use.contains("is in use by process") && !in_use.contains("listen"), "{in_use}");
        wait_for_log("adopted the changed settings", STEP_MAX, || nodes[0].program.output()).await?;
        nodes.iter_mut().try_for_each(|node| node.program.kill9())?;
        ensure!(!nodes[0].program.output().contains("need a restart"), "{}", nodes[0].program.output());

        let taken = nodes[0].field("resp");
        let other = format!("caskd --data-dir other --listen {taken} --peer-listen 0 --requirepass other");
        let other = shell.start_at_once(&[other]).await?;
        let refusal = shell.types(&lines[2]).await?.refusal()?;
        ensure!(refusal.contains(&format!("cannot listen on {taken}")), "{refusal}");
        for tool in ["caskctl --pass first status", "casktop --pass first --once"] {
            let asked = shell.types(tool).await?;
            ensure!(asked.code != Some(0) && !format!("{asked:?}").contains("WRONGPASS"), "{asked:?}");
        }
        let info = shell.types(&format!("caskctl --addr {taken} --pass other call INFO stats")).await?;
        ensure!(info.stdout.contains("acl_access_denied_auth:0"), "it has got a password: {info:?}");
        drop(other);

        // The second line begins while the default ports are free.
        for (at, program) in [(1, shell.start(&lines[1])?), (0, shell.start(&lines[2])?)] {
            let node = Node::when_ready(program).await?;
            ensure!(node.ready == nodes[at].ready, "{} was {}", node.ready, nodes[at].ready);
            nodes[at] = node;
        }
        nodes[2].program = shell.start_at_once(&lines[..1]).await?.remove(0).program;
        shell.has_exactly(&nodes).await
    });
}

#[test]
fn node_in_its_own_list_has_the_default_ports_and_a_new_one_leaves_those_that_a_member_has_named() {
    on_new_machine(async |shell, _| {
        let lines = ["caskd", "caskd --data-dir n2 --listen 7910 --peer-listen 9001 --http-listen 0"];
        let mut nodes =
            shell.start_at_once(&lines.map(|line| format!("{line} --bootstrap 7901,9001"))).await?;
        ensure!(nodes[0].field("resp") == "127.0.0.1:7900", "{}", nodes[0].ready);
        nodes[1].program.kill9()?;
        let third = shell.start("caskd --data-dir n3 --bootstrap 7901")?;
        wait_for_log("has chosen its ports listen=127.0.0.1:7920", STEP_MAX, || third.output())
            .await
            .map(drop)
    });
}

/// Runs a test with the README's lines, of which the first three start nodes. They lack their `&`.
fn on_new_machine(test: impl AsyncFnOnce(&Shell, &[String]) -> Result<()>) {
    with_own_nodes(LIMIT, async || {
        let page = read("README.md")?;
        let (_, rest) = page.split_once(HEADING).context("the README lacks a heading")?;
        let blocks = steps("README.md", rest.split("\n## ").next().unwrap_or(rest))?;
        let lines = blocks.iter().flat_map(|block| block.commands.lines());
        let lines = Vec::from_iter(lines.map(|line| line.trim_end_matches(" &").to_owned()));
        ensure!(lines.len() > 3 && lines[..3].iter().all(|line| line.starts_with("caskd")), "{lines:#?}");
        let Some(shell) = Shell::new().await? else { return Ok(()) };
        test(&shell, &lines).await
    });
}

/// A node that serves, and the line that it has printed then.
struct Node {
    program: Program,
    ready: String,
}

impl Node {
    async fn when_ready(mut program: Program) -> Result<Self> {
        let ready = program.wait_for_line(STEP_MAX, |line| line.starts_with("ready")).await?;
        Ok(Self { program, ready })
    }

    fn field(&self, name: &str) -> String {
        let value = self.ready.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_default().to_owned()
    }
}

/// A shell in an empty folder and a new network namespace, which finds only the programs of Caskade.
struct Shell {
    nsenter: Tool,
    bash: Tool,
    programs: PathBuf,
    home: TempDir,
    /// The process that keeps the namespace.
    keeper: Program,
}

impl Shell {
    /// Returns `None`, and reports the test as skipped, if this machine permits no such namespace.
    async fn new() -> Result<Option<Self>> {
        let (bash, home) = (Tool::find("bash")?, tempfile::tempdir()?);
        let script = r#""$0" link set lo up && echo up && exec "$1" infinity"#;
        let mut command = tools::command("unshare")?;
        command.args(["--map-root-user", "--net"]).arg(bash.path()).args(["-c", script]);
        command.arg(Tool::find("ip")?.path()).arg(Tool::find("sleep")?.path());
        let mut keeper = Program::start(command, &home.path().join("keeper"))?;
        if keeper.wait_for_line(STEP_MAX, |line| line == "up").await.is_err() {
            tools::skip(&format!("no network namespace: {}", keeper.output()));
            return Ok(None);
        }
        let programs = binary("caskd")?.parent().context("no folder")?.to_owned();
        Ok(Some(Self { nsenter: Tool::find("nsenter")?, bash, programs, home, keeper }))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.nsenter.command();
        command.env_clear().env("PATH", &self.programs).env("HOME", self.home.path());
        // Otherwise the cluster's health would depend on the free space of this machine.
        command.env("CASKADE_DISK_LOW", "0").current_dir(self.home.path());
        command.args([
            "--user",
            "--net",
            "--preserve-credentials",
            "--target",
            &self.keeper.id().to_string(),
        ]);
        command.arg(self.bash.path()).args(["-c", &format!("exec {line}")]);
        command
    }

    async fn types(&self, line: &str) -> Result<Finished> {
        run(self.command(line)).await
    }

    /// Starts a line in the background. The test owns the process, so that none outlives it.
    fn start(&self, line: &str) -> Result<Program> {
        Program::start(
            self.command(line),
            &self.home.path().join(format!("output-{}", rand::random::<u64>())),
        )
    }

    /// Starts nodes without a pause, as `&` does, and waits until all serve.
    async fn start_at_once(&self, lines: &[String]) -> Result<Vec<Node>> {
        let mut nodes = Vec::new();
        for program in lines.iter().map(|line| self.start(line)).collect::<Result<Vec<_>>>()? {
            nodes.push(Node::when_ready(program).await?);
        }
        Ok(nodes)
    }

    async fn sees_on_dashboard(&self, line: &str, nodes: &[Node]) -> Result<()> {
        let mut dashboard = Terminal::start(self.command(line), 120, 40)?;
        for node in nodes {
            dashboard.wait_for(&node.field("resp"), STEP_MAX).await?;
        }
        dashboard.type_keys("q")?;
        ensure!(dashboard.ended(STEP_MAX).await? == Some(0), "{}", dashboard.screen());
        Ok(())
    }

    async fn writes_keys(&self) -> Result<()> {
        self.types("caskctl wait healthy").await?.success()?;
        let pairs = String::from_iter((0..KEYS).map(|number| format!(" key{number} {number}")));
        self.types(&format!("caskctl mset{pairs}")).await?.success().map(drop)
    }

    /// Checks that the cluster becomes healthy with these members and no other, and has all keys.
    async fn has_exactly(&self, nodes: &[Node]) -> Result<()> {
        self.types("caskctl wait healthy --timeout 2m").await?.success()?;
        let expected = BTreeSet::from_iter(nodes.iter().map(|node| (node.field("node"), node.field("resp"))));
        eventually("the cluster has these members", STEP_MAX, async || {
            let status: Status =
                serde_json::from_str(&self.types("caskctl status --json").await?.success()?)?;
            let members = BTreeSet::from_iter(status.members.into_iter().map(|it| (it.id, it.client_addr)));
            ensure!(members == expected, "{members:?} are not {expected:?}");
            Ok(())
        })
        .await?;
        let keys = String::from_iter((0..KEYS).map(|number| format!(" key{number}")));
        let values = self.types(&format!("caskctl mget{keys}")).await?.success()?;
        ensure!(values == String::from_iter((0..KEYS).map(|number| format!("{number}\n"))), "{values}");
        Ok(())
    }
}
