//! The steps that set keys of the cluster back: from a backup, or from the history.

use anyhow::{Context, Result, ensure};
use rand::RngExt;

use super::commands::{Ended, Stop, Target, rate};
use super::keys::{self, Keys};
use super::{Effect, World};

/// Returns the keys after `source` was written into them.
pub(super) fn merged(keys: &Keys, source: &Keys, replaces: bool) -> Keys {
    let (loser, winner) = if replaces { (keys, source) } else { (source, keys) };
    loser.clone().into_iter().chain(winner.clone()).collect()
}

/// Returns the keys after those with this prefix were made equal to `source`.
pub(super) fn mirrored(keys: &Keys, source: &Keys, prefix: &str) -> Keys {
    let others = keys.clone().into_iter().filter(|(key, _)| !key.starts_with(prefix));
    others.chain(keys::within(source, prefix)).collect()
}

/// Returns the exit codes of a comparison of `source` with the keys. The manual promises only equal values.
pub(super) fn comparison_codes(source: &Keys, keys: &Keys) -> &'static [i32] {
    if source.iter().any(|(key, record)| keys.get(key).is_none_or(|it| it.value != record.value)) {
        &[1]
    } else if source.iter().any(|(key, record)| keys.get(key) != Some(record)) {
        &[0, 1]
    } else {
        &[0]
    }
}

impl World<'_> {
    /// Runs a command that changes the keys to `goal`. An interrupted one leaves each key as it was or as in
    /// `goal`, and is repeated with `--rate full`.
    pub(super) async fn run_towards(
        &mut self,
        words: &str,
        goal: &Keys,
        stop: Option<Stop>,
    ) -> Result<Ended> {
        self.note_moment().await?;
        let ended = self.run_until(words, Target::Keys, stop).await?;
        if ended.code.is_some() {
            return Ok(ended);
        }
        // A write of the ended command may land between the reads of a value and its expiry.
        let found = keys::read(self.cluster).await?;
        for key in keys::differences(&found, &self.keys) {
            let [found, former, goal] = [&found, &self.keys, goal].map(|it| it.get(key).map(|it| &it.value));
            ensure!(found == former || found == goal, "the interrupted command has left a wrong {key:?}");
        }
        self.run(&words.replace(rate(stop), rate(None)), Target::Keys).await
    }

    /// Takes over the keys that a command must have left.
    pub(super) async fn arrive(&mut self, goal: Keys, effect: Effect) -> Result<()> {
        self.effects.extend((goal != self.keys).then_some(effect));
        self.keys = goal;
        self.check_keys().await
    }

    pub(super) async fn restore(&mut self, at: usize, stop: Option<Stop>) -> Result<()> {
        let (prefix, replaces) = (self.draw_prefix(stop), self.rng.random_ratio(2, 3));
        let choice = self.choose(at, stop).await?;
        self.spoil(stop).await?;
        let source = keys::within(&self.backups[choice.backup].states[0], prefix);
        let goal = merged(&self.keys, &source, replaces);
        let (place, replace) = (self.places[at].word(), if replaces { "--replace" } else { "" });
        let words = format!("backup restore {place} {} --prefix={prefix} {replace}", choice.word);
        self.run(&format!("{words} --dry-run"), Target::Nothing).await?;
        self.check_keys().await.context("after --dry-run")?;
        let ended = self.run_towards(&format!("{words} --rate {}", rate(stop)), &goal, stop).await?;
        if !choice.must_succeed && ended.code == Some(2) {
            return Ok(());
        }
        ended.ensure_code(comparison_codes(&source, &goal))?;
        self.arrive(goal, Effect::KeysRestored).await
    }

    pub(super) async fn undo_some(&mut self, stop: Option<Stop>) -> Result<()> {
        let (prefix, share): (_, f64) = (self.draw_prefix(stop), self.rng.random());
        self.spoil(stop).await?;
        self.undo((self.moments.len() as f64 * share) as usize, prefix, stop).await
    }

    pub(super) async fn undo_all(&mut self) -> Result<()> {
        self.write().await?;
        self.undo(0, "", None).await
    }

    async fn undo(&mut self, moment: usize, prefix: &str, stop: Option<Stop>) -> Result<()> {
        let (at, then) = &self.moments[moment];
        let (goal, words) =
            (mirrored(&self.keys, then, prefix), format!("restore --prefix={prefix} --at {at}"));
        if self.rng.random() {
            self.check_plan(&words, &goal).await?;
        }
        let words = format!("{words} --yes --rate {}", rate(stop));
        self.run_towards(&words, &goal, stop).await?.ensure_code(&[0])?;
        self.arrive(goal, Effect::KeysUndone).await
    }

    /// Checks that an undo without `--yes` counts the keys, and changes none.
    async fn check_plan(&self, words: &str, goal: &Keys) -> Result<()> {
        let plan = self.run(words, Target::Nothing).await?;
        plan.ensure_code(&[0])?;
        self.check_keys().await.context("after the plan")?;
        let only_in = |one: &Keys, other: &Keys| one.keys().filter(|key| !other.contains_key(*key)).count();
        let (deleted, created) = (only_in(&self.keys, goal), only_in(goal, &self.keys));
        let is_right = plan.answer["deleted"] == deleted && plan.answer["created"] == created;
        ensure!(is_right, "the model deletes {deleted} keys and creates {created}: {}", plan.answer);
        Ok(())
    }
}
