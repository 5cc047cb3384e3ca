//! A relative expiry keeps its length and an absolute one its time, also in one hash and after a copy.

use super::*;

const DAY_MS: i64 = 86_400_000;

/// Writes both kinds: to strings, and to the fields of a small and of a large hash.
async fn write_both(client: &mut Client, end_ms: i64) -> Result<()> {
    let fields = |prefix: &str| String::from_iter((0..1000).map(|number| format!(" {prefix}{number} value")));
    for line in [
        format!("SET absolute 1 PXAT {end_ms}"),
        format!("HSETEX both PX {TTL_MS} FIELDS 1 r0 1"),
        format!("HSETEX both PXAT {end_ms} FIELDS 1 a0 1"),
        format!("HSETEX many PXAT {end_ms} FIELDS 1000{}", fields("a")),
        format!("HSETEX many PX {TTL_MS} FIELDS 1000{}", fields("r")),
    ] {
        client.ask::<Value>(&command(&line)).await?;
    }
    Ok(())
}

async fn check_both(client: &mut Client, end_ms: i64) -> Result<()> {
    check(client, "PEXPIRETIME absolute", 1, end_ms).await?;
    for hash in ["both", "many"] {
        check(client, &format!("HPTTL {hash} FIELDS 1 r0"), 1, TTL_MS).await?;
        check(client, &format!("HPEXPIRETIME {hash} FIELDS 1 a0"), 1, end_ms).await?;
    }
    Ok(())
}

/// Writes both kinds under a slow clock, lets `meanwhile` copy them, and then corrects the clock.
fn keeps_kinds(meanwhile: impl AsyncFnOnce(&Cluster) -> Result<()>) -> Result<()> {
    with_clock(-7200, async |cluster, clock| {
        let (client, end_ms) = (&mut cluster.node(0)?.client().await?, now_ms() + DAY_MS);
        clock.correct(cluster, -3600).await?;
        write_both(client, end_ms).await?;
        meanwhile(cluster).await?;
        clock.correct(cluster, 0).await?;
        check_both(client, end_ms).await
    })
}

#[test]
fn fields_of_one_hash_keep_their_kinds() -> Result<()> {
    keeps_kinds(async |_| Ok(()))
}

#[test]
fn move_keeps_the_kind_of_each_expiry() -> Result<()> {
    keeps_kinds(async |cluster| caskctl(cluster, &["database", "together", "0", "--move"]).await.map(drop))
}

#[test]
fn undo_keeps_the_kind_of_each_expiry() -> Result<()> {
    keeps_kinds(async |cluster| {
        let client = &mut cluster.node(0)?.client().await?;
        let mut time_s = async || anyhow::Ok(client.ask::<(i64, u64)>(&cmd("TIME")).await?.0);
        let at_s = time_s().await? + 1;
        let has_passed = async || {
            ensure!(time_s().await? > at_s);
            Ok(())
        };
        eventually("the time of the undo has passed", Duration::from_secs(30), has_passed).await?;
        client.ask::<()>(&cmd("FLUSHALL")).await?;
        let at = jiff::Timestamp::from_second(at_s)?.to_string();
        for key in ["first", "large"] {
            caskctl(cluster, &["key", "restore", key, "--at", &at]).await?;
        }
        caskctl(cluster, &["restore", "--prefix", "", "--at", &at, "--yes"]).await.map(drop)
    })
}

#[test]
fn backup_and_export_carry_a_hash_with_both_kinds_to_another_cluster() -> Result<()> {
    with_clock(7200, async |source, clock| {
        clock.correct(source, 0).await?;
        let (end_ms, folder) = (now_ms() + DAY_MS, tempfile::tempdir()?);
        write_both(&mut source.node(0)?.client().await?, end_ms).await?;
        let [backup, export] =
            ["backup", "keys.jsonl"].map(|it| folder.path().join(it).display().to_string());
        caskctl(source, &["backup", "create", &backup]).await?;
        caskctl(source, &["export", "--output", &export]).await?;
        let target = Cluster::start(1).await?;
        for args in [&["backup", "restore", &backup, "--keys-only"][..], &["import", &export]] {
            refill(&target, args).await?;
            check_both(&mut target.node(0)?.client().await?, end_ms).await?;
        }
        Ok(())
    })
}

#[test]
fn move_begins_again_if_the_time_is_set_between_its_reading_and_its_writing() -> Result<()> {
    with_clock(-7200, async |cluster, clock| {
        let (client, folder) = (&mut cluster.node(0)?.client().await?, tempfile::tempdir()?);
        client.ask::<()>(&command("CLIENT PAUSE 600000 WRITE")).await?;
        let mut moving = Command::new(binary("caskctl")?);
        moving.args(["--addr", &cluster.node(0)?.addr(), "database", "together", "0", "--move"]);
        let mut moving = Program::start(moving, &folder.path().join("move"))?;
        let has_read = async || {
            ensure!(moving.output().contains("copying"), "{}", moving.output());
            Ok(())
        };
        eventually("the mover has read the keys", Duration::from_secs(30), has_read).await?;
        clock.correct(cluster, 0).await?;
        client.ask::<()>(&command("CLIENT UNPAUSE")).await?;
        ensure!(moving.wait(LIMIT).await?.success(), "{}", moving.output());
        check_first_keys(client, 0).await
    })
}
