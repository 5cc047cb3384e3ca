//! Gives a stored tree the content of another head, by the pages in which the two differ.
//!
//! Equal pointers have equal subtrees, so the work depends on the difference only. The result does not depend
//! on the state that the sender expects: each page of the new tree is either reached by the stored head, or
//! is given and has the checksum of its pointer.
//!
//! Invariant: a patch writes only numbers that the stored head reaches or could allocate. A scrap may have
//! condemned any other number, and the sweeper would remove the new page (R20).

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Head, Pointer};

/// Upper bound of the bytes of the pages of one patch. They are one write. A larger change is staged.
pub const PATCH_BYTES_MAX: u64 = 32 << 20;
/// Upper bound of the pages that one patch writes, of those that it replaces or removes, and of the numbers
/// that it skips. A larger change is staged.
pub const PATCH_PAGES_MAX: usize = 1 << 16;

/// The result of comparing a new head with the stored one.
#[derive(Debug, PartialEq, Eq)]
pub enum Patched {
    /// These changes make the stored tree the new one.
    Whole(Patch),
    /// The numbers of pages that are needed and were not given. Pages below them may be needed, too.
    Lacks(Vec<u64>),
    /// No patch can make the change: the collection has to be staged.
    Unfit,
}

/// The changes of a stored tree.
#[derive(Debug, PartialEq, Eq)]
pub struct Patch {
    /// The new head, with the id of the stored tree.
    pub head: Head,
    /// The pages to write, by number.
    pub written: BTreeMap<u64, Bytes>,
    /// The numbers whose pages are to be removed, if they exist.
    pub removed: Vec<u64>,
}

/// Compares the trees of two heads level by level, from the top. `given` has pages of the new one, and `read`
/// returns an inner page of the stored one.
///
/// # Errors
/// Those of `read`.
pub fn patch<E>(
    stored: &Head,
    new: Head,
    given: &[(u64, Bytes)],
    mut read: impl FnMut(u64) -> Result<Option<Bytes>, E>,
) -> Result<Patched, E> {
    let Some((mut old_pointers, mut new_pointers)) = stored.pointers().zip(new.pointers()) else {
        return Ok(Patched::Unfit);
    };
    let given = BTreeMap::from_iter(given.iter().map(|(number, page)| (*number, page)));
    let mut written = BTreeMap::new();
    let mut dropped = Vec::new();
    while let Some(height) = old_pointers.iter().chain(&new_pointers).map(|pointer| pointer.height).max() {
        let level = |pointers: &mut Vec<Pointer>| {
            Vec::from_iter(pointers.extract_if(.., |pointer| pointer.height == height))
        };
        let mut old = BTreeMap::from_iter(level(&mut old_pointers).into_iter().map(|it| (it.number, it)));
        let mut lacking = Vec::new();
        for pointer in level(&mut new_pointers) {
            if old.get(&pointer.number) == Some(&pointer) {
                old.remove(&pointer.number);
            } else if let Some(&page) = given.get(&pointer.number) {
                match (pointer.children_in(page), written.insert(pointer.number, page.clone())) {
                    (Some(children), None) => new_pointers.extend(children),
                    _ => return Ok(Patched::Unfit),
                }
            } else {
                lacking.push(pointer.number);
            }
        }
        if (written.len() + lacking.len()).max(dropped.len() + old.len()) > PATCH_PAGES_MAX {
            return Ok(Patched::Unfit);
        }
        if !lacking.is_empty() {
            return Ok(Patched::Lacks(lacking));
        }
        dropped.extend(old.keys());
        for pointer in old.values().filter(|_| height > 0) {
            match read(pointer.number)?.and_then(|page| pointer.children_in(&page)) {
                Some(children) => old_pointers.extend(children),
                None => return Ok(Patched::Unfit),
            }
        }
    }
    Ok(complete(stored, new, written, dropped).map_or(Patched::Unfit, Patched::Whole))
}

/// Gives the new head its paging; `None` if a written page has a number that is not available.
fn complete(stored: &Head, new: Head, written: BTreeMap<u64, Bytes>, mut dropped: Vec<u64>) -> Option<Patch> {
    let before = stored.paging.as_ref()?;
    let numbers = Vec::from_iter(written.keys().copied());
    let after = before.patched(&dropped, &numbers, new.paging.as_ref()?)?;
    if after.next > before.next + PATCH_PAGES_MAX as u64 {
        return None;
    }
    // An aborted transaction may have left shadow pages there, which its reserve spares from now on.
    dropped.extend(before.next..after.next);
    dropped.retain(|number| !written.contains_key(number));
    Some(Patch { head: Head { paging: Some(after), ..new }, written, removed: dropped })
}
