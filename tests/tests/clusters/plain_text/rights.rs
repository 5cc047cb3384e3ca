//! A user who may only read changes nothing, through any port.

use anyhow::{Context as _, Result, ensure};
use caskade_tests::{Builder, Cluster, with_cluster};
use redis::{Value, cmd};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::{LIMIT, ask, caskctl};

/// The forms of `CASK.*` that `+@read` allows. None of them changes anything.
const READING: &str = "BACKUP|CHANGES 0 FROM 0|EXPIRIES PLAIN|GETV k|HISTORY KEY k|HISTORY GET k 1|\
    HISTORY CHANGED 0 0 1 k 0|MOMENT TAKE|MOMENT READ 1 0 0|MOMENT END 1|PREFIX k|RANGE a z|\
    HISTORY PAGES 0 1 1 0 0|RECORD k|DATABASES|DATABASES LIMITS|CLUSTER NODES|CLUSTER GETKEYSINSLOT 0 1";
/// The forms that change keys: `+@write` allows them.
const WRITING: &str = "CAS k 1 v|LOAD REPLACE k v 0 0|STAGE BEGIN k|STAGE PAGES k i 0 p|\
    STAGE ATTACH k i KEEP 0 0 h|STAGE PATCH k 0 0 h";
/// The forms that change or show the node or the cluster, and forms that do not exist: only `+@admin` allows
/// them.
const ADMINISTERING: &str = "BACKUP 1|COMMIT REBALANCE t|CONFIG GET|CONFIG SET timeout 1|\
    CONFIG SAVE timeout 0|CONFIG UNSAVE timeout|DATABASES TOGETHER 1|DATABASES SPREAD 1|\
    DATABASES MOVE 1 1|DATABASES PAUSE 1|DATABASES SWITCH 1 0|DATABASES END 1|\
    DATABASES LIMIT 1 OFF|DATABASES LIMIT 1 1G noeviction|\
    CONFIG RESET timeout|DIGESTS|DRAIN n|EVENTS|FIGURES|FILES|GIVEUP ALL|GIVEUP ALL CONFIRM x|\
    HISTORY OTHER k|HOT|LOGS|NODES|PARTITIONS|PLAN STATUS|PLAN ABORT|PLAN STAGE REBALANCE|REBUILD n|RING|\
    SNAPSHOT d|STATUS|TAKEOVER|TAKEOVER YES|TASK REPORT backup t 1 2|TASK PAUSE t|TASK RESUME t|\
    TASK CANCEL t|TASKS|UNDRAIN n|WORK MERGE|WORK MERGE NOW";

#[test]
fn every_form_of_every_own_command_has_the_category_of_its_effect() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        let classes =
            [("read", READING), ("write", WRITING), ("admin", ADMINISTERING), ("connection", "ORDER KEY")];
        for (user, _) in classes {
            ask(&mut client, &format!("ACL SETUSER {user} on nopass ~* +@{user}")).await?;
        }
        let served: Vec<String> =
            client.ask(cmd("COMMAND").arg(&["LIST", "FILTERBY", "PATTERN", "cask.*"])).await?;
        ensure!(served.len() >= 30, "{served:?}");
        for command in served {
            let name = command.trim_start_matches("cask.").replace('|', " ").to_ascii_uppercase() + " ";
            let forms =
                classes.iter().flat_map(|(class, forms)| forms.split('|').map(move |form| (class, form)));
            let forms: Vec<_> = forms.filter(|(_, form)| format!("{form} ").starts_with(&name)).collect();
            ensure!(!forms.is_empty(), "classify the forms of {command} here, by what they change");
            for (class, form) in forms {
                for (user, _) in classes {
                    let answer = ask(&mut client, &format!("ACL DRYRUN {user} CASK.{form}")).await;
                    let is_allowed = answer.context(form)? == Value::Okay;
                    ensure!(is_allowed == (user == *class), "+@{user} allows CASK.{form}: {is_allowed}");
                }
            }
        }
        Ok(())
    });
}

#[test]
fn reader_makes_a_backup_and_changes_nothing_through_any_port() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (mut admin, mut reader) = (cluster.node(0)?.client().await?, cluster.node(0)?.client().await?);
        admin.set("k", "1").await?;
        let rules = "~* +@read +@connection +@transaction +eval_ro +cask.status +cask.ring";
        ask(&mut admin, &format!("ACL SETUSER reader on >p {rules}")).await?;
        ask(&mut admin, "CASK.TASK REPORT backup t 1 2").await?;
        ask(&mut reader, "AUTH reader p").await?;
        for change in ["CASK.TASK CANCEL t", "CASK.TASK REPORT backup u 1 2", "CASK.BACKUP 5"] {
            let denied = ask(&mut reader, change).await;
            ensure!(
                denied.as_ref().is_err_and(|error| error.code() == Some("NOPERM")),
                "{change}: {denied:?}"
            );
            let script = format!("EVAL_RO return(redis.call(unpack(ARGV))) 0 {change}");
            ensure!(ask(&mut reader, &script).await.is_err(), "{script}");
        }
        let folder = tempfile::tempdir()?;
        let backup = |name: &str| folder.path().join(name).display().to_string();
        let as_reader = async |args: &[&str]| {
            caskctl(cluster, &[&["--user", "reader", "--pass", "p"], args].concat()).await
        };
        let made = as_reader(&["backup", "create", &backup("first")]).await?;
        ensure!(made.code == Some(1) && made.stderr.contains("cannot record"), "{made:?}");
        for omitted in ["not the users", "not the functions", "not the shared settings"] {
            ensure!(made.stderr.contains(omitted), "{made:?}");
        }
        ensure!(as_reader(&["export"]).await?.success()?.contains('k'));
        ensure!(ask(&mut reader, "CASK.BACKUP").await? == Value::Int(0));
        let order: String = admin.ask(cmd("CASK.TASK").arg(&["REPORT", "backup", "t", "1", "2"])).await?;
        ensure!(order.eq_ignore_ascii_case("\"run\""), "{order}");

        ask(&mut admin, "ACL SETUSER reader +cask.backup +cask.task|report").await?;
        ask(&mut reader, "CASK.TASK REPORT backup u 1 2").await?;
        ensure!(ask(&mut reader, "CASK.TASK CANCEL t").await.is_err());
        as_reader(&["backup", "create", &backup("second"), "--keys-only"]).await?.success()?;
        ensure!(ask(&mut reader, "CASK.BACKUP").await? != Value::Int(0));

        http_only_reads(cluster).await?;
        ask(&mut admin, "ACL SETUSER default -@all +@read").await?;
        memcached_only_reads(cluster).await?;
        ensure!(reader.get("k").await?.as_deref() == Some("1") && reader.get("new").await?.is_none());
        Ok(())
    });
}

/// Sends a request on a new connection, and returns the first line of the reply.
async fn first_line(addr: &str, request: &str) -> Result<String> {
    let (mut stream, mut line) = (BufReader::new(TcpStream::connect(addr).await?), String::new());
    stream.write_all(request.as_bytes()).await?;
    stream.read_line(&mut line).await?;
    Ok(line)
}

async fn http_only_reads(cluster: &Cluster) -> Result<()> {
    let addr = cluster.node(0)?.http_addr();
    let pages =
        "/ /livez /readyz /healthz /metrics /v1/status /v1/nodes /v1/ring /v1/tasks /v1/events /v1/plan";
    for page in pages.split(' ') {
        for method in ["POST", "PUT", "PATCH", "DELETE"] {
            let status =
                first_line(&addr, &format!("{method} {page} HTTP/1.1\r\nHost: localhost\r\n\r\n")).await?;
            ensure!(status.contains(" 405 "), "{method} {page}: {status}");
        }
    }
    Ok(())
}

async fn memcached_only_reads(cluster: &Cluster) -> Result<()> {
    let addr = cluster.node(0)?.memcached_addr();
    let changes = "set k 0 0 1\r\n2|add new 0 0 1\r\n2|replace k 0 0 1\r\n2|append k 0 0 1\r\n2|\
        prepend k 0 0 1\r\n2|cas k 0 0 1 1\r\n2|incr k 1|decr k 1|delete k|touch k 1|gat 1 k|gats 1 k|\
        flush_all|flush_all 1|ms k 1\r\n2|md k|md k I|ma k|mg k T1|mg new N30|mg k R30";
    for change in changes.split('|') {
        let reply = first_line(&addr, &format!("{change}\r\n")).await?;
        ensure!(reply.starts_with("CLIENT_ERROR NOPERM"), "{change}: {reply}");
    }
    for (read, reply) in [("get k\r\n", "VALUE k"), ("mg k v\r\n", "VA 1")] {
        ensure!(first_line(&addr, read).await?.starts_with(reply), "{read}");
    }
    Ok(())
}
