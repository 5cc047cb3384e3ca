//! The directory of a cluster's backups, which may have other files too.
//!
//! ```text
//! records/   a store with the newest records; the next backup continues it
//! 7/         backup 7: a snapshot of that store, which shares its files, compressed, by hard links
//! 7.json     its description
//! ```
//!
//! A rename of the description out of `7/` completes the backup, and one into it begins its removal. So an
//! interrupted command leaves a state that differs from a complete backup whose description is lost.
//!
//! A name alone proves nothing: see [`super::owner`]. One command at a time changes the directory, and none
//! removes a backup that another one reads. Both are locks on folders, so a reader creates no file.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use caskade_api::advice::quoted;
use caskade_engine::inspect::Sample;
use caskade_engine::replicated::listed::snapshot_files;

use super::contents;
use super::description::{Description, is_sealed, sort_by_time};
use super::owner::{Owner, PENDING_NAME, is_real_folder, is_taken, read_document, write_document};
use super::sums::Sums;
use crate::compressed::file_system;
use crate::warning::warn;

/// A directory with backups.
pub(super) struct Folder {
    pub(super) path: PathBuf,
    /// The lock of a command that changes it.
    _lock: Option<File>,
}

/// The backups in a directory.
#[derive(Default)]
pub(super) struct Survey {
    /// Those with a whole description, the newest last.
    pub(super) complete: Vec<(u32, Description)>,
    /// Those with a damaged or lost description, and the damage.
    pub(super) damaged: Vec<(u32, String)>,
    /// Those with our marker that an interrupted command has left.
    pub(super) incomplete: Vec<(u32, Owner)>,
}

/// Error of a backup whose description is damaged.
#[derive(Debug, thiserror::Error)]
#[error("backup {number} has a damaged description ({reason}); name another backup by its number")]
pub(super) struct DamagedDescription {
    pub(super) number: u32,
    reason: String,
}

/// A complete backup in a directory. No purge removes it while this value exists.
pub(super) struct Backup {
    pub(super) number: u32,
    pub(super) description: Description,
    /// The folder with its files.
    pub(super) path: PathBuf,
    _lock: Option<File>,
}

impl Backup {
    /// Reads all files, and compares them with the description.
    ///
    /// # Errors
    /// The backup is damaged, or cannot be read.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        check(&self.path, &self.description).with_context(|| format!("backup {} is damaged", self.number))
    }

    /// Returns the names of its files, in order.
    pub(super) fn files(&self) -> anyhow::Result<Vec<String>> {
        files_of(&self.path)
    }
}

/// A backup whose files are being written into a directory.
pub(super) struct Receiving {
    /// Its number there.
    pub(super) number: u32,
    /// The folder for its files, which may have some from an interrupted attempt.
    pub(super) path: PathBuf,
    /// Whether the directory has this backup already, and it is whole.
    pub(super) is_complete: bool,
}

impl Folder {
    /// Opens a directory, which must exist, to read it.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        fs::read_dir(path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Self { path: path.to_owned(), _lock: None })
    }

    /// Opens a directory, which must exist, to change it.
    ///
    /// # Errors
    /// Another command changes it.
    pub(super) fn lock(path: &Path) -> anyhow::Result<Self> {
        let folder = Self::open(path)?;
        let lock = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { _lock: Some(lock), ..folder }),
            Err(TryLockError::WouldBlock) => bail!(
                "another `caskctl backup` is changing {}; nothing was changed; repeat the command later",
                path.display()
            ),
            Err(error) => Err(error).with_context(|| format!("cannot lock {}", path.display())),
        }
    }

    /// Opens a directory like [`Folder::lock`], or creates it for this user only.
    pub(super) fn create(path: &Path) -> anyhow::Result<Self> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
        created.with_context(|| format!("cannot create {}", path.display()))?;
        Self::lock(path)
    }

    /// Returns all backups. Ignores everything else in the directory.
    pub(super) fn survey(&self) -> anyhow::Result<Survey> {
        let mut numbers = BTreeSet::new();
        for entry in fs::read_dir(&self.path)? {
            numbers.extend(entry?.file_name().to_str().and_then(number_in));
        }
        let mut survey = Survey::default();
        for number in numbers {
            match self.describe(number) {
                Ok(Some(description)) => survey.complete.push((number, description)),
                Ok(None) => survey.incomplete.extend(self.owner(number).map(|owner| (number, owner))),
                Err(damaged) => survey.damaged.push((number, damaged.reason)),
            }
        }
        sort_by_time(&mut survey.complete, |(number, description)| (*number, description));
        Ok(survey)
    }

    /// Returns the description of a backup; `None` if it is incomplete, or the file is foreign.
    fn describe(&self, number: u32) -> Result<Option<Description>, DamagedDescription> {
        let path = self.description(number);
        let (error, is_ours) = match read_document(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if !self.has_lost_description(number) {
                    return Ok(None);
                }
                (anyhow::anyhow!("it is missing"), true)
            }
            Err(error) => (error.into(), path.is_file() && self.snapshot(number).is_dir()),
            Ok(text) => match Description::decode(&text) {
                Ok(description) => return Ok(Some(description)),
                Err(error) => (error, is_sealed(&text) || self.looks_like_a_backup(number, &text)),
            },
        };
        let reason = format!("{}: {error:#}", path.display());
        if is_ours || self.owner(number).is_some() {
            Err(DamagedDescription { number, reason })
        } else {
            Ok(None)
        }
    }

    /// Returns whether a backup was completed, and has no description although nothing began to remove it.
    fn has_lost_description(&self, number: u32) -> bool {
        let path = self.snapshot(number);
        // In this order, a command that completes or removes the backup meanwhile cannot make it true.
        self.owner(number).is_some_and(|owner| {
            !is_taken(&path.join(PENDING_NAME))
                && owner.files.keys().any(|name| is_taken(&path.join(name)))
                && !is_taken(&self.description(number))
        })
    }

    /// Returns whether a text may be the damaged description of a backup of release 8164da6, which has no
    /// marker. That suffices to report the backup, and never to remove it.
    fn looks_like_a_backup(&self, number: u32, text: &[u8]) -> bool {
        let json = serde_json::from_slice::<serde_json::Value>(text);
        let is_other = json.is_ok_and(|json| json["partitions"].is_null() && json["cluster_id"].is_null());
        !is_other && snapshot_files(&*file_system(), &self.snapshot(number)).is_ok()
    }

    /// Returns the marker of a folder that we made for the backup of this number.
    pub(super) fn owner(&self, number: u32) -> Option<Owner> {
        let path = self.snapshot(number);
        Owner::read(&path).filter(|owner| owner.number == Some(number) && is_real_folder(&path))
    }

    /// Returns a backup: the one of this number, or the newest.
    ///
    /// # Errors
    /// There is none, or it has a [`DamagedDescription`].
    pub(super) fn choose(&self, number: Option<u32>) -> anyhow::Result<Backup> {
        let number = number.map_or_else(|| self.newest(), Ok)?;
        let _lock = self.hold(number)?;
        let description = self.describe(number)?.with_context(|| {
            let place = quoted(&self.path.to_string_lossy());
            format!(
                "{} has no backup {number}; `caskctl backup list {place}` shows its backups",
                self.path.display()
            )
        })?;
        Ok(Backup { number, description, path: self.snapshot(number), _lock })
    }

    /// Keeps purges from removing a backup, until the returned value is dropped.
    pub(super) fn hold(&self, number: u32) -> anyhow::Result<Option<File>> {
        let path = self.snapshot(number);
        let folder = path.is_dir().then(|| File::open(&path).ok()).flatten();
        let locked = folder.as_ref().map(File::try_lock_shared);
        ensure!(
            !matches!(locked, Some(Err(TryLockError::WouldBlock))),
            "a purge is removing backup {number}"
        );
        Ok(folder)
    }

    /// Returns the number of the newest backup. One with a damaged description counts, if it may be that.
    fn newest(&self) -> anyhow::Result<u32> {
        let Survey { complete, damaged, incomplete } = self.survey()?;
        let shown = self.path.display();
        let newest = complete.last().map(|(number, description)| (description.order_ms(), *number));
        let may_be_newer = |number: &u32| match self.owner(*number) {
            Some(owner) => Some((owner.order_ms, *number)) > newest,
            // Release 8164da6 numbers the backups that it makes in the order of their time.
            None => newest.is_none_or(|(_, newest)| *number > newest),
        };
        if let Some(number) = damaged.iter().map(|(number, _)| *number).rfind(may_be_newer) {
            return Ok(number);
        }
        let (number, chosen) = complete.last().with_context(|| {
            format!("{shown} has no backup; `caskctl backup create {}` makes one", quoted(&shown.to_string()))
        })?;
        ensure!(
            complete.iter().all(|(_, other)| other.cluster_id == chosen.cluster_id),
            "{shown} has backups of several clusters; name one by its number"
        );
        for (older, reason) in damaged {
            warn(&format!("the older backup {older} has a damaged description ({reason})"));
        }
        for (newer, _) in incomplete.iter().filter(|(_, owner)| owner.order_ms > chosen.order_ms()) {
            warn(&format!("backup {newer} is not complete; backup {number} is the newest complete one"));
        }
        Ok(*number)
    }

    /// Checks that no backup is of another cluster than this one.
    pub(super) fn check_cluster(&self, survey: &Survey, cluster_id: &str) -> anyhow::Result<()> {
        let complete = survey.complete.iter().map(|(number, it)| (*number, it.cluster_id.clone()));
        let marked = |(number, _): &(u32, String)| Some((*number, self.owner(*number)?.cluster_id));
        let mut all = survey.damaged.iter().filter_map(marked).chain(complete);
        match all.rfind(|(_, other)| other != cluster_id) {
            None => Ok(()),
            Some((number, other)) => bail!(
                "backup {number} in {} is of another cluster ({other}, this one is {cluster_id}); nothing \
                 was copied; use a directory for each cluster",
                self.path.display()
            ),
        }
    }

    /// Returns the folder for a backup that has the number `wished` elsewhere. It gets another number if that
    /// one is taken.
    ///
    /// # Errors
    /// The directory has backups of another cluster.
    pub(super) fn receive(&self, wished: u32, description: &Description) -> anyhow::Result<Receiving> {
        let (survey, identity) = (self.survey()?, description.identity());
        self.check_cluster(&survey, &description.cluster_id)?;
        let found = |number, is_complete| Receiving { number, path: self.snapshot(number), is_complete };
        for (number, other) in survey.complete.iter().filter(|(_, other)| other.identity() == identity) {
            if other == description && check(&self.snapshot(*number), other).is_ok() {
                return Ok(found(*number, true));
            }
        }
        let lost = survey.damaged.iter().map(|it| it.0).filter(|number| self.has_lost_description(*number));
        let mut undescribed = survey.incomplete.iter().map(|it| it.0).chain(lost);
        match undescribed.find(|number| self.owner(*number).is_some_and(|owner| owner.identity == identity)) {
            Some(number) => Ok(found(number, false)),
            None if self.is_free(wished) => self.begin_as(wished, description),
            None => self.begin(&survey, description),
        }
    }

    /// Makes the empty folder of a new backup, with the next free number.
    pub(super) fn begin(&self, survey: &Survey, description: &Description) -> anyhow::Result<Receiving> {
        let complete = survey.complete.iter().map(|(number, _)| *number);
        let damaged = survey.damaged.iter().map(|(number, _)| *number);
        let highest =
            complete.chain(damaged).chain(survey.incomplete.iter().map(|(number, _)| *number)).max();
        let number = (highest.unwrap_or(0)..=u32::MAX).skip(1).find(|number| self.is_free(*number));
        self.begin_as(number.context("no number is left for a backup; use another directory")?, description)
    }

    fn begin_as(&self, number: u32, description: &Description) -> anyhow::Result<Receiving> {
        let path = self.snapshot(number);
        Owner::of(number, description).create(&path)?;
        Ok(Receiving { number, path, is_complete: false })
    }

    fn is_free(&self, number: u32) -> bool {
        !is_taken(&self.snapshot(number)) && !is_taken(&self.description(number))
    }

    /// Checks a backup whose files are written and synced, and completes it.
    ///
    /// # Errors
    /// It is damaged, or the disk failed. It stays incomplete.
    pub(super) fn complete(&self, received: &Receiving, description: &Description) -> anyhow::Result<()> {
        if received.is_complete {
            return Ok(());
        }
        check(&received.path, description).context("the backup is damaged, and was not completed")?;
        self.complete_checked(received, description)
    }

    /// Completes a backup that has passed [`contents::check`].
    pub(super) fn complete_checked(
        &self,
        received: &Receiving,
        description: &Description,
    ) -> anyhow::Result<()> {
        let Receiving { number, path, .. } = received;
        let files = Sums::default().of(path, &files_of(path)?)?;
        let pending = path.join(PENDING_NAME);
        write_document(path, &pending, &description.encode()?)?;
        Owner { files, ..Owner::of(*number, description) }.write(path)?;
        let described = self.description(*number);
        ensure!(
            !is_taken(&described),
            "another program has created {}; repeat the command",
            described.display()
        );
        let renamed = fs::rename(&pending, &described).and_then(|()| File::open(&self.path)?.sync_all());
        renamed.with_context(|| format!("cannot write {}", described.display()))
    }

    /// Returns the path of a backup's snapshot.
    pub(super) fn snapshot(&self, number: u32) -> PathBuf {
        self.path.join(number.to_string())
    }

    /// Returns the path of a backup's description.
    pub(super) fn description(&self, number: u32) -> PathBuf {
        self.path.join(format!("{number}.json"))
    }
}

/// Checks all files of a backup.
pub(super) fn check(path: &Path, description: &Description) -> anyhow::Result<()> {
    contents::check(&file_system(), path, description, Sample::default())?.whole().map(drop)
}

/// Returns the names of the files that a snapshot has, in order.
pub(super) fn files_of(path: &Path) -> anyhow::Result<Vec<String>> {
    let mut names = snapshot_files(&*file_system(), path)?;
    names.retain(|name| path.join(name).exists());
    names.sort_unstable();
    Ok(names)
}

/// Returns the number in a name such as `7` or `7.json`; `None` for any other spelling, such as `07`.
fn number_in(name: &str) -> Option<u32> {
    let digits = name.strip_suffix(".json").unwrap_or(name);
    digits.parse().ok().filter(|number: &u32| number.to_string() == digits)
}
