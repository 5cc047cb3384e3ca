//! Finds the keys that may be the largest, in a cluster whose data exceed the page cache.
//!
//! Asking for the size of each key would take a disk request for each. Reading all records in
//! [rounds](crate::rounds) takes far fewer, although it sends their values.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_engine::slots::all_partitions;

use crate::client::{Addr, Client};
use crate::collections::names::Key;
use crate::follow::push::bytes_with_pages;
use crate::output::bar;
use crate::partitions::{Role, Source};
use crate::rounds::{Reached, Turn, read_in_rounds};

/// Connections that read partitions concurrently.
const CONNECTIONS: usize = 8;

/// Returns the `count` keys of the selected database that store the most bytes, or have done so during the
/// call. Returns `None` if the nodes advise no rounds.
///
/// # Errors
/// The nodes did not answer.
pub async fn candidates(addr: &Addr, count: usize) -> anyhow::Result<Option<Vec<Vec<u8>>>> {
    // A user may have the right to scan, and not to read the ring.
    let Ok(mut sources) = Source::several(addr, CONNECTIONS, &Budget::default()).await else {
        return Ok(None);
    };
    let Ok(databases) = Client::connect(addr).await?.databases().await else { return Ok(None) };
    let largest = RefCell::new(BTreeSet::<(u64, Bytes)>::new());
    let note = |record: &Record| {
        let key = Key::of(&databases, &record.key).filter(|key| key.database == addr.database().unwrap_or(0));
        let Some(key) = key.filter(|_| record.value.is_some()) else { return };
        let mut largest = largest.borrow_mut();
        largest.insert((bytes_with_pages(record) - record.key.len() as u64, key.name));
        if largest.len() > count {
            largest.pop_first();
        }
    };
    let versions = RefCell::new(vec![0; all_partitions().len()]);
    let read = async |source: &mut Source, turn: Turn| {
        let page = source.page_of(Role::Primary, turn).await?;
        page.records.iter().for_each(note);
        versions.borrow_mut()[usize::from(turn.partition)] = page.up_to;
        anyhow::Ok(Reached::of(&page))
    };
    let bar = bar("keys", all_partitions().len() as u64);
    let starts = all_partitions().map(|partition| (partition, 0));
    let is_advised = read_in_rounds((&mut sources, Role::Primary), starts, &bar, &read).await;
    bar.finish_and_clear();
    let (true, Some(source)) = (is_advised?, sources.first_mut()) else { return Ok(None) };
    for partition in all_partitions() {
        let mut next = Some(versions.borrow()[usize::from(partition)]);
        while let Some(after) = next {
            next = read(source, Turn { partition, after, count: u64::MAX }).await?.map(|it| it.up_to);
        }
    }
    Ok(Some(largest.take().into_iter().map(|(_, name)| name.to_vec()).collect()))
}
