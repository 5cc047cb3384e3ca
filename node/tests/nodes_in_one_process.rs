//! Whole nodes, without front ends, in one process: founding, joining, copies, failover, return.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::exchange::Ticket;
use caskade_base::supervise::Supervisor;
use caskade_config::Settings;
use caskade_kv::{Action, Condition, Deadline, ExpiryPolicy, Failure, Operation, Outcome};
use caskade_node::runtime::Node;
use tokio::net::TcpListener;

const SECRET: &str = "a secret for the tests of one process";

struct Running {
    node: Arc<Node>,
    _listener: TcpListener,
}

async fn start(dir: &Path, bootstrap: Option<String>) -> Running {
    let secret = dir.with_extension("secret");
    std::fs::write(&secret, SECRET).unwrap();
    std::fs::set_permissions(&secret, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let mut settings = Settings::default();
    settings.data_dir = dir.to_owned();
    settings.peer_listen = "127.0.0.1:0".parse().unwrap();
    settings.cluster_secret_file = Some(secret);
    settings.bootstrap = bootstrap.into_iter().collect();
    settings.lease_ms = 1000;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let node = Node::start(settings, &listener, &Supervisor::default()).await.unwrap();
    Running { node, _listener: listener }
}

async fn run(running: &Running, key: &str, action: Action) -> Result<Outcome, Failure> {
    let operation = Operation { key: Bytes::copy_from_slice(key.as_bytes()), action };
    match running.node.plane.submit(operation) {
        Ticket::Ready(result) => result,
        Ticket::Waiting { answer, .. } => answer.await.unwrap(),
    }
}

fn set(value: &str) -> Action {
    Action::Set {
        value: Bytes::copy_from_slice(value.as_bytes()),
        user_flags: 0,
        expiry: ExpiryPolicy::Clear,
        condition: Condition::Always,
        return_old: false,
    }
}

async fn converged(nodes: &[&Running]) {
    for _ in 0..600 {
        let status: Vec<_> = nodes.iter().map(|n| n.node.admin.status()).collect();
        let same = status.iter().all(|s| s.epoch == status[0].epoch && s.members.len() == nodes.len());
        if same && status.iter().all(|s| s.partitions_under_replicated + s.partitions_moving == 0) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("not converged: {:#?}", nodes.iter().map(|n| n.node.admin.status()).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_write_is_read_through_every_node() {
    let dir = tempfile::tempdir().unwrap();
    let a = start(&dir.path().join("a"), None).await;
    for i in 0..200 {
        run(&a, &format!("early-{i}"), set(&i.to_string())).await.unwrap();
    }
    let bootstrap = a.node.peer_listen_addr();
    let b = start(&dir.path().join("b"), Some(bootstrap.clone())).await;
    let c = start(&dir.path().join("c"), Some(bootstrap)).await;
    converged(&[&a, &b, &c]).await;
    for i in 0..200 {
        run(&b, &format!("late-{i}"), set(&i.to_string())).await.unwrap();
    }
    for node in [&a, &b, &c] {
        for i in 0..200 {
            for kind in ["early", "late"] {
                let outcome = run(node, &format!("{kind}-{i}"), Action::Read).await.unwrap();
                let Outcome::Entry(Some(entry)) = outcome else { panic!("{kind}-{i} is missing") };
                assert_eq!(entry.value, i.to_string());
            }
        }
    }
    for running in [&c, &b, &a] {
        running.node.stop().await;
    }
}

/// The usual refill of a cache: the value expires, one client writes it again, another client reads it.
#[tokio::test(flavor = "multi_thread")]
async fn read_of_an_expired_key_does_not_remove_the_pending_write_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let a = start(&dir.path().join("a"), None).await;
    let mut refills = 0;
    for round in 0.. {
        assert!(round < 5000, "only {refills} rounds had a read of an expired key behind a write");
        refills += usize::from(refill(&a, Bytes::from(format!("cached-{round}"))).await);
        if refills == 50 {
            break;
        }
    }
    a.node.stop().await;
}

/// Lets a key expire, then writes and reads it at once. Returns whether the read found the expired value
/// behind the write; if it did not, the two are concurrent, and the read may come first.
async fn refill(running: &Running, key: Bytes) -> bool {
    let plane = &running.node.plane;
    let submit = |action: Action| plane.submit(Operation { key: key.clone(), action });
    let value = |outcome: Outcome| match outcome {
        Outcome::Entry(entry) => entry.map(|entry| entry.value),
        other => panic!("{key:?}: a read returns {other:?}"),
    };
    let removed = plane.expired_keys();
    let mut short = set("old");
    if let Action::Set { expiry, .. } = &mut short {
        *expiry = ExpiryPolicy::Until(Deadline::In(2));
    }
    submit(short).wait().await.unwrap();
    tokio::time::sleep(Duration::from_millis(4)).await;
    let write = submit(set("new"));
    // The node removes expired keys in the background, and a write waits while the node has no lease.
    let is_behind = matches!(write, Ticket::Waiting { ordered: true, .. }) && plane.expired_keys() == removed;
    let read = submit(Action::Read);
    write.wait().await.unwrap();
    let seen = value(read.wait().await.unwrap());
    assert!(seen.is_some() || !is_behind, "{key:?}: the read does not see the write before it");
    let kept = value(submit(Action::Read).wait().await.unwrap());
    assert_eq!(kept, Some("new".into()), "{key:?}: the acknowledged write is gone");
    is_behind && seen == kept
}
