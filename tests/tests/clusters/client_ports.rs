//! Connections to the client ports that a node must reject: HTTP requests, probes of other protocols, clients
//! beyond the limit, and clients for which the process has no free file descriptor. Also tests that other
//! users of the machine cannot read the files of a node.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::{
    Builder, Client, Cluster, Program, binary, eventually, tools, wait_for_log, with_cluster, with_own_nodes,
};
use redis::{RedisResult, Value, cmd};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, prlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const LIMIT: Duration = Duration::from_secs(120);
const READY_MAX: Duration = Duration::from_secs(30);
/// Time limit for the node to answer on a connection or to close it.
const CLOSED_MAX: Duration = Duration::from_secs(8);
/// Maximum number of clients that the node may serve before it rejects one.
const SERVED_MAX: usize = 100;
const TOO_MANY: &str = "-ERR max number of clients reached\r\n";

/// Sends bytes; returns all that the node sends until it closes the connection.
async fn exchange(addr: &str, sent: &[u8]) -> Result<String> {
    let mut stream = TcpStream::connect(addr).await?;
    // A node that closes the connection before it has read everything resets it: ignore the error of the
    // write.
    drop(stream.write_all(sent).await);
    let mut received = Vec::new();
    let read = tokio::time::timeout(CLOSED_MAX, stream.read_to_end(&mut received)).await;
    ensure!(read.is_ok(), "{:?} to {addr}: still open after {CLOSED_MAX:?}", sent.escape_ascii().to_string());
    Ok(String::from_utf8_lossy(&received).into_owned())
}

async fn info(client: &mut Client, section: &str) -> Result<BTreeMap<String, String>> {
    let text: String = client.ask(cmd("INFO").arg(section)).await?;
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    Ok(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

async fn figure(client: &mut Client, section: &str, name: &str) -> Result<u64> {
    let fields = info(client, section).await?;
    Ok(fields.get(name).with_context(|| format!("INFO {section} has no {name}"))?.parse()?)
}

/// Returns requests as browsers and scripts send them. `body` has the commands that an attacker wants
/// executed.
fn http_requests(body: &str) -> Vec<String> {
    let length = body.len();
    let with =
        |line: &str, headers: &str| format!("{line}\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
    vec![
        with("POST / HTTP/1.1", "Host: 127.0.0.1\r\nContent-Type: text/plain\r\n"),
        with("post / http", ""),
        with("PUT /x HTTP/1.1", "hOsT: here\r\n"),
        with("PUT /x HTTP/1.0", ""),
        with("OPTIONS * HTTP/1.1", "Host: here\r\n"),
        with("PATCH /x HTTP/1.0", ""),
        with("DELETE /x HTTP/1.1", ""),
        with("GET / HTTP/1.1", "Host: here\r\n"),
        with("GET / HTTP/1.0", ""),
        // Only the header shows that this is HTTP.
        with("ECHO x", "Host: here\r\n"),
    ]
}

#[test]
fn http_requests_end_the_connection_and_nothing_of_their_bodies_is_executed() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        let (redis, memcached) = (node.addr(), node.memcached_addr());
        let (mut client, mut sent, began) = (node.client().await?, 0, Instant::now());
        for request in
            http_requests("SET evil 1\r\n*3\r\n$3\r\nSET\r\n$4\r\nevil\r\n$1\r\n1\r\nSET evil 1\r\n")
        {
            let received = exchange(&redis, request.as_bytes()).await?;
            ensure!(!received.contains("OK"), "{request}: {received}");
            sent += 1;
        }
        for request in http_requests("set evil 0 0 1\r\n1\r\nset evil 0 0 1\r\n1\r\n") {
            let received = exchange(&memcached, request.as_bytes()).await?;
            ensure!(!received.contains("STORED"), "{request}: {received}");
            sent += 1;
        }
        let evil: Option<String> = client.get("evil").await?;
        ensure!(evil.is_none() && client.ask::<u64>(&cmd("DBSIZE")).await? == 0, "something was written");
        ensure!(figure(&mut client, "stats", "caskade_http_requests_closed").await? == sent);

        // The node executes and answers the commands before the first line of HTTP.
        let received = exchange(&redis, b"SET before 1\r\nGET before\r\nHost: x\r\nSET evil 1\r\n").await?;
        ensure!(["+OK\r\n$1\r\n1\r\n", ""].contains(&received.as_str()), "{received}");
        ensure!(client.get("before").await?.as_deref() == Some("1") && client.get("evil").await?.is_none());
        let received = exchange(&redis, b"MULTI\r\nSET evil 1\r\nPOST / HTTP/1.1\r\nEXEC\r\n").await?;
        ensure!(!received.contains("evil") && client.get("evil").await?.is_none(), "{received}");
        // A value may contain the same text.
        client.set("page", "POST / HTTP/1.1\r\nHost: x\r\n").await?;
        client.set("host:", "post").await?;

        // The log is complete only after the node has stopped.
        let node = cluster.node_mut(0)?;
        node.stop().await?;
        let lines = node.log().lines().filter(|line| line.contains("possible attack")).count();
        let minutes = began.elapsed().as_secs() as usize / 60;
        ensure!((1..=1 + minutes).contains(&lines), "{lines} lines in the log: at most one a minute");
        Ok(())
    });
}

#[test]
fn one_client_too_many_is_reported_so_and_operators_still_get_in() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        let mut admin = node.client().await?;
        let mut filled = vec![node.client().await?, node.client().await?];
        let open = 1 + filled.len() as u64;
        eventually("the connections of the start are gone", CLOSED_MAX, async || {
            let now = figure(&mut admin, "clients", "connected_clients").await?;
            ensure!(now == open, "{now} connections");
            Ok(())
        })
        .await?;
        admin.ask::<()>(cmd("CONFIG").arg("SET").arg("maxclients").arg(open)).await?;
        let total = figure(&mut admin, "stats", "total_connections_received").await?;

        ensure!(exchange(&node.addr(), b"").await? == TOO_MANY, "one that waits");
        ensure!(exchange(&node.addr(), b"PING\r\nGET k\r\n").await? == format!("+PONG\r\n{TOO_MANY}"));
        ensure!(exchange(&node.addr(), b"SET k v\r\nSET k v\r\n").await? == TOO_MANY);
        let received = exchange(&node.memcached_addr(), b"set k 0 0 1\r\nv\r\n").await?;
        ensure!(received == "ERROR Too many open connections\r\n", "{received}");
        ensure!(admin.get("k").await?.is_none());
        ensure!(figure(&mut admin, "stats", "rejected_connections").await? == 4);
        ensure!(figure(&mut admin, "stats", "total_connections_received").await? == total, "none was served");

        // caskctl, and an operator who has typed a command of administration and takes a while until the
        // next.
        let mut command = Command::new(binary("caskctl")?);
        command.args(["--addr", &node.addr(), "status"]);
        caskade_tests::run(command).await?.success().context("caskctl status while the node is full")?;
        let mut operator = node.client().await?;
        ensure!(figure(&mut operator, "clients", "maxclients").await? == open);
        tokio::time::sleep(Duration::from_secs(2)).await;
        let list: String = operator.ask(cmd("CLIENT").arg("LIST")).await?;
        ensure!(list.lines().count() as u64 == open + 1, "{list}");
        let read: RedisResult<Value> = operator.ask(cmd("GET").arg("k")).await;
        ensure!(read.is_err_and(|error| error.to_string().contains("max number of clients")));

        // There is room again as soon as a client goes.
        filled.pop();
        eventually("a client is served again", CLOSED_MAX, async || {
            node.client().await?.get("k").await.map(drop)
        })
        .await
    });
}

/// A cluster of one node, not started, and its program under a limit of open files.
fn start_with_files(cluster: &Cluster, files: u64, prefix: &Path) -> Result<Program> {
    let mut command = tools::command("sh")?;
    command.args(["-c", &format!("ulimit -n {files}; exec \"$0\" \"$@\"")]).arg(binary("caskd")?);
    command.args(cluster.node(0)?.command_line());
    Program::start(command, prefix)
}

/// Stops a node; returns its output, which is complete only then.
async fn stop(mut program: Program) -> Result<String> {
    program.signal(Signal::TERM)?;
    program.wait(READY_MAX).await?;
    Ok(program.output())
}

#[test]
fn with_few_open_files_a_node_reports_its_lower_limit_of_clients_and_serves_them() {
    with_own_nodes(LIMIT, async || {
        let (cluster, folder) = (Builder::new(1).prepare()?, tempfile::tempdir()?);
        let mut program = start_with_files(&cluster, 200, &folder.path().join("node"))?;
        program.wait_for_line(READY_MAX, |line| line.starts_with("ready")).await?;
        let node = cluster.node(0)?;
        let mut admin = node.client().await?;
        let most = figure(&mut admin, "clients", "maxclients").await?;
        ensure!((50..150).contains(&most), "{most} clients of 200 files");
        let line =
            format!("the system allows 200 open files, too few for max_clients = 10000: {most} clients");
        wait_for_log(&line, CLOSED_MAX, || program.output()).await?;

        let mut clients = Vec::new();
        while figure(&mut admin, "clients", "connected_clients").await? < most {
            let mut client = node.client().await?;
            client.set(&format!("k{}", clients.len()), "v").await?;
            clients.push(client);
        }
        ensure!(exchange(&node.addr(), b"GET k\r\n").await? == TOO_MANY);
        let more: RedisResult<Value> =
            admin.ask(cmd("CONFIG").arg("SET").arg("maxclients").arg(10_000)).await;
        ensure!(more.is_err_and(|error| error.to_string().contains(&format!("try with {most}"))));
        for client in &mut clients {
            ensure!(client.get("k0").await?.as_deref() == Some("v"));
        }
        ensure!(!stop(program).await?.contains("no file descriptor is left"));
        Ok(())
    });
}

/// Returns the open files of a process, by file descriptor.
fn open_files(pid: u32) -> Result<BTreeMap<u64, PathBuf>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))? {
        let entry = entry?;
        // The process may have closed the file meanwhile.
        if let Ok(path) = std::fs::read_link(entry.path()) {
            files.insert(entry.file_name().to_string_lossy().parse::<u64>()?, path);
        }
    }
    Ok(files)
}

/// Connects clients until the node rejects one for lack of a file descriptor; returns the answer to that
/// client. The clients served before take the free descriptors: gaps between open ones, and those that the
/// node used for a moment.
async fn rejected_client(
    addr: &str,
    asked: &[u8],
    answer: &str,
    served: &mut Vec<TcpStream>,
) -> Result<String> {
    for _ in 0..SERVED_MAX {
        let mut stream = TcpStream::connect(addr).await?;
        drop(stream.write_all(asked).await);
        let mut received = Vec::new();
        let end = async {
            while received != answer.as_bytes()
                && stream.read_buf(&mut received).await.is_ok_and(|read| read > 0)
            {}
        };
        let ended = tokio::time::timeout(CLOSED_MAX, end).await;
        ensure!(ended.is_ok(), "{addr} neither answered nor closed within {CLOSED_MAX:?}");
        if received != answer.as_bytes() {
            return Ok(String::from_utf8_lossy(&received).into_owned());
        }
        served.push(stream);
    }
    bail!("{addr} served {SERVED_MAX} clients and rejected none")
}

/// Returns whether a process has all file descriptors below `files` open.
fn are_all_open(pid: u32, files: u64) -> Result<bool> {
    let open = open_files(pid)?;
    Ok((0..files).all(|number| open.contains_key(&number)))
}

#[test]
fn write_that_finds_no_file_left_waits_for_one() {
    with_own_nodes(LIMIT, async || {
        let cluster =
            Builder::new(1).arg("--max-file-size", "1M").arg("--max-value-bytes", "1M").start().await?;
        let (node, value) = (cluster.node(0)?, "v".repeat(700_000));
        let mut client = node.client().await?;
        client.set("first", &value).await?;
        let pid = Pid::from_raw(figure(&mut client, "server", "process_id").await?.try_into()?);
        let former =
            prlimit(pid, Resource::Nofile, Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) })?;
        let relieve = async {
            wait_for_log("writes wait for a file descriptor", READY_MAX, || node.log()).await?;
            anyhow::Ok(prlimit(pid, Resource::Nofile, former)?)
        };
        // The client's time may run out first; its write stays ordered.
        tokio::join!(client.set("second", &value), relieve).1?;
        client.set("third", &value).await?;
        ensure!(client.get("second").await? == Some(value));
        Ok(())
    });
}

#[test]
fn client_that_finds_no_file_left_is_reported_so() {
    with_own_nodes(LIMIT, async || {
        let (cluster, folder) = (Builder::new(1).prepare()?, tempfile::tempdir()?);
        let mut program = start_with_files(&cluster, 4000, &folder.path().join("node"))?;
        program.wait_for_line(READY_MAX, |line| line.starts_with("ready")).await?;
        let node = cluster.node(0)?;
        let mut client = node.client().await?;
        client.set("k", "v").await?;
        // Set the limit just above the node's spare descriptors: closing a descriptor above the limit would
        // not make room for a new one.
        let pid = Pid::from_raw(i32::try_from(program.id())?).context("a process has an id")?;
        let limit = |files| Rlimit { current: Some(files), maximum: Some(4000) };
        let id = program.id();
        let is_spare = |(_, path): &(u64, PathBuf)| path == Path::new("/dev/null");
        let mut spares = open_files(id)?.into_iter().filter(is_spare);
        let (last_spare, _) = spares.next_back().context("it has spare files")?;
        let files = last_spare + 1;
        prlimit(Some(pid), Resource::Nofile, limit(files))?;
        let (mut served, began) = (Vec::new(), Instant::now());
        for addr in [node.addr(), node.addr(), node.addr()] {
            ensure!(rejected_client(&addr, b"PING\r\n", "+PONG\r\n", &mut served).await? == TOO_MANY);
            // Wait until the node has opened its spare file again: before that, the next client gets its
            // descriptor.
            eventually("no file descriptor is free", CLOSED_MAX, async || {
                ensure!(are_all_open(id, files)?, "some are free");
                Ok(())
            })
            .await?;
        }
        let received = rejected_client(&node.memcached_addr(), b"mn\r\n", "MN\r\n", &mut served).await?;
        ensure!(received == "ERROR Too many open connections\r\n", "{received}");
        ensure!(client.get("k").await?.as_deref() == Some("v"), "a connected client is not served");
        ensure!(figure(&mut client, "stats", "rejected_connections").await? == 4);
        let periods = 1 + began.elapsed().as_secs() as usize / 10;
        prlimit(Some(pid), Resource::Nofile, limit(4000))?;
        ensure!(node.client().await?.get("k").await?.as_deref() == Some("v"));
        let lines = stop(program).await?.matches("no file descriptor is left for another").count();
        ensure!(
            (1..=2 * periods).contains(&lines),
            "{lines} lines: at most one for each port and ten seconds"
        );
        Ok(())
    });
}

/// Collects the files below a directory that other users than its owner may read, write or enter.
fn readable_by_others(dir: &Path, found: &mut Vec<String>, seen: &mut usize) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let (path, meta) = (entry.path(), entry.metadata()?);
        let mode = meta.permissions().mode() & 0o777;
        *seen += 1;
        if mode & 0o077 != 0 {
            found.push(format!("{mode:o} {}", path.display()));
        }
        if meta.is_dir() {
            readable_by_others(&path, found, seen)?;
        }
    }
    Ok(())
}

#[test]
fn other_users_of_the_machine_can_read_nothing_that_a_node_makes() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let data = cluster.node(0)?.data_dir();
        let mut client = cluster.node(0)?.client().await?;
        client.set("secret", "value").await?;
        let snapshot = data.with_file_name("snapshot");
        client.ask::<String>(cmd("CASK.SNAPSHOT").arg(snapshot.display().to_string())).await?;
        drop(client);
        cluster.node_mut(0)?.restart().await?;
        let (mut found, mut seen) = (Vec::new(), 0);
        readable_by_others(&data, &mut found, &mut seen)?;
        readable_by_others(&snapshot, &mut found, &mut seen)?;
        for dir in [&data, &snapshot] {
            let mode = std::fs::metadata(dir)?.permissions().mode() & 0o777;
            ensure!(mode == 0o700, "{mode:o} {}", dir.display());
        }
        ensure!(seen > 8 && found.is_empty(), "of {seen}: {found:?}");
        Ok(())
    });
}
