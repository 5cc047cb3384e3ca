//! SORT with patterns, whose keys are on all nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::{Wire, encoded};
use caskade_tests::{Builder, eventually, with_cluster};

const LIMIT: Duration = Duration::from_secs(120);
/// Elements for which 16 patterns name more keys than one transaction may have.
const MANY: usize = 66_000;

fn shown(reply: &Reply) -> String {
    match (reply, reply.elements(), reply.error()) {
        (_, Some(elements), _) => format!("[{}]", elements.iter().map(shown).collect::<Vec<_>>().join(" ")),
        (_, _, Some(text)) => format!("-{}", text.escape_ascii()),
        (Reply::Bulk(text) | Reply::Status(text), ..) => text.escape_ascii().to_string(),
        (Reply::Integer(number), ..) => number.to_string(),
        _ => "nil".to_owned(),
    }
}

/// Sends commands, separated by `; `, as one pipeline. Returns the last reply.
fn last(wire: &mut Wire, lines: &str) -> Result<String> {
    let commands = lines.split("; ").map(|line| encoded(&line.split(' ').map(Vec::from).collect()));
    wire.send(&commands.collect::<Vec<_>>().concat())?;
    lines.split("; ").try_fold(String::new(), |_, _| Ok(shown(&wire.read()?)))
}

/// Checks how the last reply of each pipeline begins.
fn check(wire: &mut Wire, cases: &[(&str, &str)]) -> Result<()> {
    for (lines, expected) in cases {
        let reply = last(wire, lines)?;
        ensure!(reply.starts_with(expected), "{lines:.200}: {reply:.200} instead of {expected}");
    }
    Ok(())
}

#[test]
fn patterns_read_keys_of_all_partitions_and_of_no_other_database() {
    with_cluster(Builder::new(3).sync("never").arg("--page-bytes", "64"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        for addr in &addrs {
            let has_lists = async || check(&mut Wire::connect(addr)?, &[("LLEN l", "0")]);
            eventually("the node has collections", LIMIT, has_lists).await?;
        }
        tokio::task::block_in_place(|| {
            let mut wire = Wire::connect(&addrs[0])?;
            few_keys(&mut wire)?;
            many_keys(&mut wire)?;
            one_moment(&mut wire, &mut Wire::connect(&addrs[1])?)?;
            rights(&mut wire)
        })
    });
}

fn few_keys(wire: &mut Wire) -> Result<()> {
    let script = "EVAL return(redis.call('SORT','l','BY','w*'))";
    check(
        wire,
        &[
            ("RPUSH l a b c; SET wa 3; SET wb 1; SET wc 2; HSET hb f x; SORT l BY w*", "[b c a]"),
            ("SORT l BY w* LIMIT 0 2 GET # GET h*->f STORE out; LRANGE out 0 -1", "[b x c ]"),
            ("MULTI; RPUSH l d; SET wd 1.5; SORT l BY w*; RPOP l; EXEC", "[4 OK [b d c a] d]"),
            (&format!("{script} 4 l wa wb wc"), "[b c a]"),
            (&format!("{script} 2 l wa"), "[b c a]"),
            ("SELECT 1; RPUSH l a b; SET wb one; SORT_RO l BY none GET w*", "[nil one]"),
            ("SORT l BY none GET w* STORE out; SELECT 0; LLEN out", "4"),
        ],
    )?;
    let stored = caskade_engine::spaces::stored_key(1, Default::default(), b"wb");
    wire.send(&encoded(&vec![b"RPUSH".to_vec(), b"reserved".to_vec(), stored]))?;
    ensure!(wire.read()? == Reply::Integer(1), "the name was not pushed");
    check(wire, &[("SORT reserved BY none GET *", "[nil]")])
}

fn many_keys(wire: &mut Wire) -> Result<()> {
    let numbers: Vec<_> = (0..MANY).map(|number| number.to_string()).collect();
    let absent: Vec<_> = (0..15).map(|number| format!("GET {number}:*")).collect();
    let weights: Vec<_> = (0..MANY).map(|number| format!("n{number} -{number}")).collect();
    check(
        wire,
        &[
            (&format!("SADD many {}; MSET {}", numbers.join(" "), weights.join(" ")), "OK"),
            (
                &format!("SORT many BY n* LIMIT 1 1 GET # GET n* {}", absent.join(" ")),
                "[65998 -65998 nil nil ",
            ),
            (&format!("SORT many BY n* {}", absent.join(" ")), "-ERR the patterns of SORT name more than"),
            (&format!("MULTI; SORT many BY n* LIMIT 1 1 GET # {}; EXEC", absent.join(" ")), "[[65998 nil "),
            ("SORT many BY n* STORE out; LRANGE out -2 -1", "[1 0]"),
            ("MULTI; SORT many BY n*; EXEC", "[[65999 65998 "),
            ("MULTI; SORT many LIMIT 5 1500 GET n*; EXEC", "[[-5 -6 "),
            ("MULTI; SORT many LIMIT 7 1 GET n*; EXEC", "[[-7]]"),
        ],
    )
}

/// Another client keeps giving all values the same new number in one transaction.
fn one_moment(wire: &mut Wire, other: &mut Wire) -> Result<()> {
    let has_ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !has_ended.load(Ordering::Relaxed) {
                last(other, "MULTI; INCR va; INCR vb; INCR vc; EXEC")?;
            }
            anyhow::Ok(())
        });
        let mut seen = std::collections::BTreeSet::new();
        let mut read = || {
            while seen.len() < 20 && !writer.is_finished() {
                let reply = last(wire, "SORT_RO l BY none GET v*")?;
                let Some(values) = reply.strip_prefix('[') else { continue };
                let values: Vec<_> = values.trim_end_matches(']').split(' ').collect();
                ensure!(values == [values[0]; 3], "{reply} is of several moments");
                seen.insert(reply);
            }
            Ok(())
        };
        let read = read();
        has_ended.store(true, Ordering::Relaxed);
        writer.join().ok().context("the writer has panicked")?.and(read)
    })
}

fn rights(wire: &mut Wire) -> Result<()> {
    check(
        wire,
        &[
            ("ACL SETUSER some on nopass +@all ~l ~w*; ACL SETUSER reader on nopass +@all %R~*", "OK"),
            ("AUTH some x; SORT l ALPHA DESC", "[c b a]"),
            ("SORT l BY w*", "-ERR BY option of SORT denied due to insufficient ACL permissions."),
            ("SORT l ALPHA STORE wx STORE out", "-NOPERM"),
            ("GEORADIUS l 0 0 1 m STORE wx STORE out", "-NOPERM"),
            ("ZUNIONSTORE wx 2 wy out", "-NOPERM"),
            ("AUTH reader x; SORT l BY w*", "[b c a]"),
            ("SORT l BY w* STORE out", "-NOPERM"),
        ],
    )
}
