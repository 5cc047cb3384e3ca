//! `caskctl shell` on a terminal and with a pipe, and command lines in the spelling of Redis.

use std::io::{Seek as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Cluster, Finished, Terminal, binary, eventually, run, tools, with_cluster};
use redis::cmd;

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(60);

fn caskctl(addr: &str, words: &[&str]) -> Result<Command> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", addr]).args(words);
    Ok(command)
}

/// Runs a program with this standard input.
async fn fed(mut command: Command, input: &str) -> Result<Finished> {
    let mut file = tempfile::tempfile()?;
    file.write_all(input.as_bytes())?;
    file.rewind()?;
    command.stdin(file);
    let output = tokio::process::Command::from(command).kill_on_drop(true).output().await?;
    let [stdout, stderr] = [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    Ok(Finished { code: output.status.code(), stdout, stderr })
}

fn ends_with_prompt(text: &str) -> bool {
    let last = text.trim_end().lines().last().unwrap_or_default();
    last.ends_with('>') && (last.starts_with("127.") || last.starts_with("not connected"))
}

/// Types a line at the prompt, waits for the next prompt, and returns what was printed up to its end.
async fn enter(shell: &Terminal, line: &str) -> Result<String> {
    let row = shell.screen().lines().count();
    shell.type_keys(&format!("{line}\r"))?;
    eventually(&format!("a prompt after {line:?}"), SOON, async || {
        let screen = shell.screen();
        let printed = screen.lines().skip(row).collect::<Vec<_>>().join("\n");
        ensure!(ends_with_prompt(&printed), "the screen is:\n{screen}");
        Ok(printed)
    })
    .await
}

/// Types each line, and checks that its output has the text.
async fn converse(shell: &Terminal, steps: &[(&str, &str)]) -> Result<()> {
    for (line, text) in steps {
        let printed = enter(shell, line).await?;
        ensure!(printed.contains(text), "{line:?} did not print {text:?}:\n{}", shell.screen());
    }
    Ok(())
}

async fn open(addr: &str, state: &Path) -> Result<Terminal> {
    let mut command = caskctl(addr, &["shell"])?;
    command.env("XDG_STATE_HOME", state);
    let shell = Terminal::start(command, 250, 400)?;
    shell.wait_for(&format!("{addr}>"), SOON).await?;
    Ok(shell)
}

async fn add_user(cluster: &Cluster) -> Result<()> {
    let rules = ["SETUSER", "app", "on", ">opensesame", "~*", "&*", "+@all"];
    cluster.node(0)?.client().await?.ask::<()>(cmd("ACL").arg(&rules)).await?;
    for node in cluster.nodes() {
        let log_in =
            async || Ok(node.client().await?.ask::<()>(cmd("AUTH").arg("app").arg("opensesame")).await?);
        eventually("the node knows the user", SOON, log_in).await?;
    }
    Ok(())
}

#[test]
fn shell_outlives_its_node_with_its_login_and_without_its_transaction() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        add_user(cluster).await?;
        let (state, first, ids) = (tempfile::tempdir()?, cluster.node(0)?.addr(), cluster.ids().await?);
        let (mut queuing, watching, writing, listening) = tokio::try_join!(
            open(&first, state.path()),
            open(&first, state.path()),
            open(&first, state.path()),
            open(&first, state.path())
        )?;
        let begin =
            [("AUTH app opensesame", "OK"), ("SET k v", "OK"), ("MULTI", "(TX)>"), ("INCR n", "QUEUED")];
        converse(&queuing, &begin).await?;
        converse(&watching, &[("WATCH k", "(WATCH)>")]).await?;
        listening.type_keys("SUBSCRIBE news\r")?;
        listening.wait_for("reading messages", SOON).await?;

        cluster.node_mut(0)?.kill9()?;
        cluster.wait_member_state(&ids[0], "down", SOON).await?;
        listening.wait_for("SUBSCRIBE has ended with its connection", SOON).await?;
        let withheld = ("INCR n", "not sent: its transaction is lost");
        let ended = ("EXEC", "none of its commands was executed");
        converse(&queuing, &[("INCR n", "(TX lost)>"), withheld, ended, ("ACL WHOAMI", "\"app\"")]).await?;
        converse(&watching, &[("MULTI", "not sent"), withheld, ended]).await?;
        converse(&writing, &[("PUBLISH news x", "(integer) 0")]).await?;
        eventually("the keys are served", SOON, async || {
            converse(&queuing, &[("MGET k n", "1) \"v\"\n2) (nil)")]).await
        })
        .await?;
        converse(&queuing, &[("nodes", "down"), ("caskctl call ACL WHOAMI", "app")]).await?;
        ensure!(!enter(&queuing, "PING").await?.contains(&first), "the prompt names the dead node");
        queuing.type_keys("exit\r")?;
        ensure!(queuing.ended(SOON).await? == Some(0));

        let file = state.path().join("caskade/history");
        let history = std::fs::read_to_string(&file)?;
        ensure!(history.contains("SET k v") && !history.contains("opensesame"), "{history}");
        ensure!(file.metadata()?.permissions().mode() & 0o077 == 0, "others can read the history");
        Ok(())
    });
}

/// Begins a stream, waits until `cause` has made it print `text`, and returns to the prompt by Ctrl-C.
async fn stream(shell: &Terminal, line: &str, cause: impl AsyncFn() -> Result<()>, text: &str) -> Result<()> {
    shell.type_keys(&format!("{line}\r"))?;
    eventually(&format!("{line} prints {text}"), SOON, async || {
        cause().await?;
        let screen = shell.screen();
        ensure!(screen.contains(text), "the screen is:\n{screen}");
        Ok(())
    })
    .await?;
    shell.type_keys("\x03")?;
    eventually("the prompt returns", SOON, async || {
        let screen = shell.screen();
        ensure!(ends_with_prompt(&screen), "the screen is:\n{screen}");
        Ok(())
    })
    .await
}

#[test]
fn prompt_completes_hints_helps_streams_and_remembers() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (state, node) = (tempfile::tempdir()?, cluster.node(0)?);
        let mut shell = open(&node.addr(), state.path()).await?;
        shell.type_keys("SETRA\tk ")?;
        shell.wait_for("SETRANGE k offset value", SOON).await?;
        let steps = [
            ("0 abc", "(integer) 3"),
            ("help getex", "GETEX key [EX s"),
            ("help plan", "--commit"),
            ("wait healthy", "type `caskctl wait ...`"),
            ("caskctl scan --match k", "k\n"),
            ("GET \"k", "a quote is not closed"),
            ("HELLO 3", "\"proto\" => (integer) 3"),
        ];
        converse(&shell, &steps).await?;
        let publish = async || Ok(node.client().await?.ask(cmd("PUBLISH").arg("news").arg("extra")).await?);
        stream(&shell, "SUBSCRIBE other news", publish, "3) \"extra\"").await?;
        stream(&shell, "MONITOR", publish, "\"PUBLISH\" \"news\"").await?;
        stream(&shell, "events --follow --json", async || Ok(()), "\"epoch\"").await?;
        converse(&shell, &[("CONFIG GET databases", "1# \"databases\""), ("get k", "\"abc\"")]).await?;
        shell.type_keys("\x04")?;
        ensure!(shell.ended(SOON).await? == Some(0));
        converse(&open(&node.addr(), state.path()).await?, &[("\x1b[A", "\"abc\"")]).await
    });
}

#[test]
fn piped_lines_and_command_lines_decide_the_exit_code() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        for (input, code, printed, said) in [
            ("\u{feff}SET k \"\\xff\\x00\"\r\n\r\n# note\r\nGET absent\r\nSTRLEN k", 0, "OK\n\n2\n", ""),
            ("INCR k\nECHO next\n", 2, "range\n\nnext\n", "line 1 has failed"),
            ("MULTI\nINCR k\nEXEC\n", 2, "range\n\n", "line 3 has failed"),
            ("WATCH w\nSET w 1\nMULTI\nINCR n\nEXEC\n", 1, "QUEUED\n\n", ""),
            ("MULTI\nINCR n\nSET a \"b\nINCR n\nEXEC\n", 2, "OK\nQUEUED\n", "line 4: not sent"),
            ("MULTI\nINCR n\n", 2, "QUEUED\n", "ends before EXEC"),
            ("caskctl exists n\nexit\nPING\n", 1, "0\n", ""),
        ] {
            let done = fed(caskctl(&addr, &["shell"])?, input).await?;
            let is_right = done.code == Some(code) && done.stdout.ends_with(printed);
            ensure!(is_right && done.stderr.contains(said), "{input:?}: {done:?}");
        }
        for (line, code, text) in [
            ("SET k Value EX 1000", 0, "OK\n"),
            ("GeT k", 0, "Value"),
            ("STRLEN k", 0, "5\n"),
            ("SET k other NX", 1, "\n"),
            ("EXPIRE k 2000 GT --json", 0, "1\n"),
            ("INCRBY k 1", 2, "not an integer"),
            ("strlen k", 0, "5\n"),
            ("hset h a 1", 0, "1\n"),
            ("statsu", 2, "'status'"),
            ("join 127.0.0.1:7901", 2, "`caskd --bootstrap 127.0.0.1:7901`"),
            ("restore monday", 2, "`caskctl backup restore monday`"),
        ] {
            let done = run(caskctl(&addr, &line.split(' ').collect::<Vec<_>>())?).await?;
            let is_right = if code == 2 { done.stderr.contains(text) } else { done.stdout == text };
            ensure!(done.code == Some(code) && is_right, "{line}: {done:?}");
        }
        Ok(())
    });
}

#[test]
fn node_wins_every_name_that_caskctl_has_too() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        let help = run(caskctl(&node.addr(), &["--help"])?).await?.success()?;
        let mut shared: Vec<String> = node.client().await?.ask(cmd("COMMAND").arg("LIST")).await?;
        shared.retain(|name| help.contains(&format!("\n  {name} ")));
        ensure!(shared.iter().any(|name| name == "wait"), "{shared:?}");
        let input: String = shared.iter().map(|name| format!("help {name}\n")).collect();
        let printed = fed(caskctl(&node.addr(), &["shell"])?, &input).await?.success()?;
        for name in shared {
            ensure!(printed.contains(&format!("`help caskctl {name}`")), "{name} is missing in SHARED_NAMES");
        }
        Ok(())
    });
}

/// Commands whose replies have every type, and whose arguments have every kind of quoting.
const COMPARED: &str = r#"FLUSHALL
SET "a b" 'it\'s "so"\n'
GET "a b"
ECHO pre"fix \x41\x4g\q\\"
ECHO größe
ECHO ""
INCRBY n -5
INCR "a b"
MGET n absent n n n n n n n n "a b"
KEYS absent
EVAL "return {1, {2, {}, {'x', 3}}, false, {ok='fine'}}" 0
MULTI
GET n
INCR "a b"
MGET n n
EXEC
NONSENSE
ECHO "\x00\a\b\t\x1b\x7f\xff'"
"#;

#[test]
fn quoting_and_replies_are_those_of_redis_cli() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        for form in ["--raw", "--no-raw"] {
            let mut redis_cli = tools::command("redis-cli")?;
            redis_cli.args(["-h", &node.host().to_string(), "-p", &node.port().to_string(), form]);
            let theirs = fed(redis_cli, COMPARED).await?.success()?;
            // redis-cli adds the duration of a slow command.
            let is_duration = |line: &&str| line.starts_with('(') && line.ends_with("s)");
            let theirs: String =
                theirs.lines().filter(|it| !is_duration(it)).flat_map(|it| [it, "\n"]).collect();
            let ours = fed(caskctl(&node.addr(), &["shell", form])?, COMPARED).await?.stdout;
            ensure!(ours == theirs && ours.contains("QUEUED"), "{form}:\n{ours}\nredis-cli:\n{theirs}");
        }
        Ok(())
    });
}
