//! Respells the arguments that a server reads more leniently than a node.
//!
//! A server logs most commands as its client has sent them. It reads keywords and the ids of streams as
//! strings of C, which end at a zero byte, and it lets the offsets of BITFIELD overflow.
//! Invariant: keys, values and members stay as they are, and so does every word that has no meaning.

use std::borrow::Cow;

use caskade_kv::parse_integer;

/// The places of a command's arguments, each by one character:
///
/// ```text
/// _  any word          K  a number, and so many words     ~  `~` or `=`, if it is there
/// w  a keyword         P  a number, and so many pairs     f  a type and an offset of BITFIELD
/// i  an id             I  a number, and so many ids       W  as many words as the last number
/// +  ids to the end
/// ```
struct Shape {
    before: &'static str,
    /// Keywords in any order, each with its places after a colon.
    options: &'static str,
    after: &'static str,
}

const SET: &str = "nx xx get keepttl ex:_ px:_ exat:_ pxat:_ ifeq:_ ifne:_ ifdeq:_ ifdne:_";
const FIELDS: &str = "nx xx gt lt fnx fxx keepttl persist ex:_ px:_ exat:_ pxat:_ fields:K";
const FIELD_VALUES: &str = "nx xx fnx fxx keepttl ex:_ px:_ exat:_ pxat:_ fields:P";
const RADIUS: &str = "any asc desc count:_ store:_ storedist:_";
const SEARCH: &str = "any asc desc storedist count:_ frommember:_ fromlonlat:__ byradius:_w bybox:__w";
const TRIM: &str = "nomkstream keepref delref acked maxlen:~_ minid:~i limit:_ idmp:__ idmpauto:_";
const IDS: &str = "keepref delref acked force retrycount:_ ids:I";

/// Returns the shape of a command that servers log with keywords or ids.
fn shape(name: &str, args: &[Vec<u8>]) -> Option<Shape> {
    let has_id = |word: &Vec<u8>| is_keyword(word, "create") || is_keyword(word, "setid");
    let (before, options) = match name {
        "set" => ("__", SET),
        "msetex" => ("P", SET),
        "bitfield" => ("_", "get:f set:f_ incrby:f_ overflow:w"),
        "xgroup" if args.first().is_some_and(has_id) => ("w__i", "mkstream entriesread:_"),
        "bitop" | "pfdebug" | "xgroup" => ("w", ""),
        "expire" | "pexpire" | "expireat" | "pexpireat" => ("__", "nx xx gt lt"),
        "copy" => ("__", "replace db:_"),
        "restore" | "restore-asking" => ("___", "replace absttl idletime:_ freq:_"),
        "sort" => ("_", "asc desc alpha limit:__ by:_ get:_ store:_"),
        "lmove" => ("__ww", ""),
        "linsert" => ("_w", ""),
        "hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" => ("__", FIELDS),
        "hpersist" | "hgetdel" | "hgetex" => ("_", FIELDS),
        "hsetex" => ("_", FIELD_VALUES),
        "zadd" => ("_", "nx xx gt lt ch incr"),
        "zrangestore" => ("____", "byscore bylex rev limit:__"),
        "zunionstore" | "zinterstore" => ("_K", "weights:W aggregate:w"),
        "georadius" => ("____w", RADIUS),
        "georadiusbymember" => ("___w", RADIUS),
        "geosearchstore" => ("__", SEARCH),
        "xadd" | "xtrim" => return Some(Shape { before: "_", options: TRIM, after: "i" }),
        "xdel" => ("_+", ""),
        "xack" => ("__+", ""),
        "xdelex" => ("_", IDS),
        "xackdel" => ("__", IDS),
        "xnack" => ("__w", IDS),
        "xsetid" => ("_i", "entriesadded:_ maxdeletedid:i"),
        "xclaim" => ("____i", "force justid idle:_ time:_ retrycount:_ lastid:i"),
        _ => return None,
    };
    Some(Shape { before, options, after: "" })
}

/// Returns the arguments of a command, by its lower-case name, as a node reads them.
pub(super) fn respelled<'a>(name: &str, args: &'a [Vec<u8>]) -> Cow<'a, [Vec<u8>]> {
    let mut reader = Reader { given: args, respelled: Cow::Borrowed(args), at: 0, count: 0 };
    shape(name, args).and_then(|shape| reader.command(&shape));
    reader.respelled
}

/// Returns a word up to its first zero byte.
pub(super) fn c_string(word: &[u8]) -> &[u8] {
    word.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Returns a number without the blanks that C allows before it.
pub(super) fn without_blanks(text: &[u8]) -> &[u8] {
    let blanks = text.iter().take_while(|byte| b" \t\n\x0b\x0c\r".contains(byte)).count();
    text.get(blanks..).unwrap_or_default()
}

fn is_keyword(word: &[u8], keyword: &str) -> bool {
    c_string(word).eq_ignore_ascii_case(keyword.as_bytes())
}

/// Reads a part of an id as `strtoull` does, which subtracts a negative number from 2^64.
fn id_part(text: &[u8]) -> Option<u64> {
    let text = str::from_utf8(without_blanks(text)).ok()?;
    match text.strip_prefix('-') {
        Some(digits) => digits.parse().ok().map(u64::wrapping_neg),
        None => text.parse().ok(),
    }
}

/// A walk through the arguments. Its functions return `None` where these end, or do not fit their shape.
struct Reader<'a> {
    given: &'a [Vec<u8>],
    /// Copied at the first change only, because values may be long.
    respelled: Cow<'a, [Vec<u8>]>,
    /// Index of the next word.
    at: usize,
    /// The last number that has announced words.
    count: usize,
}

impl<'a> Reader<'a> {
    fn command(&mut self, shape: &Shape) -> Option<()> {
        self.places(shape.before)?;
        loop {
            let word = self.peek()?;
            let mut options =
                shape.options.split_terminator(' ').map(|it| it.split_once(':').unwrap_or((it, "")));
            let Some((_, places)) = options.find(|(keyword, _)| is_keyword(word, keyword)) else {
                return self.places(shape.after);
            };
            self.keyword()?;
            self.places(places)?;
        }
    }

    fn places(&mut self, places: &str) -> Option<()> {
        for place in places.chars() {
            if "KPI".contains(place) {
                self.count = usize::try_from(parse_integer(self.peek()?)?).ok()?;
                self.at += 1;
            }
            match place {
                'w' => self.keyword()?,
                'i' => self.id()?,
                'f' => self.field()?,
                'I' => (0..self.count).try_for_each(|_| self.id())?,
                '+' => (self.at..self.given.len()).try_for_each(|_| self.id())?,
                '~' if matches!(c_string(self.peek()?), b"~" | b"=") => self.keyword()?,
                '~' => {}
                'K' | 'W' => self.at = self.at.checked_add(self.count)?,
                'P' => self.at = self.at.checked_add(self.count.checked_mul(2)?)?,
                _ => self.at += 1,
            }
        }
        Some(())
    }

    fn peek(&self) -> Option<&'a [u8]> {
        self.given.get(self.at).map(Vec::as_slice)
    }

    /// Passes the next word, and gives it this spelling.
    fn pass_as(&mut self, spelling: &[u8]) -> Option<()> {
        if self.peek()? != spelling {
            *self.respelled.to_mut().get_mut(self.at)? = spelling.to_vec();
        }
        self.at += 1;
        Some(())
    }

    fn keyword(&mut self) -> Option<()> {
        self.pass_as(c_string(self.peek()?))
    }

    fn id(&mut self) -> Option<()> {
        let text = c_string(self.peek()?);
        let parts: Option<Vec<u64>> = text.splitn(2, |byte| *byte == b'-').map(id_part).collect();
        match parts.as_deref() {
            Some([ms]) => self.pass_as(ms.to_string().as_bytes()),
            Some([ms, sequence]) => self.pass_as(format!("{ms}-{sequence}").as_bytes()),
            // Such as `$` or `+`.
            _ => self.pass_as(text),
        }
    }

    fn field(&mut self) -> Option<()> {
        let kind = c_string(self.peek()?).to_ascii_lowercase();
        self.pass_as(&kind)?;
        let Some(index) = self.peek()?.strip_prefix(b"#") else { return self.places("_") };
        let offset = parse_integer(index)?.wrapping_mul(parse_integer(kind.get(1..)?)?);
        self.pass_as(offset.to_string().as_bytes())
    }
}
