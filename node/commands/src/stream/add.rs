//! The commands that add and remove a stream's entries.

use bytes::Bytes;
use caskade_kv::collection::{Collection, Kind};
use caskade_kv::{Event, Flaw, Reply, Stop, View};

use super::id::Id;
use super::references::References;
use super::state::{ADDED, ENTRIES, Stream, TRIMMED, open};
use crate::arguments::{arg, integer, is, number, ok, syntax_error, wrong_arity};

/// Bytes of entries that fill a block, as Redis's default of `stream-node-max-bytes` does.
const BLOCK_BYTES: u64 = 4096;
/// Bytes by which a stored entry exceeds that of Redis, which abbreviates its id.
const ID_EXCESS_BYTES: u64 = 12;

/// The entries that a trim keeps.
#[derive(Clone, Copy)]
enum Bound {
    Length(u64),
    From(Id),
}

/// The options of XADD and XTRIM.
#[derive(Default)]
struct Options {
    bound: Option<Bound>,
    is_approximate: bool,
    /// Most entries that an approximate trim removes; 0: any number.
    limit: Option<u64>,
    needs_stream: bool,
    references: Option<References>,
}

/// The id that XADD is asked for.
#[derive(Clone, Copy)]
enum NewId {
    Any,
    InMillisecond(u64),
    Exactly(Id),
}

fn not_negative(text: &[u8], error: &'static str) -> Result<u64, Stop> {
    u64::try_from(integer(text)?).map_err(|_| error.into())
}

impl Options {
    /// Reads the options, and returns the words from the first other one on.
    fn read(mut words: &[Bytes], adds: bool) -> Result<(Self, &[Bytes]), Stop> {
        let mut options = Self::default();
        loop {
            words = match words {
                [word, rest @ ..] if !rest.is_empty() && (is(word, "maxlen") || is(word, "minid")) => {
                    if options.bound.is_some() {
                        let error = "ERR syntax error, MAXLEN and MINID options at the same time are not \
                                     compatible";
                        return Err(error.into());
                    }
                    let has_sign = matches!(rest, [sign, _, ..] if *sign == "~" || *sign == "=");
                    options.is_approximate = has_sign && *arg(rest, 0) == "~";
                    let bound = arg(rest, has_sign.into());
                    options.bound = Some(match is(word, "maxlen") {
                        true => Bound::Length(not_negative(bound, "ERR The MAXLEN argument must be >= 0.")?),
                        false => Bound::From(Id::parse(bound)?),
                    });
                    &rest[1 + usize::from(has_sign)..]
                }
                [word, limit, rest @ ..] if is(word, "limit") => {
                    options.limit = Some(not_negative(limit, "ERR The LIMIT argument must be >= 0.")?);
                    rest
                }
                [word, rest @ ..] if adds && is(word, "nomkstream") => {
                    options.needs_stream = true;
                    rest
                }
                [word, rest @ ..] if options.references.is_none() && References::named(word).is_some() => {
                    options.references = References::named(word);
                    rest
                }
                _ => return Ok((options, words)),
            };
        }
    }

    fn check(&self, adds: bool) -> Result<(), Stop> {
        Err(match (self.bound, self.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if !adds => "ERR syntax error, XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }
        .into())
    }

    /// Removes the oldest entries, and returns their number. An approximate trim removes whole blocks of
    /// `block` entries, as Redis removes whole nodes; so most writes of a capped stream change one leaf only.
    /// A block of large entries has fewer, by their average size.
    fn trim(&self, stream: &mut Collection<'_>, block: u64) -> Result<u64, Stop> {
        let (len, trimmed) = (stream.len(), stream.numbers[TRIMMED]);
        // Up to `count` entries are removed from among the first `end`.
        let (mut count, end) = match self.bound {
            None => (0, 0),
            Some(Bound::Length(kept)) => (len.saturating_sub(kept), len),
            Some(Bound::From(id)) => stream.trees[ENTRIES].rank(&id.key()).map(|rank| (rank, rank))?,
        };
        let references = self.references.unwrap_or_default();
        if self.is_approximate {
            let by_default = if block == 0 { 10_000 } else { (100 * block).min(1_000_000) };
            let limit = Some(self.limit.unwrap_or(by_default)).filter(|it| *it > 0).unwrap_or(len);
            let entry_bytes = (stream.trees[ENTRIES].bytes() / len.max(1)).saturating_sub(ID_EXCESS_BYTES);
            let fitting = (BLOCK_BYTES / entry_bytes.max(1)).max(1);
            let block = fitting.min(if block == 0 { 100 } else { block });
            let in_blocks = |count: u64| match count < len {
                true => count.saturating_sub((trimmed % block + count) % block),
                false => len,
            };
            // With DELREF and ACKED, Redis rounds only the limit to whole nodes.
            count = match references {
                References::Keep => in_blocks(count.min(limit)),
                References::Delete | References::Respect => count.min(in_blocks(limit)),
            };
        }
        let count = references.trim(stream, count, end)?;
        stream.numbers[TRIMMED] = if count == len { 0 } else { trimmed.wrapping_add(count) };
        Ok(count)
    }
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self, Stop> {
        match text {
            b"*" => Ok(Self::Any),
            [ms @ .., b'-', b'*'] => Id::parse_ms(ms).map(Self::InMillisecond),
            _ => Id::parse(text).map(Self::Exactly),
        }
    }

    /// Returns the id after the last one. It never follows the clock alone: the next primary's estimate of
    /// cluster time may be earlier, and readers would skip entries.
    fn after(self, last: Id, now_ms: u64) -> Result<Id, Stop> {
        let exhausted = "ERR The stream has exhausted the last possible ID, unable to add more items";
        let next = last.next().ok_or(exhausted)?;
        let id = match self {
            Self::Any if Flaw::EntryIdOfClock.is_planted() && now_ms < last.parts().0 => {
                return Ok(Id::new(now_ms, 0));
            }
            Self::Any => next.max(Id::new(now_ms, 0)),
            Self::InMillisecond(ms) if ms == next.parts().0 => next,
            Self::InMillisecond(ms) => Id::new(ms, 0),
            Self::Exactly(id) => id,
        };
        let too_low = "ERR The ID specified in XADD is equal or smaller than the target stream top item";
        if id > last { Ok(id) } else { Err(too_low.into()) }
    }
}

pub(super) fn xadd(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (options, rest) = Options::read(&args[2..], true)?;
    let new_id = rest.first().map(|text| NewId::parse(text)).transpose()?;
    options.check(true)?;
    let texts = rest.get(1..).filter(|texts| !texts.is_empty() && texts.len().is_multiple_of(2));
    let (new_id, texts) = new_id.zip(texts).ok_or_else(|| wrong_arity("xadd"))?;
    if matches!(new_id, NewId::Exactly(Id::ZERO)) {
        return Err("ERR The ID specified in XADD must be greater than 0-0".into());
    }
    if options.needs_stream && view.get(arg(args, 1))?.is_none() {
        return Ok(Reply::Null);
    }
    let mut stream = view.open_or_create(arg(args, 1), Kind::Stream)?;
    let id = new_id.after(stream.last_id(), view.unix_ms())?;
    stream.append(id, texts.iter())?;
    let trimmed = options.trim(&mut stream, view.tuning().stream_node_entries.into())?;
    view.save(stream, if trimmed > 0 { &[Event::XAdd, Event::XTrim] } else { &[Event::XAdd] })?;
    Ok(id.reply())
}

pub(super) fn xtrim(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (options, []) = Options::read(&args[2..], false)? else { return Err(syntax_error()) };
    options.check(false)?;
    let Some(mut stream) = open(view, arg(args, 1))? else { return Ok(number(0)) };
    let trimmed = options.trim(&mut stream, view.tuning().stream_node_entries.into())?;
    if trimmed > 0 {
        view.save(stream, &[Event::XTrim])?;
    }
    Ok(number(trimmed))
}

pub(super) fn xdel(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let Some(mut stream) = open(view, arg(args, 1))? else { return Ok(number(0)) };
    let mut removed = 0;
    for text in &args[2..] {
        removed += u64::from(stream.delete(Id::parse(text)?)?);
    }
    if removed > 0 {
        view.save(stream, &[Event::XDel])?;
    }
    Ok(number(removed))
}

pub(super) fn xsetid(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let smaller = |than: &str| Err(format!("ERR The ID specified in XSETID is smaller than {than}").into());
    let (id, mut added, mut max_deleted) = (Id::parse(arg(args, 2))?, None, Id::ZERO);
    for option in args[3..].chunks(2) {
        match option {
            [word, count] if is(word, "entriesadded") => {
                added = Some(not_negative(count, "ERR entries_added must be positive")?);
            }
            [word, text] if is(word, "maxdeletedid") => max_deleted = Id::parse(text)?,
            _ => return Err(syntax_error()),
        }
        if id < max_deleted {
            return smaller("the provided max_deleted_entry_id");
        }
    }
    let mut stream = open(view, arg(args, 1))?.ok_or("ERR no such key")?;
    if id < stream.max_deleted_id() {
        return smaller("current max_deleted_entry_id");
    }
    if id < stream.id_of_rank(stream.len().saturating_sub(1))? {
        return smaller("the target stream top item");
    }
    if added.is_some_and(|added| added < stream.len()) {
        return Err(
            "ERR The entries_added specified in XSETID is smaller than the target stream length".into()
        );
    }
    stream.set_last_id(id);
    stream.numbers[ADDED] = added.unwrap_or(stream.numbers[ADDED]);
    if max_deleted != Id::ZERO {
        stream.set_max_deleted_id(max_deleted);
    }
    view.save(stream, &[Event::XSetId])?;
    Ok(ok())
}
