//! Imports from a server that answers as memcached does at moments that a test cannot choose in a real one.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use anyhow::{Result, ensure};

use super::with_node;

const KEYS: usize = 250;

/// A server with the keys `k0` and so on.
#[derive(Default)]
struct Mock {
    /// Answers to the first requests for the list, in place of the list.
    refusals: &'static [&'static str],
    lists: AtomicUsize,
    /// Number of values after which it closes the connection, once; 0: never.
    fails_after: AtomicUsize,
    values: AtomicUsize,
}

impl Mock {
    /// Serves until the process ends, and returns the URL.
    fn start(self: &Arc<Self>) -> Result<String> {
        let (listener, mock) = (TcpListener::bind("127.0.0.1:0")?, Arc::clone(self));
        let url = format!("memcached://{}", listener.local_addr()?);
        std::thread::spawn(move || {
            for (stream, mock) in listener.incoming().flatten().zip(std::iter::repeat(mock)) {
                std::thread::spawn(move || mock.serve(&stream));
            }
        });
        Ok(url)
    }

    fn serve(&self, mut stream: &TcpStream) -> Result<()> {
        for line in BufReader::new(stream).lines() {
            let answer = if let Some(keys) = line?.strip_prefix("get ") {
                let sent = self.values.load(SeqCst);
                if sent > 0 && self.fails_after.compare_exchange(sent, 0, SeqCst, SeqCst).is_ok() {
                    break;
                }
                self.values.fetch_add(keys.split(' ').count(), SeqCst);
                keys.split(' ').map(|key| format!("VALUE {key} 0 1\r\nv\r\n")).collect::<String>() + "END\r\n"
            } else if let Some(refusal) = self.refusals.get(self.lists.fetch_add(1, SeqCst)) {
                format!("{refusal}\r\n")
            } else {
                let items: String = (0..KEYS).map(|key| format!("key=k{key} exp=-1 la=1 cls=1\n")).collect();
                format!("OK\r\n{items}END\r\n")
            };
            stream.write_all(answer.as_bytes())?;
        }
        Ok(())
    }
}

#[test]
fn list_may_begin_with_ok_and_a_busy_crawler_is_waited_for() {
    with_node(async |node, _| {
        let refusals = &[
            "BUSY currently processing crawler request",
            "OK\r\nkey=k0 exp=-1\nERROR locked try again later",
        ];
        for refusals in [&[][..], refusals] {
            let url = Arc::new(Mock { refusals, ..Mock::default() }).start()?;
            ensure!(node.import(0, &[&url, "--replace"]).await?["written"] == KEYS);
        }
        let url = Arc::new(Mock { refusals: &["ERROR metadump not allowed"], ..Mock::default() }).start()?;
        node.refuses(&["import", &url], "-X").await.map(drop)
    });
}

#[test]
fn interrupted_import_continues_with_its_own_state_only() {
    with_node(async |node, folder| {
        let mock = Arc::new(Mock { fails_after: 100.into(), ..Mock::default() });
        let (url, state) = (mock.start()?, folder.path("state"));
        node.refuses(&["import", &url, "--replace", "--state", &state], "100 keys are written").await?;

        let lines = folder.file("keys.jsonl", r#"{"key":"a","value":"1"}"#)?;
        let (bytes, cluster) = (std::fs::read(&state)?, node.client.status().await?.cluster_id);
        let moved = folder.file("moved", String::from_utf8_lossy(&bytes).replace(&cluster, "00"))?;
        for (source, file, reason) in [
            (&lines, &state, "another source"),
            (&url, &moved, "another cluster"),
            (&url, &lines, "no state"),
        ] {
            let before = std::fs::read(file)?;
            node.refuses(&["import", source, "--replace", "--state", file], reason).await?;
            ensure!(std::fs::read(file)? == before);
        }

        // A power failure can tear the last name.
        std::fs::write(&state, &bytes[..bytes.len() - 3])?;
        node.run("SET surplus 1; SET k0 stale; DEL k1").await?;
        let report = node.import(0, &[&url, "--replace", "--delete", "--state", &state]).await?;
        ensure!(report["resumed"] == 97 && report["written"] == 153 && report["deleted"] == 1, "{report}");
        ensure!(node.ask::<String>("GET k0").await? == "v" && node.ask::<usize>("DBSIZE").await? == KEYS);
        ensure!(!std::fs::exists(&state)?);
        Ok(())
    });
}
