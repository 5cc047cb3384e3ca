//! The searches for the members within a circle or a box.

use bytes::Bytes;
use caskade_kv::{Event, Reply, Stop, View};

use super::cell::Position;
use super::shape::Shape;
use super::{distance_reply, position, position_of, position_reply, unit};
use crate::arguments::{arg, check_count, integer, syntax_error};
use crate::double;
use crate::sorted_set::{SortedSet, store};

/// The commands, which differ in their arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    AroundPosition { may_store: bool },
    AroundMember { may_store: bool },
    Search,
    SearchStore,
}

/// Where a search is centred. A member of an absent key has the default position.
#[derive(Clone, Copy)]
enum Centre {
    Member(Position),
    Given(Position),
}

#[derive(Default)]
struct Query<'a> {
    centre: Option<Centre>,
    /// The area, and the metres of its unit.
    area: Option<(Shape, f64)>,
    is_descending: Option<bool>,
    count: Option<usize>,
    /// Whether the search ends with the first `count` members that it finds.
    takes_any: bool,
    with_distance: bool,
    with_score: bool,
    with_position: bool,
    destination: Option<&'a Bytes>,
    stores_distance: bool,
}

/// A member within the area.
struct Found {
    member: Bytes,
    score: f64,
    distance_m: f64,
}

fn member_centre(set: &SortedSet<'_>, member: &[u8]) -> Result<Centre, Stop> {
    let position = position_of(set, member)?.or((set.len() == 0).then(Position::default));
    position.map(Centre::Member).ok_or_else(|| "ERR could not decode requested zset member".into())
}

fn circle(radius: &[u8], unit_name: &[u8]) -> Result<(Shape, f64), Stop> {
    let radius = double::parse(radius).ok_or("ERR need numeric radius")?;
    if radius < 0.0 {
        return Err("ERR radius cannot be negative".into());
    }
    unit(unit_name).map(|unit_m| (Shape::Circle { radius: radius * unit_m }, unit_m))
}

fn rectangle(width: &[u8], height: &[u8], unit_name: &[u8]) -> Result<(Shape, f64), Stop> {
    let width = double::parse(width).ok_or("ERR need numeric width")?;
    let height = double::parse(height).ok_or("ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err("ERR height or width cannot be negative".into());
    }
    unit(unit_name).map(|unit_m| (Shape::Box { width: width * unit_m, height: height * unit_m }, unit_m))
}

impl<'a> Query<'a> {
    fn read(args: &'a [Bytes], form: Form, set: &SortedSet<'_>) -> Result<Self, Stop> {
        let mut query = Self::default();
        let mut next = match form {
            Form::AroundPosition { .. } => {
                query.centre = Some(Centre::Given(position(arg(args, 2), arg(args, 3))?));
                query.area = Some(circle(arg(args, 4), arg(args, 5))?);
                6
            }
            Form::AroundMember { .. } => {
                query.centre = Some(member_centre(set, arg(args, 2))?);
                // Redis does not read the radius for an absent key.
                let area =
                    if set.len() == 0 { circle(b"0", b"m") } else { circle(arg(args, 3), arg(args, 4)) };
                query.area = Some(area?);
                5
            }
            Form::Search => 2,
            Form::SearchStore => {
                query.destination = args.get(1);
                3
            }
        };
        while let Some([word, rest @ ..]) = args.get(next..) {
            next += 1 + query.read_option(&word.to_ascii_lowercase(), rest, form, set)?;
        }
        Ok(query)
    }

    /// Reads one option, and returns the number of its arguments.
    fn read_option(
        &mut self,
        word: &[u8],
        rest: &'a [Bytes],
        form: Form,
        set: &SortedSet<'_>,
    ) -> Result<usize, Stop> {
        let is_search = matches!(form, Form::Search | Form::SearchStore);
        let may_store =
            matches!(form, Form::AroundPosition { may_store: true } | Form::AroundMember { may_store: true });
        match (word, rest) {
            (b"withdist", _) => self.with_distance = true,
            (b"withhash", _) => self.with_score = true,
            (b"withcoord", _) => self.with_position = true,
            (b"any", _) => self.takes_any = true,
            (b"asc" | b"desc", _) => self.is_descending = Some(word == b"desc"),
            (b"storedist", _) if form == Form::SearchStore => self.stores_distance = true,
            (b"count", [count, ..]) => {
                let count = usize::try_from(integer(count)?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or("ERR COUNT must be > 0")?);
                return Ok(1);
            }
            (b"store" | b"storedist", [key, ..]) if may_store => {
                (self.destination, self.stores_distance) = (Some(key), word == b"storedist");
                return Ok(1);
            }
            _ if is_search => return self.read_place(word, rest, set),
            _ => return Err(syntax_error()),
        }
        Ok(0)
    }

    /// Reads an option of GEOSEARCH that states the centre or the area. Each may be repeated.
    fn read_place(&mut self, word: &[u8], rest: &[Bytes], set: &SortedSet<'_>) -> Result<usize, Stop> {
        match (word, rest, self.centre, self.area) {
            (b"frommember", [member, ..], None | Some(Centre::Member(_)), _) => {
                self.centre = Some(member_centre(set, member)?);
                Ok(1)
            }
            (b"fromlonlat", [longitude, latitude, ..], None | Some(Centre::Given(_)), _) => {
                self.centre = Some(Centre::Given(position(longitude, latitude)?));
                Ok(2)
            }
            (b"byradius", [radius, unit, ..], _, None | Some((Shape::Circle { .. }, _))) => {
                self.area = Some(circle(radius, unit)?);
                Ok(2)
            }
            (b"bybox", [width, height, unit, ..], _, None | Some((Shape::Box { .. }, _))) => {
                self.area = Some(rectangle(width, height, unit)?);
                Ok(3)
            }
            _ => Err(syntax_error()),
        }
    }

    fn has_details(&self) -> bool {
        self.with_distance || self.with_score || self.with_position
    }

    /// Returns the members within the area, in the order of the reply.
    fn find(&self, set: &SortedSet<'_>, centre: Position, shape: Shape) -> Result<Vec<Found>, Stop> {
        let mut found = Vec::new();
        'cells: for cell in shape.cells(centre) {
            let scores = cell.scores();
            for scored in set.range(set.rank(scores.start, &[])?..set.rank(scores.end, &[])?) {
                let (member, score) = scored?;
                let within = shape.distance_within_m(centre, Position::of_score(score));
                found.extend(within.map(|distance_m| Found { member, score, distance_m }));
                if self.takes_any && self.count == Some(found.len()) {
                    break 'cells;
                }
                check_count(found.len() as u64)?;
            }
        }
        // A count asks for the nearest members.
        match self.is_descending.or((self.count.is_some() && !self.takes_any).then_some(false)) {
            Some(false) => found.sort_by(|a, b| a.distance_m.total_cmp(&b.distance_m)),
            Some(true) => found.sort_by(|a, b| b.distance_m.total_cmp(&a.distance_m)),
            None => {}
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        Ok(found)
    }

    fn reply(&self, found: Found, unit_m: f64) -> Reply {
        if !self.has_details() {
            return Reply::Bulk(found.member);
        }
        let mut parts = vec![Reply::Bulk(found.member)];
        parts.extend(self.with_distance.then(|| distance_reply(found.distance_m / unit_m)));
        parts.extend(self.with_score.then_some(Reply::Integer(found.score as i64)));
        parts.extend(self.with_position.then(|| position_reply(Position::of_score(found.score))));
        Reply::Array(parts)
    }
}

pub(super) fn search(args: &[Bytes], view: &mut View<'_>, form: Form) -> Result<Reply, Stop> {
    let (key, storing, event) = match form {
        Form::SearchStore => (arg(args, 2), "GEOSEARCHSTORE", Event::GeoSearchStore),
        _ => (arg(args, 1), "STORE option in GEORADIUS", Event::GeoRadiusStore),
    };
    let set = SortedSet::open(view, key)?;
    let query = Query::read(args, form, &set)?;
    if query.destination.is_some() && query.has_details() {
        let text = format!("ERR {storing} is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
        return Err(text.into());
    }
    let lacks = |options: &str| {
        // Redis repeats the client's spelling, which a call does not keep. Most clients send upper case.
        let name = String::from_utf8_lossy(arg(args, 0)).to_ascii_uppercase();
        format!("ERR exactly one of {options} can be specified for {name}")
    };
    let (Centre::Member(centre) | Centre::Given(centre)) =
        query.centre.ok_or_else(|| lacks("FROMMEMBER or FROMLONLAT"))?;
    let (shape, unit_m) = query.area.ok_or_else(|| lacks("BYRADIUS and BYBOX"))?;
    if query.takes_any && query.count.is_none() {
        return Err("ERR the ANY argument requires COUNT argument".into());
    }
    let found = query.find(&set, centre, shape)?.into_iter();
    let Some(destination) = query.destination else {
        return Ok(Reply::Array(found.map(|found| query.reply(found, unit_m)).collect()));
    };
    let scored = |found: Found| {
        (found.member, if query.stores_distance { found.distance_m / unit_m } else { found.score })
    };
    store(view, destination, found.map(scored).collect(), event)
}
