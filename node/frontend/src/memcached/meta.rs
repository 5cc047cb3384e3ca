//! Parsing of the meta commands' lines: a command, a key, and flags of one letter each.
//!
//! Checks flags as memcached 1.6.18 does, with its texts.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use caskade_kv::{Action, Condition, ExpiryPolicy, Fetch, Fresh, Operation, STALE};

use super::KEY_BYTES_MAX;
use super::reply::{Echo, FirstStep, MetaReply, Shape};
use super::request::{Line, Mode, Request, Store, StoreReply, if_version, refuse};
use super::text::{Asked, BAD_FORMAT, ERROR};
use super::words::{client_flags, expiry, is_key, signed, unsigned, value_len};

/// Most words of a meta command (memcached's `MFLAG_MAX_OPT_LENGTH`, without the end it counts).
const META_WORDS_MAX: usize = 19;
/// Longest opaque, including its letter, in bytes.
const OPAQUE_BYTES_MAX: usize = 32;
const BAD_TOKEN: &str = "CLIENT_ERROR bad token in command line format";
const BAD_FLAG: &str = "CLIENT_ERROR invalid flag";
const LONG_OPAQUE: &str = "CLIENT_ERROR opaque token too long";
const CHOSEN_CAS: &str =
    "CLIENT_ERROR a cas value is the version of a record, so E must repeat the value of C";
const BAD_FLAGS: &str = "CLIENT_ERROR invalid or duplicate flag";

/// Values of a command's flags.
struct Flags {
    key: Bytes,
    binary: bool,
    value: bool,
    quiet: bool,
    is_unnoted: bool,
    /// The later one of T and N, which a created key gets.
    last_exptime: i64,
    exptime: Option<i64>,
    vivify: Option<i64>,
    recache: Option<i64>,
    /// Whether R precedes T, if there is one.
    is_recache_early: bool,
    /// Whether t precedes T, if there is one.
    is_ttl_early: bool,
    /// The value of `last_exptime` at the place of t.
    exptime_at_ttl: Option<i64>,
    stale: bool,
    /// Whether `md` keeps the key with an empty value.
    empties: bool,
    cas: Option<u64>,
    /// The cas value that the record is to get.
    new_cas: Option<u64>,
    mode: Option<u8>,
    initial: u64,
    delta: u64,
    client_flags: u32,
    echoes: Vec<Echo>,
}

impl Flags {
    /// Parses the words from `first` on.
    ///
    /// # Errors
    /// As in memcached, the last of the errors; a flag that is unknown or given twice ends the parsing.
    fn read(asked: &Asked<'_>, first: usize) -> Result<Self, &'static str> {
        let mut flags = Self {
            key: asked.shared(asked.word(1)),
            binary: false,
            value: false,
            quiet: false,
            is_unnoted: false,
            last_exptime: 0,
            exptime: None,
            vivify: None,
            recache: None,
            is_recache_early: false,
            is_ttl_early: false,
            exptime_at_ttl: None,
            stale: false,
            empties: false,
            cas: None,
            new_cas: None,
            mode: None,
            initial: 0,
            delta: 1,
            client_flags: 0,
            echoes: Vec::new(),
        };
        let (mut seen, mut failed) = (0_u128, None);
        for word in asked.words.iter().skip(first) {
            let [letter, token @ ..] = word else { continue };
            if *letter >= 127 || seen & (1 << letter) != 0 {
                return Err("CLIENT_ERROR duplicate flag");
            }
            seen |= 1 << letter;
            if b"xE".contains(letter) && asked.word(0) != b"md" {
                return Err(BAD_FLAG);
            }
            match flags.take(*letter, token, asked.shared(word)) {
                Ok(()) => {}
                Err(BAD_FLAG) => return Err(BAD_FLAG),
                // memcached has no text for this error and keeps the last one.
                Err("") => failed = failed.or(Some(BAD_FORMAT)),
                Err(error) => failed = Some(error),
            }
        }
        match failed {
            Some(error) => Err(error),
            None => Ok(flags),
        }
    }

    fn take(&mut self, letter: u8, token: &[u8], word: Bytes) -> Result<(), &'static str> {
        let number = || unsigned(token);
        let time = || signed(token).ok_or(BAD_TOKEN);
        match letter {
            b'b' => {
                let key = STANDARD.decode(&self.key).ok().filter(|key| !key.is_empty());
                self.key = key.ok_or("CLIENT_ERROR error decoding key")?.into();
                self.binary = true;
            }
            b'v' => self.value = true,
            b'q' => self.quiet = true,
            b'T' => self.last_exptime = *self.exptime.insert(time()?),
            b'N' => self.last_exptime = *self.vivify.insert(time()?),
            b'R' => {
                self.recache = Some(time()?);
                self.is_recache_early = self.exptime.is_none();
            }
            b'I' => self.stale = true,
            b'C' => self.cas = Some(number().ok_or(BAD_TOKEN)?),
            b'x' => self.empties = true,
            b'E' => self.new_cas = Some(number().ok_or(BAD_TOKEN)?),
            b'F' => self.client_flags = client_flags(token).ok_or("")?,
            b'J' => self.initial = number().ok_or("CLIENT_ERROR invalid numeric initial value")?,
            b'D' => self.delta = number().ok_or("CLIENT_ERROR invalid numeric delta value")?,
            b'M' => match token {
                [mode] => self.mode = Some(*mode),
                _ => return Err("CLIENT_ERROR incorrect length for M token"),
            },
            b'O' => self.echoes.push(Echo::Opaque(word)),
            b'k' => self.echoes.push(Echo::Key),
            b'c' => self.echoes.push(Echo::Cas),
            b'f' => self.echoes.push(Echo::Flags),
            b's' => self.echoes.push(Echo::Size),
            b't' => {
                self.echoes.push(Echo::Ttl);
                self.is_ttl_early = self.exptime.is_none();
                self.exptime_at_ttl = Some(self.last_exptime);
            }
            b'h' => self.echoes.push(Echo::WasRead),
            b'l' => self.echoes.push(Echo::Idle),
            b'u' => self.is_unnoted = true,
            b'P' | b'L' => {}
            _ => return Err(BAD_FLAG),
        }
        Ok(())
    }

    /// Checks the length of the opaque.
    ///
    /// # Errors
    /// The opaque exceeds `OPAQUE_BYTES_MAX`.
    fn check_opaque(&self) -> Result<(), &'static str> {
        let long = |echo: &Echo| matches!(echo, Echo::Opaque(word) if word.len() > OPAQUE_BYTES_MAX);
        if self.echoes.iter().any(long) { Err(LONG_OPAQUE) } else { Ok(()) }
    }

    /// Returns the requested reply, with only those echoes that the command supports.
    fn reply(&self, known: &[u8]) -> MetaReply {
        let echoes = self.echoes.iter().filter(|echo| known.contains(&echo.letter())).cloned().collect();
        let Self { binary, value, quiet, is_unnoted, .. } = *self;
        MetaReply {
            key: self.key.clone(),
            binary,
            value,
            quiet,
            is_unnoted,
            marks: false,
            has_token: false,
            echoes,
            first_step: None,
        }
    }

    /// Returns the step that must precede the command. `action`: one that the command needs apart from t.
    fn first_step(&self, action: Option<Action>) -> Option<Box<FirstStep>> {
        let shows_former_ttl = self.is_ttl_early && self.exptime.is_some();
        let is_replaced = |exptime: &i64| self.vivify.is_some() && *exptime != self.last_exptime;
        let ttl_of_created = self.exptime_at_ttl.filter(is_replaced).map(expiry);
        let action = action.or((shows_former_ttl || ttl_of_created.is_some()).then_some(Action::Inspect))?;
        Some(Box::new(FirstStep { action, shows_former_ttl, ttl_of_created }))
    }
}

/// Checks the key and the number of words.
fn check_words(asked: &Asked<'_>, many: &'static str) -> Result<(), &'static str> {
    match asked.words.len() {
        ..2 => Err(ERROR),
        _ if asked.word(1).len() > KEY_BYTES_MAX || !is_key(asked.word(1)) => Err(BAD_FORMAT),
        words if words > META_WORDS_MAX => Err(many),
        _ => Ok(()),
    }
}

const MANY: &str = "CLIENT_ERROR options flags too long";

/// Parses `mg`.
pub(super) fn get(asked: &Asked<'_>) -> Request {
    let read = || {
        check_words(asked, "CLIENT_ERROR options flags are too long")?;
        let flags = Flags::read(asked, 2)?;
        flags.check_opaque()?;
        Ok(flags)
    };
    let flags = match read() {
        Ok(flags) => flags,
        Err(error) => return refuse(error),
    };
    let mut fetch = Fetch {
        value: flags.value,
        expiry: flags.exptime.map_or(ExpiryPolicy::Keep, expiry),
        vivify: flags.vivify.map(|_| expiry(flags.last_exptime)),
        recache: flags.recache.map(expiry).and_then(|policy| match policy {
            ExpiryPolicy::Until(deadline) => Some(deadline),
            ExpiryPolicy::Clear | ExpiryPolicy::Keep => None,
        }),
    };
    let early = fetch.recache.take_if(|_| flags.is_recache_early && flags.exptime.is_some());
    let win = early.map(|_| Fetch { value: false, expiry: ExpiryPolicy::Keep, vivify: None, recache: early });
    let first_step = flags.first_step(win.map(Action::Fetch));
    let reply = MetaReply { marks: true, first_step, ..flags.reply(b"Okcfsthl") };
    let operation = Operation { key: flags.key, action: Action::Fetch(fetch) };
    Request::One(operation, Shape::MetaValue(Box::new(reply)))
}

/// Parses `ms`.
pub(super) fn store(asked: &Asked<'_>) -> Line {
    let checked = check_words(asked, MANY).and_then(|()| match asked.words.len() {
        2 => Err(BAD_FORMAT),
        _ => value_len(asked.word(2)).ok_or(BAD_FORMAT),
    });
    // The length is known, so after an error the value is dropped with its line.
    match checked {
        Err(error) => Line::Whole(refuse(error)),
        Ok(len) => match store_of(asked) {
            Ok(store) => asked.value(len, store),
            Err(error) => Line::Swallow(len, refuse(error)),
        },
    }
}

fn store_of(asked: &Asked<'_>) -> Result<Store, &'static str> {
    let flags = Flags::read(asked, 3)?;
    let mode = match flags.mode {
        None | Some(b'S') => Mode::Set,
        Some(b'E') => Mode::Add,
        Some(b'A') => Mode::Append,
        Some(b'P') => Mode::Prepend,
        Some(b'R') => Mode::Replace,
        Some(_) => return Err("CLIENT_ERROR invalid mode for ms M token"),
    };
    flags.check_opaque()?;
    let cas = flags.cas.filter(|cas| match mode {
        // A key that must be absent has no version. For append and prepend, 0 means no version.
        Mode::Add => false,
        Mode::Append | Mode::Prepend => *cas != 0,
        Mode::Set | Mode::Replace => true,
    });
    Ok(Store {
        key: flags.key.clone(),
        mode,
        user_flags: flags.client_flags,
        expiry: expiry(flags.exptime.unwrap_or(0)),
        cas,
        stale: flags.stale,
        reply: StoreReply::Meta(MetaReply { has_token: is_of_set_cas(asked), ..flags.reply(b"Okc") }),
    })
}

/// Returns whether the flags of an `ms` begin as those of meta-memcache's `set_cas`. Nothing else in a
/// connection shows that client, and to another one a token is as good as a version at this node.
fn is_of_set_cas(asked: &Asked<'_>) -> bool {
    let letters = asked.words.iter().skip(3).filter_map(|word| word.first());
    letters.filter(|letter| !b"bI".contains(letter)).take(3).eq(b"cTF")
}

/// Parses `md`.
pub(super) fn delete(asked: &Asked<'_>) -> Request {
    let read = || {
        check_words(asked, MANY)?;
        let flags = Flags::read(asked, 2).map_err(|_| BAD_FLAGS)?;
        flags.check_opaque()?;
        // Dalli repeats the present cas value in E when it hands the right to recache back.
        if flags.new_cas.is_some() && flags.new_cas != flags.cas { Err(CHOSEN_CAS) } else { Ok(flags) }
    };
    let flags = match read() {
        Ok(flags) => flags,
        Err(error) => return refuse(error),
    };
    let action = match flags.stale {
        _ if flags.empties => Action::Set {
            value: Bytes::new(),
            user_flags: u64::from(flags.client_flags) | if flags.stale { STALE } else { 0 },
            expiry: expiry(flags.exptime.unwrap_or(0)),
            condition: Condition::Present,
            return_old: false,
        },
        true => Action::Invalidate(flags.exptime.map_or(ExpiryPolicy::Keep, expiry)),
        false => Action::Delete,
    };
    let action = if_version(flags.cas, action);
    let reply = flags.reply(b"Ok");
    Request::One(Operation { key: flags.key, action }, Shape::MetaDeleted(Box::new(reply)))
}

/// Parses `ma`.
pub(super) fn count(asked: &Asked<'_>) -> Request {
    let read = || {
        check_words(asked, MANY)?;
        let flags = Flags::read(asked, 2).map_err(|_| BAD_FLAGS)?;
        let down = match flags.mode {
            None | Some(b'I' | b'+') => false,
            Some(b'D' | b'-') => true,
            Some(_) => return Err("CLIENT_ERROR invalid mode for ma M token"),
        };
        flags.check_opaque()?;
        Ok((flags, down))
    };
    let (flags, down) = match read() {
        Ok(read) => read,
        Err(error) => return refuse(error),
    };
    let delta = flags.delta;
    let fresh =
        flags.vivify.map(|_| (flags.initial, Fresh { user_flags: 0, expiry: expiry(flags.last_exptime) }));
    let action = match flags.exptime {
        Some(exptime) => Action::CountUntil { delta, down, fresh, expiry: expiry(exptime) },
        None => Action::Count { delta, down, fresh },
    };
    let action = if_version(flags.cas.filter(|cas| *cas != 0), action);
    let first_step = flags.first_step((flags.quiet && fresh.is_some()).then_some(Action::Inspect));
    let reply = MetaReply { first_step, ..flags.reply(b"Okct") };
    Request::One(Operation { key: flags.key, action }, Shape::MetaNumber { down, reply: Box::new(reply) })
}

/// Parses `me`, which reports the metadata of a key.
pub(super) fn debug_item(asked: &Asked<'_>) -> Request {
    let word = asked.word(1);
    if word.is_empty() || !is_key(word) {
        return refuse(BAD_FORMAT);
    }
    let binary = asked.word(2) == b"b";
    let key = if binary {
        match STANDARD.decode(word) {
            Ok(key) if !key.is_empty() => key.into(),
            _ => return refuse(BAD_FORMAT),
        }
    } else {
        asked.shared(word)
    };
    let sent = asked.shared(word);
    Request::One(Operation { key, action: Action::Inspect }, Shape::MetaDebug(sent))
}
