//! The commands that search a list for an element. Their time grows with the part that they search.

use bytes::Bytes;
use caskade_kv::{Event, Reply, Stop, View};

use super::layout::{End, List, range};
use super::open;
use crate::arguments::counts::{at_least, signed};
use crate::arguments::{arg, check_count, is, number, syntax_error};

/// A search for the occurrences of an element.
struct Search {
    from: End,
    /// Occurrences before the first that counts.
    skipped: u64,
    /// Number of occurrences at which it ends; 0: none.
    count: u64,
    /// Number of compared elements at which it ends; 0: none.
    compared: u64,
}

impl Search {
    const FIRST: Self = Self { from: End::Left, skipped: 0, count: 1, compared: 0 };

    /// Returns the ranks of the occurrences, in the order in which they are met.
    fn ranks(&self, view: &View<'_>, list: &List<'_>, wanted: &Bytes) -> Result<Vec<u64>, Stop> {
        view.search(|| self.walk(list, wanted))
    }

    fn walk(&self, list: &List<'_>, wanted: &Bytes) -> Result<Vec<u64>, Stop> {
        let ranks = self.from.ranks(if self.compared == 0 { u64::MAX } else { self.compared }, list.len());
        let (mut found, mut seen) = (Vec::new(), 0);
        for (rank, value) in self.from.walk(ranks.clone()).zip(self.from.walk(range(&list.collection, ranks)))
        {
            if value? != wanted {
                continue;
            }
            seen += 1;
            if seen > self.skipped {
                found.push(rank);
                check_count(found.len() as u64)?;
                if found.len() as u64 == self.count {
                    break;
                }
            }
        }
        Ok(found)
    }
}

/// Returns the end at which a search with a count of this sign begins.
fn end_of(count: i64) -> End {
    if count < 0 { End::Right } else { End::Left }
}

pub(super) fn lpos(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (mut search, mut has_count) = (Search::FIRST, false);
    for option in args.get(3..).unwrap_or_default().chunks(2) {
        match option {
            [word, rank] if is(word, "rank") => {
                let rank = signed(rank)?;
                search.from = end_of(rank);
                search.skipped = rank.unsigned_abs().checked_sub(1).ok_or(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                     or use negative to start from the end of the list",
                )?;
            }
            [word, count] if is(word, "count") => {
                (search.count, has_count) = (at_least(0, count, "ERR COUNT can't be negative")?, true);
            }
            [word, len] if is(word, "maxlen") => {
                search.compared = at_least(0, len, "ERR MAXLEN can't be negative")?;
            }
            _ => return Err(syntax_error()),
        }
    }
    let ranks = open(view, arg(args, 1))?.map(|list| search.ranks(view, &list, arg(args, 2))).transpose()?;
    let mut ranks = ranks.into_iter().flatten().map(number);
    Ok(if has_count { Reply::Array(ranks.collect()) } else { ranks.next().unwrap_or(Reply::Null) })
}

pub(super) fn lrem(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let count = signed(arg(args, 2))?;
    let Some(mut list) = open(view, arg(args, 1))? else { return Ok(number(0)) };
    let search = Search { from: end_of(count), count: count.unsigned_abs(), ..Search::FIRST };
    let mut ranks = search.ranks(view, &list, arg(args, 3))?;
    ranks.sort_unstable();
    // From the right, so that the other ranks stay valid.
    for run in ranks.chunk_by(|rank, next| rank + 1 == *next).rev() {
        let first = run.first().copied().unwrap_or_default();
        list.remove(first..first + run.len() as u64)?;
    }
    if !ranks.is_empty() {
        list.save(view, &[Event::LRem])?;
    }
    Ok(number(ranks.len() as u64))
}

pub(super) fn linsert(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let is_after = is(arg(args, 2), "after");
    if !is_after && !is(arg(args, 2), "before") {
        return Err(syntax_error());
    }
    let Some(mut list) = open(view, arg(args, 1))? else { return Ok(number(0)) };
    let Some(pivot) = Search::FIRST.ranks(view, &list, arg(args, 3))?.pop() else {
        return Ok(Reply::Integer(-1));
    };
    list.insert(pivot + u64::from(is_after), arg(args, 4))?;
    let len = list.len();
    list.save(view, &[Event::LInsert])?;
    Ok(number(len))
}
