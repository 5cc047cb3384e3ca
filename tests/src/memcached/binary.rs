//! Sends the same random requests of the binary protocol to two servers, and compares the responses.
//!
//! Cas values are specific to a server. The comparison sees only whether one is 0, is the one that the server
//! returned last for the key, or is new. Known differences ([`super::differences`]) are not drawn.

use std::collections::HashMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::compare::{BATCH, NO_CAS};
use super::line::connect;

const NOOP: u8 = 0x0a;
const FLUSH: u8 = 0x08;
const GETS: [u8; 4] = [0x00, 0x09, 0x0c, 0x0d];
const STORES: [u8; 8] = [0x01, 0x01, 0x01, 0x02, 0x03, 0x11, 0x12, 0x13];
const EXTENDS: [u8; 4] = [0x0e, 0x0f, 0x19, 0x1a];
const DELETES: [u8; 2] = [0x04, 0x14];
const COUNTS: [u8; 4] = [0x05, 0x06, 0x15, 0x16];
const TOUCHES: [u8; 5] = [0x1c, 0x1d, 0x1e, 0x23, 0x24];
/// Opcodes that memcached does not know.
const UNKNOWN: [u8; 3] = [0x1b, 0x30, 0xff];
/// The key whose values are never empty.
const COUNTER: &[u8] = b"n";
const KEYS: [&[u8]; 5] = [b"a", b"two words\r\n", b"\0\x80\xff", &[b'k'; 250], COUNTER];
/// A Unix time that has passed. libmemcached adds a key with it to test whether the key exists.
const PASSED: u32 = 2_678_400;
const EXPTIMES: [u32; 6] = [0, 0, 5000, 2_592_000, 2_140_000_000, PASSED];

/// A request or a response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packet {
    /// The command.
    pub opcode: u8,
    /// The status of a response.
    pub status: u16,
    /// A number that the response repeats.
    pub opaque: u32,
    /// The cas value; 0: none.
    pub cas: u64,
    /// The numbers before the key.
    pub extras: Vec<u8>,
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
}

impl Packet {
    /// Creates a request without a cas value.
    pub fn of(opcode: u8, extras: &[u8], key: &[u8], value: &[u8]) -> Self {
        Self { opcode, extras: extras.into(), key: key.into(), value: value.into(), ..Self::default() }
    }

    /// Encodes it as a request.
    pub fn encoded(&self) -> Vec<u8> {
        let body = [&self.extras[..], &self.key, &self.value].concat();
        [
            &[0x80, self.opcode][..],
            &(self.key.len() as u16).to_be_bytes(),
            &[self.extras.len() as u8, 0, 0, 0],
            &(body.len() as u32).to_be_bytes(),
            &self.opaque.to_be_bytes(),
            &self.cas.to_be_bytes(),
            &body,
        ]
        .concat()
    }
}

/// A connection with the binary protocol.
#[derive(Debug)]
pub struct Packets {
    stream: TcpStream,
    last_cas: HashMap<Vec<u8>, u64>,
}

impl Packets {
    /// Connects.
    ///
    /// # Errors
    /// No server listens there.
    pub fn connect(addr: &str) -> Result<Self> {
        Ok(Self { stream: connect(addr)?, last_cas: HashMap::new() })
    }

    /// Sends bytes and a NOOP. Returns the responses before that of the NOOP, and whether the server has
    /// closed the connection instead.
    ///
    /// # Errors
    /// A response is malformed, or does not arrive in time.
    pub fn exchange(&mut self, bytes: &[u8]) -> Result<(Vec<Packet>, bool)> {
        let end = Packet { opcode: NOOP, opaque: u32::MAX, ..Packet::default() };
        self.stream.write_all(&[bytes, &end.encoded()].concat())?;
        let mut responses = Vec::new();
        loop {
            match self.read()? {
                Some(response) if response != end => responses.push(response),
                last => return Ok((responses, last.is_none())),
            }
        }
    }

    fn read(&mut self) -> Result<Option<Packet>> {
        use std::io::ErrorKind::{ConnectionReset, UnexpectedEof};
        let mut head = [0; 24];
        match self.stream.read_exact(&mut head) {
            Err(error) if matches!(error.kind(), ConnectionReset | UnexpectedEof) => return Ok(None),
            read => read?,
        }
        ensure!(head[0] == 0x81 && head[5] == 0, "no response begins with {}", head.escape_ascii());
        let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let mut body = vec![0; number(&head[8..12]) as usize];
        self.stream.read_exact(&mut body)?;
        let (extras, rest) = body.split_at_checked(head[4].into()).context("the extras are cut")?;
        let (key, value) = rest.split_at_checked(number(&head[2..4]) as usize).context("the key is cut")?;
        Ok(Some(Packet {
            status: number(&head[6..8]) as u16,
            opaque: number(&head[12..16]) as u32,
            cas: number(&head[16..]),
            ..Packet::of(head[1], extras, key, value)
        }))
    }

    /// Sends drawn requests together. In the responses, the cas value is 1 if it is known and 2 if it is new.
    fn ask_drawn(&mut self, requests: &[Packet]) -> Result<Vec<Packet>> {
        let encode = |(request, opaque): (&Packet, u32)| {
            let known = self.last_cas.get(&request.key).copied().unwrap_or(NO_CAS);
            Packet { opaque, cas: request.cas * known, ..request.clone() }.encoded()
        };
        let bytes: Vec<u8> = requests.iter().zip(0..).flat_map(encode).collect();
        let (mut responses, is_closed) = self.exchange(&bytes)?;
        ensure!(!is_closed, "the connection was closed after {responses:?}");
        for response in responses.iter_mut().filter(|response| response.cas != 0) {
            let request = requests.get(response.opaque as usize).context("the opaque was not sent")?;
            // A value that expires at once has no record, and so no cas value of its own.
            if request.extras.ends_with(&PASSED.to_be_bytes()) {
                self.last_cas.remove(&request.key);
                response.cas = 1;
                continue;
            }
            let is_known = self.last_cas.insert(request.key.clone(), response.cas) == Some(response.cas);
            // In Caskade a new expiry changes the cas value.
            response.cas = if is_known || TOUCHES.contains(&request.opcode) { 1 } else { 2 };
        }
        Ok(responses)
    }
}

/// Draws a request. Its cas value is 1 if it is to name the one that the server returned last for its key.
fn draw(rng: &mut StdRng) -> Option<Packet> {
    let key = *KEYS.choose(rng)?;
    let exptime = EXPTIMES.choose(rng)?.to_be_bytes();
    let long = vec![b'x'; rng.random_range(1..20_000)];
    let values: [&[u8]; 7] = [b"7", b"10", b"18446744073709551615", b"12 ", b"\x80\r\n", &long, b""];
    let value = *values[..values.len() - usize::from(key == COUNTER)].choose(rng)?;
    let mut cas = u64::from(rng.random_ratio(1, 4));
    let request = match rng.random_range(0..100) {
        0..25 => Packet::of(*GETS.choose(rng)?, b"", key, b""),
        25..55 => {
            let flags = [0, 1, u32::MAX].choose(rng)?.to_be_bytes();
            Packet::of(*STORES.choose(rng)?, &[flags, exptime].concat(), key, value)
        }
        55..63 => Packet::of(*EXTENDS.choose(rng)?, b"", key, value),
        63..71 => Packet::of(*DELETES.choose(rng)?, b"", key, b""),
        71..88 => {
            let creates: bool = rng.random();
            cas *= u64::from(key == COUNTER);
            let delta = [0, 1, 9, u64::MAX].choose(rng)?.to_be_bytes();
            let extras = [&delta[..], &99_u64.to_be_bytes(), &if creates { exptime } else { [0xff; 4] }];
            Packet::of(*COUNTS.choose(rng)?, &extras.concat(), key, b"")
        }
        88..97 => Packet::of(*TOUCHES.choose(rng)?, &exptime, key, b""),
        97..99 => Packet::of(*UNKNOWN.choose(rng)?, b"", b"", value),
        _ => Packet::of(*[FLUSH, 0x18].choose(rng)?, [&[][..], &[0; 4]].choose(rng)?, b"", b""),
    };
    Some(Packet { cas, ..request })
}

/// Empties both servers, and sends them so many requests, always the same ones for a seed.
///
/// # Errors
/// The responses differ, or a server does not answer.
pub fn compare(ours: &str, theirs: &str, seed: u64, count: usize) -> Result<()> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut requests = vec![Packet::of(FLUSH, b"", b"", b"")];
    requests.extend((0..count).filter_map(|_| draw(&mut rng)));
    let mut ours = Packets::connect(ours)?;
    let mut theirs = Packets::connect(theirs)?;
    // A batch begins as in `compare::batches`, and for the same reasons.
    let continues = |_: &Packet, next: &Packet| next.cas == 0 && !COUNTS.contains(&next.opcode);
    for batch in requests.chunk_by(continues).flat_map(|run| run.chunks(BATCH)) {
        let found = ours.ask_drawn(batch).context("asking Caskade")?;
        let expected = theirs.ask_drawn(batch).context("asking memcached")?;
        let shown = |packets: &[Packet]| -> String {
            packets.iter().map(|packet| format!("\n  {:.200}", format!("{packet:?}"))).collect()
        };
        ensure!(
            found == expected,
            "requests:{}\nCaskade:{}\nmemcached:{}",
            shown(batch),
            shown(&found),
            shown(&expected)
        );
    }
    Ok(())
}
