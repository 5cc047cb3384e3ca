//! The tools show what is in force, and accept what has only one meaning.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::{
    Builder, Cluster, binary, eventually, run, wait_for_log, with_cluster, with_limit, with_own_nodes,
};
use redis::cmd;

use crate::headroom::{caskctl, doctor_finds};

const LIMIT: Duration = Duration::from_secs(400);
const SOON: Duration = Duration::from_secs(90);

async fn printed(program: &str, words: &str) -> Result<String> {
    let mut command = Command::new(binary(program)?);
    command.args(words.split(' ')).env("COLUMNS", "80");
    run(command).await?.success()
}

async fn shows(cluster: &Cluster, words: &[&str], text: &str) -> Result<()> {
    eventually(text, SOON, async || {
        let found = caskctl(cluster.node(0)?, words).await?;
        ensure!(found.stdout.contains(text), "{found:?}");
        Ok(())
    })
    .await
}

#[test]
fn ignored_settings_are_named_and_keys_and_moves_are_shown_as_clients_know_them() {
    with_cluster(Builder::new(1).arg("--redirect", "proxy"), LIMIT, async |cluster| {
        let node = cluster.node_mut(0)?;
        node.stop().await?;
        node.add_flags(&[("--replicas", "3"), ("--together", "0")]);
        node.restart().await?;
        ensure!(node.complete_log().await?.contains("`caskctl plan replicas 3 --commit`"));
        let mut client = node.client().await?;
        for (name, value) in [("replicas", "2"), ("together", "[]")] {
            ensure!(client.ask::<Vec<String>>(cmd("CONFIG").arg("GET").arg(name)).await? == [name, value]);
            shows(cluster, &["config", "get", name], "state of the cluster").await?;
        }
        client.ask::<()>(cmd("HSET").arg("hash").arg(Vec::from_iter(0..40_000))).await?;
        shows(cluster, &["nodes", "--json"], "\"keys\":1,").await?;
        let words = ["database", "together", "0", "--move"];
        eventually("the move", SOON, async || caskctl(cluster.node(0)?, &words).await?.success()).await?;
        shows(cluster, &["events"], "the move of database 0 has ended: it is kept together").await?;
        client.ask::<()>(cmd("CLIENT").arg(&["SETINFO", "LIB-NAME", "rueidis"])).await?;
        doctor_finds(cluster.node(0)?, "clients-need-standalone").await
    });
}

#[test]
fn nodes_are_listed_by_name_and_a_replacement_gets_the_shared_settings() {
    let names = ["db1", "db9", "db10"];
    let builder = Builder::new(3).arg("--redirect", "PROXY");
    let builder = (0..3).fold(builder, |builder, at| builder.node_variable(at, "CASKADE_NAME", names[at]));
    with_cluster(builder, LIMIT, async |cluster| {
        for table in ["status", "nodes", "ring"] {
            eventually(table, SOON, async || {
                let text = caskctl(cluster.node(0)?, &[table]).await?.success()?;
                let first = text.lines().filter_map(|line| line.split([' ', '*', '<']).next());
                ensure!(first.filter(|word| word.starts_with("db")).eq(names), "{text}");
                Ok(())
            })
            .await?;
        }
        cluster.node_mut(2)?.kill9()?;
        shows(cluster, &["doctor", "--all-remedies"], " --redirect=proxy").await
    });
}

#[test]
fn help_fits_a_terminal_and_a_port_alone_is_an_address() {
    with_limit(LIMIT, async || {
        for (program, words) in
            [("caskd", "--help"), ("caskctl", "import --help"), ("casktop", "--help"), ("caskctl", "-h")]
        {
            let help = printed(program, words).await?;
            let long = help.lines().find(|line| line.chars().count() > 80);
            ensure!(long.is_none(), "{long:?}");
        }
        let short = printed("caskd", "-h").await?;
        ensure!(
            short.lines().count() < 70 && short.contains("Examples") && short.contains("proxy"),
            "{short}"
        );
        ensure!(printed("caskd", "config --bootstrap 7911").await?.contains("[\"127.0.0.1:7911\"]"));
        // Bound and not listening, so it refuses the connection.
        let closed = tokio::net::TcpSocket::new_v4()?;
        closed.bind(([127, 0, 0, 1], 0).into())?;
        let address = closed.local_addr()?;
        let error = printed("caskctl", &format!("--addr {} status", address.port())).await.err();
        ensure!(error.context("it has connected")?.to_string().contains(&format!("connect to {address}")));
        Ok(())
    });
}

#[test]
fn spellings_of_redis_fail_and_name_their_counterparts() {
    with_limit(LIMIT, async || {
        for (program, words, counterpart) in [
            ("caskctl", "-h 127.0.0.1 ping", "--addr"),
            ("caskctl", "-h127.0.0.1 -p 1 PING", "--addr"),
            ("caskctl", "ping -h 127.0.0.1", "--addr"),
            ("caskctl", "-p 1 ping", "--addr"),
            ("caskctl", "-a word ping", "--askpass"),
            ("casktop", "-h 127.0.0.1 --once", "--addr"),
            ("caskd", "--port 1", "--listen"),
            ("caskd", "--maxmemory 1gb", "database limit"),
            ("caskd", "--join 7901", "use --bootstrap"),
            ("caskd", "redis.conf", "--config"),
        ] {
            let mut command = Command::new(binary(program)?);
            command.args(words.split(' '));
            let ended = run(command).await?;
            ensure!(ended.code == Some(2) && ended.stderr.contains(counterpart), "{words}: {ended:?}");
        }
        for words in ["-h", "-h status", "plan -h leave", "get -h"] {
            ensure!(printed("caskctl", words).await?.contains("Usage:"), "{words}");
        }
        Ok(())
    });
}

#[test]
fn newline_at_the_end_of_a_password_is_named_and_stays_a_part_of_it() {
    with_own_nodes(LIMIT, async || {
        let secrets = [("CASKADE_REQUIREPASS", "word\n"), ("CASKADE_HTTP_TOKEN", "token\r\n")];
        let mut cluster = Builder::new(1).prepare()?;
        let node = cluster.node_mut(0)?;
        let mut check = Command::new(binary("caskd")?);
        check.args(node.command_line()).arg("check").envs(secrets);
        let findings = run(check).await?.stdout;
        ensure!(findings.matches("ends with a newline").count() == 2, "{findings}");
        secrets.iter().for_each(|(name, value)| node.set_variable(name, Some(value)));
        node.spawn()?;
        node.wait_ready().await?;
        wait_for_log("ends with a newline", SOON, || node.log()).await?;
        caskctl(node, &["--pass", "word\n", "ping"]).await?.success()?;
        let refusal = caskctl(node, &["--pass", "word\n\n", "ping"]).await?.refusal()?;
        ensure!(refusal.contains("ends with a newline"), "{refusal}");
        Ok(())
    });
}
