//! Sources as they are run: with client certificates, a renamed PSYNC, failovers and functions.

mod failovers;

use std::fs;

use anyhow::{Result, ensure};
use caskade_tests::{Program, eventually, free_port, tools};
use redis::cmd;

use super::collections::{REDIS_6, REDIS_8};
use super::follower::{Follower, PROMPT};
use super::{Folder, LIMIT, Redis, Server, with_node};

/// A sentinel, which ends when it is dropped.
struct Sentinel {
    server: Server,
    _program: Program,
    _folder: Folder,
}

impl Sentinel {
    /// Starts a sentinel that knows a primary as `main`. Its quorum is 2, so it begins no failover itself.
    async fn start(primary: &str, flags: &str) -> Result<Self> {
        let folder = Folder::new()?;
        let port = free_port()?;
        let monitor = format!("sentinel monitor main {} 2", primary.replace(':', " "));
        let settings = format!("bind 127.0.0.1\nport {port}\n{monitor}\n");
        let mut command = tools::command("redis-server")?;
        command.arg(folder.file("sentinel.conf", settings)?).arg("--sentinel").args(flags.split_whitespace());
        command.current_dir(folder.path(""));
        let mut program = Program::start(command, folder.path("sentinel").as_ref())?;
        program.wait_for_line(LIMIT, |line| line.contains("+monitor")).await?;
        let server = Server::connect(format!("127.0.0.1:{port}")).await?;
        Ok(Self { server, _program: program, _folder: folder })
    }
}

/// Creates a CA in a folder, and the certificates of a server and a client. Returns the flags of that server,
/// and the parameters of that client.
async fn certify(node: &Server, dir: &str) -> Result<(String, String)> {
    node.caskctl(0, &["cert", "ca", "--dir", dir]).await?;
    node.caskctl(0, &["cert", "node", "--dir", dir, "--name", "127.0.0.1"]).await?;
    node.caskctl(0, &["cert", "client", "--dir", dir]).await?;
    let own = format!("--tls-cert-file {dir}/127.0.0.1.crt --tls-key-file {dir}/127.0.0.1.key");
    Ok((
        format!("{own} --tls-ca-cert-file {dir}/ca.crt"),
        format!("ssl_ca_certs={dir}/ca.crt&ssl_certfile={dir}/client.crt&ssl_keyfile={dir}/client.key"),
    ))
}

#[test]
fn source_and_standby_get_the_client_certificate_of_their_url() {
    with_node(async |node, folder| {
        let dir = folder.path("tls");
        let (tls, parameters) = certify(node, &dir).await?;
        let port = free_port()?;
        let Redis { server, .. } = &mut Redis::start(&format!("{PROMPT} {tls} --tls-port {port}")).await?;
        server.run("SET a 1").await?;
        let plain = format!("rediss://127.0.0.1:{port}");
        let url = format!("{plain}?{parameters}");
        let other = folder.path("other");
        certify(node, &other).await?;
        let without = format!("{plain}?ssl_ca_certs={dir}/ca.crt");
        let foreign = url.replace("tls/client", "other/client");
        for protocol in ["TLSv1.2", "TLSv1.3"] {
            server.run(&format!("CONFIG SET tls-protocols {protocol}")).await?;
            for refused in [&without, &foreign] {
                let error = node.refuses(&["import", refused], "demands a client certificate").await?;
                ensure!(error.contains("ssl_certfile=FILE"), "{error}");
            }
        }
        for command in ["import", "export --to"] {
            for (refused, remedy) in [(&without, "ssl_certfile=FILE"), (&plain, "ssl_ca_certs=FILE")] {
                Follower::new(&node.addr, &format!("{command} {refused}"))?.run("", 2, remedy).await?;
            }
        }
        for (from, to, reason) in [
            ("tls/client.key", "other/client.key", "with the key"),
            ("client.key", "client.crt", "has no private key"),
            ("client.crt", "client.key", "has no certificate"),
            ("rediss:", "redis:", "certificates need TLS"),
        ] {
            node.refuses(&["import", &url.replace(from, to)], reason).await?;
        }

        // One file may have all three parts.
        let parts =
            ["client.crt", "client.key", "ca.crt"].map(|name| fs::read_to_string(format!("{dir}/{name}")));
        let pem = parts.into_iter().collect::<Result<String, _>>()?;
        let windows = format!("\u{feff}{}", pem.replace('\n', "\r\n\r\n"));
        let saved: [Vec<u8>; 3] = [
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.into(),
            format!("key: |\n{}", pem.trim()).replace('\n', " \n\t  ").into(),
        ];
        for bytes in saved {
            let file = folder.file("my pem", bytes)?.replace(' ', "%20");
            node.import(0, &[&format!("{plain}/0?ssl_certfile={file}&db_pool=1&ssl_ca_certs={file}")])
                .await?;
        }
        node.has("a=1").await?;

        let mut follower =
            Follower::following(&node.addr, &format!("import {url} --replace --delete")).await?;
        server.run("SET b 2").await?;
        follower.finish("").await?;
        node.run("SET c 3").await?;
        let back = format!("export --to {url} --replace --delete");
        Follower::following(&node.addr, &back).await?.finish("").await?;
        server.has("a=1 b=2 c=3").await
    });
}

#[test]
fn shards_and_sentinels_get_the_certificate_and_no_error_shows_a_password() {
    with_node(async |node, folder| {
        let (tls, parameters) = certify(node, &folder.path("tls")).await?;
        let shard_port = free_port()?;
        let sentinel_port = free_port()?;
        let flags = format!("{PROMPT} {tls} --tls-port {shard_port} --cluster-enabled yes --tls-cluster yes");
        let Redis { server, .. } = &mut Redis::start(&flags).await?;
        server.run("CLUSTER ADDSLOTSRANGE 0 16383").await?;
        eventually("the shard serves", LIMIT, async || server.run("SET a 1").await).await?;
        server.run("CONFIG SET requirepass hidden-1").await?;
        let import = format!("import rediss://:hidden-1@127.0.0.1:{shard_port}?{parameters}");
        Follower::following(&node.addr, &import).await?.finish("").await?;
        node.has("a=1").await?;

        server.run("SET b 2").await?;
        let flags = format!("{tls} --tls-port {sentinel_port}");
        let mut sentinel = Sentinel::start(&format!("127.0.0.1:{shard_port}"), &flags).await?;
        sentinel.server.run("ACL SETUSER default >hidden@2").await?;
        let url = format!("rediss+sentinel://:hidden-1@127.0.0.1:{sentinel_port}/main?{parameters}");
        let right = format!("{url}&sentinel_password=hidden@2");
        node.import(0, &[&right]).await?;
        node.has("a=1 b=2").await?;
        let directory = folder.path("standby");
        for (args, reason) in [
            (&["import", &url][..], "sentinel_password="),
            (&["import", &right.replace("@2", "-3")], "sentinel_password="),
            (&["import", &right.replace("-1@", "-3@")], "USER:PASSWORD@ before the host"),
            (&["import", &right.replace("-1@", "/1@")], "%2F"),
            (&["import", &right.replace("/main", "/typo")], "the name in the URL"),
            (
                &["import", &right.replace("ssl_certfile", "x").replace("ssl_keyfile", "y")],
                "ssl_certfile=FILE",
            ),
            (&["import", "surplus", &right.replace("@2", "-3")], "unexpected argument"),
            (&["export", "--follow", &directory, "--to", &right], "name their primary"),
        ] {
            let error = node.refuses(args, reason).await?;
            ensure!(!error.contains("hidden"), "{error}");
        }
        Ok(())
    });
}

#[test]
fn server_with_a_renamed_psync_is_followed_through_both_kinds_of_dumps() {
    with_node(async |node, _| {
        for program in [REDIS_6, "redis-server", REDIS_8, "valkey-server"] {
            let flags = format!("{PROMPT} --repl-diskless-sync yes --rename-command PSYNC xpsync");
            let Redis { server, url, .. } = &mut Redis::start_as(program, &flags).await?;
            node.run("FLUSHALL").await?;
            server.run("SET a 1").await?;
            let import = format!("import {url} --psync-command xpsync");
            let mut follower = Follower::following(&node.addr, &import).await?;
            server.run("INCR a").await?;
            follower.achieves(async || node.has("a=2").await).await?;
            // The second dump begins at an offset other than 0.
            server.run("CONFIG SET repl-diskless-sync no; CLIENT KILL TYPE replica; INCR a").await?;
            follower.achieves(async || node.has("a=3").await).await?;
            server.run("INCR a").await?;
            follower.finish("").await?;
            node.has("a=4").await?;
        }
        Ok(())
    });
}

/// Returns the code of a library with one function, which returns a number.
fn library(name: &str, function: &str, number: u8) -> String {
    format!("#!lua name={name}\nredis.register_function('{function}', function() return {number} end)")
}

async fn load(server: &mut Server, code: &str) -> Result<()> {
    Ok(server.client.ask(cmd("FUNCTION").arg("LOAD").arg("REPLACE").arg(code)).await?)
}

async fn call(server: &mut Server, function: &str) -> Result<u8> {
    server.ask(&format!("FCALL {function} 0")).await
}

#[test]
fn functions_are_imported_and_only_a_whole_import_replaces_them() {
    with_node(async |node, _| {
        let redis = &mut Redis::start(&format!("{PROMPT} --appendonly yes --appendfsync always")).await?;
        let server = &mut redis.server;
        load(server, &library("a", "moved", 1)).await?;
        let payload: Vec<u8> = server.ask("FUNCTION DUMP").await?;
        load(server, &library("flushed", "flushed", 1)).await?;
        server.client.ask::<()>(cmd("FUNCTION").arg("RESTORE").arg(payload).arg("FLUSH")).await?;
        for code in [library("b", "kept", 0), library("b", "kept", 2), library("deleted", "deleted", 1)] {
            load(server, &code).await?;
        }
        server.run("FUNCTION DELETE deleted; SET key 1; SAVE").await?;
        for source in [&redis.url, &redis.folder.path("dump.rdb"), &redis.folder.path("appendonlydir")] {
            node.run("FUNCTION FLUSH; SET key 1").await?;
            ensure!(node.import(1, &[source, "--verify"]).await?["skipped"]["library of functions"] == 2);
            ensure!(node.import(0, &[source]).await?["libraries"] == 2);
            ensure!([call(node, "moved").await?, call(node, "kept").await?] == [1, 2]);
            node.import(0, &[source, "--verify"]).await?;

            node.run("FUNCTION FLUSH").await?;
            load(node, &library("b", "moved", 7)).await?;
            load(node, &library("own", "own", 8)).await?;
            for flags in ["", "--verify", "--replace --prefix k", "--replace --database 0"] {
                let args = Vec::from_iter([source.as_str()].into_iter().chain(flags.split_whitespace()));
                let report = node.import(1, &args).await?;
                ensure!(report["notes"].to_string().contains("library b has other code"), "{report}");
                node.import(0, &[&args[..], &["--skip-types"]].concat()).await?;
            }
            ensure!(call(node, "moved").await? == 7);
            node.import(0, &[source, "--replace", "--delete"]).await?;
            ensure!([call(node, "moved").await?, call(node, "own").await?] == [1, 8]);
        }
        load(node, &library("b", "kept", 9)).await?;
        let import = format!("import {} --database 0 --replace --delete", redis.url);
        Follower::following(&node.addr, &import).await?.run("--finish", 2, "other functions in b").await?;
        ensure!(call(node, "kept").await? == 9);
        Ok(())
    });
}

#[test]
fn import_in_one_pass_reports_that_its_source_took_writes() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start("").await?;
        server.run("SET a 1").await?;
        // The import reads the key, and then waits for the cluster.
        node.run("CLIENT PAUSE 200000 WRITE").await?;
        let meanwhile = async {
            eventually("the import has begun", LIMIT, async || {
                ensure!(server.ask::<String>("INFO commandstats").await?.contains("cmdstat_scan"));
                Ok(())
            })
            .await?;
            server.run("SET b 2").await?;
            Server::connect(node.addr.clone()).await?.run("CLIENT UNPAUSE").await
        };
        let source = [url.as_str()];
        let (report, ()) = tokio::try_join!(node.import(0, &source), meanwhile)?;
        ensure!(report["notes"].to_string().contains("took writes meanwhile"), "{report}");
        ensure!(node.import(0, &source).await?["notes"].to_string() == "[]");
        Ok(())
    });
}
