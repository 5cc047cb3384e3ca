//! Parsing of the binary protocol's packets, into the requests of the text protocol.
//!
//! ```text
//! header:  0x80, opcode, key length (2), extras length, data type, 2 unused, body length (4), opaque (4),
//!          cas (8)
//! body:    extras, key, value
//! ```
//! Numbers are big-endian. As memcached 1.6.18 does, it closes the connection at a packet whose parts do not
//! fit its opcode. Every rejection follows from the header alone, so no rejected body is kept.

use bytes::{Buf as _, Bytes};
use caskade_kv::{Action, Fresh, Operation};

use super::form::{Code, Head};
use super::reply::Shape;
use super::request::{Mode, Request, Store, StoreReply, if_version};
use super::words::{delay_s, expiry};
use super::{KEY_BYTES_MAX, VERSION, stats};

/// The first byte of every request; no command of the text protocol begins with it.
pub(super) const MAGIC: u8 = 0x80;
pub(super) const HEADER_BYTES: usize = 24;
/// The exptime with which a count creates no key.
const NO_CREATION: u32 = u32::MAX;
/// The only mechanism of SASL. The others need the password, of which a node has only the hash.
const PLAIN: &[u8] = b"PLAIN";

/// The meaning of an opcode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Get { with_key: bool, touches: bool },
    Store(Mode),
    Delete,
    Count { down: bool },
    Touch,
    Flush,
    Noop,
    Version,
    Stats,
    Quit,
    Mechanisms,
    LogIn,
}

/// Returns the command of an opcode, whether it is quiet, and its name for monitors.
fn command_of(opcode: u8) -> Option<(Command, bool, &'static str)> {
    let (command, name) = match opcode {
        0x00 | 0x09 => (Command::Get { with_key: false, touches: false }, "get"),
        0x0c | 0x0d => (Command::Get { with_key: true, touches: false }, "get"),
        0x1d | 0x1e => (Command::Get { with_key: false, touches: true }, "gat"),
        0x23 | 0x24 => (Command::Get { with_key: true, touches: true }, "gat"),
        0x01 | 0x11 => (Command::Store(Mode::Set), "set"),
        0x02 | 0x12 => (Command::Store(Mode::Add), "add"),
        0x03 | 0x13 => (Command::Store(Mode::Replace), "replace"),
        0x0e | 0x19 => (Command::Store(Mode::Append), "append"),
        0x0f | 0x1a => (Command::Store(Mode::Prepend), "prepend"),
        0x04 | 0x14 => (Command::Delete, "delete"),
        0x05 | 0x15 => (Command::Count { down: false }, "incr"),
        0x06 | 0x16 => (Command::Count { down: true }, "decr"),
        0x07 | 0x17 => (Command::Quit, "quit"),
        0x08 | 0x18 => (Command::Flush, "flush_all"),
        0x0a => (Command::Noop, "noop"),
        0x0b => (Command::Version, "version"),
        0x10 => (Command::Stats, "stats"),
        0x1c => (Command::Touch, "touch"),
        0x20 => (Command::Mechanisms, "sasl_list_mechs"),
        0x21 | 0x22 => (Command::LogIn, "sasl_auth"),
        _ => return None,
    };
    Some((command, matches!(opcode, 0x09 | 0x0d | 0x11..=0x1a | 0x1e | 0x24), name))
}

/// The header of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) head: Head,
    command: Option<(Command, &'static str)>,
    extras_len: usize,
    key_len: usize,
    pub(super) body_len: usize,
    cas: u64,
}

impl Header {
    /// Decodes a header; `None` if it is not that of a request.
    pub(super) fn read(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        let [MAGIC, opcode, key_high, key_low, extras_len, _, _, _, ref rest @ ..] = *bytes else {
            return None;
        };
        let mut rest = &rest[..];
        let body_len = rest.try_get_u32().ok()? as usize;
        let opaque = rest.try_get_u32().ok()?;
        let known = command_of(opcode);
        let head = Head {
            opcode,
            opaque,
            is_quiet: matches!(known, Some((_, true, _))),
            with_key: matches!(known, Some((Command::Get { with_key: true, .. }, ..))),
        };
        Some(Self {
            head,
            command: known.map(|(command, _, name)| (command, name)),
            extras_len: extras_len.into(),
            key_len: u16::from_be_bytes([key_high, key_low]).into(),
            body_len,
            cas: rest.try_get_u64().ok()?,
        })
    }

    /// Returns the request that rejects the packet, whose body is then dropped; `None` if it is accepted.
    pub(super) fn refusal(&self, value_bytes_max: usize) -> Option<Request> {
        let Some(value_len) = self.body_len.checked_sub(self.extras_len + self.key_len) else {
            return Some(Request::Close(self.head.error(Code::UnknownCommand)));
        };
        let invalid = || Some(Request::Close(self.head.error(Code::Invalid)));
        if self.key_len > KEY_BYTES_MAX {
            return invalid();
        }
        let Some((command, _)) = self.command else {
            return Some(Request::Refuse(self.head.error(Code::UnknownCommand)));
        };
        let fits = matches!(
            (command, self.extras_len, self.key_len, value_len),
            (Command::Get { touches: false, .. } | Command::Delete, 0, 1.., 0)
                | (Command::Get { touches: true, .. } | Command::Touch, 4, 1.., 0)
                | (Command::Store(Mode::Set | Mode::Add | Mode::Replace), 8, 1.., _)
                | (Command::Store(Mode::Append | Mode::Prepend) | Command::LogIn, 0, 1.., _)
                | (Command::Count { .. }, 20, 1.., 0)
                | (Command::Flush, 0 | 4, 0, 0)
                | (Command::Stats, 0, _, 0)
                | (Command::Noop | Command::Version | Command::Quit | Command::Mechanisms, 0, 0, 0)
        );
        if !fits {
            return invalid();
        }
        (value_len > value_bytes_max).then(|| Request::Refuse(self.head.error(Code::TooLarge)))
    }

    /// Returns the extras, the key and the value in the body of an accepted packet.
    fn parts(&self, mut body: Bytes) -> [Bytes; 3] {
        let extras = body.split_to(self.extras_len.min(body.len()));
        let key = body.split_to(self.key_len.min(body.len()));
        [extras, key, body]
    }

    /// Returns the words that monitors see of an accepted packet.
    pub(super) fn words(&self, body: Bytes) -> Vec<Bytes> {
        let [_, key, value] = self.parts(body);
        let name = self.command.map_or("", |(_, name)| name);
        [name.into(), key, value].into_iter().filter(|word| !word.is_empty()).collect()
    }

    /// Returns the request of an accepted packet. `now_ms` is Unix time.
    pub(super) fn request(&self, body: Bytes, now_ms: u64) -> Request {
        let [mut extras, key, value] = self.parts(body);
        let head = self.head;
        let cas = Some(self.cas).filter(|cas| *cas != 0);
        let one = |key, action, shape| Request::One(Operation { key, action }, head.shape(shape));
        let Some((command, _)) = self.command else { return Request::Close(Bytes::new()) };
        match command {
            Command::Get { touches, .. } => {
                let action = if touches { touch(&mut extras) } else { Action::Read };
                one(key.clone(), action, Shape::Value { key, cas: true })
            }
            Command::Touch => one(key, touch(&mut extras), Shape::Touched { noreply: false }),
            Command::Store(mode) => {
                let user_flags = number(&mut extras);
                let expiry = expiry(number(&mut extras).into());
                // With a cas value, memcached takes `add` and `replace` for `cas`.
                let mode =
                    if cas.is_some() && matches!(mode, Mode::Add | Mode::Replace) { Mode::Set } else { mode };
                let reply = StoreReply::Binary(head);
                Store { key, mode, user_flags, expiry, cas, stale: false, reply }.with(value)
            }
            Command::Delete => one(key, if_version(cas, Action::Delete), Shape::Deleted { noreply: false }),
            Command::Count { down } => {
                one(key, if_version(cas, count(extras, down)), Shape::Number { down, noreply: false })
            }
            Command::Flush => {
                Request::Flush { delay_s: delay_s(number(&mut extras).into(), now_ms), noreply: false }
            }
            Command::Noop => Request::Say(head.done(b"")),
            Command::Version => Request::Say(head.done(VERSION.as_bytes())),
            Command::Stats if stats::is_known(&key) => Request::Stats(key),
            Command::Stats => Request::Refuse(head.error(Code::NotFound)),
            Command::Quit => Request::Close(head.done(b"")),
            Command::Mechanisms => Request::Say(head.done(PLAIN)),
            Command::LogIn => match *Vec::from_iter(value.splitn(3, |byte| *byte == 0)) {
                // RFC 4616. The first part names a user to act for, which grants nothing here.
                [_, user, password] if key == PLAIN => {
                    Request::LogIn { user: user.to_vec(), password: password.to_vec(), noreply: false }
                }
                _ => Request::Refuse(head.error(Code::Denied)),
            },
        }
    }
}

/// Takes the next number of the extras; 0 if the command has none.
fn number(extras: &mut Bytes) -> u32 {
    extras.try_get_u32().unwrap_or(0)
}

fn touch(extras: &mut Bytes) -> Action {
    Action::ReadUntil(expiry(number(extras).into()))
}

fn count(mut extras: Bytes, down: bool) -> Action {
    let delta = extras.try_get_u64().unwrap_or(0);
    let initial = extras.try_get_u64().unwrap_or(0);
    let exptime = Some(number(&mut extras)).filter(|exptime| *exptime != NO_CREATION);
    let fresh = exptime.map(|exptime| (initial, Fresh { user_flags: 0, expiry: expiry(exptime.into()) }));
    Action::Count { delta, down, fresh }
}
