//! The pieces of a slice that are [ordered](crate::route::commit::ordered), and whose commands have no
//! answer yet. Invariant: all are of one sequence, so those that are published are the first ones.

use std::collections::VecDeque;
use std::pin::pin;

use super::item::{Item, Results};
use crate::route::commit::ordered::{Fate, Ordered};
use crate::route::way::stops_pipeline;

/// The ordered pieces of a slice, oldest first.
#[derive(Default)]
pub(super) struct Unpublished(VecDeque<(Ordered, Vec<Item>, Results)>);

impl Unpublished {
    pub(super) fn push(&mut self, commit: Ordered, items: Vec<Item>, results: Results) {
        self.0.push_back((commit, items, results));
    }

    pub(super) fn newest(&self) -> Option<&Ordered> {
        self.0.back().map(|(commit, ..)| commit)
    }

    /// Answers the pieces as they are published, up to one that is not. Cancel safe.
    pub(super) async fn answer_published(&mut self) {
        while let Some((commit, ..)) = self.0.front()
            && commit.fate().await == Fate::Published
            && let Some((_, items, results)) = self.0.pop_front()
        {
            results.answer(items);
        }
    }

    /// Does so while it waits for the next piece.
    pub(super) async fn beside<T>(&mut self, next: impl Future<Output = T>) -> T {
        let mut next = pin!(next);
        tokio::select! {
            biased;
            () = self.answer_published() => next.await,
            ended = &mut next => ended,
        }
    }

    /// Ends all pieces, and returns the commands of lost ones to the front of `waiting`. Returns whether
    /// further commands may run.
    pub(super) async fn settle(&mut self, waiting: &mut VecDeque<Item>) -> bool {
        let mut may_go_on = true;
        while let Some((commit, items, results)) = self.0.pop_front() {
            match commit.fate().await {
                Fate::Published => results.answer(items),
                Fate::Failed(failure) => {
                    may_go_on &= !stops_pipeline(&failure);
                    items.into_iter().for_each(|item| item.fail(failure.clone()));
                }
                Fate::Lost => {
                    let lost = items.into_iter().chain(self.0.drain(..).flat_map(|(_, items, _)| items));
                    lost.rev().for_each(|item| waiting.push_front(item));
                }
            }
        }
        may_go_on
    }
}
