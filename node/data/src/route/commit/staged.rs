//! Writes the pages of a large transaction before its commit, in steps of bounded size: see
//! [`staging`](caskade_kv::staging).
//!
//! Its keys stay locked meanwhile: their writers wait, and their readers do not. Invariants (rule R25): each
//! page of a stage has the checksum that its head leads to, and the commit follows only if the stage still
//! has them all. Shadow pages and their commit need one lock without a gap.

use bytes::Bytes;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{TreeId, anchor_key};
use caskade_kv::collection::{PageWalk, Stage};
use caskade_kv::staging::{Effects, NewTree, Plan, Shadow};
use caskade_kv::{Answer, Effect, Failure, Outcome, PageRequest, Share, Stop, TwoPhase, sized};

use super::hold::Hold;

/// Bytes of shadow pages in one step. The partition's later writes wait for it.
const STEP_BYTES: u64 = 1 << 20;

/// A stage that this attempt has begun.
struct Begun {
    owner: Bytes,
    id: TreeId,
    pages: u64,
}

impl Hold {
    /// Takes the steps of a plan, and completes the effects. Returns `false` if the hold must be dropped.
    ///
    /// # Errors
    /// A page cannot be read or written. No key has changed.
    pub(crate) async fn stage(&mut self, plan: Plan, effects: &mut Effects) -> Result<bool, Failure> {
        self.keep();
        let mut begun = Vec::new();
        let staged = self.take_steps(plan, effects, &mut begun).await;
        if staged != Ok(true) {
            // If this fails, a stage ends by its time.
            begun.into_iter().for_each(|Begun { owner, id, .. }| {
                drop(self.committer.router.submit(PageRequest::Abandon(id).about(owner)))
            });
        }
        if let Err(Failure::Unknown(_)) = staged { Ok(false) } else { staged }
    }

    async fn take_steps(
        &mut self,
        plan: Plan,
        effects: &mut Effects,
        begun: &mut Vec<Begun>,
    ) -> Result<bool, Failure> {
        for mut tree in plan.new {
            let Outcome::Value(Some(id)) = self.request(&tree.owner, PageRequest::Begin).await? else {
                return Ok(false);
            };
            let Ok(id) = id[..].try_into().map(TreeId::from_be_bytes) else { return Ok(false) };
            let mut stage = Begun { owner: tree.owner.clone(), id, pages: 0 };
            let is_filled = self.fill(&mut tree, &mut stage).await;
            begun.push(stage);
            if !is_filled? {
                return Ok(false);
            }
            tree.attach(id, effects);
        }
        if !begun.is_empty() && !self.has_all_pages(begun).await? {
            return Ok(false);
        }
        for shadow in plan.shadows {
            if !self.write_shadow(shadow).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Puts all pages that the head of a new tree reaches into a stage.
    async fn fill(&mut self, tree: &mut NewTree, stage: &mut Begun) -> Result<bool, Failure> {
        let mut walk = PageWalk::new(&tree.head).map_err(damaged)?;
        loop {
            let batch = walk.next_batch();
            if batch.is_empty() {
                return Ok(true);
            }
            let numbers = Vec::from_iter(
                batch.iter().map(|it| it.number).filter(|number| !tree.pages.contains_key(number)),
            );
            if let Some((key, id)) = tree.original.as_ref().filter(|_| !numbers.is_empty())
                && let Outcome::Pages(found) =
                    self.request(key, PageRequest::Read { id: *id, numbers: numbers.clone() }).await?
            {
                tree.pages.extend(
                    numbers.into_iter().zip(found).filter_map(|(number, (_, page))| Some((number, page?))),
                );
            }
            let checked =
                batch.into_iter().map(|at| Ok((at.number, walk.accept(at, tree.pages.remove(&at.number))?)));
            let pages = match checked.collect::<Result<Vec<_>, Stop>>() {
                Ok(pages) => pages,
                // The original may have changed after a lost lock.
                Err(stop) => return if self.lock_again(&[]).await? { Err(damaged(stop)) } else { Ok(false) },
            };
            stage.pages += pages.len() as u64;
            if self.request(&tree.owner, PageRequest::Put { id: stage.id, pages, seals: false }).await?
                != Outcome::Changed(true)
            {
                return Ok(false);
            }
        }
    }

    /// Checks the stages under the locks of their keys, from which on the sweeper spares them. That also
    /// gives the transaction a time in the history after that of their pages.
    async fn has_all_pages(&mut self, begun: &[Begun]) -> Result<bool, Failure> {
        let anchors =
            Vec::from_iter(begun.iter().map(|it| Bytes::from(anchor_key(partition_of(&it.owner), it.id))));
        let is_locked = self.lock_again(&anchors).await?;
        let pages = |anchor| Some(Stage::decode(&self.locked.entries.get(anchor)?.value)?.pages);
        Ok(is_locked && anchors.iter().zip(begun).all(|(anchor, stage)| pages(anchor) == Some(stage.pages)))
    }

    async fn write_shadow(&mut self, Shadow { partition, writes, shrinks }: Shadow) -> Result<bool, Failure> {
        let mut writes = writes.into_iter().skip(planted(Mutation::NoReserve).into()).peekable();
        while writes.peek().is_some() {
            let (mut share, mut bytes) = (Share::default(), 0);
            while let Some(write) = writes.next_if(|(key, effect)| {
                bytes += key.len() + if let Effect::Write { value, .. } = effect { value.len() } else { 0 };
                share.writes.is_empty() || bytes as u64 <= sized(STEP_BYTES, 400)
            }) {
                share.writes.push(write);
            }
            let Outcome::Integer(time_ms) =
                self.committer.send_to(self.id, partition, TwoPhase::Shadow { share, shrinks }).await?
            else {
                return Ok(false);
            };
            self.locked.time_ms = self.locked.time_ms.max((time_ms > 0).then_some(time_ms.cast_unsigned()));
        }
        Ok(true)
    }

    async fn request(&self, key: &Bytes, request: PageRequest) -> Answer {
        self.committer.router.submit(request.about(key.clone())).wait().await
    }
}

fn damaged(stop: Stop) -> Failure {
    Failure::Damaged(stop.to_string())
}
