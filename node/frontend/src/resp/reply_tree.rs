//! Parses the encoded reply of a handler, so that a script gets it as a value.

use bytes::Bytes;
use caskade_kv::Reply;

/// Parses a reply that this node encoded.
pub(super) fn parse(mut bytes: &[u8]) -> Reply {
    next(&mut bytes).unwrap_or_else(|| Reply::error("ERR internal error: the reply cannot be parsed"))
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
        b',' => Reply::Decimal(std::str::from_utf8(line).ok()?.to_owned()),
        b'(' => Reply::BigNumber(text()),
        b'_' => Reply::Null,
        b'$' | b'*' if line == b"-1" => Reply::Null,
        b'$' => Reply::Bulk(sized(bytes, number()?)?),
        b'=' => {
            let text = sized(bytes, number()?)?;
            Reply::Verbatim([text.slice(..3), text.slice(4..)].into())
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::encoder::{Encoder, Protocol};
    use crate::resp::reply::encode_reply;
    use crate::stats::Tally;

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
            Reply::Decimal("1.5".into()),
            Reply::BigNumber(text("123456789012345678901")),
            Reply::Verbatim([text("txt"), text("hi")].into()),
            Reply::Set(vec![Reply::Integer(1)]),
            Reply::Map(vec![(Reply::Bulk(text("k")), Reply::Array(Vec::new()))]),
        ]);
        let mut out = Vec::new();
        encode_reply(&reply, &mut Encoder::new(&mut out, Protocol::Resp3), &mut Tally::default());
        assert_eq!(parse(&out), reply);
        assert!(matches!(parse(b"*2\r\n:1\r\n"), Reply::Error(_)), "a reply that is cut off");
    }
}
