//! A changed collection between the commands of a series.

use super::{Collection, Source, TREES};
use crate::tree::Shelf;

#[derive(Debug)]
pub(crate) struct Unsaved<'a> {
    /// The collection with empty trees.
    shell: Collection<'a>,
    shelves: [Shelf; TREES],
}

impl<'a> Unsaved<'a> {
    /// Keeps a collection that was opened from its head.
    pub(crate) fn new(collection: Collection<'_>, source: &'a dyn Source) -> Self {
        let mut unsaved = Self { shell: collection.shell(source, 0), shelves: Default::default() };
        unsaved.put(collection);
        unsaved
    }

    /// Returns whether it has all its trees. A command that drops a changed tree loses it.
    pub(crate) fn is_whole(&self) -> bool {
        self.shelves.iter().all(Shelf::is_whole)
    }

    /// Returns the collection for a command. Trees that the command drops unchanged return by themselves.
    pub(crate) fn lend(&self, source: &'a dyn Source, page_bytes: u32) -> Collection<'a> {
        let mut collection = self.shell.shell(source, page_bytes);
        self.shelves.iter().zip(&mut collection.trees).for_each(|(shelf, tree)| shelf.lend(tree));
        collection
    }

    /// Takes the changes of the collection that it has lent.
    pub(crate) fn put(&mut self, mut collection: Collection<'_>) {
        self.shelves.iter_mut().zip(&mut collection.trees).for_each(|(shelf, tree)| shelf.put(tree));
        let Collection { numbers, expiry_ms, alarm_ms, .. } = collection;
        (self.shell.numbers, self.shell.expiry_ms, self.shell.alarm_ms) = (numbers, expiry_ms, alarm_ms);
    }

    /// Returns the collection with all changes.
    pub(crate) fn into_collection(mut self) -> Collection<'a> {
        self.shelves.into_iter().zip(&mut self.shell.trees).for_each(|(shelf, tree)| shelf.give(tree));
        self.shell
    }
}

impl Collection<'_> {
    fn shell<'a>(&self, source: &'a dyn Source, page_bytes: u32) -> Collection<'a> {
        let id = self.paging.as_ref().map_or(0, |paging| paging.id);
        let mut shell =
            Collection::of(&self.key, self.kind, Collection::pages(&self.key, source, id, page_bytes));
        (shell.numbers, shell.paging, shell.expiry_ms) = (self.numbers, self.paging.clone(), self.expiry_ms);
        (shell.alarm_ms, shell.stored_alarm_ms, shell.is_lent) = (self.alarm_ms, self.stored_alarm_ms, true);
        shell
    }
}
