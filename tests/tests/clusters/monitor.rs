//! MONITOR: its lines are those of a `redis-server`, come from all nodes, are bounded and have no secrets.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::conformance::reference::Reference;
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::{Wire, encoded};
use caskade_tests::{Builder, with_cluster};
use tokio::task::block_in_place;

use crate::driver::pipeline;
use crate::redis_clients::LIMIT;

const NOTICE: &str = "[0 caskade:0] \"NOTICE\" ";

/// Commands as a client types them. PORT stands for the port of the server itself.
const CONVERSATION: &str = r##"set a "x\a\b\t\r\n\x00\x7f\xff'\"\\ y"
GeT a
set "" ""
auth nobody secret
hello 2 auth default secret setname n
migrate 127.0.0.1 PORT absent 0 100 copy auth secret
migrate 127.0.0.1 PORT "" 0 100 auth2 bob secret keys absent
acl setuser bob >secret
acl dryrun default auth secret
config set masterauth secret
config get maxmemory
client list
client id
role
get
auht secret
multi
multi
incr n
eval "redis.call('set', KEYS[1], ARGV[1]) return redis.call('get', KEYS[1])" 1 a b
config get maxmemory
ping
exec
multi
get a
discard
watch a
set a 1
multi
get a
exec
exec
multi
nosuch
exec
multi
monitor
exec
eval "redis.call('incr', KEYS[1]) redis.pcall('nosuch') return redis.call('ping')" 1 n
eval "return redis.call('get', KEYS[1])" 1 n
evalsha aa 0
function load "#!lua name=l\nredis.register_function('f', function(k) return redis.call('del', k[1]) end)"
fcall f 1 a
publish news today
reset"##;

fn ok() -> Reply {
    Reply::Status(b"OK".to_vec())
}

fn monitor_at(addr: &str) -> Result<Wire> {
    let mut monitor = Wire::connect(addr)?;
    let reply = monitor.ask(&["MONITOR"])?;
    ensure!(reply == ok(), "{reply:?}");
    Ok(monitor)
}

/// Reads a line, checks the form of its time, and returns the rest without the port of a client.
fn next_line(monitor: &mut Wire) -> Result<String> {
    let reply = monitor.read()?;
    let Reply::Status(line) = reply else { bail!("it is no line: {reply:?}") };
    let line = String::from_utf8(line)?;
    let (time, rest) = line.split_once(' ').context("no time")?;
    ensure!(time.parse::<f64>()? > 1e9 && time.find('.') == Some(time.len() - 7), "{line}");
    Ok(match rest.strip_prefix("[0 127.0.0.1:").and_then(|rest| rest.split_once("] ")) {
        Some((port, command)) if port.parse::<u16>().is_ok() => command.to_owned(),
        _ => rest.to_owned(),
    })
}

/// Returns the lines of all commands that these servers have answered, and the notices between them.
fn lines_so_far(monitor: &mut Wire, addrs: &[String]) -> Result<Vec<String>> {
    for addr in addrs {
        Wire::connect(addr)?.ask(&["ECHO", "so far"])?;
    }
    let (mut lines, mut ends) = (Vec::new(), 0);
    while ends < addrs.len() {
        match next_line(monitor)? {
            end if end == r#""ECHO" "so far""# => ends += 1,
            line => lines.push(line),
        }
    }
    Ok(lines)
}

/// Reads up to the next notice that contains `text`.
fn notice(monitor: &mut Wire, text: &str) -> Result<String> {
    loop {
        let line = next_line(monitor).with_context(|| format!("waiting for the notice {text:?}"))?;
        if line.starts_with(NOTICE) && line.contains(text) {
            return Ok(line);
        }
    }
}

fn lines_of_conversation(addr: &str) -> Result<Vec<String>> {
    let (mut monitor, mut client) = (monitor_at(addr)?, Wire::connect(addr)?);
    let port = addr.rsplit(':').next().context("no port")?;
    for command in CONVERSATION.lines() {
        client.send(format!("{}\r\n", command.replace("PORT", port)).as_bytes())?;
        client.read()?;
    }
    let lines = lines_so_far(&mut monitor, &[addr.to_owned()])?;
    Ok(lines.iter().map(|line| line.replace(port, "PORT")).collect())
}

#[test]
fn lines_of_a_pipelined_script_precede_those_of_later_commands() {
    for nodes in [1, 3] {
        with_cluster(Builder::new(nodes), LIMIT, async |cluster| {
            let addr = cluster.node(0)?.addr();
            let mut monitor = monitor_at(&addr)?;
            let script = "return(redis.call('INCR',KEYS[1]))";
            let commands = (0..10).flat_map(|key| [format!("EVAL {script} 1 {key}"), format!("GET {key}")]);
            pipeline(&mut Wire::connect(&addr)?, commands)?;
            let expected = (0..10).flat_map(|key| {
                let call = format!(r#"[0 lua] "INCR" "{key}""#);
                [format!(r#""EVAL" "{script}" "1" "{key}""#), call, format!(r#""GET" "{key}""#)]
            });
            let lines = lines_so_far(&mut monitor, &[addr])?;
            ensure!(lines == Vec::from_iter(expected), "{lines:#?}");
            Ok(())
        });
    }
}

#[test]
fn lines_are_those_of_redis() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let ours = block_in_place(|| lines_of_conversation(&addr))?;
        ensure!(ours.len() > 30 && !ours.iter().any(|line| line.contains("secret")), "{ours:#?}");
        if Reference::available()? {
            let redis = Reference::start_alone().await?;
            let theirs = block_in_place(|| lines_of_conversation(redis.addr()))?;
            ensure!(ours == theirs, "caskade: {ours:#?}\nredis: {theirs:#?}");
        }
        Ok(())
    });
}

#[test]
fn monitor_is_private_bounded_and_ends_on_request() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (addr, memcached) = (cluster.node(0)?.addr(), cluster.node(0)?.memcached_addr());
        block_in_place(|| {
            needs_its_right_and_reaches_no_subscriber(&addr)?;
            counts_what_a_slow_monitor_misses(&addr)?;
            ends_by_reset_and_quit(&addr)?;
            shows_memcached_without_its_login(&addr, &memcached)
        })
    });
}

fn needs_its_right_and_reaches_no_subscriber(addr: &str) -> Result<()> {
    let mut client = Wire::connect(addr)?;
    for rules in ["~* +@all -@admin", "~* +@all -@dangerous", "~some:* +@all"] {
        let user = ["ACL", "SETUSER", "bob", "reset", "on", "nopass"].into_iter().chain(rules.split(' '));
        ensure!(client.ask(&user.collect::<Vec<_>>())? == ok());
        let mut bob = Wire::connect(addr)?;
        ensure!(bob.ask(&["AUTH", "bob", "any"])? == ok());
        let reply = bob.ask(&["MONITOR"])?;
        ensure!(reply.is_error("NOPERM"), "{rules}: {reply:?}");
    }
    let mut subscriber = Wire::connect(addr)?;
    subscriber.ask(&["PSUBSCRIBE", "*"])?;
    let mut monitor = monitor_at(addr)?;
    ensure!(client.ask(&["PUBSUB", "CHANNELS"])?.elements().is_some_and(<[_]>::is_empty));
    ensure!(client.ask(&["PUBSUB", "SHARDCHANNELS"])?.elements().is_some_and(<[_]>::is_empty));
    ensure!(format!("{:?}", client.ask(&["CLIENT", "LIST"])?).contains("flags=O"));
    client.ask(&["PUBLISH", "news", "\"\r\n+1.000000 [0 lua] \"DEL"])?;
    let lines = lines_so_far(&mut monitor, &[addr.to_owned()])?;
    ensure!(
        lines.len() == 3 && lines[2] == r#""PUBLISH" "news" "\"\r\n+1.000000 [0 lua] \"DEL""#,
        "{lines:#?}"
    );
    let (first, second) = (subscriber.read()?, subscriber.ask(&["PING"])?);
    ensure!(format!("{first:?}").contains("news") && format!("{second:?}").contains("pong"), "{second:?}");
    Ok(())
}

fn counts_what_a_slow_monitor_misses(addr: &str) -> Result<()> {
    /// Lines of 2 KiB: more than the node keeps, and than the sockets hold.
    const COMMANDS: usize = 16_000;
    const PIPELINE: usize = 100;
    let (mut monitor, mut client) = (monitor_at(addr)?, Wire::connect(addr)?);
    let pipeline = encoded(&vec![b"EXISTS".to_vec(), vec![0xff; 600]]).repeat(PIPELINE);
    for _ in 0..COMMANDS / PIPELINE {
        client.send(&pipeline)?;
        (0..PIPELINE).try_for_each(|_| client.read().map(drop))?;
    }
    let (mut shown, mut dropped) = (0, 0);
    for line in lines_so_far(&mut monitor, &[addr.to_owned()])? {
        if let Some((count, _)) = line.strip_prefix(NOTICE).and_then(|text| text.split_once(" commands were"))
        {
            dropped += count.trim_start_matches('"').parse::<usize>()?;
        } else {
            ensure!(line.ends_with("\\xff... (88 more bytes)\""), "{line}");
            shown += 1;
        }
    }
    ensure!(dropped > 0 && shown + dropped == COMMANDS, "{shown} shown, {dropped} dropped");
    Ok(())
}

fn ends_by_reset_and_quit(addr: &str) -> Result<()> {
    let (mut reset, mut quits) = (monitor_at(addr)?, monitor_at(addr)?);
    reset.send(b"RESET\r\n")?;
    while reset.read()? != Reply::Status(b"RESET".to_vec()) {}
    // The other monitor proves that the node has passed later commands on.
    lines_so_far(&mut quits, &[addr.to_owned()])?;
    ensure!(reset.ask(&["PING"])? == Reply::Status(b"PONG".to_vec()));
    ensure!(!format!("{:?}", reset.ask(&["CLIENT", "INFO"])?).contains("flags=O"));
    quits.send(b"QUIT\r\n")?;
    ensure!(quits.read_to_end()?.ends_with(b"+OK\r\n"));
    Ok(())
}

fn shows_memcached_without_its_login(addr: &str, memcached: &str) -> Result<()> {
    let mut monitor = monitor_at(addr)?;
    let mut admin = Wire::connect(addr)?;
    ensure!(admin.ask(&["ACL", "SETUSER", "default", "resetpass", ">secret"])? == ok());
    let mut client = TcpStream::connect(memcached)?;
    client
        .write_all(b"set login 0 0 14\r\ndefault secret\r\nset k 5 0 3\r\na\"b\r\nnosuch\r\nget k  j\r\n")?;
    let replies = BufReader::new(client).lines().map_while(Result::ok).take_while(|line| line != "END");
    ensure!(replies.filter(|line| line == "STORED").count() == 2);
    for expected in [r#""memcached" "set" "k" "5" "0" "3" "a\"b""#, r#""memcached" "get" "k" "j""#] {
        let line = next_line(&mut monitor)?;
        ensure!(line == expected, "{line}");
    }
    Ok(())
}

/// Runs a script on one key through all nodes at once, so that runs are repeated. Returns how many counted.
fn contend(addrs: &[String]) -> Result<usize> {
    let runs = |addr: &String| {
        let mut client = Wire::connect(addr)?;
        let mut run = || client.ask(&["EVAL", "return redis.call('incr', KEYS[1])", "1", "n"]);
        (0..20).map(|_| Ok(usize::from(!run()?.is_error("TRYAGAIN")))).sum::<Result<usize>>()
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> = addrs.iter().map(|addr| scope.spawn(move || runs(addr))).collect();
        clients.into_iter().map(|client| client.join().ok().context("a client panicked")?).sum()
    })
}

/// Waits until the monitor shows each of these nodes: one that is slow or new may begin late.
fn wait_until_shown(monitor: &mut Wire, addrs: &[String]) -> Result<()> {
    for addr in addrs {
        let mut client = Wire::connect(addr)?;
        loop {
            client.ask(&["ECHO", addr])?;
            if lines_so_far(monitor, &addrs[..1])?.iter().any(|line| line.contains(&format!("\"{addr}\""))) {
                break;
            }
        }
    }
    lines_so_far(monitor, addrs).map(drop)
}

fn shows_each_command_once(monitor: &mut Wire, addrs: &[String]) -> Result<()> {
    wait_until_shown(monitor, addrs)?;
    for (node, addr) in addrs.iter().enumerate() {
        let mut client = Wire::connect(addr)?;
        (0..20).try_for_each(|number| client.ask(&["SET", &format!("{node}:{number}"), "v"]).map(drop))?;
    }
    let counted = contend(addrs)?;
    let lines = lines_so_far(monitor, addrs)?;
    for node in 0..addrs.len() {
        let shown = lines.iter().filter(|line| line.starts_with(&format!("\"SET\" \"{node}:"))).cloned();
        ensure!(shown.eq((0..20).map(|number| format!("\"SET\" \"{node}:{number}\" \"v\""))), "{lines:#?}");
    }
    ensure!(lines.iter().filter(|line| line.starts_with("[0 lua]")).count() == counted, "{lines:#?}");
    Ok(())
}

#[test]
fn monitor_shows_the_commands_of_all_nodes_once_while_nodes_join_and_die() {
    with_cluster(Builder::new(2), LIMIT, async |cluster| {
        let mut monitor = monitor_at(&cluster.node(0)?.addr())?;
        block_in_place(|| shows_each_command_once(&mut monitor, &cluster.addrs()))?;
        cluster.add_node().await?;
        block_in_place(|| notice(&mut monitor, "are shown from here on"))?;
        cluster.wait_converged(LIMIT).await?;
        let addrs = cluster.addrs();
        block_in_place(|| shows_each_command_once(&mut monitor, &addrs))?;
        cluster.node_mut(2)?.kill9()?;
        block_in_place(|| notice(&mut monitor, "are missing"))?;
        block_in_place(|| wait_until_shown(&mut monitor, &addrs[..2]))?;
        cluster.node_mut(2)?.restart().await?;
        block_in_place(|| wait_until_shown(&mut monitor, &addrs))
    });
}
