//! Tests of the driver on a store in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::page_key;
use futures::future::BoxFuture;

use super::groups::Member;
use super::store::PageList;
use super::{Driver, Part, Piece, Store, Work};
use crate::channels::Message;
use crate::exchange::Ticket;
use crate::kv::collection::{Collection, Kind, PAGE_BYTES};
use crate::kv::{
    Action, At, Call, Entry, Failure, Function, Operation, Outcome, PageRequest, Reply, conclude_with,
};

/// Records whose pages take 20 ms each.
struct SlowDisk(BTreeMap<Bytes, Entry>);

/// Returns a command that counts the elements of a list one by one.
fn functions(_name: &[u8]) -> Option<Function> {
    Some(|args, view| {
        let list = view.open_or_create(&args[1], Kind::List)?;
        if args[0] == "preload" {
            list.trees[0].preload_ranks(&Vec::from_iter(0..list.trees[0].len()))?;
        }
        list.trees[0].iter().try_fold(0, |count, item| item.map(|_| count + 1)).map(Reply::Integer)
    })
}

impl Store for SlowDisk {
    fn submit(&self, operation: Operation) -> Ticket {
        if let Action::Pages(request) = &operation.action
            && let PageRequest::Read { id, numbers } = &**request
        {
            let keys = numbers
                .iter()
                .map(|number| Bytes::from(page_key(partition_of(&operation.key), *id, *number)));
            return Ticket::Ready(Ok(Outcome::Pages(
                keys.map(|key| (key.clone(), Some(self.0[&key].value.clone()))).collect(),
            )));
        }
        let Action::Transaction(transaction) = &operation.action else { panic!("{operation:?}") };
        let at = At { now_ms: 0, version: 2, value_bytes_max: 0, correction: crate::kv::Correction::NONE };
        let concluded = conclude_with(functions, transaction, &at, |key| Ok(self.0.get(key).cloned()));
        Ticket::Ready(concluded.map(|concluded| concluded.outcome))
    }

    fn cluster_ms(&self) -> u64 {
        0
    }

    fn publish(&self, _message: Message) -> BoxFuture<'_, u64> {
        Box::pin(async { 0 })
    }

    fn page_at_hand(&self, _page: &Bytes) -> Option<Option<Bytes>> {
        None
    }

    fn pages(
        &self,
        _owner: Bytes,
        page: Bytes,
        _bytes_max: u64,
    ) -> BoxFuture<'static, Result<PageList, Failure>> {
        let value = self.0.get(&page).map(|entry| entry.value.clone());
        Box::pin(async move {
            tokio::time::advance(Duration::from_millis(20)).await;
            Ok(vec![(page, value)])
        })
    }
}

#[tokio::test(start_paused = true)]
async fn one_command_on_many_pages_may_read_a_slow_disk_for_a_minute() {
    assert!(simulated_time_of("count").await >= Duration::from_secs(60));
}

#[tokio::test(start_paused = true)]
async fn preloaded_pages_share_their_round_trips() {
    assert!(simulated_time_of("preload").await < Duration::from_secs(1));
}

async fn simulated_time_of(command: &'static str) -> Duration {
    let began = tokio::time::Instant::now();
    let (key, no_pages) = (Bytes::from("list"), BTreeMap::new());
    let mut list = Collection::new(&key, Kind::List, &no_pages, PAGE_BYTES);
    list.trees[0].fill((0..3000).map(|_| ([0; 0], [7; 1500]))).unwrap();
    let records = list.finish(|| 1).into_iter().filter_map(|(key, new)| {
        new.map(|new| (key, Entry { value: new.value, user_flags: new.user_flags, expiry_ms: 0, version: 1 }))
    });
    let driver = Driver::without_locks(Arc::new(SlowDisk(records.collect())), functions, 0);
    let call = Call { args: vec![command.into(), key], key_places: vec![1], ..Call::default() };
    let (member, ended) = Member::new(Arc::new(Work::of(vec![Part::Step(call.into())])), Piece::default());
    driver.execute_on_bare_store(member).await;
    let done = ended.await.unwrap().unwrap().unwrap();
    assert_eq!(done.outcomes, [Ok(Outcome::Reply(Reply::Integer(3000)))]);
    began.elapsed()
}

#[test]
fn new_primary_that_denies_nothing_yet_fails_no_transaction_that_probes_it() {
    use super::locking::of_probe;
    assert_eq!(of_probe(Err(crate::partition::early_denial())), Ok(()));
    let unavailable = Failure::Refused("no primary".into());
    assert_eq!(of_probe(Err(unavailable.clone())), Err(unavailable));
}
