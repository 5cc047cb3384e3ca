//! The binary protocol: the responses of memcached, and the log-in.

use anyhow::{Context as _, ensure};
use caskade_tests::memcached::Memcached;
use caskade_tests::memcached::binary::{Packet, Packets, compare};
use caskade_tests::with_cluster;
use redis::cmd;

use super::{LIMIT, SEQUENCE, one_node, seeds, three_nodes};

#[test]
fn random_requests_are_answered_as_by_memcached() {
    for (builder, requests) in [(one_node(), 10_000), (three_nodes(), 2_000)] {
        with_cluster(builder, LIMIT, async |cluster| {
            let Some(memcached) = Memcached::start()? else { return Ok(()) };
            let ours = cluster.node(0)?.memcached_addr();
            seeds(requests)?.into_iter().try_for_each(|seed| {
                compare(&ours, memcached.addr(), seed, SEQUENCE)
                    .with_context(|| format!("CASKADE_MEMCACHED_SEED={seed}"))
            })
        });
    }
}

#[test]
fn malformed_and_last_requests_are_answered_as_by_memcached() {
    with_cluster(one_node().arg("--max-value-bytes", "1M"), LIMIT, async |cluster| {
        let Some(memcached) = Memcached::start()? else { return Ok(()) };
        let ours = cluster.node(0)?.memcached_addr();
        let mut short_body = Packet::of(0x00, b"", b"key", b"").encoded();
        short_body[11] = 2;
        let packets = [
            Packet::of(0x07, b"", b"", b""),
            Packet::of(0x17, b"", b"", b""),
            Packet::of(0x00, b"", b"", b""),
            Packet::of(0x09, b"", b"k", b"value"),
            Packet::of(0x00, b"", &[b'k'; 251], b""),
            Packet::of(0x01, &[0; 4], b"k", b"v"),
            Packet::of(0x11, &[0; 8], b"k", &vec![0; 2 << 20]),
            Packet::of(0x04, &[0; 4], b"k", b""),
            Packet::of(0x05, &[0; 8], b"k", b""),
            Packet::of(0x08, &[0; 2], b"", b""),
            Packet::of(0x0a, b"", b"k", b""),
            Packet::of(0x10, b"", b"nothing", b""),
            Packet::of(0x10, b"", b"reset", b""),
            Packet::of(0x10, b"", b"sizes", b""),
        ];
        let then_text = [&Packet::of(0x0a, b"", b"", b"").encoded()[..], b"get a\r\n"].concat();
        for bytes in packets.iter().map(Packet::encoded).chain([short_body, then_text]) {
            let found = Packets::connect(&ours)?.exchange(&bytes)?;
            let expected = Packets::connect(memcached.addr())?.exchange(&bytes)?;
            ensure!(found == expected, "{:?}: {found:?}, not {expected:?}", &bytes[..24]);
        }
        Ok(())
    });
}

#[test]
fn client_logs_in_by_sasl_and_has_the_permissions_of_its_user() {
    with_cluster(one_node(), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        let mut admin = node.client().await?;
        for rules in ["cache on >pw ~own:* +get +set", "default resetpass >secret"] {
            admin.ask::<()>(cmd("ACL").arg("SETUSER").arg(Vec::from_iter(rules.split(' ')))).await?;
        }
        let log_in = |who: &[u8]| Packet::of(0x21, b"", b"PLAIN", who);
        let set = |key: &[u8]| Packet::of(0x11, &[0; 8], key, b"v");
        let get = Packet::of(0x00, b"", b"own:k", b"");
        let talk = |requests: &[Packet]| {
            let bytes = Vec::from_iter(requests.iter().flat_map(Packet::encoded));
            let (responses, is_closed) = Packets::connect(&node.memcached_addr())?.exchange(&bytes)?;
            let show = |it: &Packet| format!("{:x} {:.13};", it.status, String::from_utf8_lossy(&it.value));
            anyhow::Ok(responses.iter().map(show).collect::<String>() + if is_closed { "closed" } else { "" })
        };
        let mechanisms = Packet::of(0x20, b"", b"", b"");
        let version = Packet::of(0x0b, b"", b"", b"");
        let other = Packet::of(0x21, b"", b"CRAM-MD5", b"\0cache\0pw");
        let reset = Packet::of(0x10, b"", b"reset", b"");
        for (requests, expected) in [
            (vec![mechanisms, version, set(b"own:k")], "0 PLAIN;0 1.6.18-caskad;20 Auth failure.;closed"),
            (vec![log_in(b"\0cache\0wrong"), get.clone()], "20 Auth failure.;20 Auth failure.;closed"),
            (vec![other, get.clone()], "20 Auth failure.;20 Auth failure.;closed"),
            (
                vec![log_in(b"\0cache\0pw"), get.clone(), set(b"own:k"), set(b"other"), reset, get],
                "0 Authenticated;1 Not found;20 NOPERM No per;20 NOPERM User c;0 v;",
            ),
        ] {
            let found = talk(&requests)?;
            ensure!(found == expected, "{found}");
        }
        Ok(())
    });
}
