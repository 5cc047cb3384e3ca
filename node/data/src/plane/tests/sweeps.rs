//! The sweeper of a node whose collections are outside the page cache.

use std::sync::atomic::{AtomicUsize, Ordering};

use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::Space;
use caskade_engine::testing::{Fault, FileCall};
use caskade_kv::collection::Kind;
use caskade_kv::{Call, Reply, Stop, Tuning, View};

use super::*;
use crate::sweeper::Sweeper;

const LISTS: usize = 300;

/// `list key add` adds 40 elements to a list, and `list key trim` removes all but one.
fn list(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let mut list = view.open_or_create(&args[1], Kind::List)?;
    match &args[2][..] {
        b"add" => (0..40).try_for_each(|_| list.trees[1].insert_at(u64::MAX, &[7; 50]))?,
        _ => drop(list.trees[1].remove_range(1..u64::MAX)?),
    }
    view.save(list, &[]).map(|_| Reply::Integer(0))
}

async fn change(plane: &Arc<Plane>, key: String, how: &'static str) {
    let (key, tuning) = (Bytes::from(key), Tuning { page_bytes: 128, ..Tuning::default() });
    let args = vec!["list".into(), key.clone(), how.into()];
    let call = Call { args, key_places: vec![1], writes: true, tuning, ..Call::default() };
    let action = Action::Transaction(Transaction::of(call.into()));
    plane.submit(Operation { key, action }).wait().await.unwrap();
}

async fn set(plane: &Arc<Plane>, key: String) {
    let (value, condition, expiry) = (Bytes::from("v"), Condition::Always, ExpiryPolicy::Clear);
    let action = Action::Set { value, user_flags: 0, expiry, condition, return_old: false };
    plane.submit(Operation { key: key.into(), action }).wait().await.unwrap();
}

/// Runs passes until a further one would find nothing.
async fn sweep(sweeper: &Arc<Sweeper>) {
    for _ in 0..3 {
        sweeper.start_if_due();
        while sweeper.is_running() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

fn count(plane: &Plane, space: Space) -> u64 {
    all_partitions().map(|partition| plane.engine().space_stats(partition, space).live_keys).sum()
}

#[tokio::test]
async fn sweeper_reads_only_changed_collections_and_frees_their_cold_pages() {
    for tag in ["", "{together}"] {
        let disk = FaultyFileSystem::new();
        let plane = alone_on(&disk, &Stopping::after(u64::MAX, 0));
        let mut state = founded();
        state.protocol_version = 6;
        state.epoch += 1;
        plane.follow(Arc::new(state), 1);
        plane.set_functions(|_| Some(list));
        for number in 0..LISTS {
            change(&plane, format!("{tag}{number}"), "add").await;
        }
        let (sweeper, pages) = (Sweeper::new(&plane.cells), count(&plane, Space::Pages));
        let reads = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&reads);
        disk.evict();
        disk.watch_reads(move || _ = counted.fetch_add(1, Ordering::Relaxed));
        sweep(&sweeper).await;
        assert!(
            (1..=LISTS / 10).contains(&reads.load(Ordering::Relaxed)),
            "{reads:?} reads in the first pass"
        );

        for number in 0..LISTS {
            set(&plane, format!("{tag}{{{number}}} is beside its list")).await;
        }
        disk.evict();
        disk.inject(Fault::io_error(FileCall::Read, 0).lasting());
        sweep(&sweeper).await;
        assert_eq!(disk.clear_faults(), 0, "unchanged collections were read");
        assert_eq!((count(&plane, Space::Roots), count(&plane, Space::Pages)), (LISTS as u64, pages));

        // A successor has no notes, and a blind write does not know that it replaces a head.
        for (sweeper, numbers) in [(sweeper, 0..LISTS / 2), (Sweeper::new(&plane.cells), LISTS / 2..LISTS)] {
            for number in numbers.clone() {
                if number % 2 == 0 {
                    change(&plane, format!("{tag}{number}"), "trim").await;
                }
                set(&plane, format!("{tag}{number}")).await;
            }
            disk.evict();
            sweep(&sweeper).await;
            let left = (LISTS - numbers.end) as u64;
            assert_eq!(
                (count(&plane, Space::Roots), count(&plane, Space::Pages)),
                (left, pages / LISTS as u64 * left)
            );
        }
    }
}
