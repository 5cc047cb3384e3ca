//! An absolute expiry that was given before a correction keeps its time, as in Redis.

use super::*;

const DAY_S: i64 = 86_400;

/// Gives a key an absolute expiry in each way, and returns the commands that read them in milliseconds.
async fn write_all(cluster: &Cluster, end_s: i64) -> Result<Vec<String>> {
    let client = &mut cluster.node(0)?.client().await?;
    let end_ms = end_s * 1000;
    let mut questions = Vec::new();
    let of_keys = [
        format!("SET # 1 EXAT {end_s}"),
        format!("SET # 1 PXAT {end_ms};SET # 2 KEEPTTL;INCR #;APPEND # 0"),
        format!("SET # 1;GETEX # PXAT {end_ms}"),
        format!("SET # 1 EX 1000000;EXPIREAT # {end_s} LT;EXPIRE # 1000000 LT"),
        format!("RPUSH # a;PEXPIREAT # {end_ms};RPUSH # b"),
        format!("MSETEX 1 # 1 PXAT {end_ms}"),
        format!("INCREX # PXAT {end_ms}"),
        format!("EVAL redis.call('SET',KEYS[1],1,'PXAT',{end_ms}) 1 #"),
        format!("SET source 1 PXAT {end_ms};RENAME source #"),
        format!("SET source 1 PXAT {end_ms};COPY source #;DEL source"),
        format!("CASK.LOAD REPLACE # {end_ms} 0 1"),
    ];
    let of_fields = [
        format!("HSET # f 1;HEXPIREAT # {end_s} FIELDS 1 f"),
        format!("HSETEX # EX 1000000 FIELDS 1 f 1;HPEXPIREAT # {end_ms} FIELDS 1 f"),
        format!("HSET # f 1;HGETEX # EXAT {end_s} FIELDS 1 f"),
        format!("HSETEX # PXAT {end_ms} FIELDS 1 f 1"),
    ];
    for (question, ways) in [("PEXPIRETIME #", &of_keys[..]), ("HPEXPIRETIME # FIELDS 1 f", &of_fields)] {
        for way in ways {
            let key = format!("k{}", questions.len());
            for line in way.replace('#', &key).split(';') {
                client.ask::<Value>(&command(line)).await.context(line.to_owned())?;
            }
            questions.push(question.replace('#', &key));
        }
    }
    for (key, question) in [("k0", "PEXPIRETIME"), ("k4", "PEXPIRETIME"), ("k11", "HPEXPIRETIME")] {
        let dump: Vec<u8> = client.ask(cmd("DUMP").arg(key)).await?;
        let copy = format!("copy-{key}");
        client.ask::<()>(cmd("RESTORE").arg(&copy).arg(end_ms).arg(dump).arg("ABSTTL")).await?;
        questions.push(format!("{question} {copy}{}", if key == "k11" { " FIELDS 1 f" } else { "" }));
    }
    let mut memcached = BufReader::new(TcpStream::connect(cluster.node(0)?.memcached_addr()).await?);
    memcached.write_all(format!("set m 0 {end_s} 1\r\n1\r\n").as_bytes()).await?;
    memcached.read_line(&mut String::new()).await?;
    questions.push("PEXPIRETIME m".to_owned());
    Ok(questions)
}

#[test]
fn absolute_expiry_outlasts_corrections_in_both_directions_and_a_restart() -> Result<()> {
    with_clock(7200, async |cluster, clock| {
        let end_s = now_ms() / 1000 + DAY_S;
        let questions = write_all(cluster, end_s).await?;
        for ahead_s in [0, 3600] {
            clock.correct(cluster, ahead_s).await?;
            cluster.node_mut(0)?.restart().await?;
            let client = &mut cluster.node(0)?.client().await?;
            for question in &questions {
                let reply: Value = client.ask(&command(question)).await?;
                ensure!(number(&reply) == Some(end_s * 1000), "{question}: {reply:?} instead of {end_s}");
            }
            let left_ms = (DAY_S - ahead_s) * 1000;
            check(client, "PTTL k0", 1, left_ms).await?;
            let mut memcached = BufReader::new(TcpStream::connect(cluster.node(0)?.memcached_addr()).await?);
            memcached.write_all(b"mg m t v\r\n").await?;
            let mut line = String::new();
            memcached.read_line(&mut line).await?;
            let left_s: i64 = line.trim_end().trim_start_matches("VA 1 t").parse().context(line)?;
            check_near("the TTL of memcached", left_s * 1000, left_ms)?;
        }
        Ok(())
    })
}

#[test]
fn keys_whose_absolute_expiry_a_correction_has_passed_are_removed_unread() -> Result<()> {
    with_clock(-7200, async |cluster, clock| {
        let client = &mut cluster.node(0)?.client().await?;
        let before: usize = client.ask(&cmd("DBSIZE")).await?;
        let questions = write_all(cluster, now_ms() / 1000).await?;
        ensure!(client.ask::<usize>(&cmd("DBSIZE")).await? == before + questions.len());
        clock.correct(cluster, 0).await?;
        eventually("the keys are removed", Duration::from_secs(30), async || {
            let keys: usize = client.ask(&cmd("DBSIZE")).await?;
            ensure!(keys == before, "{keys} keys instead of {before}");
            Ok(())
        })
        .await
    })
}
