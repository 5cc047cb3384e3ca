//! Collections at a primary: the order of their appends, fetches under a lock, stages, and the sweeper.

mod expiry;
mod slots;
mod votes;

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, TreeId, page_key, space_of};
use caskade_kv::collection::{Head, Kind, PageWalk, Pointer};
use caskade_kv::{
    Action, Call, Deadline, EventClasses, ExpireCondition, Failure, Functions, NewEntry, Operation, Outcome,
    PageRequest, Reply, Share, Stop, Transaction, TransactionId, Tuning, TwoPhase, View, parse_integer,
};

use crate::partition::{
    AppendFailure, Conditions, Executed, Need, Primary, PrimaryAction, PrimaryEvent, Surroundings, Swept,
    Unknown, Waiter, journal_key,
};

const STAGE_MS: u64 = 1000;
const A: Bytes = Bytes::from_static(b"{p}a");
const B: Bytes = Bytes::from_static(b"{p}b");

/// `list key change` adds elements to a list, or removes the first ones. Returns the number of all, which it
/// reads.
fn list(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let (mut list, change) = (view.open_or_create(&args[1], Kind::List)?, parse_integer(&args[2]).unwrap());
    (0..change)
        .try_for_each(|number| list.trees[1].insert_at(u64::MAX, format!("{number:20}").as_bytes()))?;
    list.trees[1].remove_range(0..change.min(0).unsigned_abs())?;
    let len = list.trees[1].iter().collect::<Result<Vec<_>, _>>()?.len();
    if change != 0 {
        view.save(list, &[])?;
    }
    Ok(Reply::Integer(len as i64))
}

fn call(key: Bytes, change: i64) -> Operation {
    let args = vec!["list".into(), key.clone(), change.to_string().into()];
    let tuning = Tuning { page_bytes: 128, ..Tuning::default() };
    let call = Call { args, key_places: vec![1], writes: change != 0, tuning, ..Call::default() };
    Operation { key, action: Action::Transaction(Transaction::of(call.into())) }
}

fn len(len: i64) -> Result<Outcome, Failure> {
    Ok(Outcome::Transaction(Some(vec![Ok(Outcome::Reply(Reply::Integer(len)))])))
}

fn delete(key: Bytes) -> Operation {
    Operation { key, action: Action::Delete }
}

fn message(message: TwoPhase) -> Operation {
    Operation { key: journal_key(partition_of(&A)), action: Action::TwoPhase(TransactionId(1), message) }
}

fn lock(key: Bytes) -> Operation {
    message(TwoPhase::Acquire { keys: vec![key], blind: Vec::new(), waits: false, bytes_max: 1 << 20 })
}

fn prepare() -> Operation {
    message(TwoPhase::Prepare { decider: 9, decider_keys: Vec::new(), share: Share::default() })
}

/// The live records of a store.
#[derive(Default)]
struct Store {
    records: BTreeMap<Bytes, Record>,
    damaged: Option<Bytes>,
    is_at_minimum: bool,
}

impl Surroundings for Store {
    type Damage = ();

    fn published(&self, key: &[u8]) -> Result<Option<Record>, Unknown<()>> {
        let is_damaged = self.damaged.as_deref() == Some(key);
        if is_damaged { Err(Unknown::Damaged(())) } else { Ok(self.records.get(key).cloned()) }
    }

    fn stage_ms(&self) -> u64 {
        STAGE_MS
    }

    fn functions(&self) -> Functions {
        |_| Some(list)
    }

    fn kept_lease(&self) -> bool {
        true
    }

    fn check_in_flight(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn check_room<P, W, D>(&self, _: &Primary<P, W, D>, need: Need) -> Result<(), Failure> {
        if self.is_at_minimum && need == Need::Data { Err(Failure::NoRoom("full".into())) } else { Ok(()) }
    }
}

/// A primary without followers, whose appends end when the test says so.
struct Node {
    primary: Primary<Vec<Record>, Waiter<()>, ()>,
    store: Store,
    now: Conditions,
    /// The appends in flight, by their last sequence.
    appends: BTreeMap<u64, Vec<Record>>,
    answers: Vec<Result<Outcome, Failure>>,
}

impl Node {
    /// Creates a node on which the list `A` has this many elements.
    fn with_list(elements: i64) -> Self {
        let now = Conditions {
            correction: caskade_kv::Correction::NONE,
            leased: true,
            now_ms: 0,
            cluster_ms: 1,
            pending_max: 8,
            value_bytes_max: 1024,
            notified: EventClasses::default(),
            is_paused: false,
            gives_times: false,
        };
        let (store, appends, answers) = Default::default();
        let mut node = Self { primary: Primary::new(1, None, 0), store, now, appends, answers };
        // In steps, because a primary leaves long work to the entry node.
        for present in (0..elements).step_by(1000) {
            let added = (elements - present).min(1000);
            assert_eq!(node.run(&call(A, added)), len(present + added));
        }
        node
    }

    fn fail_over(&mut self) {
        self.primary = Primary::new(self.primary.term() + 1, None, 0);
    }

    fn pass(&mut self, ms: u64) {
        (self.now.now_ms, self.now.cluster_ms) = (self.now.now_ms + ms, self.now.cluster_ms + ms);
    }

    fn perform(&mut self) {
        for action in self.primary.take_actions() {
            match action {
                PrimaryAction::Append(writes) => {
                    let appends = self.primary.pending(writes);
                    self.appends.extend(appends.map(|(last, records, _)| (last, records.to_vec())));
                }
                PrimaryAction::Publish(records) => {
                    self.store.records.extend(records.into_iter().map(|record| (record.key.clone(), record)));
                    self.store.records.retain(|_, record| record.value.is_some());
                }
                PrimaryAction::Answer(waiter) | PrimaryAction::Refuse(waiter) => {
                    self.answers.push(waiter.result)
                }
                _ => {}
            }
        }
    }

    /// Ends the oldest append; returns whether there was one.
    fn sync(&mut self) -> bool {
        let Some((sequence, append)) = self.appends.pop_first() else { return false };
        self.primary.on_event(PrimaryEvent::Appended { sequence, append });
        self.perform();
        true
    }

    fn begin(&mut self, operation: &Operation) -> Executed<(), ()> {
        let executed = self.primary.execute(&self.store, &self.now, operation, ());
        self.perform();
        executed
    }

    fn run(&mut self, operation: &Operation) -> Result<Outcome, Failure> {
        match self.begin(operation) {
            Executed::Done(result, ()) => result,
            Executed::Ordered => {
                while self.sync() {}
                self.answers.pop().unwrap()
            }
            other => panic!("{other:?}"),
        }
    }

    fn keys_of(&self, space: Space) -> Vec<Bytes> {
        self.store.records.keys().filter(|key| space_of(key) == space).cloned().collect()
    }

    fn step(&mut self) -> Swept {
        let roots = self.keys_of(Space::Roots);
        let swept = self.primary.sweep(&self.store, &self.now, partition_of(&A), &roots, ()).unwrap();
        self.perform();
        swept
    }

    /// Sweeps until nothing is left to remove, each write under another primary. Returns the number of
    /// writes.
    fn sweep_all(&mut self) -> usize {
        let mut step = || {
            self.fail_over();
            let records = self.step().records;
            assert!(records <= 600, "{records} records in one write");
            self.sync().then_some(())
        };
        std::iter::from_fn(&mut step).count()
    }

    /// Returns the head of a key, and the pages that it reaches.
    fn content(&self, key: &Bytes) -> (NewEntry, Vec<(u64, Bytes)>) {
        let Record { value, user_flags, expiry_ms, .. } = self.store.records[key].clone();
        let head = Head::decode(value.as_ref().unwrap()).unwrap();
        let (mut walk, mut pages) = (PageWalk::new(&head).unwrap(), Vec::new());
        while let Some(Pointer { number, .. }) = { walk.waiting().next().copied() } {
            let page = self.store.records[&self.page_key(key, number)].value.clone();
            pages.push((number, walk.advance(page).unwrap()));
        }
        (NewEntry { value: value.unwrap(), user_flags, expiry_ms }, pages)
    }

    fn page_key(&self, key: &Bytes, number: u64) -> Bytes {
        let head = Head::decode(self.store.records[key].value.as_ref().unwrap()).unwrap();
        page_key(partition_of(key), head.paging.unwrap().id, number).into()
    }

    /// Stages the pages of `A` for `B`.
    fn stage(&mut self, seals: bool) -> TreeId {
        let Ok(Outcome::Value(Some(id))) = self.run(&PageRequest::Begin.about(B)) else { panic!("no stage") };
        let (id, (_, pages)) = (TreeId::from_be_bytes(id[..].try_into().unwrap()), self.content(&A));
        for seals in [false, seals] {
            let put = PageRequest::Put { id, pages: pages.clone(), seals }.about(B);
            assert_eq!(self.run(&put), Ok(Outcome::Changed(true)));
        }
        id
    }

    fn attach(&mut self, id: TreeId, missing: u64) -> Result<Outcome, Failure> {
        let (entry, pages) = self.content(&A);
        self.run(
            &PageRequest::Attach { id, entry, pages: pages.len() as u64 - missing, replace: false }.about(B),
        )
    }
}

#[test]
fn pages_of_a_deleted_collection_go_in_bounded_writes_through_failovers_on_a_full_disk() {
    let mut node = Node::with_list(10_000);
    node.run(&call(B, 100)).unwrap();
    node.store.is_at_minimum = true;
    node.run(&delete(A)).unwrap();
    assert!(node.sweep_all() > 3);
    assert_eq!(node.keys_of(Space::Pages).len(), node.content(&B).1.len());
    assert_eq!((node.keys_of(Space::Roots).len(), node.run(&call(B, 0))), (1, len(100)));
}

#[test]
fn subtrees_that_a_trim_gives_up_are_swept_and_the_others_stay() {
    let mut node = Node::with_list(10_000);
    node.store.is_at_minimum = true;
    assert!(matches!(node.run(&call(A, 1)), Err(Failure::NoRoom(_))));
    assert_eq!(node.run(&call(A, -9_900)), len(100), "a full disk takes a removal");
    assert!(node.keys_of(Space::Roots).len() > 1 && node.sweep_all() > 1);
    assert_eq!(node.keys_of(Space::Pages).len(), node.content(&A).1.len());
    assert_eq!((node.keys_of(Space::Roots).len(), node.run(&call(A, 0))), (1, len(100)));
}

#[test]
fn pages_stay_while_their_owner_is_expired_damaged_pending_locked_or_prepared() {
    let mut node = Node::with_list(100);
    let spares = |node: &mut Node, is_undecided: bool, owner: &str| {
        let swept = node.step();
        assert_eq!((swept.records, swept.has_undecided), (0, is_undecided), "{owner}");
    };
    let expire = Action::Expire(Deadline::At(5), ExpireCondition::Always);
    node.run(&Operation { key: A, action: expire }).unwrap();
    node.pass(10);
    spares(&mut node, false, "expired");
    node.store.damaged = Some(A);
    spares(&mut node, true, "damaged");
    node.store.damaged = None;
    node.begin(&delete(A));
    spares(&mut node, true, "pending");
    node.sync();
    node.run(&lock(A)).unwrap();
    spares(&mut node, true, "locked");
    node.run(&prepare()).unwrap();
    node.fail_over();
    spares(&mut node, true, "prepared");
    node.run(&message(TwoPhase::Finish { committed: false })).unwrap();
    assert_eq!((node.sweep_all(), node.store.records.len()), (1, 0));
}

#[test]
fn failed_appends_are_repeated_in_order_under_a_new_chain_once_all_have_ended() {
    let mut node = Node::with_list(100);
    for operation in [call(A, 50), call(A, 50), call(B, 1)] {
        node.begin(&operation);
    }
    let (chain, failed) = (node.primary.chain(), std::mem::take(&mut node.appends));
    assert_eq!(failed.len(), 3, "no write waits for the sync of another");
    for (&sequence, now_ms) in failed.keys().zip((0..).step_by(1000)) {
        assert!(node.appends.is_empty() && node.primary.chain() == chain);
        node.primary.on_event(PrimaryEvent::AppendFailed {
            sequence,
            failure: AppendFailure::Overloaded,
            now_ms,
        });
        node.primary.on_event(PrimaryEvent::Tick { now_ms: now_ms + 500 });
        node.perform();
    }
    assert!(node.appends == failed && node.primary.chain() != chain);
    while node.sync() {}
    assert_eq!(node.answers, [len(150), len(200), len(1)]);
}

#[test]
fn read_of_a_collection_waits_only_for_the_writes_of_its_key() {
    let mut node = Node::with_list(100);
    for operation in [call(A, 1), call(B, 1), call(A, 0)] {
        assert!(matches!(node.begin(&operation), Executed::Ordered));
    }
    node.sync();
    assert_eq!(node.answers, [len(101), len(101)]);
}

#[test]
fn fetch_brings_neighbours_and_renews_the_lock_but_never_takes_it_again() {
    let mut node = Node::with_list(1000);
    let pages = node.content(&A).1;
    let page = node.page_key(&A, pages[pages.len() / 2].0);
    let fetch =
        |bytes_max| message(TwoPhase::Fetch { wanted: Some((A, page.clone())), bytes_max, hold_ms: 0 });
    node.run(&lock(A)).unwrap();
    for (bytes_max, counts) in [(0, 1..2), (4000, 10..50), (1 << 20, pages.len()..pages.len() + 1)] {
        node.pass(1500);
        let Ok(Outcome::Pages(found)) = node.run(&fetch(bytes_max)) else { panic!("the lock has ended") };
        assert!(found[0].0 == page && counts.contains(&found.len()), "{} pages", found.len());
        assert!(found.iter().all(|(key, value)| node.store.records[key].value == *value));
        assert!(matches!(node.begin(&call(A, 1)), Executed::Locked(())));
    }
    node.pass(2000);
    assert_eq!(node.run(&fetch(0)), Ok(Outcome::Unmet));
    node.run(&lock(A)).unwrap();
    node.run(&prepare()).unwrap();
    let near = PageRequest::Near { page: page.clone(), bytes_max: 0 }.about(A);
    assert!(matches!(node.begin(&near), Executed::Locked(())), "a prepared share hides the pages");
}

#[test]
fn stage_is_attached_once_and_only_if_it_is_sealed_and_whole() {
    let mut node = Node::with_list(100);
    let (open, id) = (node.stage(false), node.stage(true));
    assert_eq!([node.attach(open, 0), node.attach(id, 1)], [Ok(Outcome::Unmet), Ok(Outcome::Unmet)]);
    let put = |id| PageRequest::Put { id, pages: vec![(0, "other".into())], seals: false };
    assert_eq!(node.run(&put(id).about(B)), Ok(Outcome::Absent), "it is sealed");
    assert_eq!(node.run(&put(open).about(A)), Ok(Outcome::Absent), "it is of another key");
    assert_eq!(node.attach(id, 0), Ok(Outcome::Transaction(Some(vec![Ok(Outcome::Integer(1))]))));
    assert_eq!(node.run(&put(id).about(B)), Ok(Outcome::Absent), "it is a collection");
    let kept = node.stage(true);
    assert_eq!(node.attach(kept, 0), Ok(Outcome::Transaction(Some(vec![Ok(Outcome::Integer(0))]))));
    node.pass(STAGE_MS);
    node.sweep_all();
    assert_eq!(node.keys_of(Space::Pages).len(), 2 * node.content(&A).1.len());
    assert_eq!([node.run(&call(B, 100)), node.run(&call(A, 0))], [len(200), len(100)]);
}

#[test]
fn stage_is_attached_while_its_pages_are_pending() {
    let mut node = Node::with_list(100);
    let Ok(Outcome::Value(Some(id))) = node.run(&PageRequest::Begin.about(B)) else { panic!("no stage") };
    let (id, (entry, pages)) = (TreeId::from_be_bytes(id[..].try_into().unwrap()), node.content(&A));
    let attach = PageRequest::Attach { id, entry, pages: pages.len() as u64, replace: false };
    for request in [PageRequest::Put { id, pages, seals: true }, attach] {
        node.begin(&request.about(B));
    }
    assert_eq!((node.primary.pending_len(), node.appends.len()), (2, 2));
    while node.sync() {}
    assert_eq!(node.run(&call(B, 0)), len(100));
}

#[test]
fn stage_is_swept_only_after_its_end_and_is_then_gone() {
    let mut node = Node::with_list(5000);
    let id = node.stage(true);
    node.pass(STAGE_MS - 1);
    assert_eq!(node.step().records, 0);
    node.pass(1);
    assert!(node.step().has_more && node.sync());
    assert_eq!(node.attach(id, 0), Ok(Outcome::Absent));
}

#[test]
fn head_beyond_the_largest_value_of_the_store_is_refused_for_good() {
    let mut node = Node::with_list(1);
    node.now.value_bytes_max = 50;
    assert!(node.run(&call(A, 5)).is_err_and(|failure| failure.is_beyond_limit()));
    assert_eq!(node.run(&call(A, 0)), len(1));
}
