//! The members of a sorted set in the trees of its collection.
//!
//! ```text
//! tree 0, the order:  key: score 8 | member       no value
//! tree 1, the index:  a map from member to score 8
//! ```
//!
//! The bytes of scores sort as the numbers do. Invariants: no score is a NaN or -0. The index has all members
//! if the order has pages, and is empty otherwise: a search through the head reads nothing.

use std::ops::Range;

use bytes::Bytes;
use caskade_kv::collection::{Collection, Element, Item, Kind, Tree};
use caskade_kv::{Event, PAGES_READ_BYTES_MAX, Reply, Stop, View};

use crate::arguments::counts::check_part;
use crate::collections::elements::{Elements, unfitting};
use crate::collections::scan;
use crate::double;

const ORDER: usize = 0;
const INDEX: usize = 1;
const SCORE_LEN: usize = 8;
const SIGN: u64 = 1 << 63;

/// A member and its score.
pub(crate) type Scored = (Bytes, f64);

/// The direction in which members are counted and returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Ascending,
    Descending,
}

impl Order {
    /// Returns the ranks of the members at these places of a range, as far as it has them.
    pub(super) fn ascending(self, places: Range<u64>, within: Range<u64>) -> Range<u64> {
        let len = within.end - within.start;
        let (start, end) = (places.start.min(len), places.end.min(len));
        match self {
            Self::Ascending => within.start + start..within.start + end,
            Self::Descending => within.end - end..within.end - start,
        }
    }
}

/// Returns members as a reply, alone or with their scores.
pub(super) fn listed(members: Vec<Scored>, with_scores: bool) -> Reply {
    let members = members.into_iter().map(|(member, score)| (Reply::Bulk(member), score));
    match with_scores {
        true => Reply::Pairs(members.map(|(member, score)| (member, double::reply(score))).collect()),
        false => Reply::Array(members.map(|(member, _)| member).collect()),
    }
}

/// Returns a number that sorts as the score does.
fn ordinal(score: f64) -> u64 {
    // The sum turns -0 into 0.
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

/// Puts members into the order of a set.
pub(super) fn sort(members: &mut [Scored]) {
    members.sort_unstable_by(|(a, x), (b, y)| ordinal(*x).cmp(&ordinal(*y)).then_with(|| a.cmp(b)));
}

fn score_in(bytes: &[u8]) -> Result<f64, Stop> {
    let ordinal = u64::from_be_bytes(*bytes.first_chunk().ok_or(Stop::Damaged)?);
    Ok(f64::from_bits(if ordinal & SIGN == 0 { !ordinal } else { ordinal & !SIGN }))
}

fn order_key(score: f64, member: &[u8]) -> Vec<u8> {
    [&ordinal(score).to_be_bytes(), member].concat()
}

fn scored(item: Result<Item, Stop>) -> Result<Scored, Stop> {
    let mut key = item?.key;
    let score = score_in(&key)?;
    bytes::Buf::advance(&mut key, SCORE_LEN);
    Ok((key, score))
}

fn score_of(set: &Collection<'_>, member: &[u8]) -> Result<Option<f64>, Stop> {
    if !set.trees[INDEX].is_empty() {
        return set.trees[INDEX].map_get(member)?.map(|bytes| score_in(&bytes)).transpose();
    }
    set.trees[ORDER].inline_keys().find(|key| key.get(SCORE_LEN..) == Some(member)).map(score_in).transpose()
}

fn insert(set: &mut Collection<'_>, member: &[u8], score: f64) -> Result<(), Stop> {
    set.trees[ORDER].insert(&order_key(score, member), &[])?;
    if !set.trees[INDEX].is_empty() {
        set.trees[INDEX].map_insert(member, &ordinal(score).to_be_bytes())?;
    }
    fit_index(set)
}

/// Builds the index if the order has left the head, and drops it if the order has returned.
fn fit_index(set: &mut Collection<'_>) -> Result<(), Stop> {
    let [order, index, ..] = &mut set.trees;
    if order.is_inline() {
        return index.remove_range(0..u64::MAX);
    }
    if index.is_empty() {
        let item = |item| scored(item).map(|(member, score)| (member, ordinal(score).to_be_bytes()));
        order.announce(order.len())?;
        index.map_fill(&order.iter().map(item).collect::<Result<Vec<_>, _>>()?)?;
    }
    Ok(())
}

/// Returns the members of a sorted set, from the lowest score.
pub(crate) fn elements<'c>(set: &'c Collection<'_>) -> Elements<'c> {
    let members = set.trees[ORDER].iter().map(scored);
    Box::new(members.map(|scored| scored.map(|(member, score)| Element::Scored(member, score))))
}

/// Returns the members of a range of ranks.
pub(crate) fn members_in(
    set: &Collection<'_>,
    ranks: Range<u64>,
) -> impl Iterator<Item = Result<Bytes, Stop>> {
    set.trees[ORDER].range(ranks).map(|item| Ok(scored(item)?.0))
}

/// Adds a new member to a sorted set.
pub(crate) fn add(set: &mut Collection<'_>, element: Element) -> Result<(), Stop> {
    match element {
        Element::Scored(member, score) if !score.is_nan() && score_of(set, &member)?.is_none() => {
            insert(set, &member, score)
        }
        _ => Err(unfitting()),
    }
}

/// A sorted set with its unsaved changes. That of an absent key is empty.
#[derive(Debug)]
pub(crate) struct SortedSet<'a>(Collection<'a>);

impl<'a> SortedSet<'a> {
    pub(crate) fn open(view: &View<'a>, key: &Bytes) -> Result<Self, Stop> {
        view.open_or_create(key, Kind::SortedSet).map(Self)
    }

    /// Returns a set of distinct members that replaces whatever the key has.
    pub(super) fn of(view: &View<'a>, key: &Bytes, mut members: Vec<Scored>) -> Result<Self, Stop> {
        let mut set = view.create(key, Kind::SortedSet);
        sort(&mut members);
        set.trees[ORDER].fill(members.iter().map(|(member, score)| (order_key(*score, member), [0; 0])))?;
        if !set.trees[ORDER].is_inline() {
            let items = members.into_iter().map(|(member, score)| (member, ordinal(score).to_be_bytes()));
            set.trees[INDEX].map_fill(&Vec::from_iter(items))?;
        }
        Ok(Self(set))
    }

    pub(super) fn save(self, view: &mut View<'_>, event: Event) -> Result<(), Stop> {
        view.save(self.0, &[event])
    }

    fn order(&self) -> &Tree<'a> {
        &self.0.trees[ORDER]
    }

    pub(crate) fn len(&self) -> u64 {
        self.order().len()
    }

    /// Returns the bytes that a walk through all members reads.
    pub(super) fn bytes(&self) -> u64 {
        self.order().bytes()
    }

    pub(crate) fn score(&self, member: &[u8]) -> Result<Option<f64>, Stop> {
        score_of(&self.0, member)
    }

    /// Returns the map from members to scores.
    pub(crate) fn index(&self) -> &Tree<'a> {
        &self.0.trees[INDEX]
    }

    /// Preloads the pages of members that will get these scores, or be removed.
    pub(super) fn preload_for_change<'m>(
        &self,
        changes: impl ExactSizeIterator<Item = (&'m Bytes, Option<f64>)> + Clone,
    ) -> Result<(), Stop> {
        if changes.len() < 2 {
            return Ok(());
        }
        self.index().map_preload(changes.clone().map(|(member, _)| member))?;
        self.order().preload(changes.flat_map(|(member, new)| {
            self.score(member).ok().flatten().into_iter().chain(new).map(|score| order_key(score, member))
        }))
    }

    /// Returns the number of the members before this place in the order.
    pub(crate) fn rank(&self, score: f64, member: &[u8]) -> Result<u64, Stop> {
        self.order().rank(&order_key(score, member))
    }

    /// Returns the number of the members with this score or a lower one.
    pub(super) fn rank_after(&self, score: f64) -> Result<u64, Stop> {
        self.order().rank(&(ordinal(score) + 1).to_be_bytes())
    }

    pub(super) fn at(&self, rank: u64) -> Result<Option<Scored>, Stop> {
        self.range(rank..rank + 1).next().transpose()
    }

    /// Returns the members of these ranks. Reads each leaf once.
    pub(super) fn at_each(&self, ranks: &[u64]) -> Result<Vec<Scored>, Stop> {
        let mut sorted = ranks.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        self.order().preload_ranks(&sorted)?;
        let (mut items, mut next, mut members) = (self.order().iter(), 0, Vec::with_capacity(sorted.len()));
        for rank in &sorted {
            members.extend(items.nth((rank - next) as usize).map(scored).transpose()?);
            next = rank + 1;
        }
        Ok(ranks.iter().filter_map(|rank| members.get(sorted.binary_search(rank).ok()?).cloned()).collect())
    }

    pub(crate) fn range(&self, ranks: Range<u64>) -> impl DoubleEndedIterator<Item = Result<Scored, Stop>> {
        self.order().range(ranks).map(scored)
    }

    /// Returns the members of a range of existing ranks, unless they are more than one command may return.
    pub(super) fn read(&self, ranks: Range<u64>, order: Order) -> Result<Vec<Scored>, Stop> {
        check_part(self.order(), ranks.end - ranks.start)?;
        match order {
            Order::Ascending => self.range(ranks).collect(),
            Order::Descending => self.range(ranks).rev().collect(),
        }
    }

    /// Returns the next cursor and the members of a page. A set without an index is one page.
    pub(super) fn scan(&self, cursor: u64, options: &scan::Options<'_>) -> Result<(u64, Vec<Scored>), Stop> {
        if self.order().is_inline() {
            let mut members = self.read(0..self.len(), Order::Ascending)?;
            members.retain(|(member, _)| options.selects(member));
            return Ok((0, members));
        }
        let (next, items) = options.page(&self.0.trees[INDEX], cursor)?;
        let members = items.into_iter().map(|item| Ok((item.key, score_in(&item.value)?)));
        Ok((next, members.collect::<Result<_, Stop>>()?))
    }

    /// Sets the score of a member, given its present one.
    pub(super) fn set(&mut self, member: &[u8], present: Option<f64>, score: f64) -> Result<(), Stop> {
        if let Some(present) = present {
            self.0.trees[ORDER].remove(&order_key(present, member))?;
        }
        insert(&mut self.0, member, score)
    }

    /// Removes a member. Returns whether it was present.
    pub(super) fn remove(&mut self, member: &[u8]) -> Result<bool, Stop> {
        let Some(score) = self.score(member)? else { return Ok(false) };
        self.0.trees[ORDER].remove(&order_key(score, member))?;
        self.0.trees[INDEX].map_remove(member)?;
        fit_index(&mut self.0).map(|()| true)
    }

    /// Removes the members of a range of existing ranks, and saves the set if there are any.
    ///
    /// Neighbours in the order are scattered over the index. So the work grows with the removed members, or
    /// with the remaining ones if these are fewer: then the index is rebuilt.
    pub(super) fn cut(mut self, view: &mut View<'_>, ranks: Range<u64>, event: Event) -> Result<(), Stop> {
        let (key, removed) = (self.0.key().clone(), ranks.end - ranks.start);
        let kept = self.len() - removed;
        if removed == 0 {
            return Ok(());
        }
        if kept == 0 {
            view.remove(&key)?;
            [event, Event::Delete].into_iter().for_each(|event| view.notify(&key, event));
            return Ok(());
        }
        check_part(self.order(), removed.min(kept))?;
        let [order, index, ..] = &mut self.0.trees;
        if kept < removed {
            index.remove_range(0..u64::MAX)?;
        } else if index.bytes().min(removed * u64::from(view.tuning().page_bytes / 2)) > PAGES_READ_BYTES_MAX
        {
            return Err(Stop::too_large());
        } else if !index.is_empty() {
            index.map_remove_all(
                order.range(ranks.clone()).map(|item| Ok(scored(item)?.0)).collect::<Result<_, Stop>>()?,
            )?;
        }
        order.remove_range(ranks)?;
        fit_index(&mut self.0)?;
        self.save(view, event)
    }
}
