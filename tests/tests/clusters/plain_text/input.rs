//! Times with zones, and files as editors save them.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::{Builder, Cluster, binary, free_port, run, with_cluster, with_own_nodes};
use serde_json::Value;

use super::{LIMIT, ask, caskctl, program};

/// Returns a text as editors and shells save it, each form with its name.
fn saved_forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    vec![
        ("plain", text.into()),
        ("no final line end", text.trim_end().into()),
        ("empty lines and blanks", format!("\n{}\n\n", text.replace('\n', " \n\n")).into()),
        ("byte order mark and CRLF", windows.clone().into()),
        ("UTF-16LE", windows.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("UTF-16BE", windows.encode_utf16().flat_map(u16::to_be_bytes).collect()),
    ]
}

/// Saves the file in each form, and runs the check with it.
async fn in_each_form(file: &Path, text: &str, mut check: impl AsyncFnMut() -> Result<()>) -> Result<()> {
    for (form, bytes) in saved_forms(text) {
        fs::write(file, bytes)?;
        check().await.with_context(|| format!("{}: {form}", file.display()))?;
    }
    Ok(())
}

#[test]
fn times_are_read_with_their_zone_and_the_future_is_refused() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        client.set("k", "v").await?;
        let in_tokyo = async |args: &[&str]| {
            let mut command = program("caskctl", cluster, args)?;
            command.env("TZ", "JST-9");
            run(command).await
        };
        let future = "2999-01-01 09:00";
        for args in [
            &["restore", "--prefix", "", "--incomplete", "--yes", "--at", future][..],
            &["key", "restore", "k", "--at", future],
        ] {
            let refusal = in_tokyo(args).await?.refusal()?;
            ensure!(refusal.contains("lies in the future"), "{refusal}");
        }
        let plan = ["restore", "--prefix", "none", "--incomplete", "--at", "2020-01-01 09:00:00+09:00"];
        let shown = in_tokyo(&plan).await?.stdout;
        ensure!(shown.contains("2020-01-01 00:00:00.000 (UTC) = 2020-01-01 09:00:00.000+09:00"), "{shown}");
        let events = in_tokyo(&["events", "--since", "2020-01-01T09:00+0900"]).await?.success()?;
        ensure!(events.contains("epoch"), "{events}");
        ensure!(client.get("k").await?.as_deref() == Some("v"));
        Ok(())
    });
}

#[test]
fn plans_profiles_collected_files_and_recordings_are_read_however_they_were_saved() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("file");
        let path = file.to_str().context("a path that is no text")?;
        let pretty = |json: &str| anyhow::Ok(format!("{:#}\n", serde_json::from_str::<Value>(json)?));

        caskctl(cluster, &["debug", "collect", path]).await?.success()?;
        in_each_form(&file, &pretty(&fs::read_to_string(&file)?)?, async || {
            let mut command = Command::new(binary("caskctl")?);
            command.args(["--from", path, "status"]);
            run(command).await?.success().map(drop)
        })
        .await?;

        in_each_form(&file, &pretty(&plan_of(cluster).await?)?, async || {
            caskctl(cluster, &["plan", "apply", path]).await?.success().map(drop)
        })
        .await?;

        fs::remove_file(&file)?;
        run(program("casktop", cluster, &["--once", "--record", path])?).await?.success()?;
        in_each_form(&file, &fs::read_to_string(&file)?, async || {
            let mut command = Command::new(binary("casktop")?);
            command.args(["--once", "--from", path]);
            run(command).await?.success().map(drop)
        })
        .await?;

        fs::create_dir(folder.path().join("caskade"))?;
        let profiles = format!("[profile.test]\naddr = ['{}']\n", cluster.node(0)?.addr());
        in_each_form(&folder.path().join("caskade/config.toml"), &profiles, async || {
            let mut command = Command::new(binary("caskctl")?);
            command.env("XDG_CONFIG_HOME", folder.path()).args(["--profile", "test", "ping"]);
            run(command).await?.success().map(drop)
        })
        .await
    });
}

async fn plan_of(cluster: &Cluster) -> Result<String> {
    caskctl(cluster, &["--json", "plan", "replicas", "3"]).await?.success()
}

#[test]
fn plan_of_another_cluster_is_refused() {
    with_own_nodes(LIMIT, async || {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(&file, plan_of(&Cluster::start(1).await?).await?)?;
        let apply = ["plan", "apply", file.path().to_str().context("a path that is no text")?, "--commit"];
        let refusal = caskctl(&Cluster::start(1).await?, &apply).await?.refusal()?;
        ensure!(refusal.contains("of another cluster"), "{refusal}");
        Ok(())
    });
}

#[test]
fn files_of_users_and_settings_are_read_however_they_were_saved() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    with_cluster(Builder::new(1).arg("--aclfile", path), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        let mut first = None;
        in_each_form(file.path(), "# Users\nuser zoë on >pässword ~café:* +get\n", async || {
            ask(&mut client, "ACL DELUSER zoë").await?;
            ask(&mut client, "ACL LOAD").await?;
            let users: Vec<String> = client.ask(redis::cmd("ACL").arg("LIST")).await?;
            ensure!(users.len() == 2 && *first.get_or_insert(users.clone()) == users, "{users:?}");
            Ok(())
        })
        .await?;
        in_each_form(file.path(), "zone = 'rack-7'\nweight = 7\n", async || {
            let mut command = Command::new(binary("caskd")?);
            command.args(["config", "--insecure", "--data-dir", "unused", "--config", path]);
            let settings = run(command).await?.success()?;
            ensure!(settings.contains("zone = \"rack-7\"") && settings.contains("weight = 7"), "{settings}");
            Ok(())
        })
        .await
    });
}

#[test]
fn certificates_are_read_however_they_were_saved() {
    with_own_nodes(LIMIT, async || {
        let folder = tempfile::tempdir()?;
        let in_folder = async |program: &str, args: &str| {
            let mut command = Command::new(binary(program)?);
            command.args(args.split(' ')).current_dir(&folder);
            run(command).await
        };
        in_folder("caskctl", "cert ca --dir .").await?.success()?;
        let (ca_key, mut made) = (folder.path().join("ca.key"), 0);
        in_each_form(&ca_key, &fs::read_to_string(&ca_key)?, async || {
            made += 1;
            in_folder("caskctl", &format!("cert node --dir . --name db{made}")).await?.success().map(drop)
        })
        .await?;
        let mut check = "check --insecure --data-dir data --tls-cert db1.crt --tls-key db1.key".to_owned();
        for flag in ["listen", "peer-listen", "http-listen"] {
            check += &format!(" --{flag} 127.0.0.1:{}", free_port()?);
        }
        for name in ["db1.crt", "db1.key"] {
            let file = folder.path().join(name);
            in_each_form(&file, &fs::read_to_string(&file)?, async || {
                // Other findings depend on the machine.
                let found = in_folder("caskd", &check).await?;
                ensure!(found.stderr.is_empty() && !found.stdout.contains("db1."), "{found:?}");
                Ok(())
            })
            .await?;
        }
        fs::write(folder.path().join("db1.crt"), "no certificate")?;
        ensure!(in_folder("caskd", &check).await?.refusal()?.contains("db1.crt"));
        Ok(())
    });
}
