//! Takes the pages out of a large commit, so that they can be written before it, in bounded steps.
//!
//! A new tree is built in a stage. The changed pages of a stored tree become *shadow pages*: they get unused
//! numbers, and scraps condemn the former ones. Invariant: no stored head reaches a page that a step writes,
//! so only the commit has an effect.

use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_engine::slots::{Partition, partition_of};
use caskade_engine::spaces::{Space, TreeId, anchor_key, page_key, scrap_key, space_of, tree_of};

use crate::collection::{Anchor, Head, Paging, Scrap, plain, shrinks};
use crate::tree::relink;
use crate::{Effect, Entry, Flaw, NewEntry, is_head, sized};

/// Upper bound of the bytes of the pages that a commit writes without any step before it.
const DIRECT_BYTES_MAX: u64 = 4 << 20;
/// Bytes of pages up to which a tree stays in a larger commit, too.
const SMALL_TREE_BYTES: u64 = 64 << 10;
/// Upper bound of the numbers in one scrap.
const SCRAP_PAGES_MAX: usize = 512;

/// The records of a commit. One that is taken out leaves [`Effect::Nothing`], because outcomes name places.
pub type Effects = Vec<(Bytes, Effect)>;
/// The name of a tree among those of all partitions.
pub type TreeName = (Partition, TreeId);
/// For each large copy, the stored tree that has its unwritten pages: a key of that partition, and the id.
pub type Originals = BTreeMap<TreeName, (Bytes, TreeId)>;

/// The writes before a commit.
#[derive(Debug, Default)]
pub struct Plan {
    /// The trees that no key has yet.
    pub new: Vec<NewTree>,
    /// The changes of stored trees.
    pub shadows: Vec<Shadow>,
}

/// A tree for a stage.
#[derive(Debug)]
pub struct NewTree {
    /// Its key.
    pub owner: Bytes,
    /// Its head.
    pub head: Head,
    /// The pages that the transaction has written.
    pub pages: BTreeMap<u64, Bytes>,
    /// The tree that has the others: see [`Originals`].
    pub original: Option<(Bytes, TreeId)>,
    /// Place of its head among the effects.
    place: usize,
}

/// The shadow pages of one tree.
#[derive(Debug)]
pub struct Shadow {
    /// Its partition.
    pub partition: Partition,
    /// The reserve, and then the pages.
    pub writes: Effects,
    /// Whether the collection loses bytes.
    pub shrinks: bool,
}

/// All that a transaction writes of one tree.
#[derive(Default)]
struct Written {
    /// Places of its pages, scraps and anchor among the effects.
    places: Vec<usize>,
    bytes: u64,
    /// The head that has it before the transaction, and the lowest number that no page has had.
    stored: Option<(NewEntry, u64)>,
    /// The head that has it afterwards, and its place.
    head: Option<(usize, Head, Paging)>,
}

fn bytes_in_tree((key, effect): &(Bytes, Effect)) -> u64 {
    let value_len = if let Effect::Write { value, .. } = effect { value.len() } else { 0 };
    if space_of(key) == Space::Pages { (key.len() + value_len) as u64 } else { 0 }
}

fn paged_head(value: &Bytes, user_flags: u64) -> Option<(Head, Paging)> {
    let head = is_head(user_flags).then(|| Head::decode(value))??;
    head.paging.clone().map(|paging| (head, paging))
}

fn write(value: Bytes) -> Effect {
    Some(plain(value)).into()
}

/// Returns whether a record of a commit shows that pages were written before it.
pub fn ends_steps((key, effect): &(Bytes, Effect)) -> bool {
    *effect == Effect::Remove && space_of(key) == Space::Roots && matches!(tree_of(key), Some((_, Some(_))))
}

impl Plan {
    /// Takes the large trees out of a commit. `stored` returns the record of a key before the transaction.
    pub fn of<'e>(
        effects: &mut Effects,
        mut originals: Originals,
        stored: impl Fn(&Bytes) -> Option<&'e Entry>,
    ) -> Self {
        let (mut plan, mut trees) = (Self::default(), BTreeMap::<TreeName, Written>::new());
        if originals.is_empty()
            && effects.iter().map(bytes_in_tree).sum::<u64>() <= sized(DIRECT_BYTES_MAX, 400)
        {
            return plan;
        }
        for (place, record @ (key, effect)) in effects.iter().enumerate() {
            if let Some((id, _)) = tree_of(key) {
                let tree = trees.entry((partition_of(key), id)).or_default();
                tree.places.push(place);
                tree.bytes += bytes_in_tree(record);
                continue;
            }
            if let Some(entry) = stored(key)
                && let Some((_, paging)) = paged_head(&entry.value, entry.user_flags)
            {
                trees.entry((partition_of(key), paging.id)).or_default().stored =
                    Some((entry.clone().into(), paging.next));
            }
            if let Effect::Write { value, user_flags, .. } = effect
                && let Some((head, paging)) = paged_head(value, *user_flags)
            {
                let name = (partition_of(key), paging.id);
                trees.entry(name).or_default().head = Some((place, head, paging));
            }
        }
        for (name, Written { places, bytes, stored, head }) in trees {
            let original = originals.remove(&name);
            match (stored, head) {
                _ if original.is_none() && bytes <= sized(SMALL_TREE_BYTES, 200) => {}
                // The sweeper finds the pages of a stored tree by its anchor.
                (_, None) => places.iter().for_each(|place| effects[*place].1 = Effect::Nothing),
                (None, Some((place, head, _))) => {
                    let (pages, _) = take_pages(effects, &places);
                    places.iter().for_each(|place| effects[*place].1 = Effect::Nothing);
                    plan.new.push(NewTree { owner: effects[place].0.clone(), head, pages, original, place });
                }
                (Some(stored), Some(head)) => plan.shadows.push(Shadow::of(effects, &places, stored, head)),
            }
        }
        plan
    }

    /// Returns whether the commit is all.
    pub fn is_empty(&self) -> bool {
        self.new.is_empty() && self.shadows.is_empty()
    }
}

/// Takes the pages and the anchor of a tree out of a commit. Returns the written pages, and the removed ones.
fn take_pages(effects: &mut Effects, places: &[usize]) -> (BTreeMap<u64, Bytes>, Vec<u64>) {
    let (mut written, mut removed) = (BTreeMap::new(), Vec::new());
    for place in places {
        let (key, effect) = &mut effects[*place];
        match tree_of(key) {
            Some((_, Some(number))) if space_of(key) == Space::Pages => {
                match std::mem::replace(effect, Effect::Nothing) {
                    Effect::Write { value, .. } => drop(written.insert(number, value)),
                    _ => removed.push(number),
                }
            }
            Some((_, None)) => *effect = Effect::Nothing,
            _ => {}
        }
    }
    (written, removed)
}

/// Puts a head into its place in the commit, and adds its anchor and the record of [`ends_steps`].
fn set_head(effects: &mut Effects, place: usize, head: &Head) {
    let ((owner, Effect::Write { value, .. }), Some(paging)) = (&mut effects[place], &head.paging) else {
        return;
    };
    *value = head.encode();
    let (partition, anchor) = (partition_of(owner), Anchor { ceiling: paging.ceiling, owner: owner.clone() });
    effects.push((anchor_key(partition, paging.id).into(), write(anchor.encode())));
    effects.push((scrap_key(partition, paging.id, paging.next).into(), Effect::Remove));
}

impl NewTree {
    /// Lets the commit give the stage with this id to its key.
    pub fn attach(mut self, id: TreeId, effects: &mut Effects) {
        self.head.paging.iter_mut().for_each(|paging| paging.id = id);
        set_head(effects, self.place, &self.head);
    }
}

impl Shadow {
    fn of(
        effects: &mut Effects,
        places: &[usize],
        (stored, first): (NewEntry, u64),
        (place, mut head, paging): (usize, Head, Paging),
    ) -> Self {
        let (partition, id) = (partition_of(&effects[place].0), paging.id);
        let (pages, removed) = take_pages(effects, places);
        let (former, unused): (Vec<u64>, Vec<u64>) = removed.into_iter().partition(|number| *number < first);
        let mut moves = Moves { pages, first, next: paging.next, former, moved: Vec::new() };
        head.trees.iter_mut().for_each(|(_, root)| *root = moves.below(root.clone()));
        let Moves { mut pages, next, former, mut moved, .. } = moves;
        let key = |number| Bytes::from(page_key(partition, id, number));
        // The others are unchanged, or lie below a scrap. The sweeper reads only the inner ones of those.
        moved.extend(pages.split_off(&first));
        pages.retain(|_, page| !page.starts_with(&[0]));
        effects.extend(pages.into_iter().map(|(number, page)| (key(number), write(page))));
        for numbers in former.chunks(SCRAP_PAGES_MAX) {
            effects.push((
                scrap_key(partition, id, numbers[0]).into(),
                write(Scrap::Pages(numbers.to_vec()).encode()),
            ));
        }
        head.paging = Some(paging.continued_at(next));
        set_head(effects, place, &head);
        let mut writes = vec![(scrap_key(partition, id, next).into(), write(Scrap::Reserve(first).encode()))];
        writes.extend(moved.into_iter().map(|(number, page)| (key(number), write(page))));
        // An earlier attempt may have left pages under these numbers.
        writes.extend(unused.into_iter().map(|number| (key(number), Effect::Remove)));
        Self { partition, writes, shrinks: shrinks(&stored, &NewEntry { value: head.encode(), ..stored }) }
    }
}

/// Gives the written pages of a tree numbers that the stored tree does not use.
struct Moves {
    /// The written pages that were not reached yet.
    pages: BTreeMap<u64, Bytes>,
    /// The lowest such number, and the next free one.
    first: u64,
    next: u64,
    former: Vec<u64>,
    moved: Vec<(u64, Bytes)>,
}

impl Moves {
    /// Moves the written pages below a node, and returns the node with their new numbers.
    fn below(&mut self, node: Bytes) -> Bytes {
        relink(node, |mut number| {
            let page = self.pages.remove(&number).map(|page| self.below(page))?;
            if number < self.first && !Flaw::StepsInPlace.is_planted() {
                self.former.push(std::mem::replace(&mut number, self.next));
                self.next += 1;
            }
            self.moved.push((number, page.clone()));
            Some((number, page))
        })
    }
}
