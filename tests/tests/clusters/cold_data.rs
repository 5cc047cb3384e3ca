//! Data outside the page cache, on nodes with io_uring and on nodes that a sandbox forbids it.

mod systems;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::tools::Tool;
use caskade_tests::{
    Builder, Client, Cluster, binary, eventually, run_for, with_own_nodes, without_io_uring,
};
use futures::future::try_join_all;
use redis::cmd;
use rustix::fs::{Advice, fadvise};

const LIMIT: Duration = Duration::from_secs(240);
const FALLBACK: &str = "io_uring is unavailable";

/// Restarts all nodes, so that they have mapped no page, and drops their files from the page cache.
pub(super) async fn cool(cluster: &mut Cluster) -> Result<Client> {
    cluster.kill9_all()?;
    cluster.restart_all().await?;
    cluster.wait_converged(LIMIT).await?;
    evict(cluster)?;
    cluster.node(0)?.client().await
}

fn evict(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        let entries = std::fs::read_dir(node.data_dir().join("store"))?.flatten();
        for file in entries.filter_map(|entry| std::fs::File::open(entry.path()).ok()) {
            fadvise(&file, 0, None, Advice::DontNeed)?;
        }
    }
    Ok(())
}

/// Reads and changes each key in one pipeline: no command may overtake one that waits for the disk.
async fn read_and_append(addr: &str, share: &mut [(String, String)]) -> Result<()> {
    let (mut pipeline, mut expected) = (redis::pipe(), Vec::new());
    for (key, value) in share {
        pipeline.get(&*key).set(&*key, format!("+{value}")).ignore().append(&*key, "!").ignore().get(&*key);
        expected.push(std::mem::replace(value, format!("+{value}!")));
        expected.push(value.clone());
    }
    ensure!(Client::connect(addr).await?.pipeline::<Vec<String>>(&pipeline).await? == expected);
    Ok(())
}

async fn serve_cold_data(cluster: &mut Cluster) -> Result<()> {
    let value = |number: usize| format!("{number:04}").repeat([1, 250, 1024, 3000, 20_000][number % 5]);
    let mut strings: Vec<_> = (0..400).map(|number| (format!("key-{number}"), value(number))).collect();
    strings.push(("large".to_owned(), "0123456".repeat(500_000)));
    let fields: BTreeMap<_, _> =
        (0..3000).map(|number| (format!("f{number}"), format!("{number:99}"))).collect();
    let mut client = cluster.node(0)?.client().await?;
    client.set_all(&strings).await?;
    client.ask::<()>(cmd("HSET").arg("hash").arg(&fields)).await?;

    let (mut client, addrs) = (cool(cluster).await?, cluster.addrs());
    let shares = strings[200..].chunks_mut(10).zip(addrs.iter().cycle());
    try_join_all(shares.map(|(share, addr)| read_and_append(addr, share))).await?;
    let (keys, values): (Vec<String>, Vec<String>) = strings.into_iter().unzip();
    ensure!(client.ask::<Vec<String>>(cmd("MGET").arg(&keys[..100])).await? == values[..100]);
    ensure!(client.ask::<BTreeMap<String, String>>(cmd("HGETALL").arg("hash")).await? == fields);
    ensure!(client.ask::<BTreeSet<String>>(cmd("KEYS").arg("*")).await?.len() == keys.len() + 1);

    let mut client = cool(cluster).await?;
    cluster.add_node().await?;
    cluster.wait_converged(LIMIT).await?;
    cluster.assert_copies_equal(2).await?;
    ensure!(client.get_all(&keys).await?.into_iter().eq(values.into_iter().map(|it| Some(it.into_bytes()))));
    Ok(())
}

#[test]
fn cold_data_are_read_changed_listed_and_copied_through_io_uring() {
    with_own_nodes(LIMIT, async || {
        let mut cluster = Builder::new(3).start().await?;
        serve_cold_data(&mut cluster).await.inspect_err(|_| cluster.print_logs())?;
        let has_fallen_back = cluster.node(0)?.complete_log().await?.contains(FALLBACK);
        ensure!(has_fallen_back == caskade_engine::uring::check().is_err());
        Ok(())
    });
}

#[test]
fn thousands_of_cold_reads_at_once_get_their_own_values() {
    with_own_nodes(LIMIT, async || {
        let mut cluster = Builder::new(1).start().await?;
        let strings =
            Vec::from_iter((0..8000).map(|number| (format!("key-{number}"), format!("{number:3000}"))));
        cluster.node(0)?.client().await?.set_all(&strings).await?;
        cool(&mut cluster).await?;
        let addr = &cluster.addrs()[0];
        let read = async |share: &[(String, String)]| {
            let mut pipeline = redis::pipe();
            share.iter().for_each(|(key, _)| _ = pipeline.get(key));
            let values: Vec<String> = Client::connect(addr).await?.pipeline(&pipeline).await?;
            ensure!(values.iter().eq(share.iter().map(|(_, value)| value)));
            Ok(())
        };
        try_join_all(strings.chunks(200).map(read)).await.map(drop)
    });
}

#[test]
fn node_that_may_not_use_io_uring_reports_it_and_does_the_same() {
    with_own_nodes(LIMIT, async || {
        let folder = tempfile::tempdir()?;
        let sandbox = without_io_uring(folder.path()).await?;
        let mut cluster = Builder::new(3).variable("LD_PRELOAD", &sandbox).start().await?;
        serve_cold_data(&mut cluster).await.inspect_err(|_| cluster.print_logs())?;
        ensure!(cluster.node(0)?.complete_log().await?.contains(FALLBACK));
        Ok(())
    });
}

#[test]
fn export_of_cold_lists_into_a_pipe_needs_no_file_beyond_the_limit_of_the_shell() {
    with_own_nodes(LIMIT, async || {
        let builder = Builder::new(1).arg("--max-file-size", "1M").arg("--max-value-bytes", "1M");
        let mut cluster = builder.start().await?;
        let mut client = cluster.node(0)?.client().await?;
        let elements = Vec::from_iter((0..100).map(|number| format!("{number:200}")));
        for list in 0..400 {
            client.ask::<()>(cmd("RPUSH").arg(list).arg(&elements)).await?;
        }
        // A store reads the files without a hint when it opens, which warms them.
        let hint = cluster.node(0)?.data_dir().join("store/0000000007.hint");
        eventually("seven files have hints", LIMIT, async || Ok(std::fs::metadata(&hint)?)).await?;
        cluster.kill9_all()?;
        evict(&cluster)?;
        let shell = Tool::shell("sh", &["wc"])?;
        let mut limited = shell.command();
        limited.args(["-c", "ulimit -c 0; ulimit -f 1000; $0 export --store $1 | wc -l"]);
        limited.arg(binary("caskctl")?).arg(cluster.node(0)?.data_dir());
        let finished = run_for(limited, LIMIT).await?;
        ensure!(finished.stdout.trim() == "400", "{}{}", finished.stdout, finished.stderr);
        Ok(())
    });
}
