//! Exports that are interrupted, meet other files, or change what they write.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::tools::Tool;
use caskade_tests::{Program, binary, run_for, with_cluster};
use rustix::process::Signal;

use super::{Folder, LIMIT, Server, with_node};

/// Writes 200 kB, which are 1.2 MB as JSON.
async fn fill(node: &mut Server) -> Result<()> {
    node.client.set_all(&(0..200).map(|key| (format!("k{key}"), [1; 1000])).collect::<Vec<_>>()).await
}

fn mode(path: &str) -> Result<u32> {
    Ok(fs::metadata(path)?.permissions().mode() & 0o777)
}

#[test]
fn killed_export_leaves_no_file_and_is_continued() {
    with_node(async |node, folder| {
        fill(node).await?;
        let (file, partial) = (folder.path("keys"), folder.path("keys.partial"));
        // The system kills the program when a file reaches this size.
        let mut limited = Tool::find("sh")?.command();
        limited.args(["-c", "ulimit -c 0; ulimit -f 1000; exec $0 --addr $1 export --output $2"]);
        limited.arg(binary("caskctl")?).args([&node.addr, &file]);
        ensure!(run_for(limited, LIMIT).await?.code.is_none());
        ensure!(!fs::exists(&file)?, "a part of the export has the name of the whole");
        ensure!(mode(&partial)? == 0o700 && fs::exists(format!("{partial}/output"))?);

        node.refuses(&["export", "--output", &file, "--prefix", "k"], "another prefix").await?;
        let marker = format!("{partial}/caskade-export.json");
        let job = fs::read_to_string(&marker)?;
        fs::write(&marker, job.replace(&node.client.status().await?.cluster_id, "00"))?;
        node.refuses(&["export", "--output", &file], "another cluster").await?;
        fs::write(&marker, job)?;

        node.run("DEL k1; SET k2 new; SET more 1").await?;
        node.caskctl(0, &["export", "--output", &file]).await?;
        ensure!(fs::read_dir(folder.0.path())?.count() == 1, "the export has left more than its file");
        ensure!(node.import(0, &[&file, "--verify"]).await?["equal"] == 200);
        Ok(())
    });
}

#[test]
fn export_is_private_and_touches_no_other_file() {
    with_node(async |node, folder| {
        node.run("MSET a1 1 b1 2").await?;
        let file = folder.path("keys");
        node.caskctl(0, &["export", "--output", &file, "--prefix", "a"]).await?;
        ensure!(mode(&file)? == 0o600, "mode {:o}", mode(&file)?);
        node.refuses(&["export", "--output", &file], "exists").await?;
        ensure!(fs::read_to_string(&file)? == "{\"key\":\"a1\",\"value\":\"1\"}\n");
        fs::create_dir_all(folder.path("other.partial/records"))?;
        let foreign = folder.file("other.partial/records/invoice", "x")?;
        node.refuses(&["export", "--output", &folder.path("other")], "no export").await?;
        ensure!(fs::exists(foreign)?);
        let note = node.caskctl(0, &["export", "--output", &folder.path("keys.csv")]).await?.stderr;
        ensure!(note.contains("--format csv"), "{note}");
        Ok(())
    });
}

#[test]
fn standard_output_that_ends_early_neither_imports_nor_counts_as_done() {
    with_node(async |node, folder| {
        fill(node).await?;
        for (format, code) in [("jsonl", 2), ("resp", 1), ("rdb", 2)] {
            let mut command = node.command(&["export", "--format", format])?;
            command.env("TMPDIR", folder.0.path()).stdout(Stdio::piped()).stderr(Stdio::null());
            let (mut killed, mut deaf) = (command.spawn()?, command.spawn()?);
            // A pipe holds less than the export, so the program cannot have ended.
            let (mut pipe, mut part) = (killed.stdout.take().context("no pipe")?, vec![0]);
            pipe.read_exact(&mut part)?;
            killed.kill()?;
            killed.wait()?;
            pipe.read_to_end(&mut part)?;
            node.caskctl(code, &["import", &folder.file("part", part)?]).await?;
            drop(deaf.stdout.take());
            ensure!(deaf.wait()?.code() == Some(2), "a closed pipe counts as done");
        }

        for (name, signal) in [("interrupted", Signal::INT), ("hung-up", Signal::HUP)] {
            let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
            let mut command = std::process::Command::new(binary("caskctl")?);
            command.args(["--addr", &silent.local_addr()?.to_string(), "export"]);
            let mut export = Program::start(command, folder.path(name).as_ref())?;
            let _connection = silent.accept().await?;
            export.signal(signal)?;
            export.wait(LIMIT).await?;
            node.refuses(&["import", &folder.file("part", export.stdout())?], "cut").await?;
        }
        Ok(())
    });
}

#[test]
fn formulas_are_guarded_and_dropped_flags_are_named() {
    with_node(async |node, _| {
        node.run("MSET =k 1 a =1+1 b -5 c -1+1 d @x e \t=1 f 1=1").await?;
        let cells = async |args: &[&str]| {
            let done = node.caskctl(0, &[&["export", "--format", "csv"], args].concat()).await?;
            let mut lines: Vec<_> = done.stdout.lines().skip(1).map(|line| line.replace('"', "")).collect();
            lines.sort();
            anyhow::Ok((lines.join(" ").replace(",0,0", ""), done.stderr))
        };
        let (guarded, note) = cells(&[]).await?;
        ensure!(guarded == "'=k,1 a,'=1+1 b,-5 c,'-1+1 d,'@x e,'\t=1 f,1=1", "{guarded}");
        ensure!(note.contains("5 cells") && note.contains("--exact"), "{note}");
        ensure!(cells(&["--exact"]).await?.0 == "=k,1 a,=1+1 b,-5 c,-1+1 d,@x e,\t=1 f,1=1");
        node.run("CASK.LOAD REPLACE flagged 0 7 v").await?;
        for format in ["resp", "rdb"] {
            let note = node.caskctl(0, &["export", "--format", format]).await?.stderr;
            ensure!(note.contains("flags of 1 keys"), "{note}");
        }
        Ok(())
    });
}

/// Returns name and content of each file of a directory.
fn contents(directory: &Path) -> Result<Vec<(std::path::PathBuf, Vec<u8>)>> {
    let mut paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    paths.into_iter().map(|path| Ok((path.clone(), fs::read(path)?))).collect()
}

#[test]
fn export_of_a_store_writes_nothing_to_it() {
    with_cluster(caskade_tests::Builder::new(1), LIMIT, async |cluster| {
        let (mut node, folder) = (Server::connect(cluster.node(0)?.addr()).await?, Folder::new()?);
        node.run("SET a 1").await?;
        cluster.node_mut(0)?.kill9()?;
        let store = cluster.node(0)?.data_dir().join("store");
        let (before, file) = (contents(&store)?, folder.path("keys"));
        node.caskctl(0, &["export", "--store", &store.display().to_string(), "--output", &file]).await?;
        ensure!(contents(&store)? == before, "the export has changed the store");
        ensure!(fs::read_to_string(file)? == "{\"key\":\"a\",\"value\":\"1\"}\n");
        // A directory without a store is no empty store.
        node.caskctl(2, &["export", "--store", &folder.path("")]).await?;
        ensure!(fs::read_dir(folder.0.path())?.count() == 1);
        Ok(())
    });
}

#[test]
fn export_for_redis_has_the_functions_and_any_other_one_names_them() {
    with_node(async |node, folder| {
        node.client.ask::<()>(redis::cmd("FUNCTION").arg("LOAD").arg(super::following::LIBRARY)).await?;
        node.run("SET a 1").await?;
        for flags in ["--format jsonl", "--format csv", "--format resp --redis-6", "--format resp --prefix a"]
        {
            let done =
                node.caskctl(0, &Vec::from_iter(["export"].into_iter().chain(flags.split(' ')))).await?;
            ensure!(done.stderr.contains("lacks 1 libraries of functions"), "{flags}: {done:?}");
            ensure!(!done.stdout.contains("register_function"), "{flags}: {done:?}");
        }
        for (format, file) in [("resp", "commands"), ("rdb", "dump.rdb")] {
            let file = folder.path(file);
            let report = node.caskctl(0, &["export", "--format", format, "--output", &file]).await?.stderr;
            ensure!(!report.contains("lacks"), "{report}");
            node.run("FUNCTION FLUSH").await?;
            node.import(0, &[&file]).await?;
            ensure!(node.ask::<u8>("FCALL one 0").await? == 1);
        }
        let mut redis = super::Redis::start(&format!("--dir {}", folder.path(""))).await?;
        ensure!(redis.server.ask::<u8>("FCALL one 0").await? == 1);
        redis.server.has("a=1").await
    });
}
