//! Chooses the pages that a reader on another node probably needs after the one that it asks for.
//!
//! The choice is only a hint: a page that cannot be read is left out, and the reader checks all others.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Head, Pointer};

/// Bytes that a page counts for besides its content.
const PAGE_OVERHEAD: u64 = 48;
/// Finding a page by its number reads the inner pages before it, about a hundredth of the tree. That pays
/// only for a reader who takes at least this part of the tree.
const SEARCHED_PART: u64 = 256;
/// Bytes of the elements of a large tree.
const LARGE_BYTES: u64 = 16 << 20;
/// Upper bound of the inner pages that one search reads.
const SEARCHED_PAGES_MAX: usize = 32 * 1024;

/// Returns about `bytes_max` of the pages before, below and after a page of this head, by number.
pub fn pages_near(
    head: &Head,
    (number, page): (u64, &Bytes),
    bytes_max: u64,
    mut read: impl FnMut(u64) -> Option<Bytes>,
) -> Vec<(u64, Bytes)> {
    let bytes_of = |pointers: &[Pointer]| pointers.iter().map(|pointer| pointer.bytes).sum::<u64>();
    let (roots, children) = (head.pointers().unwrap_or_default(), Pointer::all_in(page).unwrap_or_default());
    // A reader that misses an inner page of a large tree has none of the pages below it, but may have those
    // around it.
    let is_ahead = !children.is_empty() && bytes_of(&roots) > LARGE_BYTES;
    let pays = !is_ahead && bytes_of(&roots) / SEARCHED_PART <= bytes_max;
    let (before, mut waiting) = match pays.then(|| search(roots, number, bytes_max / 2, &mut read)).flatten()
    {
        Some(found) => found,
        None if bytes_of(&children) <= bytes_max => Default::default(),
        None => return Vec::new(),
    };
    let mut near: Vec<_> = before.iter().filter_map(|(number, _)| Some((*number, read(*number)?))).collect();
    let mut bytes: u64 = before.iter().map(|(_, bytes)| bytes).sum();
    waiting.extend(children.into_iter().rev());
    while let Some(next) = waiting.pop() {
        if bytes + PAGE_OVERHEAD + leaf_bytes(&next) > bytes_max {
            break;
        }
        bytes += PAGE_OVERHEAD;
        let Some(page) = read(next.number) else {
            // So a reader that notes its misses, and loads them together, loads only what it needs.
            bytes += next.bytes;
            continue;
        };
        bytes += page.len() as u64;
        if next.height > 0 {
            waiting.extend(next.children_in(&page).into_iter().flatten().rev());
        }
        near.push((next.number, page));
    }
    near
}

fn leaf_bytes(pointer: &Pointer) -> u64 {
    if pointer.height == 0 { pointer.bytes } else { 0 }
}

/// Numbers and bytes of the pages before a page, and the pointers after it, the next one last.
type Around = (VecDeque<(u64, u64)>, Vec<Pointer>);

/// Walks the inner pages up to the page with this number.
fn search(
    mut waiting: Vec<Pointer>,
    number: u64,
    before_bytes_max: u64,
    read: &mut impl FnMut(u64) -> Option<Bytes>,
) -> Option<Around> {
    let (mut before, mut before_bytes, mut reads) = (VecDeque::new(), 0, 0..SEARCHED_PAGES_MAX);
    waiting.reverse();
    loop {
        let next = waiting.pop()?;
        if next.number == number {
            return Some((before, waiting));
        }
        let mut bytes = PAGE_OVERHEAD + leaf_bytes(&next);
        if next.height > 0
            && let Some(page) = reads.next().map(|_| read(next.number))?
        {
            waiting.extend(next.children_in(&page)?.into_iter().rev());
            bytes += page.len() as u64;
        }
        before.push_back((next.number, bytes));
        before_bytes += bytes;
        while before_bytes > before_bytes_max {
            before_bytes -= before.pop_front()?.1;
        }
    }
}
