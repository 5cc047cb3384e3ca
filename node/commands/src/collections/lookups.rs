//! The members of one collection that an intersection or a difference looks up in another.

use bytes::Bytes;
use caskade_kv::Stop;
use caskade_kv::collection::Tree;

/// Members of the first batch. Each further one doubles, because a command with a limit may end early.
const FIRST_BATCH: usize = 16;
/// Members of the largest batch.
const LARGEST_BATCH: usize = 32 * 1024;

/// Returns the members unchanged, and preloads their pages in the map of the other collection.
pub(crate) fn preloading<T>(
    mut members: impl Iterator<Item = Result<T, Stop>>,
    name: fn(&T) -> &Bytes,
    map: Option<&Tree<'_>>,
) -> impl Iterator<Item = Result<T, Stop>> {
    let (map, mut batch, mut size) = (map.filter(|map| map.preloads()), Vec::new().into_iter(), FIRST_BATCH);
    std::iter::from_fn(move || {
        let Some(map) = map else { return members.next() };
        if batch.len() == 0 {
            let next: Result<Vec<T>, Stop> = members.by_ref().take(size).collect();
            match next.and_then(|next| map.map_preload(next.iter().map(name)).map(|()| next)) {
                Ok(next) => (batch, size) = (next.into_iter(), LARGEST_BATCH.min(2 * size)),
                Err(stop) => return Some(Err(stop)),
            }
        }
        batch.next().map(Ok)
    })
}
