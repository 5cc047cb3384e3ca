//! The commands on strings that have no `Action` of their own.

pub mod bit_sets;
pub mod bits;
#[doc(hidden)]
pub mod set_options;

use bytes::Bytes;
use caskade_kv::{Event, NewEntry, Reply, Stop, View, parse_integer};

use self::set_options::{Grammar, SetOptions};
use crate::row::*;

pub(crate) const COMMANDS: &[Command] = &[spec("msetex", -4, "string", WRITE | DENYOOM | MOVABLEKEYS)
    .on(&[counted(1, 2, OW | UPDATE)])
    .acl(acl::STRING)
    .tips(&[MULTI_SHARD, ALL_SUCCEEDED])
    .since("8.4")
    .docs(
        "numkeys (key value)... [NX|XX] [EX s|PX ms|EXAT s|PXAT ms|KEEPTTL]",
        "Writes the values of keys with one expiry, all or none.",
    )
    .runs(msetex)];

fn msetex(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let count = args.get(1).and_then(|text| i32::try_from(parse_integer(text)?).ok());
    let count = count.filter(|count| *count > 0).ok_or("ERR invalid numkeys value")?;
    let parts = args.get(2..).and_then(|rest| rest.split_at_checked(2 * count as usize));
    let (pairs, options) = parts.ok_or("ERR wrong number of key-value pairs")?;
    let (pairs, _) = pairs.as_chunks();
    let options = SetOptions::read(options.iter().map(|word| &word[..]), Grammar::Msetex)?;
    let now_ms = view.now_ms();
    let deadline = options.time.map(|(unit, text)| unit.positive(text, "msetex", now_ms)).transpose()?;
    for [key, _] in pairs {
        if !options.condition.holds(view.get(key)?.as_ref().map(|entry| &entry.value)) {
            return Ok(Reply::Integer(0));
        }
    }
    for [key, value] in pairs {
        let kept_ms = view.get(key)?.filter(|_| options.is_timeless).map_or(0, |entry| entry.expiry_ms);
        let expiry_ms = deadline.map_or(kept_ms, |deadline| view.correction().expiry_ms(deadline, now_ms));
        view.put(key, NewEntry { value: value.clone(), user_flags: 0, expiry_ms })?;
        // Redis's order, which is the opposite of that of SET.
        if deadline.is_some() {
            view.notify(key, Event::Expire);
        }
        view.notify(key, Event::Set);
    }
    Ok(Reply::Integer(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Store;

    const DONE: Option<Reply> = Some(Reply::Integer(1));
    const UNMET: Option<Reply> = Some(Reply::Integer(0));

    /// Returns a store at second 1 with the key `a`, which expires at second 5.
    fn store() -> Store {
        let mut store = Store { now_ms: 1000, ..Store::default() };
        assert_eq!(store.run("MSETEX 1 a old PXAT 5000"), DONE);
        store
    }

    #[test]
    fn msetex_gives_all_keys_the_expiry_of_its_option() {
        for (option, of_a, of_b) in [
            ("", 0, 0),
            (" EX 2", 3000, 3000),
            (" px 1 PX 2", 1002, 1002),
            (" EXAT 9", 9000, 9000),
            (" KEEPTTL", 5000, 0),
        ] {
            let mut store = store();
            assert_eq!(store.run(&format!("msetex 3 a 0 b 2 a 1{option}")), DONE);
            assert_eq!([store.get("a"), store.get("b")], [Some((&b"1"[..], of_a)), Some((&b"2"[..], of_b))]);
        }
    }

    #[test]
    fn msetex_writes_all_keys_or_none() {
        let mut store = store();
        assert_eq!(store.run("MSETEX 2 b 1 a 1 NX"), UNMET);
        assert_eq!(store.run("MSETEX 2 a 1 b 1 XX"), UNMET);
        assert_eq!(store.entries, self::store().entries);
        store.now_ms = 5000;
        assert_eq!(store.run("MSETEX 2 b 1 a 1 NX"), DONE, "a has expired");
        assert_eq!(store.run("MSETEX 2 a 2 b 2 XX XX"), DONE);
    }

    #[test]
    fn msetex_has_the_events_of_redis() {
        let mut store = store();
        assert_eq!(store.run("MSETEX 2 a 1 b 2 EX 9"), DONE);
        assert_eq!(store.events, ["expire a", "set a", "new b", "expire b", "set b"]);
        assert_eq!(store.run("MSETEX 1 a 1 KEEPTTL"), DONE);
        assert_eq!(store.events, ["set a"]);
    }

    #[test]
    fn msetex_has_the_errors_of_redis() {
        let cases: [(&str, &[&str]); 5] = [
            ("invalid numkeys value", &["0 a 1", "-1 a 1", "x a 1", "2147483648 a 1"]),
            ("wrong number of key-value pairs", &["2 a 1", "2 a 1 b", "2147483647 a 1"]),
            (
                "syntax error",
                &["1 a 1 GET", "1 a 1 EX", "1 a 1 EX x NX XX", "1 a 1 EX 1 PX 1", "1 a 1 KEEPTTL EX 1"],
            ),
            ("value is not an integer or out of range", &["1 a 1 EX x"]),
            ("invalid expire time in 'msetex' command", &["1 a 1 NX EX 0", "1 a 1 PX 9223372036854775807"]),
        ];
        for (error, lines) in cases {
            for line in lines {
                let mut store = store();
                let expected = Reply::Error(format!("ERR {error}").into());
                assert_eq!(store.run(&format!("MSETEX {line}")), Some(expected), "{line}");
                assert_eq!(store.entries, self::store().entries);
            }
        }
    }
}
