//! Whole connections as a client sees them: replies in order, commands that see the effects of those before
//! them, failures as errors.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::protocol::Memcached;
use super::state::ServerState;
use crate::connection::Connection;
use crate::connection::protocol::{Accepted, Place};
use crate::limits::ClientLimits;
use crate::testing::{self, TestNode, ask};

/// The version of a partition's first write: term 1, sequence 1.
const FIRST: u64 = (1 << 40) + 1;

fn limits() -> ClientLimits {
    ClientLimits {
        connections_max: 10.into(),
        pipeline_max: 8,
        value_bytes_max: 1000,
        debug_commands: false,
        ..ClientLimits::default()
    }
}

/// Serves a front end on a free port. It ends when the sender is dropped.
async fn serve(limits: ClientLimits) -> (TcpStream, SocketAddr, watch::Sender<bool>) {
    let (listener, addr) = testing::listen().await;
    let (stop, stopping) = watch::channel(false);
    let node = TestNode::of_values_to(limits.value_bytes_max);
    let broker = node.clone();
    tokio::spawn(async move { crate::databases::delayed::flush_when_due(broker.as_ref()).await });
    tokio::spawn(super::serve(node, testing::context(limits), listener, stopping));
    (TcpStream::connect(addr).await.unwrap(), addr, stop)
}

#[tokio::test]
async fn commands_answer_as_in_memcached() {
    let (mut stream, _, _stop) = serve(limits()).await;
    let cases = [
        ("set a 7 0 3\r\nfoo\r\n", "STORED\r\n"),
        (
            "gets a none a\r\n",
            &format!("VALUE a 7 3 {FIRST}\r\nfoo\r\nVALUE a 7 3 {FIRST}\r\nfoo\r\nEND\r\n"),
        ),
        (&format!("cas a 1 0 1 {FIRST}\r\n5\r\n"), "STORED\r\n"),
        (&format!("cas a 1 0 1 {FIRST}\r\n6\r\n"), "EXISTS\r\n"),
        ("cas none 1 0 1 1\r\n6\r\n", "NOT_FOUND\r\n"),
        ("add a 0 0 1\r\nx\r\n", "NOT_STORED\r\n"),
        ("incr a 5\r\n", "10\r\n"),
        ("decr a 1\r\n", "9\r\n"),
        ("get a\r\n", "VALUE a 1 2\r\n9 \r\nEND\r\n"),
        ("append none 0 0 1\r\nx\r\n", "NOT_STORED\r\n"),
        ("touch a 100\r\n", "TOUCHED\r\n"),
        ("mg a t v f s k Oq\r\n", "VA 2 t100 f1 s2 ka Oq\r\n9 \r\n"),
        ("touch a 0\r\ntouch a 0\r\nmg a t\r\n", "TOUCHED\r\nTOUCHED\r\nHD t-1\r\n"),
        ("mg none v k\r\nmg none q\r\nmn\r\n", "EN knone\r\nMN\r\n"),
        ("ms YSBi 1 b k\r\nx\r\nmg YSBi b k v\r\n", "HD kYSBi b\r\nVA 1 kYSBi b\r\nx\r\n"),
        ("ms a 1 q\r\nx\r\nms a 1 q ME\r\nx\r\n", "NS\r\n"),
        ("ma n N0 J5 v\r\nma n MD D9 v\r\n", "VA 1\r\n5\r\nVA 1\r\n0\r\n"),
        ("ma n T70 t v\r\nma n T9 C1\r\nmg n t\r\n", "VA 1 t70\r\n1\r\nEX\r\nHD t70\r\n"),
        ("ma new T70 N30 t\r\nma new T-1\r\nmg new\r\n", "HD t30\r\nHD\r\nEN\r\n"),
        (
            "mg n h l u\r\nmg n h\r\nmg n h\r\nma n\r\nmg n h\r\n",
            "HD h0 l0\r\nHD h0\r\nHD h1\r\nHD\r\nHD h0\r\n",
        ),
        ("md n C1\r\nmd n q\r\nmd n q\r\n", "EX\r\nNF\r\n"),
        ("delete a\r\ndelete a\r\n", "DELETED\r\nNOT_FOUND\r\n"),
        ("set s 7 100 1\r\nx\r\nmd s I T50\r\n", "STORED\r\nHD\r\n"),
        (
            "mg s f t\r\nmg s v k\r\nget s\r\n",
            "HD f7 t50 X W\r\nVA 1 ks Z X\r\nx\r\nVALUE s 7 1\r\nx\r\nEND\r\n",
        ),
        ("ms s 1 I C1\r\ny\r\nmg s v t\r\n", "HD\r\nVA 1 t50 Z X\r\ny\r\n"),
        ("ms s 1\r\nz\r\nmg s v\r\n", "HD\r\nVA 1\r\nz\r\n"),
        ("mg v N30 v\r\nmg v N30 v t\r\n", "VA 0 W\r\n\r\nVA 0 t30 Z\r\n\r\n"),
        ("set r 0 20 1\r\nx\r\nmg r R10\r\nmg r R30\r\nmg r\r\n", "STORED\r\nHD\r\nHD W\r\nHD Z\r\n"),
        ("delete s\r\ndelete v\r\ndelete r\r\n", "DELETED\r\nDELETED\r\nDELETED\r\n"),
        ("set b 0 -1 1 noreply\r\nx\r\nget b\r\n", "END\r\n"),
        ("get refused\r\n", "SERVER_ERROR not done: no  primary\r\n"),
        ("get a\r\n", "END\r\n"),
        ("set refused 0 0 1\r\nx\r\n", "SERVER_ERROR not done: no  primary\r\n"),
    ];
    for (request, expected) in cases {
        ask(&mut stream, request, expected).await;
    }
    let long = "x".repeat(600);
    ask(&mut stream, &format!("set c 0 0 600\r\n{long}\r\n"), "STORED\r\n").await;
    let too_large = "SERVER_ERROR object too large for cache\r\n";
    ask(&mut stream, &format!("append c 0 0 600\r\n{long}\r\n"), too_large).await;
    ask(&mut stream, "stats sizes\r\nbogus\r\n", "STAT sizes_status disabled\r\nEND\r\nERROR\r\n").await;
    ask(&mut stream, "stats items\r\n", "STAT items:1:number 2\r\nEND\r\n").await;
}

#[tokio::test]
async fn all_keys_are_listed_page_by_page() {
    let (mut stream, _, _stop) = serve(limits()).await;
    for key in 0..1200 {
        ask(&mut stream, &format!("set {key} 0 0 1\r\nx\r\n"), "STORED\r\n").await;
    }
    ask(&mut stream, "ms YSBi 2 b T100\r\nxy\r\n", "HD\r\n").await;
    stream.write_all(b"lru_crawler metadump all\r\nmn\r\n").await.unwrap();
    let mut listed = Vec::new();
    while !listed.ends_with(b"MN\r\n") {
        assert_ne!(stream.read_buf(&mut listed).await.unwrap(), 0, "the connection closed");
    }
    let listed = String::from_utf8(listed).unwrap();
    let keys: BTreeSet<&str> = listed.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!((listed.lines().count(), keys.len()), (1203, 1203), "1201 keys, END and MN");
    let odd = listed.lines().find(|line| line.starts_with("key=a%20b exp=")).unwrap();
    assert!(!odd.contains("exp=-1") && odd.ends_with("size=5"), "{odd}");
    assert!(listed.contains("key=7 exp=-1 la=0 cas=") && listed.ends_with("\nEND\r\nMN\r\n"));
}

#[tokio::test]
async fn cachedump_lists_the_keys_in_one_class_up_to_its_limit() {
    let (mut stream, _, _stop) = serve(limits()).await;
    ask(&mut stream, "set a 0 0 2\r\nxy\r\nms YSBi 1 b\r\nx\r\n", "STORED\r\nHD\r\n").await;
    ask(&mut stream, "stats cachedump 1 0\r\n", "ITEM a [2 b; 0 s]\r\nEND\r\n").await;
    let others = "END\r\nCLIENT_ERROR Illegal slab id\r\n";
    ask(&mut stream, "stats cachedump 2 0\r\nstats cachedump 64 0\r\n", others).await;
    ask(&mut stream, "set b 0 0 2\r\nxy\r\nstats cachedump 1 1\r\n", "STORED\r\nITEM ").await;
    stream.read_u8().await.unwrap();
    ask(&mut stream, "", " [2 b; 0 s]\r\nEND\r\n").await;
}

#[tokio::test]
async fn write_behind_a_failed_one_is_refused_although_neither_has_a_reply() {
    let (mut stream, _, _stop) = serve(limits()).await;
    let writes = "set refused 0 0 1 noreply\r\nx\r\nset newest 0 0 1 noreply\r\nx\r\nmn\r\n";
    ask(&mut stream, writes, "MN\r\n").await;
    ask(&mut stream, "get newest\r\n", "END\r\n").await;
}

#[tokio::test]
async fn retrieval_that_fails_in_its_middle_ends_with_the_reason() {
    let (mut stream, _, _stop) = serve(limits()).await;
    ask(&mut stream, "set a 0 0 1\r\nx\r\n", "STORED\r\n").await;
    let unknown = "SERVER_ERROR nothing was changed, but there was no answer: the node gave the operation up \
                   before it was answered\r\n";
    let value = "VALUE a 0 1\r\nx\r\n";
    ask(&mut stream, "get a slow-lost\r\n", &format!("{value}{unknown}")).await;
    ask(&mut stream, "get a refused a\r\n", &format!("{value}SERVER_ERROR not done: no  primary\r\n")).await;
    ask(&mut stream, "get a\r\n", &format!("{value}END\r\n")).await;
}

#[tokio::test]
async fn a_pipeline_keeps_the_order_of_its_commands_and_each_sees_those_before_it() {
    let (mut stream, _, _stop) = serve(limits()).await;
    let (mut request, mut expected) = (String::from("set slow-n 0 0 1\r\n0\r\n"), String::from("STORED\r\n"));
    for number in 1..=100 {
        let (text, key) = (number.to_string(), number % 3);
        let len = text.len();
        request.push_str(&format!("set slow{key} 0 0 {len}\r\n{text}\r\nget slow{key} fast slow{key}\r\n"));
        request.push_str("incr slow-n 1\r\nmn\r\nset fast 0 0 1 noreply\r\nf\r\ndelete fast\r\n");
        let value = format!("VALUE slow{key} 0 {len}\r\n{text}\r\n");
        expected.push_str(&format!("STORED\r\n{value}{value}END\r\n{number}\r\nMN\r\nDELETED\r\n"));
    }
    ask(&mut stream, &request, &expected).await;
}

#[tokio::test]
async fn flush_removes_all_keys_now_or_later() {
    let (mut stream, _, _stop) = serve(limits()).await;
    for number in 0..1000 {
        ask(&mut stream, &format!("set k{number} 0 0 1\r\nx\r\n"), "STORED\r\n").await;
    }
    ask(&mut stream, "set slow 0 0 1\r\nx\r\nflush_all\r\nget slow k1\r\n", "STORED\r\nOK\r\nEND\r\n").await;
    ask(&mut stream, "stats items\r\n", "STAT items:1:number 0\r\nEND\r\n").await;
    ask(
        &mut stream,
        "set k 0 0 1\r\nx\r\nflush_all 9999\r\nget k\r\n",
        "STORED\r\nOK\r\nVALUE k 0 1\r\nx\r\nEND\r\n",
    )
    .await;
    ask(&mut stream, "flush_all 1\r\n", "OK\r\n").await;
    let mut items = *b"STAT items:1:number 1\r\nEND\r\n";
    for _ in 0..6000 {
        stream.write_all(b"stats items\r\n").await.unwrap();
        stream.read_exact(&mut items).await.unwrap();
        if items.ends_with(b" 0\r\nEND\r\n") {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    ask(&mut stream, "get k\r\n", "END\r\n").await;
}

#[tokio::test]
async fn connection_ends_where_memcached_ends_it() {
    let (_, addr, _stop) = serve(limits()).await;
    for (request, last) in [
        ("mn\r\nquit\r\nmn\r\n", "MN\r\n"),
        ("POST / HTTP/1.1\r\nset a 0 0 1\r\nx\r\n", ""),
        (&"x".repeat(9000), "CLIENT_ERROR line too long\r\n"),
    ] {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut output = Vec::new();
        // The bytes sent after the end may have reset the connection.
        let _ = tokio::time::timeout(Duration::from_secs(10), stream.read_to_end(&mut output)).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&output), last);
    }
}

#[tokio::test]
async fn one_connection_too_many_gets_the_error() {
    let (mut first, addr, _stop) = serve(ClientLimits { connections_max: 1.into(), ..limits() }).await;
    ask(&mut first, "mn\r\n", "MN\r\n").await;
    let mut second = TcpStream::connect(addr).await.unwrap();
    ask(&mut second, "", "ERROR Too many open connections\r\n").await;
}

#[tokio::test]
async fn requests_after_the_user_was_deleted_are_not_executed() {
    let context = testing::context(limits());
    let access = Arc::clone(&context.security.access);
    access.set_user(b"default", [&b"resetpass"[..]]).unwrap();
    access.set_user(b"cache", [&b"on"[..], b">pw", b"~*", b"+@all"]).unwrap();
    let state = Arc::new(ServerState::new(TestNode::of_values_to(1000), context));
    let accepted = Accepted { peer: ([127, 0, 0, 1], 1).into(), local: None, place: Place::Client };
    let (mut client, stream) = tokio::io::duplex(1000);
    let (_stop, stopping) = watch::channel(false);
    tokio::spawn(Connection::<Memcached, _>::new(state, stream, accepted).run(stopping));
    client.write_all(b"set auth 0 0 8\r\ncache pw\r\n").await.unwrap();
    let mut output = [0; 8];
    client.read_exact(&mut output).await.unwrap();
    assert_eq!(&output, b"STORED\r\n");

    // The connection sees the deletion and the request in the same wake-up.
    access.delete_user(b"cache").unwrap();
    client.write_all(b"get k\r\n").await.unwrap();
    let mut output = Vec::new();
    client.read_to_end(&mut output).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&output), "");
}

/// `memcached_exporter` reports `memcached_up 0` if one of these figures is missing or no number.
#[tokio::test]
async fn stats_have_the_figures_that_the_exporter_needs() {
    let (mut stream, _, _stop) = serve(limits()).await;
    ask(&mut stream, &format!("set a 0 0 1\r\n5\r\ncas a 0 0 1 {FIRST}\r\n6\r\n"), "STORED\r\nSTORED\r\n")
        .await;
    ask(&mut stream, "cas a 0 0 1 1\r\n7\r\ncas none 0 0 1 1\r\n7\r\n", "EXISTS\r\nNOT_FOUND\r\n").await;
    ask(&mut stream, "decr a 1\r\nincr b 1\r\ndelete a\r\n", "5\r\nNOT_FOUND\r\nDELETED\r\n").await;
    stream.write_all(b"stats\r\n").await.unwrap();
    let mut text = String::new();
    while !text.ends_with("END\r\n") {
        let mut bytes = [0; 1000];
        let count = stream.read(&mut bytes).await.unwrap();
        text.push_str(std::str::from_utf8(&bytes[..count]).unwrap());
    }
    let figure = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(&format!("STAT {name} ")));
        line.and_then(|number| number.parse::<u64>().ok()).unwrap_or_else(|| panic!("{name}: {text}"))
    };
    assert_eq!(["decr_hits", "incr_hits", "incr_misses", "delete_hits"].map(figure), [1, 0, 1, 1]);
    for (name, expected) in [("cmd_set", 6), ("cas_hits", 1), ("cas_badval", 1), ("cas_misses", 1)] {
        assert_eq!(figure(name), expected, "{name}");
    }
    for name in ["uptime", "time", "get_hits", "get_misses", "curr_items", "bytes", "bytes_read"] {
        figure(name);
    }
}
