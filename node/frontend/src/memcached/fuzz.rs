//! The fuzz target `memcached`: see `caskade_node::fuzz`.

use bytes::BytesMut;
use caskade_cluster::fuzz::pieces;

use super::binary::MAGIC;
use super::parser::Parser;
use super::request::Request;

const VALUE_BYTES_MAX: usize = 1000;
/// Maximum unparsed bytes: the longest line is one of many keys.
const WAITING_BYTES_MAX: usize = 1 << 20;

fn read<'a>(parts: impl Iterator<Item = &'a [u8]>) -> Vec<Request> {
    let (mut parser, mut input) = (Parser::new(VALUE_BYTES_MAX), BytesMut::new());
    let mut requests = Vec::new();
    for part in parts {
        input.extend_from_slice(part);
        while let Some(request) = parser.next(&mut input, 1000) {
            let last = request.is_last();
            requests.push(request);
            if last {
                return requests;
            }
        }
        assert!(input.len() <= WAITING_BYTES_MAX);
    }
    requests
}

/// Checks that the requests do not depend on how the input is cut into pieces.
pub fn run(input: &[u8]) {
    let Some((cut, bytes)) = input.split_first() else { return };
    assert_eq!(read(pieces(*cut, bytes)), read(std::iter::once(bytes)), "in pieces");
    // Few inputs begin as a packet does.
    let packets = [&[MAGIC], bytes].concat();
    assert_eq!(read(pieces(*cut, &packets)), read(std::iter::once(&packets[..])), "packets in pieces");
}

/// Returns the initial inputs.
pub fn seeds() -> Vec<Vec<u8>> {
    let inputs: [&[u8]; 5] = [
        b"\x03set k 1 0 5\r\nvalue\r\nget k\r\ngets a b c\r\n",
        b"\x01cas k 0 60 1 7 noreply\r\nx\r\nincr n 5\r\ntouch k 10\r\ngat 5 k\r\n",
        b"\x04ms k 2 T60 F3 q c\r\nhi\r\nmg k v f c t N30\r\nma n D2 MD\r\nmd k q\r\nmn\r\n",
        b"\x02set k 0 0 1001\r\nx",
        b"\x09flush_all 5 noreply\r\nstats items\r\nverbosity 1\r\nversion\r\nquit\r\n",
    ];
    let packets = [
        [packet(0x01, 8, b"k", b"value"), packet(0x0d, 0, b"k", b""), packet(0x0a, 0, b"", b"")],
        [packet(0x05, 20, b"n", b""), packet(0x1d, 4, b"k", b""), packet(0x18, 4, b"", b"")],
        [packet(0x21, 0, b"PLAIN", b"\0user\0pw"), packet(0x10, 0, b"items", b""), packet(0x07, 0, b"", b"")],
        [packet(0x0e, 0, b"k", &[0; 1001]), packet(0x30, 1, b"k", b"v"), packet(0x04, 0, b"k", b"")],
    ];
    let binary = packets.map(|packets| [&[5], &packets.concat()[..]].concat());
    inputs.map(<[u8]>::to_vec).into_iter().chain(binary).collect()
}

/// Returns a request of the binary protocol.
fn packet(opcode: u8, extras_len: u8, key: &[u8], value: &[u8]) -> Vec<u8> {
    let body = [&vec![1; extras_len.into()], key, value].concat();
    let begin = [MAGIC, opcode, 0, key.len() as u8, extras_len, 0, 0, 0];
    [&begin[..], &(body.len() as u32).to_be_bytes(), &[0; 12], &body].concat()
}
