//! The responses of the binary protocol, and the replies that both protocols have in their own form.
//!
//! A response has the layout of a [request](super::binary), with 0x81 as its first byte and a status in the
//! unused bytes. Invariant: a failure has a status of its own, never that of a miss, and is sent also to a
//! quiet request.

use bytes::Bytes;
use caskade_kv::{ActionError, CLIENT_FLAGS, Entry, Failure, Outcome};

use super::reply::{Shape, Status, changed, failure_text, stored};
use super::request::Mode;

const MAGIC: u8 = 0x81;

/// The status of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Code {
    #[default]
    Done = 0x00,
    NotFound = 0x01,
    Exists = 0x02,
    TooLarge = 0x03,
    Invalid = 0x04,
    NotStored = 0x05,
    NotANumber = 0x06,
    Denied = 0x20,
    UnknownCommand = 0x81,
    NoMemory = 0x82,
    /// The request has failed, or its outcome is unknown.
    Internal = 0x84,
    /// The request was not executed, and may be repeated.
    Temporary = 0x86,
}

impl Code {
    fn of(failure: &Failure) -> Self {
        match failure {
            Failure::Action(ActionError::NotACount) => Self::NotANumber,
            Failure::Action(ActionError::TooLong) => Self::TooLarge,
            _ if failure.is_no_replicas() => Self::Temporary,
            Failure::NoRoom(_) => Self::NoMemory,
            Failure::Refused(_) => Self::Temporary,
            Failure::Action(_) | Failure::Unknown(_) | Failure::Damaged(_) => Self::Internal,
        }
    }

    /// Returns memcached's text, if the status has no reason of its own.
    fn text(self) -> Option<&'static str> {
        Some(match self {
            Self::NotFound => "Not found",
            Self::Exists => "Data exists for key.",
            Self::TooLarge => "Too large.",
            Self::Invalid => "Invalid arguments",
            Self::NotStored => "Not stored.",
            Self::NotANumber => "Non-numeric server-side value for incr or decr",
            Self::Denied => "Auth failure.",
            Self::UnknownCommand => "Unknown command",
            Self::Done | Self::NoMemory | Self::Internal | Self::Temporary => return None,
        })
    }
}

/// The parts of a binary request that its response depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) opcode: u8,
    pub(super) opaque: u32,
    /// Whether a write gets no response to its success, and a read none to a miss.
    pub(super) is_quiet: bool,
    /// Whether the response to a read repeats the key.
    pub(super) with_key: bool,
}

/// The content of a response.
#[derive(Default)]
struct Response<'a> {
    code: Code,
    cas: u64,
    extras: &'a [u8],
    key: &'a [u8],
    value: &'a [u8],
}

impl Response<'_> {
    fn of(code: Code) -> Self {
        Self { code, value: code.text().unwrap_or_default().as_bytes(), ..Self::default() }
    }
}

impl Head {
    /// Returns the binary form of a reply of the text protocol.
    pub(super) fn shape(self, text: Shape) -> Shape {
        Shape::Binary(self, Box::new(text))
    }

    fn write(self, Response { code, cas, extras, key, value }: Response<'_>, out: &mut Vec<u8>) {
        out.extend_from_slice(&[MAGIC, self.opcode]);
        out.extend_from_slice(&(key.len() as u16).to_be_bytes());
        out.extend_from_slice(&[extras.len() as u8, 0]);
        out.extend_from_slice(&(code as u16).to_be_bytes());
        out.extend_from_slice(&((extras.len() + key.len() + value.len()) as u32).to_be_bytes());
        out.extend_from_slice(&self.opaque.to_be_bytes());
        out.extend_from_slice(&cas.to_be_bytes());
        [extras, key, value].into_iter().for_each(|part| out.extend_from_slice(part));
    }

    fn encoded(self, response: Response<'_>) -> Bytes {
        let mut out = Vec::new();
        self.write(response, &mut out);
        out.into()
    }

    /// Returns the response to a success; no bytes if the request is quiet.
    pub(super) fn done(self, value: &[u8]) -> Bytes {
        if self.is_quiet { Bytes::new() } else { self.encoded(Response { value, ..Response::default() }) }
    }

    /// Returns the response with this status and memcached's text.
    pub(super) fn error(self, code: Code) -> Bytes {
        self.encoded(Response::of(code))
    }

    /// Writes the response to an operation. Returns whether the outcome fits its shape.
    pub(super) fn write_outcome(self, outcome: Outcome, shape: &Shape, out: &mut Vec<u8>) -> bool {
        let number;
        let response = match (shape, outcome) {
            (Shape::Value { key, .. }, Outcome::Entry(entry)) => {
                self.write_value(key, entry.as_ref(), out);
                return true;
            }
            (Shape::Touched { .. }, Outcome::Entry(entry)) => {
                self.write_value(
                    b"",
                    entry.map(|entry| Entry { value: Bytes::new(), ..entry }).as_ref(),
                    out,
                );
                return true;
            }
            (Shape::Number { .. }, Outcome::Entry(Some(entry))) => {
                let digits = str::from_utf8(entry.value.trim_ascii_end()).ok();
                let Some(count) = digits.and_then(|digits| digits.parse::<u64>().ok()) else { return false };
                number = count.to_be_bytes();
                Response { cas: entry.version, value: &number, ..Response::default() }
            }
            (Shape::Stored { mode, cas, .. }, outcome) => match (stored(outcome, *mode, *cas), mode) {
                (None, _) => return false,
                (Some((Status::NotStored, _)), Mode::Add) => Response::of(Code::Exists),
                (Some((Status::NotStored, _)), Mode::Replace) => Response::of(Code::NotFound),
                (Some((status, cas)), _) => Response { cas, ..Response::of(code_of(status)) },
            },
            (_, outcome) => match changed(outcome) {
                Some(status) => Response::of(code_of(status)),
                None => return false,
            },
        };
        if response.code != Code::Done || !self.is_quiet {
            self.write(response, out);
        }
        true
    }

    fn write_value(self, key: &[u8], entry: Option<&Entry>, out: &mut Vec<u8>) {
        let key = if self.with_key { key } else { b"" };
        match entry {
            Some(Entry { value, user_flags, version, .. }) => {
                let extras = &((user_flags & CLIENT_FLAGS) as u32).to_be_bytes();
                self.write(Response { code: Code::Done, cas: *version, extras, key, value }, out);
            }
            None if self.is_quiet => {}
            None if self.with_key => {
                self.write(Response { code: Code::NotFound, key, ..Response::default() }, out)
            }
            None => self.write(Response::of(Code::NotFound), out),
        }
    }
}

fn code_of(status: Status) -> Code {
    match status {
        Status::Done => Code::Done,
        Status::NotStored => Code::NotStored,
        Status::Exists => Code::Exists,
        Status::NotFound => Code::NotFound,
    }
}

/// The protocol of a request. A reply of the text protocol lacks its last line end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Text,
    Binary(Head),
}

impl Form {
    /// Returns the reply to a success: the line, or a response with the value.
    pub(super) fn done(self, line: &'static str, value: &[u8]) -> Bytes {
        match self {
            Self::Text => line.into(),
            Self::Binary(head) => head.done(value),
        }
    }

    /// Returns an error: the line, or a response with the status and the line without its first word.
    pub(super) fn error(self, code: Code, line: String) -> Bytes {
        let Self::Binary(head) = self else { return line.into() };
        let reason = line.split_once(' ').map_or(&line[..], |(_, reason)| reason);
        head.encoded(Response { code, value: reason.as_bytes(), ..Response::default() })
    }

    /// Returns the reply to a failure.
    pub(super) fn failure(self, failure: &Failure, write: bool) -> Bytes {
        match (self, Code::of(failure)) {
            (Self::Binary(head), code) if code.text().is_some() => head.error(code),
            (_, code) => self.error(code, failure_text(failure, write)),
        }
    }

    /// Returns the reply to `stats`.
    pub(super) fn figures(self, figures: &[(String, String)]) -> Bytes {
        let mut out = Vec::new();
        for (name, value) in figures {
            match self {
                Self::Text => out.extend_from_slice(format!("STAT {name} {value}\r\n").as_bytes()),
                Self::Binary(head) => {
                    let figure =
                        Response { key: name.as_bytes(), value: value.as_bytes(), ..Response::default() };
                    head.write(figure, &mut out);
                }
            }
        }
        out.extend_from_slice(&self.done("END", b""));
        out.into()
    }
}
