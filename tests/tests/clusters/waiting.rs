//! A node that cannot finish its start gives the reason to its clients, and its ports queue all who wait.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::SlowDisks;
use caskade_tests::prometheus::fetch;
use caskade_tests::{
    Builder, Client, Node, Program, binary, eventually, run, wait_for_log, with_cluster, with_own_nodes,
};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::live_settings::say;

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(60);

/// Waits until a port answers PING with this code and cause, and returns the error.
pub(crate) async fn wait_for_error(addr: &str, code: &str, cause: &str) -> Result<String> {
    eventually(cause, SOON, async || {
        let reply = timeout(SOON, say(addr, "PING")).await.context("the node does not answer")??;
        ensure!(reply.starts_with(code) && reply.contains(cause), "{reply}");
        Ok(reply)
    })
    .await
}

fn tool(name: &str, addr: &str, args: &[&str]) -> Result<Command> {
    let mut command = Command::new(binary(name)?);
    command.args(["--addr", addr]).args(args);
    Ok(command)
}

/// Checks that the probes and tools pass on the cause, and do not advise to start another cluster.
async fn expect_cause_everywhere(node: &Node, cause: &str) -> Result<()> {
    wait_for_error(&node.memcached_addr(), "SERVER_ERROR", cause).await?;
    for path in ["/readyz", "/healthz"] {
        let answer = fetch(&node.http_addr(), path).err().context("the node is ready")?.to_string();
        ensure!(answer.contains(" 503 ") && answer.contains(cause), "{answer}");
    }
    for (name, args, code) in [
        ("caskctl", &["status"][..], 2),
        ("caskctl", &["set", "key", "value"], 2),
        ("caskctl", &["STRLEN", "key"], 2),
        ("caskctl", &["health"], 69),
        ("casktop", &["--once"], 1),
    ] {
        // casktop waits only a second for an answer.
        eventually(name, SOON, async || {
            let finished = run(tool(name, &node.addr(), args)?).await?;
            ensure!(finished.code == Some(code), "{args:?}: {finished:?}");
            let text = finished.refusal()?;
            ensure!(text.contains(cause) && !text.contains("playground"), "{args:?}: {text}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[test]
fn new_node_without_its_bootstrap_peer_answers_with_the_cause_and_strands_no_connection() {
    const CAUSE: &str = "no bootstrap peer with a cluster answers";
    with_own_nodes(LIMIT, async || {
        let mut cluster = Builder::new(2).prepare()?;
        cluster.node_mut(1)?.spawn()?;
        let addr = cluster.node(1)?.addr();
        let error = wait_for_error(&addr, "-LOADING", CAUSE).await?;
        ensure!(!error.contains("127.0.0.1"), "a stranger learns an address: {error}");
        expect_cause_everywhere(cluster.node(1)?, CAUSE).await?;
        // ioredis fails all its waiting commands if INFO fails.
        let info: String = Client::connect(&addr).await?.ask(&redis::cmd("INFO")).await?;
        ensure!(info.contains("\r\nloading:1\r\n") && info.contains(CAUSE), "{info}");

        // The last command is longer than a client may send before its log-in.
        let mut commands = redis::pipe();
        commands.cmd("MULTI").set("key", "two\r\nlines").cmd("EXEC").set("key", vec![b'x'; 20_000]);
        let mut stream = TcpStream::connect(&addr).await?;
        stream.write_all(&commands.get_packed_pipeline()).await?;
        let mut replies = String::new();
        stream.read_to_string(&mut replies).await?;
        ensure!(replies == format!("{error}\r\n").repeat(4), "{replies}");

        let mut kept = BufReader::new(TcpStream::connect(&addr).await?);
        kept.write_all(b"SELECT 1\r\n").await?;
        kept.read_line(&mut replies).await?;
        let folder = tempfile::tempdir()?;
        let wait = tool("caskctl", &addr, &["wait", "healthy", "--timeout", "3m"])?;
        let mut wait = Program::start(wait, &folder.path().join("wait"))?;
        wait_for_log(CAUSE, SOON, || wait.output()).await?;
        cluster.restart_all().await?;
        ensure!(wait.wait(SOON).await?.success(), "{}", wait.output());
        ensure!(kept.read_line(&mut replies).await? == 0, "the connection is still open");
        ensure!(cluster.node(1)?.client().await?.get("key").await?.is_none());
        Ok(())
    });
}

/// Makes a node use TLS from its next start on. Returns the file of the authority.
async fn use_tls(node: &mut Node, folder: &str) -> Result<String> {
    for kind in [&["ca"][..], &["node", "--name", "127.0.0.1"]] {
        let mut command = Command::new(binary("caskctl")?);
        command.arg("cert").args(kind).args(["--dir", folder]);
        run(command).await?.success()?;
    }
    node.add_flags(&[("--tls-cert", &format!("{folder}/127.0.0.1.crt"))]);
    node.add_flags(&[("--tls-key", &format!("{folder}/127.0.0.1.key"))]);
    Ok(format!("{folder}/ca.crt"))
}

#[test]
fn nodes_without_majority_or_partner_answer_masterdown_also_over_tls() {
    with_own_nodes(LIMIT, async || {
        let mut cluster = Builder::new(3).prepare()?;
        let mut joiner = cluster.take_node(2)?;
        cluster.restart_all().await?;
        cluster.wait_converged(SOON).await?;
        cluster.node_mut(0)?.kill9()?;
        joiner.set_bootstrap(Some(cluster.node(1)?.peer_addr()));
        joiner.spawn()?;
        wait_for_error(&joiner.addr(), "-MASTERDOWN", "a majority of the voters").await?;
        let both = format!("{},{}", joiner.addr(), cluster.node(1)?.addr());
        run(tool("caskctl", &both, &["ping"])?).await?.success().context("the next node is not used")?;
        joiner.kill9()?;
        cluster.node_mut(1)?.kill9()?;

        let folder = tempfile::tempdir()?;
        let voter = cluster.node_mut(0)?;
        let authority = use_tls(voter, folder.path().to_str().context("a path")?).await?;
        voter.add_flags(&[("--requirepass", "secret")]);
        voter.spawn()?;
        let status = ["--tls", "--cacert", &authority, "--pass", "secret", "status"];
        eventually("caskctl has the cause and the remedy", SOON, async || {
            let text = run(tool("caskctl", &voter.addr(), &status)?).await?.refusal()?;
            ensure!(text.contains("MASTERDOWN") && text.contains("--serve-alone"), "{text}");
            Ok(())
        })
        .await
    });
}

#[test]
fn lone_node_serves_after_a_restart_if_its_joiner_died_without_a_complete_copy() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        cluster.node(0)?.client().await?.set("key", "value").await?;
        // A node without room completes no copy.
        cluster.add_node_with(&[("--disk-minimum", "1000000G")]).await?;
        let status = cluster.node(0)?.status().await?;
        ensure!(status.members.len() == 2 && status.partitions_under_replicated == 1024, "{status:#?}");
        cluster.kill9_all()?;
        cluster.node_mut(0)?.restart().await?;
        eventually("the node serves alone", SOON, async || {
            let mut client = cluster.node(0)?.client().await?;
            ensure!(client.get("key").await?.as_deref() == Some("value"));
            client.set("other", "value").await
        })
        .await
    });
}

/// Returns how many connections the system completes at each port of a node that accepts none. Each port is
/// tried until `most` are complete, or one is not within `patience`.
fn queued_connections(node: &mut Node, most: usize, patience: Duration) -> Result<Vec<usize>> {
    node.pause()?;
    let mut counts = Vec::new();
    for addr in [node.addr(), node.memcached_addr(), node.http_addr(), node.peer_addr()] {
        let addr: SocketAddr = addr.parse()?;
        // A closed connection keeps its place in the queue.
        let connects = |_: &usize| std::net::TcpStream::connect_timeout(&addr, patience).is_ok();
        counts.push((0..most).take_while(connects).count());
    }
    node.kill9()?;
    Ok(counts)
}

#[test]
fn each_port_queues_as_many_connections_as_the_system_or_the_setting_allows() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let allowed: usize = std::fs::read_to_string("/proc/sys/net/core/somaxconn")?.trim().parse()?;
        let most = allowed.min(1100);
        let node = cluster.node_mut(0)?;
        let counts = queued_connections(node, most, SOON / 4)?;
        ensure!(counts == [most; 4], "{counts:?} of {most}");
        node.add_flags(&[("--listen-backlog", "5")]);
        node.restart().await?;
        // The system queues one more than it is asked to, and a slow machine only lowers the counts.
        let counts = queued_connections(node, most, Duration::from_millis(250))?;
        ensure!(counts.iter().all(|count| *count <= 6), "{counts:?}");
        Ok(())
    });
}

#[test]
fn handshake_waits_for_a_slow_store_and_is_checked_afterwards() {
    with_own_nodes(LIMIT, async || {
        let disks = SlowDisks::new().await?;
        let mut cluster =
            disks.under(Builder::new(1).variable("CASKADE_DISK_TIMEOUT_MS", "3600000")).start().await?;
        let node = cluster.node_mut(0)?;
        let mut early = BufReader::new(TcpStream::connect(node.addr()).await?).lines();
        early
            .get_mut()
            .write_all(b"ACL SETUSER app on >word +@all ~* &*\r\nACL SETUSER fixed on >word +set ~*\r\n")
            .await?;
        eventually("the node stores its users", SOON, async || {
            ensure!(std::fs::read_to_string(node.data_dir().join("users.known"))?.contains("fixed"));
            Ok(())
        })
        .await?;
        node.stop().await?;
        // The node has missed the deletion of a user.
        let known = node.data_dir().join("users.known");
        std::fs::write(&known, std::fs::read_to_string(&known)? + "user deleted on >word +@all ~*\n")?;
        node.add_flags(&[("--requirepass", "secret")]);
        disks.delay(0, SlowDisks::HUNG, Duration::ZERO)?;
        node.spawn()?;
        wait_for_error(&node.addr(), "-LOADING", "its data directory").await?;
        let mut clients = Vec::new();
        for (commands, expected) in [
            ("AUTH secret\r\nSELECT 1\r\nSUBSCRIBE news", ["+OK", "+OK", "*3"]),
            ("AUTH wrong\r\nSET key 1\r\nSUBSCRIBE news", ["-WRONGPASS", "-NOAUTH", "-NOAUTH"]),
        ] {
            let mut stream = TcpStream::connect(node.addr()).await?;
            stream.write_all(format!("GET key\r\n{commands}\r\n").as_bytes()).await?;
            let mut replies = BufReader::new(stream).lines();
            ensure!(replies.next_line().await?.is_some_and(|reply| reply.starts_with("-LOADING")));
            clients.push((replies, expected));
        }
        let mut stream = TcpStream::connect(node.addr()).await?;
        stream.write_all(b"SET first 1\r\nMULTI\r\nSET second 1\r\nEXEC\r\n").await?;
        let mut replies = BufReader::new(stream).lines();
        ensure!(replies.next_line().await?.is_some_and(|reply| reply.starts_with("-LOADING")));
        clients.push((replies, ["-LOADING"; 3]));
        let mut answered = Vec::new();
        for (user, expected) in [("app", Some("*3")), ("deleted", None), ("fixed", None)] {
            let mut replies = BufReader::new(TcpStream::connect(node.addr()).await?).lines();
            let commands = format!("AUTH {user} word\r\nSELECT 1\r\nCLIENT SETNAME x\r\nSUBSCRIBE news\r\n");
            replies.get_mut().write_all(commands.as_bytes()).await?;
            for _ in 0..3 {
                ensure!(replies.next_line().await?.as_deref() == Some("+OK"));
            }
            answered.push((replies, expected));
        }
        eventually("caskctl has the cause", SOON, async || {
            let text =
                run(tool("caskctl", &node.addr(), &["--pass", "secret", "status"])?).await?.refusal()?;
            ensure!(text.contains("its data directory"), "{text}");
            Ok(())
        })
        .await?;
        disks.delay(0, Duration::ZERO, Duration::ZERO)?;
        for (mut replies, expected) in answered {
            ensure!(replies.next_line().await?.as_deref() == expected);
        }
        for (mut replies, expected) in clients {
            for code in expected {
                let reply = replies.next_line().await?.context("the connection is closed")?;
                ensure!(reply.starts_with(code), "{reply} in place of {code}");
            }
        }
        Ok(())
    });
}

#[test]
fn password_that_was_revoked_while_the_node_was_down_writes_nothing_after_a_start_without_majority() {
    with_own_nodes(LIMIT, async || {
        let mut cluster = Builder::new(3).start().await?;
        let set_user = |password| {
            redis::cmd("ACL").arg(&["SETUSER", "app", "reset", "on", "+@all", "~*", password]).clone()
        };
        cluster.node(0)?.client().await?.ask::<()>(&set_user(">old")).await?;
        cluster.node_mut(0)?.stop().await?;
        eventually("the password changes", SOON, async || {
            Ok(cluster.node(1)?.client().await?.ask::<()>(&set_user(">new")).await?)
        })
        .await?;
        (1..3).try_for_each(|node| cluster.node_mut(node)?.kill9())?;
        cluster.node_mut(0)?.spawn()?;
        eventually("the node answers operators", SOON, async || cluster.node(0)?.status().await).await?;
        let mut replies = BufReader::new(TcpStream::connect(cluster.node(0)?.addr()).await?).lines();
        replies.get_mut().write_all(b"AUTH app old\r\n").await?;
        ensure!(replies.next_line().await?.as_deref() == Some("+OK"));
        (1..3).try_for_each(|node| cluster.node_mut(node)?.spawn())?;
        while replies.get_mut().write_all(b"SET key 1\r\n").await.is_ok()
            && let Ok(Some(reply)) = replies.next_line().await
        {
            ensure!(reply.starts_with("-TRYAGAIN"), "{reply}");
        }
        let value =
            eventually("the key is read", SOON, async || cluster.node(0)?.client().await?.get("key").await)
                .await?;
        ensure!(value.is_none());
        Ok(())
    });
}
