//! The fuzz target `resp`: see `caskade_node::fuzz`.

use bytes::{Bytes, BytesMut};
use caskade_api::dump;
use caskade_cluster::fuzz::pieces;
use caskade_commands::testing::Store;
use caskade_kv::Reply;

use super::parser::{Batch, Bounds, Parser};

const BOUNDS: Bounds = Bounds { bulk_bytes_max: 1000, args_max: 64, request_bytes_max: 6000 };

/// Parses the pieces. Returns the commands and the error that ended the input.
fn read<'a>(parts: impl Iterator<Item = &'a [u8]>) -> (Vec<Vec<Vec<u8>>>, Option<String>) {
    let (mut parser, mut buffer, mut batch) = (Parser::new(BOUNDS), BytesMut::new(), Batch::default());
    let mut commands = Vec::new();
    for part in parts {
        buffer.extend_from_slice(part);
        loop {
            let result = parser.parse(&mut buffer, &mut batch);
            let before = commands.len();
            while let Some(args) = batch.current() {
                assert!((1..=BOUNDS.args_max.max(6000)).contains(&args.len()), "a command of {}", args.len());
                let kept = args.to_owned();
                let words: Vec<_> = args.from(0).map(<[u8]>::to_vec).collect();
                assert!(kept.as_args().from(0).eq(words.iter().map(Vec::as_slice)), "kept for later");
                commands.push(words);
                batch.advance();
            }
            let found = commands.len() > before;
            match result {
                Err(error) if !found => return (commands, Some(error.to_string())),
                Ok(()) if !found => break,
                _ => {}
            }
        }
        // Memory must follow the bytes sent, not the length announced.
        assert!(parser.wanted(&buffer) <= BOUNDS.bulk_bytes_max + 2);
    }
    (commands, None)
}

fn encoded(command: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", command.len()).into_bytes();
    for word in command {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Restores a value, which gets a right checksum here, and checks that its dump can be restored.
fn restore(value: &[u8]) {
    let mut store = Store::default();
    let restore = |store: &mut Store, key: &'static str, payload: Bytes| {
        store.run_args(vec!["RESTORE".into(), key.into(), "0".into(), payload])
            == Some(Reply::Status("OK".into()))
    };
    if restore(&mut store, "a", dump::seal(value.to_vec(), 14).into()) {
        let Some(Reply::Bulk(payload)) = store.run("DUMP a") else { panic!("a restored key has no dump") };
        assert!(restore(&mut store, "b", payload), "a dump is refused");
    }
}

/// Checks that the commands do not depend on how the input is cut, and that commands encoded as arrays are
/// parsed as the same commands.
pub fn run(input: &[u8]) {
    let Some((cut, bytes)) = input.split_first() else { return };
    let (commands, error) = read(std::iter::once(bytes));
    let (in_pieces, error_in_pieces) = read(pieces(*cut, bytes));
    assert_eq!(commands, in_pieces, "in pieces");
    assert_eq!(error, error_in_pieces, "in pieces");
    commands
        .iter()
        .filter(|command| command[0] == b"RESTORE")
        .filter_map(|command| command.last())
        .for_each(|value| restore(value));
    let within = |command: &&Vec<Vec<u8>>| {
        command.len() <= BOUNDS.args_max
            && encoded(command).len() <= BOUNDS.request_bytes_max
            && command.iter().all(|word| word.len() <= BOUNDS.bulk_bytes_max)
    };
    // Inline commands may have more words than arrays.
    let commands: Vec<_> = commands.iter().filter(within).cloned().collect();
    let again: Vec<u8> = commands.iter().flat_map(|command| encoded(command)).collect();
    assert_eq!(read(std::iter::once(&again[..])), (commands, None), "written and read again");
}

/// Returns the initial inputs.
pub fn seeds() -> Vec<Vec<u8>> {
    let inputs: [&[u8]; 5] = [
        b"\x03*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nvalue\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n",
        b"\x01PING\r\n  SET  a\t\"b \\x41\\n\" 'c d'\nGET a\n",
        b"\x05*0\r\n*-1\r\n*1\r\n$4\r\nPING\r\n*x\r\n",
        b"\x02*1\r\n$1001\r\n",
        b"\x07GET \"a\"b\r\n",
    ];
    // A stream with a group, a listpack, a ziplist, and a hash with an expiry.
    let values: [&[u8]; 4] = [
        b"\x0f\0\0\x01\x01\x01\x01g\0\0\0\x01\x01c\0\0\0\0\0\0\0\0\0",
        b"\x11\x0c\x0c\0\0\0\x02\0\x81a\x02\x07\x01\xff",
        b"\x0e\x01\x0e\x0e\0\0\0\x0a\0\0\0\x01\0\0\x01a\xff",
        b"\x18\x09\0\0\0\0\0\0\0\x01\x01\x01a\x01b",
    ];
    let restores = values.map(|value| [vec![0], encoded(&[b"RESTORE".to_vec(), value.to_vec()])].concat());
    inputs.map(<[u8]>::to_vec).into_iter().chain(restores).collect()
}
