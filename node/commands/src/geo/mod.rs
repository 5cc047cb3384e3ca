//! The geo commands. They work on sorted sets whose scores are the cells of positions.

mod cell;
mod search;
mod shape;

use bytes::Bytes;
use caskade_kv::{Reply, Stop, View};

use self::cell::{Cell, Position};
use self::search::{Form, search};
use crate::arguments::{arg, syntax_error};
use crate::double;
use crate::row::*;
use crate::sorted_set::{AddOptions, SortedSet, add_all};

const READ: &[KeySpec] = &[one(1, RO | ACCESS)];

const fn row(name: &'static str, arity: i32, flags: u32, keys: &'static [KeySpec]) -> Spec {
    spec(name, arity, "geo", flags).on(keys).acl(acl::GEO)
}

/// Returns the keys of a search by radius whose options begin at this position.
const fn with_store(options: i32) -> [KeySpec; 3] {
    [READ[0], after_store("STORE", options, OW | UPDATE), after_store("STOREDIST", options, OW | UPDATE)]
}

pub(crate) const COMMANDS: &[Command] = &[
    row("geoadd", -5, WRITE | DENYOOM, &[one(1, RW | UPDATE)])
        .docs("key [NX|XX] [CH] (longitude latitude member)...", "Sets the positions of members.")
        .runs(geoadd),
    row("geodist", -4, READONLY, READ)
        .docs("key member member [M|KM|FT|MI]", "Measures how far apart two members are.")
        .runs(geodist),
    row("geohash", -2, READONLY, READ)
        .docs("key [member...]", "Returns the geohashes of members.")
        .runs(geohash),
    row("geopos", -2, READONLY, READ)
        .docs("key [member...]", "Returns each member's longitude and latitude.")
        .runs(geopos),
    row("georadius", -6, WRITE | DENYOOM | MOVABLEKEYS, &with_store(6))
        .docs(
            "key longitude latitude radius unit [option...]",
            "Returns or stores the members within a radius of a position.",
        )
        .runs(|args, view| search(args, view, Form::AroundPosition { may_store: true })),
    row("georadius_ro", -6, READONLY, READ)
        .docs(
            "key longitude latitude radius unit [option...]",
            "Returns the members within a radius of a position.",
        )
        .runs(|args, view| search(args, view, Form::AroundPosition { may_store: false })),
    row("georadiusbymember", -5, WRITE | DENYOOM | MOVABLEKEYS, &with_store(5))
        .docs(
            "key member radius unit [option...]",
            "Returns or stores the members within a radius of another member.",
        )
        .runs(|args, view| search(args, view, Form::AroundMember { may_store: true })),
    row("georadiusbymember_ro", -5, READONLY, READ)
        .docs("key member radius unit [option...]", "Returns the members within a radius of another member.")
        .runs(|args, view| search(args, view, Form::AroundMember { may_store: false })),
    row("geosearch", -7, READONLY, READ)
        .docs(
            "key FROMMEMBER|FROMLONLAT ... BYRADIUS|BYBOX ... [option...]",
            "Returns the members within a circle or a box.",
        )
        .runs(|args, view| search(args, view, Form::Search)),
    row("geosearchstore", -8, WRITE | DENYOOM, &[one(1, OW | UPDATE), one(2, RO | ACCESS)])
        .docs("destination key ... [STOREDIST]", "Stores the result of GEOSEARCH.")
        .runs(|args, view| search(args, view, Form::SearchStore)),
];

fn position(longitude: &[u8], latitude: &[u8]) -> Result<Position, Stop> {
    let (longitude, latitude) = (double::argument(longitude)?, double::argument(latitude)?);
    let position = Some(Position { longitude, latitude }).filter(|position| position.is_on_map());
    position.ok_or_else(|| format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}").into())
}

fn position_of(set: &SortedSet<'_>, member: &[u8]) -> Result<Option<Position>, Stop> {
    Ok(set.score(member)?.map(Position::of_score))
}

/// Returns the metres of a unit.
fn unit(name: &[u8]) -> Result<f64, Stop> {
    match &name.to_ascii_lowercase()[..] {
        b"m" => Ok(1.0),
        b"km" => Ok(1000.0),
        b"ft" => Ok(0.3048),
        b"mi" => Ok(1609.34),
        _ => Err("ERR unsupported unit provided. please use M, KM, FT, MI".into()),
    }
}

fn distance_reply(distance: f64) -> Reply {
    let scaled = (distance * 10_000.0).round_ties_even() as u64;
    Reply::Bulk(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).into())
}

fn position_reply(position: Position) -> Reply {
    Reply::Array([position.longitude, position.latitude].map(double::reply).into())
}

fn geoadd(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (options, words) = AddOptions::read(args.get(2..).unwrap_or_default(), true);
    let (triples @ [_, ..], []) = words.as_chunks() else { return Err(syntax_error()) };
    if options.only_new && options.only_present {
        return Err(syntax_error());
    }
    let mut members = Vec::with_capacity(triples.len());
    for [longitude, latitude, member] in triples {
        members.push((member, Cell::finest(position(longitude, latitude)?).scores().start));
    }
    add_all(view, arg(args, 1), options, &members)
}

fn geodist(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let unit_m = match args.get(4..).unwrap_or_default() {
        [] => 1.0,
        [name] => unit(name)?,
        _ => return Err(syntax_error()),
    };
    let set = SortedSet::open(view, arg(args, 1))?;
    let ends = position_of(&set, arg(args, 2))?.zip(position_of(&set, arg(args, 3))?);
    Ok(ends.map_or(Reply::Null, |(from, to)| distance_reply(shape::distance_m(from, to) / unit_m)))
}

/// Returns one reply for the position of each member among the arguments.
fn for_each(args: &[Bytes], view: &View<'_>, reply: fn(Option<Position>) -> Reply) -> Result<Reply, Stop> {
    let set = SortedSet::open(view, arg(args, 1))?;
    set.index().map_preload(args.iter().skip(2))?;
    let replies = args.iter().skip(2).map(|member| position_of(&set, member).map(reply));
    replies.collect::<Result<_, _>>().map(Reply::Array)
}

fn geohash(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    for_each(args, view, |position| position.map_or(Reply::Null, |found| Reply::Bulk(found.geohash().into())))
}

fn geopos(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    for_each(args, view, |position| position.map_or(Reply::NullArray, position_reply))
}

#[cfg(test)]
mod tests {
    use caskade_kv::Tuning;
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{Store, shown};

    #[test]
    fn the_cities_of_sicily_get_the_replies_of_redis() {
        let mut store = Store::default();
        for (command, expected) in [
            ("geoadd s 13.361389 38.115556 Palermo 15.087269 37.502669 Catania", "2"),
            ("geoadd s 0 86 Pole", "-ERR invalid longitude,latitude pair 0.000000,86.000000"),
            ("zscore s Palermo", "3479099956230698"),
            ("geodist s Palermo Catania km", "166.2742"),
            ("geohash s Palermo Rome", "[sqc8b49rny0 nil]"),
            ("geopos s Palermo", "[[13.361389338970184 38.1155563954963]]"),
            ("zadd odd 1e22 far", "1"),
            ("geopos odd far", "[[-179.99999731779099 -85.05112751263943]]"),
            ("georadius s 15 37 200 km withdist desc", "[[Palermo 190.4424] [Catania 56.4413]]"),
            ("geosearch s fromlonlat 15 37 bybox 400 120 km withhash", "[[Catania 3479447370796909]]"),
            ("georadiusbymember s Rome 1 m", "-ERR could not decode requested zset member"),
            ("georadius_ro s 15 37 200 km store t", "-ERR syntax error"),
            ("georadiusbymember s Palermo 200 km count 1 store u storedist t", "1"),
            ("zrange t 0 -1 withscores", "{Palermo: 0}"),
            ("geosearchstore t none frommember x byradius 1 m", "0"),
        ] {
            assert_eq!(store.show(command), expected, "{command}");
        }
        assert_eq!(store.events, ["del t"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn a_search_finds_each_member_within_its_radius_once(
            places in prop::collection::vec((170.0..190.0f64, -65.0..-50.0f64), 1..100),
            radius_km in 1.0..900.0f64,
        ) {
            let tuning = Tuning { page_bytes: 64, ..Tuning::default() };
            let mut store = Store { tuning, ..Store::default() };
            for (number, (longitude, latitude)) in places.iter().enumerate() {
                let longitude = if *longitude > 180.0 { longitude - 360.0 } else { *longitude };
                store.run(&format!("geoadd g {longitude} {latitude} {number}"));
            }
            let is_near = |number: &usize| {
                store.show(&format!("geodist g 0 {number}")).parse::<f64>().unwrap() <= radius_km * 1000.0
            };
            let expected: Vec<_> = (0..places.len()).filter(is_near).collect();
            let reply = store.run(&format!("georadiusbymember g 0 {radius_km} km"));
            let Some(Reply::Array(found)) = reply else { panic!("{reply:?}") };
            let mut found: Vec<usize> = found.iter().map(|member| shown(member).parse().unwrap()).collect();
            found.sort_unstable();
            prop_assert_eq!(found, expected);
        }
    }
}
