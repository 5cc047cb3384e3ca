//! The patch of a string in pages: SETRANGE for the bytes that differ.

use caskade_kv::collection::Item;

use super::commands::{Patch, Whole, require};
use super::pair::{Difference, Pair};
use crate::export::commands::on;

/// The tree that maps the numbers of chunks to their bytes. Bytes that no chunk has are zeros.
const CHUNKS: usize = 0;
/// The place of the length of a chunk among the numbers of the head.
const CHUNK_LEN: usize = 1;
/// Number of equal bytes that cost less than a further command.
const BRIDGED_BYTES: usize = 64;

pub(super) fn patch(mut pair: Pair<'_>, patch: &mut Patch<'_>) -> Result<(), Whole> {
    let chunk_len = pair.new.content.numbers[CHUNK_LEN];
    let len = pair.new.string_len();
    require(chunk_len == pair.old.content.numbers[CHUNK_LEN] && len >= pair.old.string_len())?;
    if len > pair.old.string_len() {
        patch.add(on(&["SETRANGE"], patch.key).arg(len - 1).arg(&b"\0"[..]))?;
    }
    pair.prune(CHUNKS)?;
    pair.check_size(&[CHUNKS])?;
    let [old, new] = [&pair.old, &pair.new].map(|value| value.content.trees[CHUNKS].iter());
    let Difference { written, removed } = Difference::of(old, new, |chunk: &Item| chunk.key.clone())?;
    let offset = |chunk: &Item| {
        chunk.key.first_chunk().map(|key| u64::from(u32::from_be_bytes(*key)) * chunk_len).ok_or(Whole)
    };
    for (former, chunk) in &written {
        let former = former.as_ref().map_or(&[][..], |former| &former.value);
        overwrite(patch, offset(chunk)?, former, &chunk.value)?;
    }
    removed.values().try_for_each(|chunk| overwrite(patch, offset(chunk)?, &chunk.value, &[]))
}

/// Adds the commands that turn the old bytes at an offset into the new ones. Zeros follow both.
fn overwrite(patch: &mut Patch<'_>, offset: u64, old: &[u8], new: &[u8]) -> Result<(), Whole> {
    let byte = |bytes: &[u8], at: usize| bytes.get(at).copied().unwrap_or(0);
    let mut differing =
        (0..old.len().max(new.len())).filter(|at| byte(old, *at) != byte(new, *at)).peekable();
    while let Some(first) = differing.next() {
        let mut last = first;
        while let Some(next) = differing.next_if(|next| next - last <= BRIDGED_BYTES) {
            last = next;
        }
        let part = Vec::from_iter((first..=last).map(|at| byte(new, at)));
        patch.add(on(&["SETRANGE"], patch.key).arg(offset + first as u64).arg(&part[..]))?;
    }
    Ok(())
}
