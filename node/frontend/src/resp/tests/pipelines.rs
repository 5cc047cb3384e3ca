//! Pipelines whose answers arrive in another order than their commands.

use super::*;
use crate::connection::pipeline::LARGE_BYTES;

/// The arguments of CASK.ORDER.
const ORDERS: [&str; 2] = ["ALL", "KEY"];

async fn serve_in(order: &str) -> (TcpStream, watch::Sender<bool>) {
    let (mut stream, _, stop) = serve(limits()).await;
    ask(&mut stream, &format!("CASK.ORDER {order}\r\n"), "+OK\r\n").await;
    (stream, stop)
}

#[tokio::test]
async fn a_pipeline_keeps_the_order_of_its_commands_and_each_sees_those_before_it() {
    for order in ORDERS {
        let (mut stream, _stop) = serve_in(order).await;
        let (mut request, mut expected) = (String::new(), String::new());
        for number in 1..=100 {
            request.push_str(&format!("SET slow{} {number}\r\nGET slow{}\r\n", number % 3, number % 3));
            request.push_str(&format!("INCR slow-n\r\nPING {number}\r\nEXISTS slow-n fast\r\n"));
            let text = number.to_string();
            let bulk = format!("${}\r\n{text}\r\n", text.len());
            expected.push_str(&format!("+OK\r\n{bulk}:{number}\r\n{bulk}:1\r\n"));
        }
        ask(&mut stream, &format!("{request}DBSIZE\r\n"), &format!("{expected}:4\r\n")).await;
    }
}

#[tokio::test]
async fn large_values_keep_their_place_among_the_replies() {
    for order in ORDERS {
        let (mut stream, _stop) = serve_in(order).await;
        let large = format!("${LARGE_BYTES}\r\n{}\r\n", "v".repeat(LARGE_BYTES));
        for key in ["large", "slow-large"] {
            ask(&mut stream, &set_and_its_begin(key, LARGE_BYTES).0, "+OK\r\n").await;
            let request =
                format!("PING 1\r\nGET {key}\r\nGET {key}\r\nPING 2\r\nSET slow 1\r\nGET {key}\r\n");
            let expected = format!("$1\r\n1\r\n{large}{large}$1\r\n2\r\n+OK\r\n{large}");
            ask(&mut stream, &request, &expected).await;
            let muted = format!("CLIENT REPLY SKIP\r\nGET {key}\r\nPING\r\n");
            ask(&mut stream, &muted, "+PONG\r\n").await;
        }
        // An error for unreadable input comes after the value, too.
        let error = "-ERR Protocol error: invalid multibulk length\r\n";
        ask(&mut stream, "GET large\r\n*x\r\n", &format!("{large}{error}")).await;
    }
}

/// The answer that the next command waits for may arrive before the connection begins to wait for it.
#[tokio::test]
async fn a_pipeline_on_one_key_never_stalls() {
    for order in ORDERS {
        let (mut stream, _stop) = serve_in(order).await;
        // The other node answers a read of `far` before the call returns.
        for key in ["near", "far"] {
            ask(&mut stream, &format!("INCR {key}\r\n").repeat(3), ":1\r\n:2\r\n:3\r\n").await;
            let request = format!("GET {key}\r\nINCR {key}\r\nGET {key}\r\n");
            ask(&mut stream, &request, "$1\r\n3\r\n:4\r\n$1\r\n4\r\n").await;
        }
    }
}
