//! Runs the README's cluster by hand, line by line.
//!
//! Free ports replace those of the page. Variables give the programs the replacements of their default ports.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::tools::Tool;
use caskade_tests::{Program, Terminal, binary, eventually, free_port, run, with_own_nodes};
use tempfile::TempDir;

use super::{LIMIT, read, steps};

const HEADING: &str = "\n## A cluster by hand\n";
const STEP_MAX: Duration = Duration::from_secs(60);

#[test]
fn readme_starts_three_nodes_joins_a_fourth_and_finds_it_dead() {
    with_own_nodes(LIMIT, async || {
        let page = read("README.md")?;
        let (_, rest) = page.split_once(HEADING).context("the README lacks a heading")?;
        let section = rest.split("\n## ").next().unwrap_or(rest);
        let blocks = steps("README.md", section)?;
        let lines: Vec<&str> = blocks.iter().flat_map(|block| block.commands.lines()).collect();
        let [first, second, third, wait, top, fourth, doctor] = lines[..] else { bail!("{lines:#?}") };
        let shell = Shell::new(section).await?;

        let mut nodes = [shell.start(first)?, shell.start(second)?, shell.start(third)?];
        let mut addrs = Vec::new();
        for node in &mut nodes {
            addrs.push(client_addr(node).await?);
        }
        let waited = run(shell.command(wait)).await?.success()?;
        ensure!(waited.contains("whole: 2 copies of every key"), "{waited}");
        let mut dashboard = Terminal::start(shell.command(top), 120, 40)?;
        for addr in &addrs {
            dashboard.wait_for(addr, STEP_MAX).await?;
        }

        let mut joined = shell.start(fourth)?;
        let addr = client_addr(&mut joined).await?;
        dashboard.wait_for(&addr, STEP_MAX).await?;
        dashboard.type_keys("q")?;
        ensure!(dashboard.ended(STEP_MAX).await? == Some(0), "{}", dashboard.screen());

        joined.kill9()?;
        for line in [doctor.to_owned(), format!("{doctor} --addr localhost:7910")] {
            eventually("the doctor names the dead node", STEP_MAX, async || {
                let found = run(shell.command(&line)).await?;
                let names_it = |line: &str| line.contains(&addr) && line.contains("down");
                ensure!(found.code != Some(0) && found.stdout.lines().any(names_it), "{found:?}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    });
}

/// Waits until a node serves, and returns its address for clients.
async fn client_addr(node: &mut Program) -> Result<String> {
    let ready = node.wait_for_line(STEP_MAX, |line| line.starts_with("ready")).await?;
    let addr = ready.split(' ').find_map(|word| word.strip_prefix("resp="));
    addr.map(str::to_owned).with_context(|| format!("no address in {ready:?}"))
}

/// A shell in an empty folder, which finds only the programs of Caskade.
struct Shell {
    bash: Tool,
    programs: PathBuf,
    home: TempDir,
    /// The replacement of each port of the page.
    ports: BTreeMap<String, String>,
    /// The defaults of the programs, with the ports of the page.
    defaults: Vec<(&'static str, String)>,
}

impl Shell {
    async fn new(text: &str) -> Result<Self> {
        let mut shell = Self {
            bash: Tool::find("bash")?,
            programs: binary("caskd")?.parent().context("no folder")?.to_owned(),
            home: tempfile::tempdir()?,
            ports: BTreeMap::new(),
            defaults: Vec::new(),
        };
        for port in text.split(|c: char| !c.is_ascii_digit()).filter(|number| number.len() == 4) {
            shell.ports.insert(port.to_owned(), free_port()?.to_string());
        }
        // The defaults are the program's own, so the test fails if the page states others.
        let settings = run(shell.command("caskd config")).await?.success()?;
        for (variable, key) in
            [("CASKADE_LISTEN", "listen"), ("CASKADE_ADDR", "listen"), ("CASKADE_PEER_LISTEN", "peer_listen")]
        {
            let value = settings.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(" = \""));
            let (addr, _) = value.and_then(|value| value.split_once('"')).context(key)?;
            ensure!(shell.with_free_ports(addr) != addr, "the README does not name the port of {addr}");
            shell.defaults.push((variable, addr.to_owned()));
        }
        shell.defaults.push(("CASKADE_HTTP_LISTEN", "0".to_owned()));
        Ok(shell)
    }

    fn with_free_ports(&self, text: &str) -> String {
        let replaced = text.split_inclusive([' ', ':']).map(|part| {
            let word = part.trim_end();
            self.ports.get(word).map_or_else(|| part.to_owned(), |free| part.replace(word, free))
        });
        replaced.collect()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.bash.command();
        command.env_clear().env("PATH", &self.programs).env("HOME", self.home.path());
        command.envs(self.defaults.iter().map(|(variable, addr)| (variable, self.with_free_ports(addr))));
        command.current_dir(self.home.path()).args(["-c", &format!("exec {}", self.with_free_ports(line))]);
        command
    }

    /// Starts a line that ends with `&`. The test owns the process, so that none outlives it.
    fn start(&self, line: &str) -> Result<Program> {
        let line = line.strip_suffix(" &").with_context(|| format!("{line:?} would block the shell"))?;
        let output = self.home.path().join(format!("output-{}", rand::random::<u64>()));
        Program::start(self.command(line), &output)
    }
}
