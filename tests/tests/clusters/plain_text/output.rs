//! Escape sequences and line breaks of users reach no terminal and no log.

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Cluster, binary, run, tools, with_cluster};
use redis::cmd;
use serde_json::Value;

use super::{LIMIT, ask, caskctl, program};

/// Clears the screen in two ways, rings, and reverses the direction of writing. Has no white space.
const CONTROLS: &str = "\x1b[2J\u{9b}2J\x07\x7f\u{202e}";

fn ensure_harmless(what: &str, text: &str) -> Result<()> {
    ensure!(!text.contains(['\x1b', '\u{9b}', '\x07', '\x7f', '\u{202e}']), "{what}: {text:?}");
    ensure!(!text.lines().any(|line| line.starts_with("forged")), "{what}: {text:?}");
    Ok(())
}

/// Puts the controls and a line break into a key, a value, the name of a user, a task and the log.
async fn plant(cluster: &Cluster) -> Result<String> {
    let text = format!("x{CONTROLS}\nforged");
    let mut client = cluster.node(0)?.client().await?;
    client.set(&text, &text).await?;
    client.set("k", CONTROLS).await?;
    ask(&mut client, &format!("ACL SETUSER x{CONTROLS} on nopass ~* +@all")).await?;
    ensure!(client.ask::<()>(cmd("AUTH").arg(&text).arg("wrong")).await.is_err());
    ask(&mut client, &format!("AUTH x{CONTROLS} any")).await?;
    ask(&mut client, "CONFIG SET slowlog-log-slower-than 0").await?;
    client.ask::<()>(cmd("EVAL").arg("redis.log(redis.LOG_WARNING, ARGV[1])").arg(0).arg(&text)).await?;
    ask(&mut client, &format!("CASK.TASK REPORT {text} {text} 1 2")).await?;
    Ok(text)
}

#[test]
fn commands_print_no_control_characters_and_pipes_get_exact_bytes_on_request() {
    with_cluster(Builder::new(1).arg("--log-level", "debug"), LIMIT, async |cluster| {
        let (key, addr) = (plant(cluster).await?, cluster.node(0)?.addr());
        for args in [
            &["tasks"][..],
            &["scan"],
            &["call", "KEYS", "*"],
            &["call", "GET", "k"],
            &["call", "--all", "ACL", "USERS"],
            &["call", &key],
            &["call", "--all", &key],
            &["logs", &addr, "-n", "1000"],
            &["events"],
            &["slowlog"],
            &["hotkeys"],
            &["bigkeys"],
            &[CONTROLS],
        ] {
            for form in [&[][..], &["--json"]] {
                let done = caskctl(cluster, &[form, args].concat()).await?;
                let text = done.stdout + &done.stderr;
                ensure!(!text.is_empty(), "{args:?}");
                ensure_harmless(&format!("{form:?} {args:?}"), &text)?;
            }
        }
        for screen in ["events", "clients", "keys"] {
            let top = program("casktop", cluster, &["--once", "--screen", screen, "--show-key", "k"])?;
            ensure_harmless(screen, &run(top).await?.success()?)?;
        }
        let out = async |args: &[&str]| caskctl(cluster, args).await?.success();
        ensure!(out(&["scan"]).await?.lines().count() == 2);
        ensure!(out(&["get", &key]).await? == key && out(&["mget", &key]).await? == format!("{key}\n"));
        ensure!(out(&["scan", "--match", "x*", "--raw"]).await? == format!("{key}\n"));
        ensure!(out(&["call", "--raw", "GET", &key]).await? == format!("{key}\n"));
        ensure!(serde_json::from_str::<String>(&out(&["--json", "scan", "--match", "x*"]).await?)? == key);

        // `script` gives the command a terminal.
        for (args, is_exact) in [("get k", false), ("mget k", false), ("get k --raw", true)] {
            let line = format!("'{}' --addr {addr} {args}", binary("caskctl")?.display());
            let mut script = tools::command("script")?;
            script.env("SHELL", "/bin/sh").args(["-qec", &line, "/dev/null"]);
            let shown = run(script).await?.success()?;
            ensure!(shown.contains(if is_exact { CONTROLS } else { "\\x1b[2J\\u009b" }), "{args}: {shown:?}");
        }
        Ok(())
    });
}

#[test]
fn log_has_one_line_for_each_event_in_both_formats() {
    for format in ["human", "json"] {
        let builder = Builder::new(1).arg("--log-level", "debug").arg("--log-format", format);
        with_cluster(builder, LIMIT, async |cluster| {
            let (text, node) = (plant(cluster).await?, cluster.node(0)?);
            let log = node.complete_log().await?;
            ensure!(log.contains("a script logs"), "{log}");
            ensure_harmless(format, &log)?;
            if format == "json" {
                let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
                ensure!(lines.any(|line| line["fields"]["text"] == text.as_str()), "{log}");
            }
            Ok(())
        });
    }
}
