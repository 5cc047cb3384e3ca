//! Imports of dumps and JSON lines. `tests/dumps/make` has written the dumps.

use std::process::Stdio;

use anyhow::{Result, ensure};
use caskade_tests::tools::{self, Tool};
use caskade_tests::{binary, run_for};
use serde_json::json;

use super::{LIMIT, Server, with_node};

const REDIS: &[u8] = include_bytes!("../../../dumps/redis-8.8.rdb");
const VALKEY: &[u8] = include_bytes!("../../../dumps/valkey-9.1.rdb");

async fn has_strings_of_the_dumps(node: &mut Server) -> Result<()> {
    node.has(&format!("expiring=soon long={} number=-70000 text=hello", "x".repeat(100))).await?;
    ensure!(node.ask::<u64>("PEXPIRETIME expiring").await? == 4_102_444_800_000);
    node.run("FLUSHALL").await
}

#[test]
fn dumps_of_redis_8_8_and_valkey_9_1_are_read() {
    with_node(async |node, folder| {
        let report = node.import(0, &[&folder.file("valkey", VALKEY)?]).await?;
        ensure!(report["libraries"] == 1 && report["written"] == 15, "{report}");
        ensure!(node.ask::<u8>("FCALL one 0").await? == 1);
        ensure!(
            node.ask::<Vec<i64>>("HPEXPIRETIME expiring-hash FIELDS 2 a b").await? == [4_102_444_800_000, -1]
        );
        has_strings_of_the_dumps(node).await?;
        let report = node.import(2, &[&folder.file("redis", REDIS)?]).await?;
        let producers = "ids by which a stream recognises repeated entries (IDMP)";
        let skipped = json!({ "array": 2, "module": 1, producers: 1 });
        ensure!(report["skipped"] == skipped && report["written"] == 15, "{report}");
        ensure!(report["skipped_examples"]["module"] == json!(["vectors"]), "{report}");
        has_strings_of_the_dumps(node).await?;
        // `redis-cli --rdb -` leaves the mark that ends the transfer.
        node.import(0, &[&folder.file("fetched", [REDIS, &[b'e'; 40]].concat())?, "--skip-types"]).await?;
        has_strings_of_the_dumps(node).await
    });
}

#[test]
fn gzip_is_read_and_other_formats_are_named() {
    with_node(async |node, folder| {
        let mut gzip = tools::command("gzip")?;
        gzip.args([folder.file("dump", REDIS)?, folder.file("lines", r#"{"key":"a","value":"1"}"#)?]);
        gzip.stdin(Stdio::null());
        run_for(gzip, LIMIT).await?.success()?;
        node.import(0, &[&folder.path("dump.gz"), "--skip-types"]).await?;
        has_strings_of_the_dumps(node).await?;
        let packed = std::fs::read(folder.path("lines.gz"))?;
        for (bytes, reason) in [
            (&packed[..packed.len() - 1], "damaged: gzip"),
            (b"\x28\xb5\x2f\xfd\x04", "zstd"),
            (b"\xfd7zXZ\0\0", "xz"),
            (b"PK\x03\x04\x14", "zip"),
            (b"key,value,expires_ms,flags\n\"a\",\"1\",0,0\n", "CSV"),
            (b"# key,value\n\"a\",\"1\"\n", "CSV"),
            (&[&b"# a comment\n".repeat(100)[..], b"SET a 1\n"].concat(), "format is unknown"),
            (b"#TS:1700000000\r\nSET a 1\r\n", "damaged"),
            (b"VALKEY081\xf2*1\r\n$4\r\nPING\r\n", "forkless sync"),
            (b"[{\"key\":\"a\",\"value\":\"1\"}]", "array of JSON"),
            (b"\x89PNG\r\n\x1a\n", "format is unknown"),
            (b"REDIS0099\x63\x01k", "newer than Redis 8.8"),
        ] {
            node.refuses(&["import", &folder.file("other", bytes)?], reason).await?;
        }
        node.has("").await?;
        node.import(0, &[&folder.path("lines.gz")]).await?;
        node.has("a=1").await
    });
}

#[test]
fn damaged_file_writes_nothing_also_from_a_pipe() {
    with_node(async |node, folder| {
        let mut flipped = REDIS.to_vec();
        let value = REDIS.windows(11).position(|bytes| bytes == b"\x04text\x05hello");
        flipped[value.map_or(0, |at| at + 6)] ^= 1;
        let shell = Tool::shell("sh", &["cat"])?;
        for bytes in [
            &flipped,
            &REDIS[..REDIS.len() - 1],
            &[REDIS, REDIS].concat(),
            b"{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"val",
            b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n\0\0\0\0",
        ] {
            let file = folder.file("damaged", bytes)?;
            let error = node.caskctl(2, &["import", &file, "--skip-types"]).await?.stderr;
            let mut pipe = shell.command();
            pipe.args(["-c", "cat $1 | $0 --addr $2 import -"])
                .arg(binary("caskctl")?)
                .args([&file, &node.addr]);
            ensure!(run_for(pipe, LIMIT).await?.code == Some(2));
            node.has("").await?;
            ensure!(error.contains("nothing was written"), "{error}");
        }
        Ok(())
    });
}

#[test]
fn json_lines_are_read_however_they_were_saved() {
    with_node(async |node, folder| {
        let plain = "{\"key\":\"a\",\"value\":\"\u{10a}\"}\n{\"key\":\"b\",\"value\":{\"hex\":\"ff\"}}\n";
        let windows = format!("\u{feff}\r\n{}\r\n \r\n", plain.replace('\n', "\r\n\r\n"));
        let utf_16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        let saved: [Vec<u8>; 4] = [
            windows.clone().into(),
            utf_16(&windows, u16::to_le_bytes),
            utf_16(&windows, u16::to_be_bytes),
            format!("\u{feff}{{\"key\":\"a\",\"value\":\"old\"}}\n{}", plain.trim()).into(),
        ];
        for bytes in saved {
            node.import(0, &[&folder.file("lines", bytes)?]).await?;
            node.has(r"a=\xc4\x8a b=\xff").await?;
            node.run("DEL a b").await?;
        }
        let refused: [(Vec<u8>, &str); 4] = [
            (utf_16(plain, u16::to_le_bytes), "line 1"),
            (utf_16(plain, u16::to_be_bytes), "format is unknown"),
            (plain.replace('\n', "\r").into(), "line 1"),
            (format!("{plain}\u{feff}{plain}").into(), "line 3"),
        ];
        for (bytes, reason) in refused {
            node.refuses(&["import", &folder.file("lines", bytes)?], reason).await?;
        }
        node.has("").await
    });
}

#[test]
fn json_that_is_no_record_is_not_stored_as_something_else() {
    with_node(async |node, folder| {
        for line in [
            &br#"{"key":"a","value":{"name":"red","hex":"ff0000"}}"#[..],
            br#"{"key":"a","value":{"hex":"+f"}}"#,
            br#"["a","b"]"#,
            br#"{"key":"a","value":"1","flags":1099511627776}"#,
            b"{\"key\":\"a\",\"value\":\"\xe4\"}",
        ] {
            let file = folder.file("lines", [b"{\"key\":\"first\",\"value\":\"1\"}\n", line].concat())?;
            node.refuses(&["import", &file], "line 2").await?;
        }
        node.has("").await
    });
}

#[test]
fn file_is_compared_both_ways_and_an_expired_key_is_not_in_it() {
    with_node(async |node, folder| {
        let lines =
            [r#"{"key":"a","value":"1"}"#, r#"{"key":"expired","value":"2","expires_ms":5}"#].join("\n");
        let file = folder.file("lines", lines)?;
        node.run("MSET a 1 expired old b 3").await?;
        ensure!(node.import(1, &[&file, "--verify"]).await?["only_in_cluster"] == 2);
        node.import(0, &[&file, "--verify", "--prefix", "a"]).await?;
        node.import(1, &[&file, "--verify", "--prefix", "typo"]).await?;
        let error = node.caskctl(1, &["import", &file, "--prefix", "typo"]).await?.stderr;
        ensure!(error.contains("begins with typo"), "{error}");
        let report = node.import(0, &[&file]).await?;
        ensure!(report["left_out"] == 2 && report["expired_examples"] == json!(["expired"]), "{report}");
        // Lines may be the first part of a file.
        node.refuses(&["import", &file, "--replace", "--delete"], "--format rdb").await?;
        node.has("a=1 b=3 expired=old").await?;
        let set = |words: &[&str]| redis::cmd("SET").arg(words).get_packed_command();
        let commands = [set(&["a", "1"]), set(&["expired", "2", "PXAT", "5"])].concat();
        node.import(0, &[&folder.file("commands", commands)?, "--replace", "--delete"]).await?;
        node.has("a=1").await
    });
}

/// Returns a listpack of short items as a string of a dump.
fn listpack(items: &[&[u8]]) -> Vec<u8> {
    let body: Vec<u8> = items.iter().flat_map(|item| [item, &[item.len() as u8][..]].concat()).collect();
    let len = body.len() as u8 + 7;
    [&[len, len, 0, 0, 0, items.len() as u8, 0][..], &body, &[0xff]].concat()
}

#[test]
fn streams_with_a_wrong_length_and_the_first_hashes_with_expiring_fields_are_read() {
    const AT_MS: i64 = 4_102_444_800_000;
    // A node with the entry `0-1 f v`.
    let entries = listpack(&[&[1], &[0], &[1], b"\x81f", &[0], &[2], &[0], &[1], b"\x81v", &[4]]);
    let stream =
        |name, len| [&[19, 1, name, 1, 16][..], &[0; 16], &entries, &[len, 0, 1, 0, 1, 0, 0, 3, 0]].concat();
    let time = [&[0xf4][..], &AT_MS.to_le_bytes()].concat();
    let dump = [
        &b"REDIS0012"[..],
        &stream(b's', 3),
        &stream(b't', 0),
        &[b"\x16\x01h\x02\x81", &AT_MS.to_be_bytes()[..], b"\x01a\x01x\0\x01b\x01y"].concat(),
        b"\x17\x01p",
        &listpack(&[b"\x81a", b"\x81x", &time, b"\x81b", b"\x81y", &[0]]),
        b"\0\x04last\x01v\xff\0\0\0\0\0\0\0\0",
    ]
    .concat();
    with_node(async |node, folder| {
        let mut skipping = caskade_api::rdb::RdbReader::open(&dump[..])?;
        ensure!(std::iter::from_fn(|| skipping.next_entry().ok()?).count() == 5);
        node.import(0, &[&folder.file("dump", &dump)?]).await?;
        for (stream, hash) in [("s", "h"), ("t", "p")] {
            ensure!(node.ask::<u64>(&format!("XLEN {stream}")).await? == 1);
            ensure!(node.ask::<Vec<String>>(&format!("HMGET {hash} a b")).await? == ["x", "y"]);
            ensure!(node.ask::<Vec<i64>>(&format!("HPEXPIRETIME {hash} FIELDS 2 a b")).await? == [AT_MS, -1]);
        }
        node.has("last=v").await
    });
}
