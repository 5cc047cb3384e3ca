//! The calls of SORT, as the front end sends them.

use caskade_kv::Tuning;

use super::*;
use crate::testing::{Store, shown};

const ALL: Rights = Rights { stores: true, reads_any_key: true };

fn request(line: &str, rights: Rights) -> Result<Request, Stop> {
    Request::read(line.split(' ').map(|word| word.to_owned().into()).collect(), rights)
}

fn sort(store: &mut Store, line: &str) -> String {
    let request = request(line, ALL).unwrap();
    let elements: Vec<Bytes> = match store.run_call(candidates(&request, false)).unwrap() {
        Reply::Array(replies) => replies.iter().map(|reply| shown(reply).into()).collect(),
        error => return shown(&error),
    };
    let names = request.weights(&elements).into_iter().chain(request.gets(&elements));
    let named = Named { keys: names.map(|lookup| lookup.name).collect(), impossible: Vec::new() };
    shown(&store.run_call(whole(&request, false, named)).unwrap())
}

#[test]
fn elements_are_sorted_by_themselves_by_strings_and_by_fields() {
    for page_bytes in [64, 2048] {
        let mut store = Store { tuning: Tuning { page_bytes, ..Tuning::default() }, ..Store::default() };
        let numbers: Vec<_> = (0..100).map(|number| (number * 37 % 100).to_string()).collect();
        store.run(&format!("rpush long {}", numbers.join(" ")));
        for line in
            ["rpush l 10 9 -1.5", "sadd s b c a", "zadd z 1 c 2 a 3 b", "msetex 2 wa 2 wb 1", "hset hc f x"]
        {
            store.run(line);
        }
        for (line, expected) in [
            ("l", "[-1.5 9 10]"),
            ("l alpha desc", "[9 10 -1.5]"),
            ("long desc limit 1 2", "[98 97]"),
            ("long by none desc limit 1 2", "[26 89]"),
            ("z by none desc limit -3 2", "[b a]"),
            ("s", "-ERR One or more scores can't be converted into double"),
            ("s by w*", "[c b a]"),
            ("z by h*->f alpha desc limit 0 1 get # get w* get h*->f get h* get x", "[c nil x nil nil]"),
            ("s by none get w* store l", "3"),
            ("l by none", "[2 1 ]"),
            ("l", "-ERR One or more scores can't be converted into double"),
            ("wa", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("l alpha limit 3 1 store l", "0"),
        ] {
            assert_eq!(sort(&mut store, line), expected, "{line}");
        }
        assert_eq!(store.events, ["del l"]);
    }
}

#[test]
fn a_key_that_was_not_passed_is_never_read() {
    let mut store = Store::default();
    store.run("rpush l a");
    store.run("msetex 1 a secret");
    let request = request("l by none get * store out", ALL).unwrap();
    let reply = store.run_call(whole(&request, false, Named::default()));
    assert_eq!((reply, store.get("out")), (Some(Reply::Error(OTHER_ELEMENTS.into())), None));
    store.run_call(whole(&request, false, Named { keys: Vec::new(), impossible: vec!["a".into()] }));
    assert_eq!(store.show("lrange out 0 -1"), "[]");
    assert_eq!(store.show("llen out"), "1");
}

#[test]
fn patterns_need_the_right_to_read_every_key() {
    let rights = Rights { stores: false, reads_any_key: false };
    let error = |line| request(line, rights).err().map(|stop| stop.to_string()).unwrap_or_default();
    assert_eq!(error("l by none"), "");
    assert!(error("l by w* nonsense").starts_with("ERR BY option of SORT denied due to insufficient ACL"));
    assert!(error("l get #").starts_with("ERR GET option of SORT denied"));
    assert_eq!(error("l store x"), "ERR syntax error");
}
