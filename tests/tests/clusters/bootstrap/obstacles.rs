//! A node that cannot start reports all obstacles at once, and a command line that works when it is pasted.
//!
//! Each test has a loopback address of its own, on which the default port numbers and those after them are
//! free. Variables move the defaults to that address.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use caskade_tests::tools::Tool;
use caskade_tests::{Program, binary, eventually, run, with_limit, with_own_nodes};
use tempfile::TempDir;

use super::{LIMIT, write_private};

#[test]
fn second_node_with_the_defaults_learns_all_obstacles_and_joins_by_the_pasted_line() {
    with_own_nodes(LIMIT, async || {
        let machine = Machine::new()?;
        let mut first = machine.start("caskd")?;
        let cluster = cluster_of(&mut first).await?;
        let report = machine.report("caskd --bootstrap HOST:7900").await?;
        let reasons = [
            "HOST:7900 (listen)",
            "HOST:7908 (http_listen)",
            "HOST:7901 (peer_listen)",
            &format!("caskade-data is in use by process {}", first.id()),
            "HOST:7900 is a port for Redis clients",
        ];
        expect_reasons(&report, &reasons)?;
        let line = "caskd --data-dir caskade-data-2 --listen HOST:7910 --peer-listen HOST:7911 \
                    --http-listen HOST:7918 --bootstrap HOST:7901";
        ensure!(report.contains("To join") && proposal(&report)? == line, "{report}");
        let mut second = machine.start(proposal(&report)?)?;
        ensure!(cluster_of(&mut second).await? == cluster, "{}", second.output());

        // The peer port of the running node is also this node's default, and must not count as its own.
        let report = machine.report("caskd --bootstrap HOST:7901").await?;
        let line = "caskd --data-dir caskade-data-3 --listen HOST:7920 --peer-listen HOST:7921 \
                    --http-listen HOST:7928 --bootstrap HOST:7901";
        ensure!(proposal(&report)? == line, "{report}");
        let report = machine.report("caskd").await?;
        ensure!(report.contains("To create a separate cluster"), "{report}");
        Ok(())
    });
}

#[test]
fn pasted_line_of_a_new_node_leaves_the_ports_of_a_member_that_is_down() {
    with_own_nodes(LIMIT, async || {
        let machine = Machine::new()?;
        let mut first = machine.start("caskd")?;
        cluster_of(&mut first).await?;
        let ports = "--listen HOST:7910 --peer-listen HOST:7911 --http-listen HOST:7918";
        let mut second = machine.start(&format!("caskd --data-dir second {ports} --bootstrap HOST:7901"))?;
        cluster_of(&mut second).await?;
        second.kill9()?;

        let line = "caskd --data-dir caskade-data-2 --listen HOST:7920 --peer-listen HOST:7921 \
                    --http-listen HOST:7928 --bootstrap HOST:7901";
        // The ports of the member are the next free ones, or the given ones.
        for given in ["", ports] {
            let report = machine.report(&format!("caskd {given} --bootstrap HOST:7901")).await?;
            ensure!(report.contains("as a new node") && proposal(&report)? == line, "{report}");
        }
        let report = machine.report(&format!("caskd --data-dir empty {ports} --bootstrap HOST:7900")).await?;
        ensure!(report.contains("take its place") && proposal(&report)?.contains(ports), "{report}");
        Ok(())
    });
}

#[test]
fn pasted_line_keeps_flags_file_and_variables_and_shows_no_secret() {
    with_own_nodes(LIMIT, async || {
        let machine = Machine::new()?;
        write_private(&machine.path("Ann's $secret"), "a secret, long enough to be one")?;
        let file = machine.with_host("memcached_listen = 'HOST:11211'\nadvertise = 'HOST:7901'\n");
        std::fs::write(machine.path("node one.toml"), file)?;
        let caskd = r#"caskd --config 'node one.toml' --cluster-secret-file "Ann's \$secret""#;
        let mut first = machine.start(caskd)?;
        let cluster = cluster_of(&mut first).await?;

        let report = machine.report("caskd --bootstrap HOST:7900").await?;
        ensure!(report.contains("same cluster secret") && report.contains("solves only a part"), "{report}");

        let report = machine.report("caskd --bootstrap HOST:11211").await?;
        ensure!(report.contains("for memcached clients") && report.ends_with("HOST:PEER_PORT\n"), "{report}");

        let given = format!(
            "CASKADE_ZONE=b CASKADE_HTTP_TOKEN=hunter2 {caskd} --requirepass=hunter3 --name=-two \
             --map-files=false --bootstrap HOST:7900"
        );
        let report = machine.report(&given).await?;
        ensure!(report.contains("HOST:11211 (memcached_listen)") && !report.contains("hunter"), "{report}");
        let line = proposal(&report)?;
        let unset = run(machine.command(&format!("{line} config"))).await?.refusal()?;
        ensure!(unset.contains("CASKADE_HTTP_TOKEN"), "the line runs without its secrets: {unset}");

        let line = format!("CASKADE_HTTP_TOKEN=hunter2 CASKADE_REQUIREPASS=hunter3; {line}");
        let settings = run(machine.command(&format!("{line} config"))).await?.success()?;
        for kept in
            ["zone = \"b\"", "name = \"-two\"", "map_files = false", "requirepass is set", "token is set"]
        {
            ensure!(settings.contains(kept), "{kept} is not in:\n{settings}");
        }
        ensure!(settings.contains(&machine.with_host("advertise = \"HOST:7911\"")), "{settings}");
        let mut second = machine.start(&line)?;
        ensure!(cluster_of(&mut second).await? == cluster, "{}", second.output());
        Ok(())
    });
}

#[test]
fn directory_of_another_cluster_is_reported_with_the_ports() {
    with_own_nodes(LIMIT, async || {
        let machine = Machine::new()?;
        cluster_of(&mut machine.start("caskd")?).await?;
        let mut other = machine.start("caskd --data-dir other")?;
        cluster_of(&mut other).await?;
        let report = machine.report("caskd --http-listen 0 --bootstrap HOST:7901").await?;
        expect_reasons(&report, &["(listen)", "(peer_listen)", "caskade-data belongs to cluster"])?;
        ensure!(proposal(&report)?.contains("--data-dir caskade-data-2"), "{report}");
        Ok(())
    });
}

#[test]
fn node_that_is_in_its_own_way_starts_by_the_pasted_line() {
    with_own_nodes(LIMIT, async || {
        let machine = Machine::new()?;
        let report = machine.report("caskd --peer-listen HOST:7900 --bootstrap HOST:7908").await?;
        expect_reasons(&report, &["listen has the same port", "HOST:7908 is this node's own port"])?;
        ensure!(report.contains("To create a separate cluster"), "{report}");
        cluster_of(&mut machine.start(proposal(&report)?)?).await.map(drop)
    });
}

#[test]
fn pasted_line_leaves_its_port_to_a_peer_that_does_not_run_yet_and_waits_for_it() {
    with_own_nodes(LIMIT, async || {
        let machine = Machine::new()?;
        let _taken = TcpListener::bind(machine.with_host("HOST:7901"))?;
        let report = machine.report("caskd --bootstrap HOST:7911").await?;
        expect_reasons(&report, &["HOST:7901 (peer_listen)"])?;
        let mut waits = machine.start(proposal(&report)?)?;
        eventually("the node waits", LIMIT, async || {
            ensure!(waits.output().contains("no bootstrap peer has answered yet"), "{}", waits.output());
            Ok(())
        })
        .await?;
        let mut late =
            machine.start("caskd --data-dir late --listen 0 --http-listen 0 --peer-listen HOST:7911")?;
        ensure!(cluster_of(&mut late).await? == cluster_of(&mut waits).await?, "{}", waits.output());
        Ok(())
    });
}

#[test]
fn conflicts_of_settings_and_unusable_files_are_reported_with_the_ports() {
    with_limit(LIMIT, async || {
        let machine = Machine::new()?;
        let _taken = TcpListener::bind(machine.with_host("HOST:7900"))?;
        let report =
            machine.report("caskd --tls-key key --cluster-secret-file absent --aclfile users").await?;
        expect_reasons(&report, &["needs its certificate", "HOST:7900 (listen)", "absent", "users"])?;
        ensure!(report.contains("solves only a part"), "{report}");
        Ok(())
    });
}

/// Checks that the report has exactly these reasons, in this order.
fn expect_reasons(report: &str, expected: &[&str]) -> Result<()> {
    let reasons: Vec<&str> = report.lines().filter(|line| line.starts_with("  - ")).collect();
    let all_fit = reasons.iter().zip(expected).all(|(reason, expected)| reason.contains(expected));
    ensure!(all_fit && reasons.len() == expected.len(), "expected {expected:#?}, but:\n{report}");
    Ok(())
}

/// Returns the proposed command line: the last line of a report.
fn proposal(report: &str) -> Result<&str> {
    let last = report.lines().last().map(str::trim);
    last.filter(|line| !line.starts_with('-')).with_context(|| format!("no command line in:\n{report}"))
}

/// Waits until a node serves, and returns the id of its cluster.
async fn cluster_of(node: &mut Program) -> Result<String> {
    let ready = node.wait_for_line(LIMIT, |line| line.starts_with("ready")).await?;
    ready.split_once("cluster=").map(|(_, id)| id.to_owned()).context("the line names no cluster")
}

/// An empty folder and an unused loopback address, for which `HOST` stands in command lines and reports.
struct Machine {
    bash: Tool,
    programs: PathBuf,
    folder: TempDir,
    outputs: TempDir,
    host: String,
}

impl Machine {
    fn new() -> Result<Self> {
        Ok(Self {
            bash: Tool::find("bash")?,
            programs: binary("caskd")?.parent().context("no folder")?.to_owned(),
            folder: tempfile::tempdir()?,
            outputs: tempfile::tempdir()?,
            host: format!("127.{}.{}.200", rand::random_range(1..=254), rand::random_range(0..=254)),
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn with_host(&self, text: &str) -> String {
        text.replace("HOST:", &format!("{}:", self.host))
    }

    /// Returns a shell that runs the line. `exec` makes the shell's process the node, so that the test can
    /// end it.
    fn command(&self, line: &str) -> Command {
        let mut command = self.bash.command();
        command.env_clear().env("PATH", &self.programs).current_dir(self.folder.path());
        for (variable, port) in [("LISTEN", 7900), ("PEER_LISTEN", 7901), ("HTTP_LISTEN", 7908)] {
            command.env(format!("CASKADE_{variable}"), format!("{}:{port}", self.host));
        }
        command.args(["-c", &format!("caskd() {{ exec caskd \"$@\"; }}; {}", self.with_host(line))]);
        command
    }

    fn start(&self, line: &str) -> Result<Program> {
        Program::start(self.command(line), &self.outputs.path().join(rand::random::<u64>().to_string()))
    }

    /// Runs a line that must end with exit code 1 and create nothing, and returns its standard error.
    async fn report(&self, line: &str) -> Result<String> {
        let before = names_in(self.folder.path())?;
        let ended = run(self.command(line)).await?;
        ensure!(ended.code == Some(1) && ended.stderr.contains("nothing was changed"), "{ended:?}");
        ensure!(names_in(self.folder.path())? == before, "{line} has created a file");
        Ok(ended.stderr.replace(&self.host, "HOST"))
    }
}

fn names_in(folder: &Path) -> Result<BTreeSet<PathBuf>> {
    std::fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}
