//! The commands of a connection take effect in their order, on any keys.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use caskade_tests::memcached::Line;
use caskade_tests::memcached::binary::{Packet, Packets};
use caskade_tests::{Builder, with_cluster};
use tokio::task::block_in_place;

use super::{LIMIT, ask};

const KEYS: usize = 24;
const ROUNDS: u64 = 150;

/// Writes the number of a round to all keys, with one of the forms that get no replies.
fn write(line: &mut Line, packets: &mut Packets, round: u64) -> Result<()> {
    let value = format!("{round:04}");
    let text = |form: &str| -> String {
        (0..KEYS).map(|key| format!("{}\r\n{value}\r\n", form.replace('@', &key.to_string()))).collect()
    };
    let is_silent = match 3 * round / ROUNDS {
        0 => ask(line, &text("set @ 0 0 4 noreply"))?.is_empty(),
        1 => ask(line, &text("ms @ 4 c q"))?.is_empty(),
        _ => {
            let set = |key: usize| Packet::of(0x11, &[0; 8], key.to_string().as_bytes(), value.as_bytes());
            packets.exchange(&Vec::from_iter((0..KEYS).flat_map(|key| set(key).encoded())))?.0.is_empty()
        }
    };
    ensure!(is_silent, "a write of round {round} has failed");
    Ok(())
}

/// Reads the keys from the last one on. None may be behind one that is written after it.
fn read_backwards(addr: &str, is_done: &AtomicBool) -> Result<()> {
    let mut line = Line::connect(addr)?;
    let each = |form: &str| -> Vec<String> {
        (0..KEYS).rev().map(|key| form.replace('@', &key.to_string())).collect()
    };
    let forms = [
        vec![format!("gets {}\r\n", each("@").join(" "))],
        vec![each("mg @ v\r\n").concat()],
        each("get @\r\n"),
    ];
    for requests in forms.iter().cycle().take_while(|_| !is_done.load(Ordering::SeqCst)) {
        let seen = requests.iter().map(|request| ask(&mut line, request)).collect::<Result<String>>()?;
        let rounds = Vec::from_iter(seen.lines().filter_map(|line| line.parse::<u64>().ok()));
        ensure!(rounds.len() == KEYS && rounds.is_sorted(), "{}: {rounds:?}", requests[0]);
    }
    Ok(())
}

#[test]
fn no_reader_sees_a_write_without_those_that_its_client_sent_before() {
    for nodes in [1, 3] {
        with_cluster(Builder::new(nodes), LIMIT, async |cluster| {
            let addrs = Vec::from_iter(cluster.nodes().iter().map(|node| node.memcached_addr()));
            let is_done = &AtomicBool::new(false);
            let mut line = Line::connect(&addrs[0])?;
            let mut packets = Packets::connect(&addrs[0])?;
            write(&mut line, &mut packets, 0)?;
            block_in_place(|| {
                std::thread::scope(|scope| {
                    let readers = Vec::from_iter(
                        addrs.iter().map(|addr| scope.spawn(|| read_backwards(addr, is_done))),
                    );
                    let written = (1..ROUNDS).try_for_each(|round| write(&mut line, &mut packets, round));
                    is_done.store(true, Ordering::SeqCst);
                    readers.into_iter().try_for_each(|reader| reader.join().unwrap()).and(written)
                })
            })
        });
    }
}

#[test]
fn first_of_the_pipelined_reads_of_a_stale_value_wins_it() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let mut line = Line::connect(&cluster.node(0)?.memcached_addr())?;
        let each =
            |form: &str| -> String { (0..KEYS).map(|key| form.replace('@', &key.to_string())).collect() };
        ensure!(ask(&mut line, &each("ms @ 1 q\r\nx\r\nmd @ I q\r\n"))?.is_empty());
        let seen = ask(&mut line, &each("mg @ v\r\n").repeat(2))?;
        ensure!(seen == each("VA 1 X W\r\nx\r\n") + &each("VA 1 Z X\r\nx\r\n"), "{seen}");
        let seen = ask(&mut line, &each("md @ I q\r\nmg @\r\nmg @\r\nms @ 1 q\r\ny\r\nmg @\r\n"))?;
        ensure!(seen == each("HD X W\r\nHD Z X\r\nHD\r\n"), "{seen}");
        Ok(())
    });
}
