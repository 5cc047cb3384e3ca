//! A reader of the README loses a node, and gets a whole cluster back by typing what the tools print.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_api::Status;
use caskade_tests::{
    Builder, Finished, Program, binary, eventually, free_port, run, with_cluster, with_own_nodes,
};
use rustix::process::Signal;

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(60);

/// A user who types command lines in a folder.
struct Reader<'a> {
    folder: &'a Path,
    /// Client address of the node that the reader asks.
    addr: String,
}

impl Reader<'_> {
    fn command(&self, line: &str) -> Result<Command> {
        let mut words = line.split(' ');
        let mut command = Command::new(binary(words.next().context("an empty line")?)?);
        command.args(words).current_dir(self.folder).env_clear();
        // Other tests need the default port, and the default marks depend on the machine's free space.
        command.envs([("CASKADE_HTTP_LISTEN", "127.0.0.1:0"), ("CASKADE_DISK_LOW", "0")]);
        Ok(command)
    }

    async fn types(&self, line: &str) -> Result<Finished> {
        run(self.command(line)?).await
    }

    async fn asks(&self, words: &str) -> Result<Finished> {
        self.types(&format!("caskctl --addr {} {words}", self.addr)).await
    }

    async fn starts(&self, line: &str, log: &str) -> Result<Program> {
        let mut node = Program::start(self.command(line)?, &self.folder.join(log))?;
        node.wait_for_line(SOON, |line| line.starts_with("ready")).await?;
        Ok(node)
    }

    async fn sees_event(&self, text: &str) -> Result<()> {
        eventually("the event is shown", SOON, async || {
            let events = self.asks("events").await?.success()?;
            ensure!(events.contains(text), "{text} is not in {events}");
            Ok(())
        })
        .await
    }

    async fn has_four_whole_nodes(&self) -> Result<()> {
        self.asks("wait healthy").await?.success()?;
        let status: Status = serde_json::from_str(&self.asks("status --json").await?.success()?)?;
        let weights: Vec<u32> = status.members.iter().map(|member| member.weight).collect();
        ensure!(weights == [100; 4], "{status:#?}");
        ensure!(self.asks("mget a b c d").await?.success()? == "1\n2\n3\n4\n");
        Ok(())
    }
}

/// Returns the first command in backticks that contains these words.
fn advised(text: &str, words: &str) -> Result<String> {
    let command = text.split('`').skip(1).step_by(2).find(|command| command.contains(words));
    command.map(str::to_owned).with_context(|| format!("no command has '{words}' in:\n{text}"))
}

/// Returns the client address and the command line of each of four nodes.
fn four_nodes() -> Result<Vec<(String, String)>> {
    let mut bootstrap = String::new();
    let mut nodes = Vec::new();
    for number in 1..=4 {
        let addr = format!("127.0.0.1:{}", free_port()?);
        let peers = format!("127.0.0.1:{}", free_port()?);
        let line = format!("caskd --data-dir n{number} --listen {addr} --peer-listen {peers}{bootstrap}");
        nodes.push((addr, line));
        if number == 1 {
            bootstrap = format!(" --bootstrap {peers}");
        }
    }
    Ok(nodes)
}

#[test]
fn printed_advice_leads_from_a_dead_node_to_a_whole_cluster_of_the_former_size() {
    with_own_nodes(LIMIT, async || {
        let folder = tempfile::tempdir()?;
        let lines = four_nodes()?;
        let reader = Reader { folder: folder.path(), addr: lines[1].0.clone() };
        let mut nodes = Vec::new();
        for (at, (_, line)) in lines.iter().enumerate() {
            nodes.push(reader.starts(line, &format!("log-{at}")).await?);
        }
        reader.asks("mset a 1 b 2 c 3 d 4").await?.success()?;
        reader.has_four_whole_nodes().await?;

        let status = reader.asks("status").await?.success()?;
        ensure!(!status.contains("secret"), "only this machine reaches the nodes: {status}");

        // The founder is the hardest case: it is the bootstrap peer of all others.
        let lost = &lines[0].0;
        nodes[0].kill9()?;
        let at_once = reader.asks("doctor").await?.stdout;
        ensure!(at_once.contains(lost) && !at_once.contains("passwords"), "{at_once}");
        let unasked = reader.types(&format!("caskctl --addr {lost} doctor")).await?.refusal()?;
        ensure!(unasked.contains("another node of its cluster") && !unasked.contains("`caskd"), "{unasked}");
        ensure!(unasked.contains("if its data directory exists"), "{unasked}");
        reader.asks(&format!("wait node {lost} down")).await?.success()?;
        reader.sees_event("without a planned stop, so it crashed").await?;
        let ring = reader.types(&format!("casktop --addr {} --once --screen ring", reader.addr)).await?;
        ensure!(ring.stdout.contains("512 with a copy away, 512 with a stand-in ─"), "{ring:?}");

        let likely = reader.asks("doctor").await?.stdout;
        ensure!(likely.contains("start it again") && likely.contains("add --all-remedies"), "{likely}");
        ensure!(!likely.contains("`caskd") && !likely.contains("plan replace"), "{likely}");
        ensure!(reader.asks("doctor --json").await?.stdout.contains("plan replace"));
        let doctor = reader.asks("doctor --all-remedies").await?.stdout;
        reader.types(&advised(&doctor, "node rebuild")?).await?.success()?;
        let waited = reader.asks("wait healthy").await?;
        ensure!(waited.code == Some(1) && waited.stdout.contains("start it again"), "{waited:?}");
        let health = reader.asks("health").await?;
        ensure!(health.code == Some(1) && health.stdout.lines().count() == 1, "{health:?}");
        let start = advised(&doctor, "caskd ")?;
        let replace = advised(&doctor, "plan replace")?;
        for other in [&waited.stdout, &health.stderr] {
            ensure!(
                advised(other, "caskd ")? == start && advised(other, "plan replace")? == replace,
                "{other}"
            );
        }

        // Another test may have the advised port.
        let http =
            start.split(' ').skip_while(|word| *word != "--http-listen").nth(1).context("no HTTP port")?;
        let start = start.replace(&format!("--http-listen {http}"), "--http-listen 127.0.0.1:0");
        nodes[0] = reader.starts(&start, "log-new").await?;
        eventually("the doctor knows that the new node has started", SOON, async || {
            let next = reader.asks("doctor").await?.stdout;
            ensure!(advised(&next, "plan replace").is_ok() && !next.contains("`caskd"), "{next}");
            Ok(())
        })
        .await?;
        reader.types(&replace).await?.success()?;
        reader.has_four_whole_nodes().await?;

        let (stopped, line) = &lines[3];
        nodes[3].signal(Signal::TERM)?;
        nodes[3].wait(SOON).await?;
        reader.sees_event(&format!("node {stopped} stopped as planned")).await?;
        let doctor = reader.asks("doctor").await?.stdout;
        ensure!(doctor.contains("start it again as before") && !doctor.contains("undrain"), "{doctor}");
        nodes[3] = reader.starts(line, "log-again").await?;
        reader.has_four_whole_nodes().await
    });
}

#[test]
fn founder_without_its_directory_ends_and_the_doctor_names_its_way_back() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let founder = cluster.node_mut(0)?;
        founder.kill9()?;
        std::fs::remove_dir_all(founder.data_dir())?;
        founder.spawn()?;
        let reason = founder.wait_end(SOON).await?.refusal()?;
        ensure!(reason.contains("second cluster") && reason.contains("`--bootstrap "), "{reason}");
        let folder = tempfile::tempdir()?;
        let reader = Reader { folder: folder.path(), addr: cluster.node(1)?.addr() };
        eventually("the doctor names the way back", SOON, async || {
            let found = reader.asks("doctor --all-remedies").await?.stdout;
            ensure!(found.contains("an empty data directory and --bootstrap"), "{found}");
            Ok(())
        })
        .await
    });
}
