//! A mistyped password is in no log, event, error or collected file; files with data are private.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::{Builder, binary, run, tools, wait_for_log, with_cluster, with_limit};
use rustix::process::Signal;

use super::{LIMIT, SOON, ask, caskctl};

const PASSWORD: &str = "hunter2";

/// Commands with a password, most of them in the wrong place.
const MISTAKES: [&str; 21] = [
    "ACL SETUSER u on hunter2",
    "ACL SETUSER u on +hunter2 ~*",
    "ACL SETUSER u on >my hunter2",
    "ACL SETUSER u on (hunter2",
    "ACL SETUSER u on #hunter2",
    "ACL SETUSER hunter2 u",
    "ACL SETUSER u on >hunter2",
    "ACL DELUSER u hunter2",
    "ACL DRYRUN load AUTH hunter2",
    "CONFIG SET requirepass hunter2",
    "CONFIG SET requirepass my hunter2",
    "CONFIG SET masterauth hunter2",
    "CASK.CONFIG SET secret hunter2",
    "CONFIG SET hunter2 requirepass",
    "AUTH hunter2 default",
    "AUTH default x hunter2",
    "HELLO 2 AUTH hunter2 default",
    "HELLO 2 AUTH default x hunter2",
    "AUHT hunter2",
    "hunter2",
    "MIGRATE 127.0.0.1 PORT absent 0 1000 AUTH hunter2",
];

fn ensure_secret(what: &str, text: &str) -> Result<()> {
    let leaks: Vec<&str> = text.split(['\n', ',']).filter(|part| part.contains(PASSWORD)).collect();
    ensure!(leaks.is_empty(), "{what} has the password: {leaks:#?}");
    Ok(())
}

#[test]
fn mistyped_passwords_are_in_no_log_event_or_collected_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    fs::write(path("users"), "").unwrap();
    let builder = Builder::new(1).arg("--log-level", "trace").arg("--aclfile", &path("users"));
    with_cluster(builder, LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        ask(&mut client, "CONFIG SET slowlog-log-slower-than 0").await?;
        ask(&mut client, "ACL SETUSER ann on ~payroll:*").await?;
        for mistake in MISTAKES {
            // The reply is for the sender, who knows the password.
            drop(ask(&mut client, &mistake.replace("PORT", &cluster.node(0)?.port().to_string())).await);
        }
        ask(&mut client, "ACL SETUSER default nopass").await?;
        fs::write(path("users"), "user a on hunter2\nuser b on (hunter2\nhunter2\n")?;
        cluster.node_mut(0)?.signal(Signal::HUP)?;
        let node = cluster.node(0)?;
        let log = wait_for_log("the ACL file is not valid", SOON, || node.log()).await?;
        ensure_secret("the log", &log)?;
        ensure!(log.contains("sent ACL SETUSER ann on ~payroll:*") && log.contains("users:1: rule 2"));
        for question in ["CASK.EVENTS 1000", "ACL LOG", "SLOWLOG GET 128", "CLIENT LIST", "INFO everything"] {
            let answer = caskctl(cluster, &[vec!["call"], question.split(' ').collect()].concat()).await?;
            ensure_secret(question, &answer.success()?)?;
        }
        caskctl(cluster, &["debug", "collect", &path("all")]).await?.success()?;
        ensure_secret("the collected file", &fs::read_to_string(path("all"))?)?;
        caskctl(cluster, &["debug", "collect", &path("redacted"), "--redact"]).await?.success()?;
        let redacted = fs::read_to_string(path("redacted"))?;
        ensure!(!redacted.contains("payroll") && !redacted.contains(" ann "), "an argument is in the file");
        ensure_secret("the redacted file", &redacted)
    });
}

#[test]
fn errors_about_addresses_profiles_and_settings_repeat_no_password() {
    with_limit(LIMIT, async || {
        let folder = tempfile::tempdir()?;
        fs::create_dir(folder.path().join("caskade"))?;
        let long = format!("requirepass = '{}'\n", PASSWORD.repeat(100));
        for (program, args, file) in [
            ("caskctl", "--addr redis://u:hunter2@127.0.0.1:1/5 ping", ""),
            ("caskctl", "--addr redis://u:hunter2,x@127.0.0.1:1 ping", ""),
            ("caskctl", "--addr u:hunter2@127.0.0.1:1 ping", ""),
            ("caskctl", "redis://u:hunter2@127.0.0.1:1 ping", ""),
            ("casktop", "--addr redis://u:hunter2@127.0.0.1:1/5 --once", ""),
            ("caskctl", "--profile a ping", "[profile.a]\npassword = 'hunter2'\n"),
            ("caskctl", "--profile a ping", "[profile.a]\naddr = 'redis://u:hunter2@127.0.0.1:1'\n"),
            ("caskd", "config --config caskade/config.toml", "requirepass =\nhunter2\n"),
            ("caskd", "config --config caskade/config.toml", &long),
        ] {
            fs::write(folder.path().join("caskade/config.toml"), file)?;
            let mut command = Command::new(binary(program)?);
            command.args(args.split(' ')).current_dir(&folder).env("XDG_CONFIG_HOME", folder.path());
            ensure_secret(args, &run(command).await?.refusal()?)?;
        }
        Ok(())
    });
}

#[test]
fn collected_files_recordings_and_pictures_are_private() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let folder = tempfile::tempdir()?;
        for (program, args) in
            [("caskctl", "debug collect"), ("casktop", "--once --record"), ("casktop", "--svg")]
        {
            let file = folder.path().join(args);
            // The mask of the test's own process must not decide.
            let mut command = tools::command("sh")?;
            command.args(["-c", "umask 022; exec \"$0\" \"$@\""]).arg(binary(program)?);
            command.args(["--addr", &cluster.node(0)?.addr()]).args(args.split(' ')).arg(&file);
            run(command).await?.success()?;
            let mode = fs::metadata(&file).context(args)?.permissions().mode() & 0o777;
            ensure!(mode == 0o600, "{args}: mode {mode:o}");
        }
        Ok(())
    });
}
