//! Encoding of outcomes as lines for the client.
//!
//! Invariant: a [`Failure`] is always reported, as `SERVER_ERROR` and the reason: clients take it for an
//! error, never for a miss. The only exception, as in memcached, are commands with `noreply`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use caskade_api::advice::MORE_COPIES;
use caskade_kv::{
    Action, ActionError, Answer, CLIENT_FLAGS, Entry, ExpiryPolicy, Failure, Meta, Outcome, STALE, WIN_SENT,
    WON, is_head,
};

use super::form::{Code, Form, Head};
use super::last_reads::LastReads;
use super::request::Mode;
use crate::stats::Tally;

/// Longest reason of a failure in a reply, in bytes.
const REASON_BYTES_MAX: usize = 512;
/// Lag of this node's estimate of cluster time behind the primary's that does not add a second to a reported
/// time to live, in milliseconds.
const SLACK_MS: u64 = 100;

/// Form of the reply to one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// `VALUE` with key and value, or nothing if the key is absent; `END` follows at the end of the
    /// retrieval.
    Value { key: Bytes, cas: bool },
    /// `STORED`, or the status that names the reason.
    Stored { mode: Mode, cas: bool, noreply: bool },
    /// `DELETED` or `NOT_FOUND`.
    Deleted { noreply: bool },
    /// `TOUCHED` or `NOT_FOUND`.
    Touched { noreply: bool },
    /// The number or `NOT_FOUND`.
    Number { down: bool, noreply: bool },
    /// Reply to `mg`.
    MetaValue(Box<MetaReply>),
    /// Reply to `ms`.
    MetaStored { mode: Mode, cas: bool, reply: Box<MetaReply> },
    /// Reply to `md`.
    MetaDeleted(Box<MetaReply>),
    /// Reply to `ma`.
    MetaNumber { down: bool, reply: Box<MetaReply> },
    /// Reply to `me`, with the key as the client wrote it.
    MetaDebug(Bytes),
    /// The packet with the content of this reply of the text protocol.
    Binary(Head, Box<Shape>),
}

/// Parts of the reply that a meta command requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MetaReply {
    pub(super) key: Bytes,
    /// Whether the key is in base64.
    pub(super) binary: bool,
    /// Whether the reply includes the value.
    pub(super) value: bool,
    /// Whether the expected result gets no reply (flag `q`).
    pub(super) quiet: bool,
    /// Whether the read does not count as the last one (flag `u`).
    pub(super) is_unnoted: bool,
    /// Whether the reply shows if the value is stale, and who recaches it.
    pub(super) marks: bool,
    /// Whether the cas value of a write is a [token](super::last_reads).
    pub(super) has_token: bool,
    pub(super) echoes: Vec<Echo>,
    pub(super) first_step: Option<Box<FirstStep>>,
}

/// The step before the action of a meta command, and the use of its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FirstStep {
    /// It answers [`Outcome::Meta`], and may win the value.
    pub(super) action: Action,
    /// Whether `t` shows the former expiry of a present key.
    pub(super) shows_former_ttl: bool,
    /// The expiry that `t` shows for a created key, if the key gets another one.
    pub(super) ttl_of_created: Option<ExpiryPolicy>,
}

/// A flag that the reply returns under the same letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Echo {
    /// The opaque word, unchanged.
    Opaque(Bytes),
    Key,
    Cas,
    Flags,
    Size,
    Ttl,
    /// The seconds that were left at the place of the flag `t`; `None`: the key had no expiry.
    EarlierTtl(Option<u64>),
    /// Whether the record was read before.
    WasRead,
    /// The seconds since then.
    Idle,
}

impl Echo {
    pub(super) fn letter(&self) -> u8 {
        match self {
            Self::Opaque(_) => b'O',
            Self::Key => b'k',
            Self::Cas => b'c',
            Self::Flags => b'f',
            Self::Size => b's',
            Self::Ttl | Self::EarlierTtl(_) => b't',
            Self::WasRead => b'h',
            Self::Idle => b'l',
        }
    }
}

/// Result of a write or a delete, with its words in the text protocol and in meta commands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Done,
    NotStored,
    Exists,
    NotFound,
}

impl Status {
    fn meta(self) -> &'static [u8] {
        match self {
            Self::Done => b"HD",
            Self::NotStored => b"NS",
            Self::Exists => b"EX",
            Self::NotFound => b"NF",
        }
    }

    fn text(self, done: &'static [u8]) -> &'static [u8] {
        match self {
            Self::Done => done,
            Self::NotStored => b"NOT_STORED",
            Self::Exists => b"EXISTS",
            Self::NotFound => b"NOT_FOUND",
        }
    }
}

/// Output buffer and counters of the replies.
pub(super) struct Writer<'a> {
    pub(super) out: &'a mut Vec<u8>,
    pub(super) tally: &'a mut Tally,
    pub(super) last_reads: &'a LastReads,
    pub(super) now_ms: u64,
    pub(super) correction: caskade_kv::Correction,
}

impl Writer<'_> {
    /// Writes the reply to one operation. Returns whether the operation failed, which ends a retrieval.
    pub(super) fn reply(&mut self, answer: Answer, shape: &Shape) -> bool {
        let outcome = match answer {
            // To a client that only knows strings, a collection is a miss. Writes that need its value fail.
            Ok(Outcome::Meta(Some(meta))) if is_head(meta.user_flags) => Outcome::Meta(None),
            Err(Failure::Action(ActionError::WrongType))
                if matches!(shape.as_text(), Shape::Value { .. } | Shape::MetaValue(_)) =>
            {
                Outcome::Entry(None)
            }
            Ok(outcome) => outcome,
            Err(failure) => {
                self.failure(&failure, shape);
                return true;
            }
        };
        let fits = match shape {
            Shape::Value { key, cas } => self.value(outcome, key, *cas),
            Shape::Stored { mode, cas, noreply } => match stored(outcome, *mode, *cas) {
                Some((status, _)) => self.status(status, b"STORED", *noreply),
                None => false,
            },
            Shape::Deleted { noreply } => self.found(changed(outcome), b"DELETED", *noreply),
            Shape::Touched { noreply } => self.found(changed(outcome), b"TOUCHED", *noreply),
            Shape::Number { noreply, .. } => self.number(outcome, *noreply),
            Shape::MetaValue(reply) => self.meta_value(outcome, reply),
            Shape::MetaStored { mode, cas, reply } => match stored(outcome, *mode, *cas) {
                Some((status, version)) => self.meta_status(status, reply, version, true),
                None => false,
            },
            Shape::MetaDeleted(reply) => match changed(outcome) {
                Some(status) => self.meta_status(status, reply, 0, true),
                None => false,
            },
            Shape::MetaNumber { reply, .. } => self.meta_number(outcome, reply),
            Shape::MetaDebug(key) => self.meta_debug(outcome, key),
            Shape::Binary(head, text) => {
                if let (Shape::Value { .. }, Outcome::Entry(entry)) = (&**text, &outcome) {
                    self.count_read(entry.is_some());
                }
                head.write_outcome(outcome, text, self.out)
            }
        };
        if !fits {
            tracing::error!(?shape, "the outcome of an operation is of another kind than its reply");
            self.tally.errors += 1;
            let line = "SERVER_ERROR the node's answer does not fit the command; please report it with the \
                        node's log";
            self.whole(&shape.form().error(Code::Internal, line.to_owned()), shape.form());
        }
        !fits
    }

    /// Writes a reply of this form, unless it is empty.
    pub(super) fn whole(&mut self, reply: &[u8], form: Form) {
        self.out.extend_from_slice(reply);
        if form == Form::Text && !reply.is_empty() {
            self.end();
        }
    }

    /// Writes a line and its end.
    pub(super) fn line(&mut self, text: &[u8]) {
        self.out.extend_from_slice(text);
        self.end();
    }

    fn end(&mut self) {
        self.out.extend_from_slice(b"\r\n");
    }

    fn digits(&mut self, number: u64) {
        self.out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    }

    /// Writes the reason of a failure; in a retrieval, this line ends the reply.
    fn failure(&mut self, failure: &Failure, shape: &Shape) {
        self.tally.errors += 1;
        if shape.noreply() {
            return;
        }
        self.whole(&shape.form().failure(failure, shape.writes()), shape.form());
    }

    fn count_read(&mut self, found: bool) {
        match found {
            true => self.tally.hits += 1,
            false => self.tally.misses += 1,
        }
    }

    fn value(&mut self, outcome: Outcome, key: &[u8], cas: bool) -> bool {
        let Outcome::Entry(entry) = outcome else { return false };
        self.count_read(entry.is_some());
        let Some(entry) = entry else { return true };
        self.out.extend_from_slice(b"VALUE ");
        self.out.extend_from_slice(key);
        self.out.push(b' ');
        self.digits(entry.user_flags & CLIENT_FLAGS);
        self.out.push(b' ');
        self.digits(entry.value.len() as u64);
        if cas {
            self.out.push(b' ');
            self.digits(entry.version);
        }
        self.end();
        self.line(&entry.value);
        true
    }

    fn status(&mut self, status: Status, done: &'static [u8], noreply: bool) -> bool {
        if !noreply {
            self.line(status.text(done));
        }
        true
    }

    fn found(&mut self, status: Option<Status>, done: &'static [u8], noreply: bool) -> bool {
        status.is_some_and(|status| self.status(status, done, noreply))
    }

    fn number(&mut self, outcome: Outcome, noreply: bool) -> bool {
        match outcome {
            Outcome::Absent => self.status(Status::NotFound, b"", noreply),
            Outcome::Entry(Some(entry)) => {
                if !noreply {
                    self.line(entry.value.trim_ascii_end());
                }
                true
            }
            _ => false,
        }
    }

    fn meta_value(&mut self, outcome: Outcome, reply: &MetaReply) -> bool {
        let (meta, value) = match outcome {
            Outcome::Entry(entry) => {
                let meta = entry.as_ref().map(|entry| meta_of(entry, self.now_ms, self.correction));
                (meta, entry.map(|entry| entry.value).filter(|_| reply.value))
            }
            Outcome::Meta(meta) => (meta, None),
            _ => return false,
        };
        self.count_read(meta.is_some());
        let Some(meta) = meta else {
            if !reply.quiet {
                self.out.extend_from_slice(b"EN");
                self.echoes(reply, None);
            }
            return true;
        };
        self.meta_head(value.as_deref());
        self.echoes(reply, Some(&meta));
        if let Some(value) = value {
            self.line(&value);
        }
        true
    }

    fn meta_head(&mut self, value: Option<&[u8]>) {
        match value {
            Some(value) => {
                self.out.extend_from_slice(b"VA ");
                self.digits(value.len() as u64);
            }
            None => self.out.extend_from_slice(b"HD"),
        }
    }

    fn meta_number(&mut self, outcome: Outcome, reply: &MetaReply) -> bool {
        let entry = match outcome {
            Outcome::Absent => return self.meta_status(Status::NotFound, reply, 0, false),
            Outcome::Unmet => return self.meta_status(Status::Exists, reply, 0, false),
            Outcome::Entry(Some(entry)) => entry,
            _ => return false,
        };
        if reply.quiet {
            return true;
        }
        let value = reply.value.then(|| entry.value.trim_ascii_end());
        self.meta_head(value);
        self.echoes(reply, Some(&meta_of(&entry, self.now_ms, self.correction)));
        if let Some(value) = value {
            self.line(value);
        }
        true
    }

    /// Writes a status and the returned flags. A quiet command writes nothing if it succeeded.
    fn meta_status(&mut self, status: Status, reply: &MetaReply, version: u64, with_cas: bool) -> bool {
        if status == Status::Done && reply.quiet {
            return true;
        }
        self.out.extend_from_slice(status.meta());
        let meta = Meta { version, value_len: 0, user_flags: 0, expiry_ms: 0, now_ms: self.now_ms };
        self.echoes(reply, with_cas.then_some(&meta));
        true
    }

    /// Writes the returned flags and the end of the line. Without `meta` only those that need no record.
    fn echoes(&mut self, reply: &MetaReply, meta: Option<&Meta>) {
        let asks = reply.echoes.iter().any(|echo| matches!(echo, Echo::WasRead | Echo::Idle));
        let idle_s = meta.filter(|_| asks).and_then(|meta| {
            self.last_reads.idle_s((&reply.key, meta.version), self.now_ms, !reply.is_unnoted)
        });
        for echo in &reply.echoes {
            match (echo, meta) {
                (Echo::Opaque(word), _) => {
                    self.out.push(b' ');
                    self.out.extend_from_slice(word);
                }
                (Echo::Key, _) => self.key(reply),
                (Echo::Cas, Some(meta)) if asks || reply.has_token => {
                    self.flag(b'c', self.last_reads.token(&reply.key, meta.version))
                }
                (Echo::Cas, Some(meta)) => self.flag(b'c', meta.version),
                (Echo::Flags, Some(meta)) => self.flag(b'f', meta.user_flags & CLIENT_FLAGS),
                (Echo::Size, Some(meta)) => self.flag(b's', meta.value_len.into()),
                (Echo::Ttl, Some(meta)) if meta.expiry_ms == 0 => self.out.extend_from_slice(b" t-1"),
                (Echo::Ttl, Some(meta)) => self.flag(b't', seconds_left(meta.expiry_ms, meta.now_ms)),
                (Echo::EarlierTtl(None), Some(_)) => self.out.extend_from_slice(b" t-1"),
                (Echo::EarlierTtl(Some(seconds)), Some(_)) => self.flag(b't', *seconds),
                (Echo::WasRead, Some(_)) => self.flag(b'h', idle_s.is_some().into()),
                (Echo::Idle, Some(_)) => self.flag(b'l', idle_s.unwrap_or(0)),
                (_, None) => {}
            }
        }
        if let Some(meta) = meta.filter(|_| reply.marks) {
            self.marks(meta.user_flags);
        }
        self.end();
    }

    /// Writes Z: another client has won; X: the value is stale; W: this client is to write a new value.
    fn marks(&mut self, flags: u64) {
        let is = |mark: u64| flags & mark != 0;
        for (is_set, mark) in [(is(WIN_SENT) && !is(WON), b" Z"), (is(STALE), b" X"), (is(WON), b" W")] {
            if is_set {
                self.out.extend_from_slice(mark);
            }
        }
    }

    fn flag(&mut self, letter: u8, number: u64) {
        self.out.extend_from_slice(&[b' ', letter]);
        self.digits(number);
    }

    fn key(&mut self, reply: &MetaReply) {
        self.out.extend_from_slice(b" k");
        if reply.binary {
            self.out.extend_from_slice(STANDARD.encode(&reply.key).as_bytes());
            self.out.extend_from_slice(b" b");
        } else {
            self.out.extend_from_slice(&reply.key);
        }
    }

    fn meta_debug(&mut self, outcome: Outcome, key: &[u8]) -> bool {
        let Outcome::Meta(meta) = outcome else { return false };
        self.count_read(meta.is_some());
        let Some(meta) = meta else {
            self.line(b"EN");
            return true;
        };
        self.out.extend_from_slice(b"ME ");
        self.out.extend_from_slice(key);
        self.out.extend_from_slice(b" exp=");
        match meta.expiry_ms {
            0 => self.out.extend_from_slice(b"-1"),
            _ => self.digits(seconds_left(meta.expiry_ms, meta.now_ms)),
        }
        self.out.extend_from_slice(b" cas=");
        self.digits(meta.version);
        self.out.extend_from_slice(b" size=");
        self.digits(meta.value_len.into());
        self.end();
        true
    }
}

impl Shape {
    /// Returns the reply of the text protocol with the same content.
    fn as_text(&self) -> &Self {
        if let Self::Binary(_, text) = self { text } else { self }
    }

    fn form(&self) -> Form {
        if let Self::Binary(head, _) = self { Form::Binary(*head) } else { Form::Text }
    }

    /// Returns whether the reply may show the version of a record. A quiet write replies only if it fails,
    /// or if it creates a counter.
    pub(super) fn shows_version(&self) -> bool {
        match self {
            Self::Value { cas, .. } => *cas,
            Self::Stored { .. } | Self::Deleted { .. } | Self::Touched { .. } | Self::Number { .. } => false,
            Self::MetaDeleted(_) => false,
            Self::MetaValue(reply) => reply.echoes.contains(&Echo::Cas),
            Self::MetaStored { reply, .. } | Self::MetaNumber { reply, .. } => {
                (!reply.quiet || reply.first_step.is_some()) && reply.echoes.contains(&Echo::Cas)
            }
            Self::MetaDebug(_) => true,
            Self::Binary(head, text) => match **text {
                Self::Value { .. } => true,
                Self::Deleted { .. } => false,
                _ => !head.is_quiet,
            },
        }
    }

    /// Returns the name of the counter in `stats` for this outcome, if it has one.
    pub(super) fn counter(&self, outcome: &Outcome) -> Option<&'static str> {
        let (hits, misses) = match self.as_text() {
            Self::Deleted { .. } | Self::MetaDeleted(_) => ("delete_hits", "delete_misses"),
            Self::Touched { .. } => ("touch_hits", "touch_misses"),
            Self::Number { down: true, .. } | Self::MetaNumber { down: true, .. } => {
                ("decr_hits", "decr_misses")
            }
            Self::Number { .. } | Self::MetaNumber { .. } => ("incr_hits", "incr_misses"),
            Self::Stored { mode, cas: true, .. } | Self::MetaStored { mode, cas: true, .. } => {
                return Some(match stored(outcome.clone(), *mode, true)?.0 {
                    Status::Done => "cas_hits",
                    Status::Exists => "cas_badval",
                    Status::NotStored | Status::NotFound => "cas_misses",
                });
            }
            _ => return None,
        };
        Some(if changed(outcome.clone())? == Status::Done { hits } else { misses })
    }

    /// Returns whether the client wants no reply, not even an error.
    fn noreply(&self) -> bool {
        match self {
            Self::Stored { noreply, .. }
            | Self::Deleted { noreply }
            | Self::Touched { noreply }
            | Self::Number { noreply, .. } => *noreply,
            _ => false,
        }
    }

    /// Returns whether this is the reply to a command that writes.
    pub(super) fn writes(&self) -> bool {
        !matches!(self.as_text(), Self::Value { .. } | Self::MetaValue(_) | Self::MetaDebug(_))
    }
}

/// Returns the status of a store, and the version of the stored record.
pub(super) fn stored(outcome: Outcome, mode: Mode, cas: bool) -> Option<(Status, u64)> {
    let extends = matches!(mode, Mode::Append | Mode::Prepend);
    match outcome {
        Outcome::Wrote { version, .. } | Outcome::Set { version: Some(version), .. } => {
            Some((Status::Done, version))
        }
        Outcome::Unmet | Outcome::Set { .. } if cas => Some((Status::Exists, 0)),
        Outcome::Unmet | Outcome::Set { .. } => Some((Status::NotStored, 0)),
        Outcome::Absent if cas && !extends => Some((Status::NotFound, 0)),
        Outcome::Absent => Some((Status::NotStored, 0)),
        _ => None,
    }
}

/// Returns the status of a delete or a touch.
pub(super) fn changed(outcome: Outcome) -> Option<Status> {
    match outcome {
        Outcome::Changed(true) | Outcome::Entry(Some(_)) => Some(Status::Done),
        Outcome::Set { version, .. } => Some(if version.is_some() { Status::Done } else { Status::NotFound }),
        Outcome::Changed(false) | Outcome::Entry(None) | Outcome::Absent => Some(Status::NotFound),
        Outcome::Unmet => Some(Status::Exists),
        _ => None,
    }
}

fn meta_of(entry: &Entry, now_ms: u64, correction: caskade_kv::Correction) -> Meta {
    Meta {
        value_len: u32::try_from(entry.value.len()).unwrap_or(u32::MAX),
        user_flags: entry.user_flags,
        expiry_ms: correction.due_ms(entry.expiry_ms),
        now_ms,
        version: entry.version,
    }
}

/// Returns the seconds until the key expires, rounded up as in memcached. An answer with a value has no time
/// of the primary, so `now_ms` is then this node's estimate. It may lag by some milliseconds, which must not
/// add a second.
pub(super) fn seconds_left(expiry_ms: u64, now_ms: u64) -> u64 {
    let left_ms = expiry_ms.saturating_sub(now_ms);
    left_ms.saturating_sub(SLACK_MS).div_ceil(1000).max(u64::from(left_ms > 0))
}

/// Returns a failure as one line.
pub(super) fn failure_text(failure: &Failure, write: bool) -> String {
    let (prefix, reason) = match failure {
        Failure::Action(ActionError::NotACount) => {
            return "CLIENT_ERROR cannot increment or decrement non-numeric value".to_owned();
        }
        Failure::Action(ActionError::TooLong) => {
            return "SERVER_ERROR object too large for cache".to_owned();
        }
        _ if failure.is_database_full() => return "SERVER_ERROR out of memory storing object".to_owned(),
        Failure::Action(error) => ("", error.to_string()),
        Failure::Refused(reason) => ("not done: ", reason.clone()),
        Failure::Unknown(reason) if write => ("the outcome of this write is not known: ", reason.clone()),
        Failure::Unknown(reason) => ("nothing was changed, but there was no answer: ", reason.clone()),
        Failure::Damaged(reason) => ("damaged: ", reason.clone()),
        Failure::NoRoom(reason) if failure.is_no_replicas() => {
            ("not done: ", format!("{reason} Nothing was written; {MORE_COPIES}"))
        }
        Failure::NoRoom(reason) => ("out of memory storing object: ", reason.clone()),
    };
    let reason = reason.replace(['\r', '\n'], " ");
    let end = reason.floor_char_boundary(REASON_BYTES_MAX);
    format!("SERVER_ERROR {prefix}{}", &reason[..end])
}
