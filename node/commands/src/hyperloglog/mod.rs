//! The commands on HyperLogLogs, which are strings with the same bytes as in Redis.

mod estimate;
mod sketch;

use bytes::Bytes;
use caskade_kv::{Event, NewEntry, Reply, Stop, View, paged};

use self::estimate::{REGISTERS, cardinality, observe};
use self::sketch::Sketch;
use crate::arguments::{arg, number, ok};
use crate::row::*;

const CACHE: &str = "It may store the count that it has computed in the value";
/// Elements that [`self_test`] counts.
const TESTED_ELEMENTS: u64 = 100_000;

const fn row(name: &'static str, arity: i32, flags: u32, keys: &'static [KeySpec]) -> Spec {
    spec(name, arity, "hyperloglog", flags).on(keys).acl(acl::HYPERLOGLOG)
}

pub(crate) const COMMANDS: &[Command] = &[
    row("pfadd", -2, WRITE | DENYOOM | FAST, &[one(1, RW | INSERT)])
        .docs("key [element...]", "Adds elements to a HyperLogLog.")
        .runs(pfadd),
    row("pfcount", -2, READONLY, &[many(1, -1, 1, RW | ACCESS).note(CACHE)])
        .docs("key...", "Estimates the number of distinct elements.")
        .runs(pfcount),
    row("pfdebug", 3, WRITE | DENYOOM | ADMIN, &[one(2, RW | ACCESS)])
        .docs("GETREG|DECODE|ENCODING|TODENSE key", "Inspects a HyperLogLog.")
        .runs(pfdebug),
    row("pfmerge", -2, WRITE | DENYOOM, &[one(1, RW | ACCESS | INSERT), many(2, -1, 1, RO | ACCESS)])
        .docs("destination [key...]", "Merges HyperLogLogs.")
        .runs(pfmerge),
];

fn open(view: &View<'_>, key: &Bytes) -> Result<Option<Sketch>, Stop> {
    view.whole_string(key)?.map(|entry| Sketch::of(&entry.value)).transpose()
}

/// Returns the record of a key with a sketch as its value. Expiry and flags stay.
fn record(view: &View<'_>, key: &Bytes, sketch: Sketch) -> Result<NewEntry, Stop> {
    let (user_flags, expiry_ms) =
        view.get(key)?.map_or((0, 0), |entry| (paged::plain_flags(entry.user_flags), entry.expiry_ms));
    Ok(NewEntry { value: sketch.into_bytes(), user_flags, expiry_ms })
}

fn save_changed(view: &mut View<'_>, key: &Bytes, mut sketch: Sketch) -> Result<(), Stop> {
    sketch.forget_count();
    view.put(key, record(view, key, sketch)?)?;
    view.notify(key, Event::PfAdd);
    Ok(())
}

fn pfadd(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let present = open(view, arg(args, 1))?;
    let (mut is_changed, mut sketch) = (present.is_none(), present.unwrap_or_default());
    for element in args.iter().skip(2) {
        let (register, rank) = observe(element);
        is_changed |= sketch.raise(register, rank)?;
    }
    if is_changed {
        save_changed(view, arg(args, 1), sketch)?;
    }
    Ok(Reply::Integer(is_changed.into()))
}

/// Returns the registers of the union of keys, and whether one of them is dense.
fn union(view: &View<'_>, keys: &[Bytes]) -> Result<(Vec<u8>, bool), Stop> {
    let (mut registers, mut has_dense) = (vec![0; REGISTERS], false);
    view.announce(64 * keys.len() as u64)?;
    for key in keys {
        if let Some(sketch) = open(view, key)? {
            sketch.merge_into(&mut registers)?;
            has_dense |= sketch.is_dense();
        }
    }
    Ok((registers, has_dense))
}

fn pfcount(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let [_, key] = args else {
        return Ok(number(cardinality(&union(view, args.get(1..).unwrap_or_default())?.0)));
    };
    let Some(mut sketch) = open(view, key)? else { return Ok(number(0)) };
    if let Some(count) = sketch.known_count() {
        return Ok(number(count));
    }
    let count = cardinality(&sketch.registers()?);
    sketch.remember_count(count);
    view.put_equivalent(key, record(view, key, sketch)?);
    Ok(number(count))
}

fn pfmerge(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (registers, has_dense) = union(view, args.get(1..).unwrap_or_default())?;
    let mut sketch = open(view, arg(args, 1))?.unwrap_or_default();
    if has_dense {
        sketch.make_dense()?;
    }
    for (register, rank) in registers.into_iter().enumerate().filter(|(_, rank)| *rank > 0) {
        sketch.raise(register, rank)?;
    }
    save_changed(view, arg(args, 1), sketch).map(|()| ok())
}

fn pfdebug(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (what, key) = (arg(args, 1), arg(args, 2));
    let mut sketch = open(view, key)?.ok_or("ERR The specified key does not exist")?;
    let is_dense = sketch.is_dense();
    let reply = match &what.to_ascii_lowercase()[..] {
        b"encoding" => return Ok(Reply::Status(if is_dense { "dense" } else { "sparse" }.into())),
        b"decode" if is_dense => return Err("ERR HLL encoding is not sparse".into()),
        b"decode" => return Ok(Reply::Bulk(sketch.runs_as_text().into())),
        b"getreg" => Reply::Array(sketch.registers()?.into_iter().map(|rank| number(rank.into())).collect()),
        b"todense" => Reply::Integer((!is_dense).into()),
        _ => {
            let name = String::from_utf8_lossy(what).replace(['\r', '\n'], " ");
            return Err(format!("ERR Unknown PFDEBUG subcommand '{name}'").into());
        }
    };
    if !is_dense {
        sketch.make_dense()?;
        view.put(key, record(view, key, sketch)?)?;
    }
    Ok(reply)
}

/// Counts elements in both encodings, and checks their registers and the estimate, for PFSELFTEST.
///
/// # Errors
/// A description of the failed check.
pub fn self_test() -> Result<(), Stop> {
    let (mut sparse, mut dense, mut plain) = (Sketch::default(), Sketch::default(), vec![0; REGISTERS]);
    dense.make_dense()?;
    for count in 1..=TESTED_ELEMENTS {
        let (register, rank) = observe(&count.to_le_bytes());
        plain[register] = plain[register].max(rank);
        sparse.raise(register, rank).and(dense.raise(register, rank))?;
        if count != 10u64.pow(count.ilog10()) {
            continue;
        }
        if sparse.registers()? != plain || dense.registers()? != plain {
            return Err(format!("ERR TESTFAILED wrong registers after {count} elements").into());
        }
        // Six times the standard error.
        if cardinality(&plain).abs_diff(count) > count.div_ceil(20) {
            return Err(format!("ERR TESTFAILED wrong estimate of {count} elements").into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::Store;

    #[test]
    fn both_encodings_keep_their_registers_and_estimate_well() {
        assert_eq!(self_test(), Ok(()));
    }

    #[test]
    fn a_sketch_has_the_bytes_of_redis_and_remembers_its_count() {
        let mut store = Store::default();
        assert_eq!(["pfadd h a b c", "pfadd h a"].map(|line| store.show(line)), ["1", "0"]);
        assert_eq!(
            store.get("h").unwrap().0,
            b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80`\xf3\x80P\xb1\x84K\xfb\x80BZ"
        );
        assert_eq!(store.show("pfcount h"), "3");
        assert_eq!(store.get("h").unwrap().0[8..16], 3u64.to_le_bytes());
        for (command, expected) in [
            ("pfadd g c d", "1"),
            ("pfdebug todense g", "1"),
            ("pfcount g h none", "4"),
            ("pfmerge h g", "OK"),
            ("pfdebug encoding h", "dense"),
            ("pfcount h", "4"),
            ("msetex 1 text HYLL", "1"),
            ("pfadd text a", "-WRONGTYPE Key is not a valid HyperLogLog string value."),
        ] {
            assert_eq!(store.show(command), expected, "{command}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_runs_are_counted_or_refused(runs: Vec<u8>, register in 0..REGISTERS, rank in 1..52u8) {
            let mut sketch = Sketch::of(&[&b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80"[..], &runs].concat()).unwrap();
            let was_sound = sketch.registers().is_ok();
            let is_raised = sketch.raise(register, rank).is_ok();
            let has_rank = sketch.registers().is_ok_and(|ranks| ranks[register] >= rank);
            prop_assert_eq!(has_rank, was_sound && is_raised);
        }
    }
}
