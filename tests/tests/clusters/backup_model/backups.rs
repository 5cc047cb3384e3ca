//! The steps that create, copy and purge backups.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::RngExt;
use rand::seq::IteratorRandom;

use super::audit::{BUCKET, Backup, Change, Held, Place};
use super::commands::{Stop, Target, rate};
use super::{Effect, World, keys, storage};

const TRANSACTIONS: usize = 40;
/// Spreads the transactions over a backup. The check holds for every overlap, also for none.
const TRANSACTION_PAUSE: Duration = Duration::from_millis(10);

/// The backup that a command is to read.
pub(super) struct Choice {
    /// Its number on the command line; empty for the newest one.
    pub(super) word: String,
    pub(super) backup: usize,
    pub(super) must_succeed: bool,
}

impl Place {
    fn numbered(&self, number: u64) -> Choice {
        let held = &self.held[&number];
        Choice { word: number.to_string(), backup: held.backup, must_succeed: held.is_whole }
    }

    /// Chooses the newest backup. A command may refuse that if an unreadable description may be newer.
    fn newest(&self) -> Result<Choice> {
        let (last, newest) = self.held.iter().max_by_key(|(_, held)| held.backup).context("no backup")?;
        let is_older =
            |number| number < last && self.held.get(number).is_some_and(|it| it.backup < newest.backup);
        let is_whole = self.held.values().all(|held| held.backup < newest.backup || held.is_whole);
        let must_succeed = is_whole && self.unreadable.iter().all(is_older);
        Ok(Choice { word: String::new(), backup: newest.backup, must_succeed })
    }

    /// Returns the numbers that a purge may remove, and those that it must remove. A damaged backup that
    /// passes `verify` may count towards `keep` or not.
    fn expired(&self, keep: usize) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let count = |fits: &dyn Fn(&Held) -> bool| self.held.values().filter(|held| fits(held)).count();
        // In a bucket a purge reads only one backup in full, so damaged ones may count.
        let may_count = |held: &Held| held.is_whole || storage::is_object(self.name);
        let (mut may, mut must) = (BTreeSet::new(), BTreeSet::new());
        for (number, held) in &self.held {
            if !held.is_whole || count(&|it| may_count(it) && it.backup >= held.backup) > keep {
                may.insert(*number);
            }
            if !held.is_damaged && count(&|it| !it.is_damaged && it.backup > held.backup) >= keep {
                must.insert(*number);
            }
        }
        (may, must)
    }

    fn purge_codes(&self) -> &'static [i32] {
        if self.has_debris { &[0, 1] } else { &[0] }
    }
}

impl World<'_> {
    /// Creates backups until a place has this many undamaged ones.
    pub(super) async fn provide(&mut self, at: usize, count: usize) -> Result<()> {
        while self.places[at].held.values().filter(|held| !held.is_damaged).count() < count {
            self.write().await?;
            self.create_keeping(at, None, None).await?;
        }
        Ok(())
    }

    /// Draws a backup of a place. It is whole for an interruption, which a refusal would precede.
    pub(super) async fn choose(&mut self, at: usize, stop: Option<Stop>) -> Result<Choice> {
        self.provide(at, 1).await?;
        let place = &self.places[at];
        if stop.is_none() && self.rng.random_ratio(1, 3) {
            return place.newest();
        }
        let suitable = place.held.iter().filter(|(_, held)| stop.is_none() || held.is_whole);
        Ok(place.numbered(*suitable.choose(&mut self.rng).context("no backup")?.0))
    }

    pub(super) async fn create(&mut self, at: usize, stop: Option<Stop>) -> Result<()> {
        let keep = (stop.is_none() && self.rng.random_ratio(1, 3)).then(|| self.rng.random_range(1..4));
        if self.rng.random_ratio(3, 4) {
            self.write().await?;
        }
        self.create_keeping(at, keep, stop).await
    }

    fn begin_backup(&mut self, states: Vec<keys::Keys>) -> Option<usize> {
        self.backups.push(Backup { began_ms: None, states });
        Some(self.backups.len() - 1)
    }

    async fn create_keeping(&mut self, at: usize, keep: Option<usize>, stop: Option<Stop>) -> Result<()> {
        let (arrival, place) = (self.begin_backup(vec![self.keys.clone()]), &self.places[at]);
        // The new backup is one of those that are kept.
        let (removable, expired) = keep.map(|keep| place.expired(keep - 1)).unwrap_or_default();
        let codes = if keep.is_some() { place.purge_codes() } else { &[0] };
        let keep = keep.map(|keep| format!("--keep {keep}")).unwrap_or_default();
        let words = format!("backup create {} --rate {} {keep}", place.word(), rate(stop));
        let ended = self.run_until(&words, Target::Files(place.name), stop).await?;
        ended.ensure_code(codes)?;
        self.places[at].has_debris |= ended.code.is_none();
        self.audit(at, Change { arrival, has_arrived: ended.code.is_some(), removable }).await?;
        self.ensure_removed(at, &expired)
    }

    /// Creates a backup while a client executes transactions: it must hold the state between two of them.
    pub(super) async fn create_amid_transactions(&mut self, at: usize) -> Result<()> {
        self.note_moment().await?;
        let first = self.keys.clone();
        let (transactions, states): (Vec<_>, Vec<_>) =
            self.draw_transactions(TRANSACTIONS).into_iter().unzip();
        let arrival = self.begin_backup([vec![first], states].concat());
        let (mut client, place) = (keys::client(self.cluster).await?, &self.places[at]);
        let transact = async {
            for transaction in &transactions {
                client.pipeline::<()>(transaction).await?;
                tokio::time::sleep(TRANSACTION_PAUSE).await;
            }
            Ok(())
        };
        let words = format!("backup create {} --rate full", place.word());
        tokio::try_join!(self.run(&words, Target::Files(place.name)), transact)?.0.ensure_code(&[0])?;
        self.audit(at, Change { arrival, has_arrived: true, ..Change::default() }).await
    }

    /// Checks that a place refuses the backup of another cluster, which would count towards `--keep`.
    pub(super) async fn create_from_other_cluster(&mut self, at: usize) -> Result<()> {
        self.provide(at, 1).await?;
        let place = &self.places[at];
        let words = format!("backup create {} --keep 1", place.word());
        self.run(&words, Target::FilesFromSpare(place.name)).await?.ensure_code(&[2])?;
        self.audit(at, Change::default()).await
    }

    pub(super) async fn copy_any(&mut self, from: usize, to: usize, stop: Option<Stop>) -> Result<()> {
        let choice = self.choose(from, stop).await?;
        self.copy(from, to, &choice, stop).await?;
        if stop.is_some() && self.rng.random() {
            self.copy(from, to, &choice, None).await?;
        }
        Ok(())
    }

    async fn copy(&mut self, from: usize, to: usize, choice: &Choice, stop: Option<Stop>) -> Result<()> {
        let (verb, directory) = if to == BUCKET { ("upload", from) } else { ("download", to) };
        let (directory, url) = (self.places[directory].word(), self.places[BUCKET].word());
        let words = format!("backup {verb} {directory} {url} {} --rate {}", choice.word, rate(stop));
        let ended = self.run_until(&words, Target::Files(self.places[to].name), stop).await?;
        ended.ensure_code(if choice.must_succeed { &[0] } else { &[0, 1, 2] })?;
        self.places[to].has_debris |= !ended.is_done();
        let arrival = Some(choice.backup);
        self.audit(to, Change { arrival, has_arrived: ended.is_done(), ..Change::default() }).await
    }

    /// Uploads a backup after a newer one. A download and a purge must prefer the newer one.
    pub(super) async fn upload_late(&mut self, directory: usize) -> Result<()> {
        self.provide(directory, 1).await?;
        let place = &self.places[directory];
        let (number, _) = place.held.iter().rfind(|(_, held)| !held.is_damaged).context("no backup")?;
        let older = place.numbered(*number);
        self.write().await?;
        self.create_keeping(BUCKET, None, None).await?;
        self.copy(directory, BUCKET, &older, None).await?;
        self.copy(BUCKET, directory, &self.places[BUCKET].newest()?, None).await?;
        self.purge(BUCKET, 1, None).await
    }

    pub(super) async fn purge_some(&mut self, at: usize, stop: Option<Stop>) -> Result<()> {
        self.provide(at, 2).await?;
        let undamaged = self.places[at].held.values().filter(|held| !held.is_damaged).count();
        let keep = self.rng.random_range(1..undamaged.min(4));
        self.purge(at, keep, stop).await
    }

    async fn purge(&mut self, at: usize, keep: usize, stop: Option<Stop>) -> Result<()> {
        let place = &self.places[at];
        let newest = |place: &Place| place.held.values().filter(|it| it.is_whole).map(|it| it.backup).max();
        let ((removable, expired), codes, kept) = (place.expired(keep), place.purge_codes(), newest(place));
        let words = format!("backup purge {} --keep {keep}", place.word());
        let ended = self.run_until(&words, Target::Files(place.name), stop).await?;
        ended.ensure_code(codes)?;
        self.places[at].has_debris |= ended.code.is_none();
        self.audit(at, Change { removable, ..Change::default() }).await?;
        ensure!(newest(&self.places[at]) >= kept, "the purge has removed the newest whole backup");
        if ended.code.is_some() { self.ensure_removed(at, &expired) } else { Ok(()) }
    }

    /// Checks that nothing but foreign files is left under the numbers of these backups.
    fn ensure_removed(&mut self, at: usize, numbers: &BTreeSet<u64>) -> Result<()> {
        let (place, mut files) = (&self.places[at], self.storage.files());
        files.retain(|name, _| !name.ends_with('/') && !self.storage.foreign.contains_key(name));
        for number in numbers {
            let (description, folder) = (place.description(*number), format!("{}{number}/", place.name));
            let left = files.keys().find(|name| **name == description || name.starts_with(&folder));
            ensure!(left.is_none(), "the purge has left {left:?}");
            self.effects.insert(Effect::BackupPurged);
        }
        Ok(())
    }
}
