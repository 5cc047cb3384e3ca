//! Prints all keys as a stream: memory holds one answer at a time.

use std::io::{self, Write as _};
use std::time::Duration;

use caskade_client::scan::of_all_nodes;
use redis::{Cmd, Value};
use tokio::time::{Instant, sleep};

use crate::args::ScanArgs;
use crate::client::{ANSWER_TIMEOUT, Addr, ClientError};
use crate::delay;
use crate::exit::Exit;
use crate::output::{Output, View, count, json_bytes};
use crate::router::Router;

/// Pause before a rejected step is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Prints keys until the node returns cursor 0 or the limit is reached.
///
/// A key can be printed twice while the cluster moves data, as SCAN permits.
pub(crate) async fn run(addr: &Addr, scan: &ScanArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let mut router = Router::connect(addr).await?;
    let mut left = scan.limit.unwrap_or(u64::MAX);
    let mut cursor = "0".to_owned();
    let (view, mut quoted) = (out.view(scan.raw), 0);
    while left > 0 {
        let command = of_all_nodes(&step(scan, &cursor));
        let asking = through_failover(async || router.ask(&command, None).await);
        let answer = Box::pin(delay::explained(addr, asking)).await?;
        let (next, keys): (String, Vec<Vec<u8>>) = redis::from_redis_value(answer)
            .map_err(|error| ClientError::Unreadable { addr: addr.clone(), cause: error.to_string() })?;
        for key in keys {
            if left == 0 {
                break;
            }
            left -= 1;
            quoted += u64::from(print_key(&key, view, out)?);
        }
        out.flush()?;
        if next == "0" {
            break;
        }
        cursor = next;
    }
    if quoted > 0 && view == View::Pipe {
        let _ = writeln!(
            io::stderr(),
            "caskctl: {} keys have line breaks or control characters; they are printed in quotes, with \
             escapes; --json and --raw print them exactly",
            count(quoted)
        );
    }
    Ok(Exit::Done)
}

/// Repeats a step while a partition has no primary, for as long as a command on a key waits for one.
async fn through_failover(
    mut ask: impl AsyncFnMut() -> Result<Value, ClientError>,
) -> Result<Value, ClientError> {
    let began = Instant::now();
    loop {
        match ask().await {
            Err(ClientError::Refused { answer, .. })
                if answer.starts_with("TRYAGAIN") && began.elapsed() < ANSWER_TIMEOUT => {}
            answer => return answer,
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn step(scan: &ScanArgs, cursor: &str) -> Cmd {
    let mut command = redis::cmd("SCAN");
    command.arg(cursor);
    if let Some(pattern) = &scan.pattern {
        command.arg("MATCH").arg(pattern.as_encoded_bytes());
    }
    command.arg("COUNT").arg(scan.count);
    command
}

/// Prints a key, and returns whether it is in quotes.
fn print_key(key: &[u8], view: View, out: &mut Output) -> io::Result<bool> {
    if out.json {
        return out.line(&json_bytes(key).to_string()).map(|()| false);
    }
    let shown = view.item(key);
    out.raw(&shown)?;
    out.raw(b"\n")?;
    Ok(shown != key)
}

#[cfg(test)]
mod tests {
    use caskade_client::login::Login;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn step_outlasts_a_failover_but_no_outage_and_no_other_error() {
        let addr = Addr::new("db1:1".parse().unwrap(), Login::default());
        for (answer, rejections, is_ok) in
            [("TRYAGAIN", 50, true), ("TRYAGAIN", 999, false), ("ERR", 1, false)]
        {
            let refused = ClientError::Refused { addr: addr.clone(), answer: answer.into(), hint: "" };
            let mut errors = std::iter::repeat_n(refused, rejections);
            let ask = async || errors.next().map_or(Ok(Value::Nil), Err);
            assert_eq!(through_failover(ask).await.is_ok(), is_ok, "{answer} {rejections}");
        }
    }
}
