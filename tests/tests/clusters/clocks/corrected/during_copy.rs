//! The clock is corrected while `caskctl` copies the keys, and the node that it was given stops answering.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Cluster, binary, free_port, run_for, with_cluster};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::{LIMIT, caskctl, command, refill, with_clock};

/// The state of a relay that holds the first request for a moment, and answers no status afterwards.
#[derive(Default)]
struct Hold {
    has_begun: AtomicBool,
    reached: Notify,
    released: Notify,
}

async fn relay(mut client: TcpStream, node: String, hold: Arc<Hold>) -> Result<()> {
    let mut node = TcpStream::connect(node).await?;
    let mut request = vec![0; 64 << 10];
    let mut reply = vec![0; 64 << 10];
    loop {
        tokio::select! {
            read = client.read(&mut request) => {
                let len @ 1.. = read? else { return Ok(()) };
                let text = String::from_utf8_lossy(&request[..len]);
                if text.contains("CASK.STATUS") && hold.has_begun.load(Ordering::SeqCst) {
                    return Ok(());
                }
                if text.contains("CASK.MOMENT") && !hold.has_begun.swap(true, Ordering::SeqCst) {
                    hold.reached.notify_one();
                    hold.released.notified().await;
                }
                node.write_all(&request[..len]).await?;
            }
            read = node.read(&mut reply) => {
                let len @ 1.. = read? else { return Ok(()) };
                client.write_all(&reply[..len]).await?;
            }
        }
    }
}

/// Runs `caskctl` through a relay, and `meanwhile` when it has copied the keys and asks for its moment.
/// Returns the exit code and the errors.
async fn disturbed(
    cluster: &Cluster,
    args: &[&str],
    meanwhile: impl Future<Output = Result<()>>,
) -> Result<(Option<i32>, String)> {
    let listener = TcpListener::bind(("127.0.0.1", free_port()?)).await?;
    let mut program = Command::new(binary("caskctl")?);
    program.args(["--addr", &listener.local_addr()?.to_string()]).args(args);
    let hold = Arc::new(Hold::default());
    let serving = async {
        let mut relays = JoinSet::new();
        while let Ok((client, _)) = listener.accept().await {
            relays.spawn(relay(client, cluster.node(0)?.addr(), Arc::clone(&hold)));
        }
        anyhow::Ok(())
    };
    let disturbing = async {
        hold.reached.notified().await;
        meanwhile.await?;
        hold.released.notify_one();
        std::future::pending::<Result<()>>().await
    };
    let finished = tokio::select! {
        finished = run_for(program, LIMIT) => finished?,
        Err(error) = serving => return Err(error),
        Err(error) = disturbing => return Err(error),
    };
    ensure!(hold.has_begun.load(Ordering::SeqCst), "{args:?} took no moment: {finished:?}");
    Ok((finished.code, finished.stderr))
}

#[test]
fn export_fails_if_the_time_is_set_meanwhile_and_its_repetition_has_the_new_expiries() -> Result<()> {
    with_clock(-7200, async |cluster, clock| {
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("keys.jsonl").display().to_string();
        let export = ["export", "--output", &file];
        let (code, error) = disturbed(cluster, &export, clock.correct(cluster, 0)).await?;
        ensure!(code == Some(2) && error.contains("has set its time meanwhile"), "{code:?}: {error}");
        ensure!(!std::fs::exists(&file)?);
        let foreign = folder.path().join("keys.jsonl.partial/notes");
        std::fs::write(&foreign, "of the user")?;
        caskctl(cluster, &export).await?;
        ensure!(foreign.exists(), "the export has removed a file that it did not make");
        refill(cluster, &["import", &file]).await
    })
}

#[test]
fn backup_fails_if_the_time_is_set_meanwhile_and_its_repetition_has_the_new_expiries() -> Result<()> {
    with_clock(-7200, async |cluster, clock| {
        let folder = tempfile::tempdir()?;
        let directory = folder.path().join("backups").display().to_string();
        let create = ["backup", "create", &directory];
        let (code, error) = disturbed(cluster, &create, clock.correct(cluster, 0)).await?;
        ensure!(code == Some(2) && error.contains("has set its time meanwhile"), "{code:?}: {error}");
        caskctl(cluster, &create).await?;
        refill(cluster, &["backup", "restore", &directory, "--keys-only"]).await
    })
}

#[test]
fn copy_counts_as_done_only_if_some_node_confirms_its_time() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        client.set("k", "v").await?;
        let folder = tempfile::tempdir()?;
        let directory = folder.path().join("backups").display().to_string();
        for args in [&["export"][..], &["backup", "create", &directory]] {
            let (code, error) = disturbed(cluster, args, async { Ok(()) }).await?;
            ensure!(code == Some(0), "{args:?} has asked no other address: {error}");

            let deny = command("ACL SETUSER default -cask.status");
            let denying = async { Ok(client.ask::<()>(&deny).await?) };
            let (code, error) = disturbed(cluster, args, denying).await?;
            ensure!(code == Some(2) && error.contains("cannot check"), "{args:?}: {code:?}: {error}");
            client.ask::<()>(&command("ACL SETUSER default +cask.status")).await?;
        }
        Ok(())
    });
}
