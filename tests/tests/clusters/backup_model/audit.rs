//! The model of the places with backups, and its comparison with `list`, `verify` and `restore`.
//!
//! The model does not predict whether damage matters: a flipped bit in a hint may be harmless. It demands
//! that `verify` and `restore` agree on it, and that only damage to its own files makes a backup fail.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::commands::Target;
use super::keys::{self, Keys};
use super::storage::{self, Files};
use super::{Effect, World};

/// Index of the bucket among the places; the directories precede it.
pub(super) const BUCKET: usize = 2;

/// A backup, wherever its copies are.
pub(super) struct Backup {
    /// Its identity in the answers of `list`, once one has shown it.
    pub(super) began_ms: Option<u64>,
    /// The states of the cluster while it was created. The first restore selects one for good.
    pub(super) states: Vec<Keys>,
}

/// The copy of a backup in one place.
pub(super) struct Held {
    /// Index of the backup: a higher one is newer.
    pub(super) backup: usize,
    /// Its undamaged description, which in a bucket names its objects.
    description: String,
    /// Whether damage has met one of its files.
    pub(super) is_damaged: bool,
    /// Whether `verify` must pass: it did, and no damage has met a file of it since.
    pub(super) is_whole: bool,
}

pub(super) struct Place {
    /// The directory or URL, with a final `/`.
    pub(super) name: &'static str,
    /// Its backups, by number.
    pub(super) held: BTreeMap<u64, Held>,
    /// The numbers that `list` shows without a readable description.
    pub(super) unreadable: BTreeSet<u64>,
    /// Whether a purge may have to leave something, and report it by exit code 1.
    pub(super) has_debris: bool,
    /// All files at its last audit.
    audited: Files,
}

impl Place {
    pub(super) fn all() -> [Self; 3] {
        ["first/", "second/", "s3://backups/app/"].map(Self::new)
    }

    pub(super) fn new(name: &'static str) -> Self {
        let (held, unreadable) = Default::default();
        Self { name, held, unreadable, has_debris: false, audited: Files::new() }
    }

    /// Returns its name as people type it.
    pub(super) fn word(&self) -> &'static str {
        self.name.trim_end_matches('/')
    }

    pub(super) fn description(&self, number: u64) -> String {
        format!("{}{number}.json", self.name)
    }

    /// Returns whether a file belongs to the backup with this number.
    pub(super) fn uses(&self, number: u64, file: &str) -> bool {
        let Some(rest) = file.strip_prefix(self.name) else { return false };
        let is_named = |(_, sum): (&str, &str)| self.held[&number].description.contains(sum);
        file == self.description(number)
            || rest.starts_with(&format!("{number}/"))
            || (storage::is_object(file) && rest.rsplit_once('/').is_some_and(is_named))
    }
}

/// The changes that a step may have made to the backups of a place.
#[derive(Default)]
pub(super) struct Change {
    /// The backup that may have arrived.
    pub(super) arrival: Option<usize>,
    /// Whether it must have arrived, whole.
    pub(super) has_arrived: bool,
    /// The numbers that may have been removed.
    pub(super) removable: BTreeSet<u64>,
}

impl World<'_> {
    /// Compares a place with the model after a change, and takes over the numbers that the command chose.
    pub(super) async fn audit(&mut self, at: usize, change: Change) -> Result<()> {
        let files = self.storage.files();
        let listed = self.list(at, change.has_arrived).await?;
        self.take_arrival(at, &listed, &change, &files)?;
        let audited = std::mem::replace(&mut self.places[at].audited, files.clone());
        let changed = storage::changed(&audited, &files);
        for number in self.places[at].held.keys().copied().collect::<Vec<_>>() {
            let place = &mut self.places[at];
            let (held, name) = (&place.held[&number], place.description(number));
            if !files.contains_key(&name) {
                let may_be_gone = change.removable.contains(&number) || !audited.contains_key(&name);
                ensure!(may_be_gone || !held.is_whole, "{name} is lost");
                if change.removable.contains(&number) {
                    place.held.remove(&number);
                    continue;
                }
            }
            ensure!(!held.is_whole || listed.contains_key(&number), "list does not show {name}");
            let has_changed = changed.iter().any(|file| place.uses(number, file));
            self.check_backup(at, number, has_changed).await.context(name.clone())?;
            if !files.contains_key(&name) {
                self.places[at].held.remove(&number);
            }
        }
        for (number, held) in &self.places[at].held {
            let (Some(row), keys) = (listed.get(number), &self.backups[held.backup].states[0]) else {
                continue;
            };
            ensure!(row["keys"] == keys.len(), "the backup has {} keys, unlike its row {row}", keys.len());
        }
        let has_it = self.places[at].held.values().any(|it| Some(it.backup) == change.arrival && it.is_whole);
        ensure!(has_it || !change.has_arrived, "exit code 0, but the place has no whole copy of the backup");
        Ok(())
    }

    /// Returns the readable rows of `list`, by number, and notes the others.
    async fn list(&mut self, at: usize, has_arrived: bool) -> Result<BTreeMap<u64, Value>> {
        let ended = self.run(&format!("backup list {}", self.places[at].word()), Target::Nothing).await?;
        let place = &mut self.places[at];
        ended.ensure_code(if has_arrived || !place.held.is_empty() { &[0] } else { &[0, 2] })?;
        let (mut listed, mut order) = (BTreeMap::new(), Vec::new());
        place.unreadable.clear();
        for row in ended.answer.as_array().into_iter().flatten() {
            let number = row["number"].as_u64().with_context(|| format!("a row has no number: {row}"))?;
            if let Some(began_ms) = row["began_ms"].as_u64() {
                let known = self.backups.iter().position(|backup| backup.began_ms == Some(began_ms));
                order.push(known.unwrap_or(usize::MAX));
                listed.insert(number, row.clone());
            } else {
                place.unreadable.insert(number);
            }
        }
        ensure!(order.is_sorted(), "list is not in the order of time: {}", ended.answer);
        Ok(listed)
    }

    /// Adds the backup that has arrived to the model; every other row must be in the model already.
    fn take_arrival(
        &mut self,
        at: usize,
        listed: &BTreeMap<u64, Value>,
        change: &Change,
        files: &Files,
    ) -> Result<()> {
        let (place, mut arrival) = (&mut self.places[at], change.arrival);
        for (number, row) in listed {
            let (began_ms, held) = (row["began_ms"].as_u64(), place.held.get(number));
            let file = files.get(&place.description(*number)).context("a row has no description")?;
            let description = String::from_utf8_lossy(&file.content).into_owned();
            let backup = match held.filter(|held| self.backups[held.backup].began_ms == began_ms) {
                Some(held) => held.backup,
                None => {
                    ensure!(held.is_none_or(|held| !held.is_whole), "{row} has replaced a whole backup");
                    let backup = arrival.take().with_context(|| format!("the model has no backup {row}"))?;
                    let expected = self.backups[backup].began_ms;
                    ensure!(
                        expected.is_none_or(|ms| Some(ms) == began_ms),
                        "the wrong backup arrived: {row}"
                    );
                    self.backups[backup].began_ms = began_ms;
                    let held = Held { backup, description: String::new(), is_damaged: false, is_whole: true };
                    place.held.insert(*number, held);
                    backup
                }
            };
            // A command that mends a backup may describe it by other objects.
            if let Some(held) = place.held.get_mut(number).filter(|_| Some(backup) == change.arrival) {
                held.description = description;
            }
        }
        Ok(())
    }

    /// Verifies a backup. Restores it too, unless neither its files nor the verdict have changed.
    async fn check_backup(&mut self, at: usize, number: u64, has_changed: bool) -> Result<()> {
        let (place, held) = (self.places[at].word(), &self.places[at].held[&number]);
        let (backup, was_whole) = (held.backup, held.is_whole);
        let verified = self.run(&format!("backup verify {place} {number}"), Target::Nothing).await?;
        verified.ensure_code(if was_whole { &[0] } else { &[0, 1, 2] })?;
        if !has_changed && verified.is_done() == was_whole {
            return Ok(());
        }
        self.places[at].held.entry(number).and_modify(|held| held.is_whole = verified.is_done());
        let restore = format!("backup restore {place} {number} --rate full");
        self.empty_spare().await?;
        let restored = self.run(&restore, Target::Spare).await?;
        let found = keys::read(&self.spare).await?;
        restored.ensure_code(if verified.is_done() { &[0] } else { &[1, 2] }).context("unlike verify")?;
        if restored.is_done() {
            let states = &mut self.backups[backup].states;
            let nearest = states.iter().min_by_key(|keys| keys::differences(&found, keys).len());
            keys::ensure_equal(&found, nearest.context("a backup has no state")?).context("the restore")?;
            *states = vec![found];
            return Ok(());
        }
        ensure!(found.is_empty(), "the refused restore has written {} keys", found.len());
        self.effects.insert(Effect::DamageRefused);
        let salvaged = self.run(&format!("{restore} --damaged"), Target::Spare).await?;
        let (found, mut expected) = (keys::read(&self.spare).await?, self.backups[backup].states[0].clone());
        expected.retain(|key, _| salvaged.is_done() || found.contains_key(key));
        keys::ensure_equal(&found, &expected).context("the restore with --damaged")
    }
}
