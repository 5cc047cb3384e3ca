//! Tests the encoding of replies.

use super::*;

#[test]
fn reply_of_a_call_is_encoded_in_the_protocol_of_its_client() {
    let map = Reply::Map(vec![(Reply::Bulk("k".into()), Reply::Decimal("1.5".into()))]);
    let reply = Reply::Array(vec![map, Reply::Set(vec![Reply::Null]), Reply::NullArray]);
    for (protocol, expected) in
        [(Protocol::Resp2, "*3 *2 $1 k $3 1.5 *1 $-1 *-1 "), (Protocol::Resp3, "*3 %1 $1 k ,1.5 ~1 _ _ ")]
    {
        let (mut out, mut tally) = Later::default();
        let answer = Ok(Outcome::Reply(reply.clone()));
        encode_one(answer, Shape::ReadingCall, &mut Encoder::new(&mut out, protocol), &mut tally);
        assert_eq!(String::from_utf8_lossy(&out).replace("\r\n", " "), expected);
    }
}
