//! Replies as values, for scripts: parsed from their encoding, and encoded again.

use bytes::Bytes;

use super::encoder::{Encoder, Protocol};
use super::reply::write_error_of_script;
use crate::script::Reply;
use crate::stats::Tally;

/// Parses a reply that this node encoded.
pub(super) fn parse(mut bytes: &[u8]) -> Reply {
    next(&mut bytes).unwrap_or_else(|| Reply::error("ERR internal error: the reply cannot be parsed"))
}

/// Converts the reply of a pure command, as its encoding and [`parse`] would.
pub(super) fn of_call(reply: caskade_kv::Reply, protocol: Protocol) -> Reply {
    use caskade_kv::Reply as Pure;
    let (is_resp3, convert) = (protocol == Protocol::Resp3, |reply| of_call(reply, protocol));
    let all = |replies: Vec<Pure>| replies.into_iter().map(convert).collect();
    let is_nested = matches!((&reply, is_resp3), (Pure::Pairs(_), true) | (Pure::Keyed(_), false));
    match reply {
        Pure::Status(text) => Reply::Status(text),
        Pure::Error(text) => {
            Reply::Error(text.iter().map(|byte| if b"\r\n".contains(byte) { b' ' } else { *byte }).collect())
        }
        Pure::Integer(number) => Reply::Integer(number),
        Pure::Bulk(text) => Reply::Bulk(text),
        Pure::Decimal(digits) if is_resp3 && let Ok(number) = digits.parse() => Reply::Double(number),
        Pure::Decimal(digits) => Reply::Bulk(digits.into()),
        Pure::Null | Pure::NullArray => Reply::Null,
        Pure::Set(replies) if is_resp3 => Reply::Set(all(replies)),
        Pure::Array(replies) | Pure::Set(replies) => Reply::Array(all(replies)),
        Pure::Map(pairs) | Pure::Pairs(pairs) | Pure::Keyed(pairs) => {
            let pairs = pairs.into_iter().map(|(first, second)| [convert(first), convert(second)]);
            match (is_nested, is_resp3) {
                (true, _) => Reply::Array(pairs.map(|pair| Reply::Array(pair.into())).collect()),
                (false, true) => Reply::Map(pairs.map(Into::into).collect()),
                (false, false) => Reply::Array(pairs.flatten().collect()),
            }
        }
    }
}

/// Returns the memory of a reply as a value.
pub(super) fn memory_bytes(reply: &Reply) -> u64 {
    let inner = match reply {
        Reply::Bulk(text) | Reply::Status(text) | Reply::Verbatim(_, text) => text.len() as u64,
        Reply::Array(replies) | Reply::Set(replies) => replies.iter().map(memory_bytes).sum(),
        Reply::Map(pairs) => pairs.iter().map(|(name, value)| memory_bytes(name) + memory_bytes(value)).sum(),
        _ => 0,
    };
    size_of::<Reply>() as u64 + inner
}

fn next(bytes: &mut &[u8]) -> Option<Reply> {
    let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
    let (kind, line) = bytes.get(..end)?.split_first()?;
    *bytes = bytes.get(end + 2..)?;
    let number = || caskade_kv::parse_integer(line);
    let text = || Bytes::copy_from_slice(line);
    Some(match kind {
        b'+' => Reply::Status(text()),
        b'-' => Reply::Error(text()),
        b':' => Reply::Integer(number()?),
        b'#' => Reply::Boolean(line == b"t"),
        b',' => Reply::Double(std::str::from_utf8(line).ok()?.parse().ok()?),
        b'(' => Reply::BigNumber(text()),
        b'_' => Reply::Null,
        b'$' | b'*' if line == b"-1" => Reply::Null,
        b'$' => Reply::Bulk(sized(bytes, number()?)?),
        b'=' => {
            let text = sized(bytes, number()?)?;
            Reply::Verbatim(text.slice(..3), text.slice(4..))
        }
        b'*' => Reply::Array(several(bytes, number()?)?),
        b'~' => Reply::Set(several(bytes, number()?)?),
        b'%' => {
            let pairs = (0..number()?).map(|_| Some((next(bytes)?, next(bytes)?)));
            Reply::Map(pairs.collect::<Option<_>>()?)
        }
        _ => return None,
    })
}

fn several(bytes: &mut &[u8], count: i64) -> Option<Vec<Reply>> {
    (0..count).map(|_| next(bytes)).collect()
}

fn sized(bytes: &mut &[u8], length: i64) -> Option<Bytes> {
    let length = usize::try_from(length).ok()?;
    let text = Bytes::copy_from_slice(bytes.get(..length)?);
    *bytes = bytes.get(length + 2..)?;
    Some(text)
}

/// Encodes a reply.
pub(super) fn encode(reply: &Reply, to: &mut Encoder<'_>, tally: &mut Tally) {
    match reply {
        Reply::Status(text) => to.status(text),
        Reply::Error(text) => write_error_of_script(text, to, tally),
        Reply::Integer(number) => to.integer(*number),
        Reply::Bulk(text) => to.bulk(text),
        Reply::Null => to.null(),
        Reply::Boolean(is) => to.boolean(*is),
        Reply::Double(number) => to.double(*number),
        Reply::BigNumber(digits) => to.big_number(&String::from_utf8_lossy(digits)),
        Reply::Verbatim(format, text) => to.verbatim(format, text),
        Reply::Array(replies) => {
            to.array(replies.len());
            replies.iter().for_each(|reply| encode(reply, to, tally));
        }
        Reply::Set(replies) => {
            to.set(replies.len());
            replies.iter().for_each(|reply| encode(reply, to, tally));
        }
        Reply::Map(pairs) => {
            to.map(pairs.len());
            for (name, value) in pairs {
                encode(name, to, tally);
                encode(value, to, tally);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::reply::encode_reply;

    #[test]
    fn converted_reply_of_a_pure_command_is_the_parsed_one() {
        use caskade_kv::Reply as Pure;
        let pairs = || vec![(Pure::Bulk("a".into()), Pure::Decimal("-inf".into())); 2];
        let reply = Pure::Array(vec![
            Pure::Status("OK".into()),
            Pure::Error("ERR two\r\nlines".into()),
            Pure::Set(vec![Pure::Integer(1), Pure::Null, Pure::NullArray, Pure::Decimal("1e+21".into())]),
            Pure::Map(pairs()),
            Pure::Pairs(pairs()),
            Pure::Keyed(pairs()),
        ]);
        for protocol in [Protocol::Resp2, Protocol::Resp3] {
            let mut out = Vec::new();
            encode_reply(&reply, &mut Encoder::new(&mut out, protocol), &mut Tally::default());
            assert_eq!(of_call(reply.clone(), protocol), parse(&out));
        }
    }

    #[test]
    fn parsed_reply_is_the_encoded_one() {
        let text = |text: &'static str| Bytes::from(text);
        let reply = Reply::Array(vec![
            Reply::Status(text("OK")),
            Reply::Error(text("ERR no")),
            Reply::Integer(-5),
            Reply::Bulk(text("a\r\nb")),
            Reply::Null,
            Reply::Boolean(true),
            Reply::Double(1.5),
            Reply::BigNumber(text("123456789012345678901")),
            Reply::Verbatim(text("txt"), text("hi")),
            Reply::Set(vec![Reply::Integer(1)]),
            Reply::Map(vec![(Reply::Bulk(text("k")), Reply::Array(Vec::new()))]),
        ]);
        let mut out = Vec::new();
        encode(&reply, &mut Encoder::new(&mut out, Protocol::Resp3), &mut Tally::default());
        assert_eq!(parse(&out), reply);
        assert!(matches!(parse(b"*2\r\n:1\r\n"), Reply::Error(_)), "a reply that is cut off");
    }
}
