//! `caskctl` when a node of `--addr` hangs, is dead or dies, and when the majority is lost.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Finished, binary, eventually, run, with_cluster};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(90);

async fn caskctl(addrs: &str, words: &[&str]) -> Result<Finished> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", addrs]).args(words);
    run(command).await
}

/// Checks that the commands of an operator work, although the first of `addrs` fails.
async fn assert_commands_work(addrs: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let backup = folder.path().join("backup").to_string_lossy().into_owned();
    let create = ["backup", "create", &backup];
    let (health, doctor, get, scan, backup) = tokio::try_join!(
        caskctl(addrs, &["health"]),
        caskctl(addrs, &["doctor"]),
        caskctl(addrs, &["get", "k"]),
        caskctl(addrs, &["scan"]),
        caskctl(addrs, &create),
    )?;
    ensure!(matches!(health.code, Some(0 | 1)), "{health:?}");
    ensure!(doctor.code != Some(2) && doctor.stdout.contains(" checks"), "{doctor:?}");
    ensure!(get.stdout == "v" && get.stderr.contains("does not answer"), "{get:?}");
    ensure!(scan.success()? == "k\n");
    ensure!(backup.success()?.contains("backup 1: 1 keys"));
    Ok(())
}

#[test]
fn commands_work_through_another_node_and_explain_the_loss_of_the_majority() {
    with_cluster(Builder::new(3).arg("--request-timeout-ms", "700"), LIMIT, async |cluster| {
        let (addrs, ids) = (cluster.addrs().join(","), cluster.ids().await?);
        eventually("a write", SOON, async || caskctl(&addrs, &["set", "k", "v"]).await?.success()).await?;
        cluster.node_mut(0)?.pause()?;
        cluster.wait_member_state(&ids[0], "down", SOON).await?;
        // The short time limit of the nodes may fail a request on a busy machine.
        eventually("commands pass a hung node", SOON, async || assert_commands_work(&addrs).await).await?;
        cluster.node_mut(0)?.kill9()?;
        eventually("commands pass a dead node", SOON, async || assert_commands_work(&addrs).await).await?;

        cluster.node_mut(1)?.kill9()?;
        let last = cluster.node(2)?;
        eventually("the lease ends", SOON, async || {
            ensure!(last.status().await?.state == "no-lease");
            Ok(())
        })
        .await?;
        eventually("get explains its wait and its failure", SOON, async || {
            let get = caskctl(&last.addr(), &["get", "k"]).await?;
            let cause = "because the node has no contact with a majority";
            let said =
                ["waiting for the answer of", &format!("waiting, {cause}"), &format!("gave up, {cause}")];
            ensure!(get.code == Some(2) && said.iter().all(|text| get.stderr.contains(text)), "{get:?}");
            Ok(())
        })
        .await
    });
}

/// The failure of a [`Failing`] node at the first command after the greetings.
#[derive(Clone, Copy)]
enum Failure {
    /// It executes the command, and closes the connection instead of replying.
    Dies,
    /// It stops answering, on new connections too.
    Hangs,
    /// It rejects the command, as a node in a minority does.
    IsCutOff,
}

/// A port that leads to a node, and fails in the middle of a command.
struct Failing {
    addr: String,
    _task: JoinSet<Result<()>>,
}

impl Failing {
    async fn start(node: String, failure: Failure) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (addr, mut task) = (listener.local_addr()?.to_string(), JoinSet::new());
        task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    client = listener.accept() => {
                        connections.spawn(relay(client?.0, node.clone(), failure));
                    }
                    Some(Ok(Ok(Some(_hung)))) = connections.join_next() => std::future::pending().await,
                }
            }
        });
        Ok(Self { addr, _task: task })
    }
}

/// Relays the greetings of a client, and then fails. Returns the connection if it is to hang.
async fn relay(mut client: TcpStream, node: String, failure: Failure) -> Result<Option<TcpStream>> {
    let mut node = TcpStream::connect(node).await?;
    loop {
        let (mut request, mut reply) = (Vec::with_capacity(4096), Vec::with_capacity(4096));
        tokio::select! {
            read = client.read_buf(&mut request) => ensure!(read? > 0, "closed"),
            read = node.read_buf(&mut reply) => ensure!(read? > 0, "closed"),
        }
        client.write_all(&reply).await?;
        let text = String::from_utf8_lossy(&request);
        if text.is_empty() || ["SETINFO", "QUIT", "PING"].iter().any(|greeting| text.contains(greeting)) {
            node.write_all(&request).await?;
            continue;
        }
        match failure {
            Failure::Dies => {
                node.write_all(&request).await?;
                node.read_u8().await?;
                return Ok(None);
            }
            Failure::Hangs => return Ok(Some(client)),
            Failure::IsCutOff => client.write_all(b"-TRYAGAIN this node has no lease\r\n").await?,
        }
    }
}

#[test]
fn read_is_repeated_at_another_node_and_a_write_never() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        node.client().await?.set("k", "v").await?;
        let read_past = async |failure, read: &str| {
            let failing = Failing::start(node.addr(), failure).await?;
            let get = caskctl(&format!("{},{}", failing.addr, node.addr()), &[read, "k"]).await?;
            ensure!(get.success()? == if read == "get" { "v" } else { "1\n" });
            Ok(())
        };
        let dying = Failing::start(node.addr(), Failure::Dies).await?;
        let addrs = format!("{},{}", dying.addr, node.addr());
        tokio::try_join!(
            read_past(Failure::Hangs, "get"),
            read_past(Failure::Hangs, "STRLEN"),
            read_past(Failure::Dies, "STRLEN"),
            read_past(Failure::IsCutOff, "STRLEN"),
            read_past(Failure::IsCutOff, "get"),
            assert_commands_work(&addrs)
        )?;

        // Both fail, so that it does not matter which of them answers first.
        let second = Failing::start(node.addr(), Failure::Dies).await?;
        let addrs = format!("{},{}", dying.addr, second.addr);
        for (key, write) in
            [("a", &["incr", "a"][..]), ("b", &["call", "INCR", "b"]), ("c", &["INCRBY", "c", "1"])]
        {
            let refusal = caskctl(&addrs, write).await?.refusal()?;
            ensure!(refusal.contains("may or may not have been applied"), "{refusal}");
            let value = node.client().await?.get(key).await?;
            ensure!(value.as_deref() == Some("1"), "{write:?} has left {value:?}");
        }
        Ok(())
    });
}
