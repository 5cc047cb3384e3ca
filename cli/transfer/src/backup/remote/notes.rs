//! The notes by which commands that write to one place keep out of each other's way. None waits for another.
//!
//! A command writes its note first, and then reads the others, so of two commands at least one sees the
//! other. A purge that sees a writer removes no object. A writer that sees a purge uses none of the objects
//! that the purge names. A purge removes the note of a writer that seems to have ended; that writer, if it
//! still runs, finds its note gone and fails. So a wrong guess about a writer costs a repetition and never a
//! backup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde::{Deserialize, Serialize};

use super::super::bucket::{Bucket, Put};
use super::super::description::{check_seal, seal};
use super::manifest::{Chain, ID_DIGITS, is_hex, random_id};

const NOTES: &str = "notes/";
/// Age at which a running command writes its note again.
const RENEW_AFTER: Duration = Duration::from_secs(600);
/// Age from which a note counts as that of a command that has ended. It is then revoked.
const NOTE_AGE_MAX: Duration = Duration::from_secs(6 * 3600);
/// Longest note, in bytes.
const NOTE_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of listings of the notes while these change.
const LISTINGS_MAX: u32 = 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Activity {
    /// An upload or a new backup.
    Writing,
    Purging,
    #[default]
    Ended,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Note {
    #[serde(rename = "caskade_backup")]
    pub(super) activity: Activity,
    pub(super) process: Option<Process>,
    /// Objects that a purge may remove at any moment.
    pub(super) doomed: BTreeSet<String>,
    /// Objects of removed backups: those of release 8164da6 have no other proof of their owner.
    pub(super) released: BTreeSet<String>,
    pub(super) progress: Option<Progress>,
}

/// The segments of a backup that is not complete.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Progress {
    /// Identity of the newest backup at its begin.
    pub(super) follows: Option<String>,
    pub(super) chain: Chain,
}

/// A process, by the start of its machine and its namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Process {
    machine: String,
    id: i32,
}

impl Process {
    fn own() -> Option<Self> {
        let machine = crate::platform::process_namespace()?;
        Some(Self { machine, id: std::process::id().try_into().ok()? })
    }

    /// Returns whether it ran on this machine, and has ended.
    fn has_ended(&self) -> bool {
        let pid = Pid::from_raw(self.id.max(0))
            .filter(|_| Self::own().is_some_and(|it| it.machine == self.machine));
        pid.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH))
    }
}

/// A note in the store.
pub(super) struct Found {
    pub(super) name: String,
    pub(super) note: Note,
    /// Whether its command seems to have ended.
    pub(super) is_abandoned: bool,
}

/// Returns the notes of a place, without the objects of other programs.
pub(super) fn read(bucket: &Bucket) -> anyhow::Result<Vec<Found>> {
    'listing: for _ in 0..LISTINGS_MAX {
        let mut found = Vec::new();
        for (name, listed) in bucket.list(NOTES)? {
            if !name.strip_prefix(NOTES).is_some_and(|id| is_hex(id, ID_DIGITS)) {
                continue;
            }
            // A renewed note has another name, which this listing may lack.
            let Some(text) = bucket.read(&name, NOTE_BYTES_MAX)? else { continue 'listing };
            let note = serde_json::from_slice(&text).ok().filter(|_| check_seal(&text).unwrap_or(false));
            let note: Note = match note {
                Some(note) => note,
                None if bucket.marker(&name)?.is_none() => continue,
                None => Note { activity: Activity::Writing, ..Note::default() },
            };
            let is_abandoned = note.activity == Activity::Ended
                || listed.age > NOTE_AGE_MAX
                || note.process.as_ref().is_some_and(Process::has_ended);
            found.push(Found { name, note, is_abandoned });
        }
        return Ok(found);
    }
    bail!("other commands keep changing {bucket}{NOTES}; repeat the command")
}

/// Returns the objects that a purge may remove at any moment.
pub(super) fn doomed(notes: &[Found]) -> BTreeSet<String> {
    notes.iter().flat_map(|found| found.note.doomed.iter().cloned()).collect()
}

/// The note of this command.
pub(super) struct Claim {
    bucket: Arc<Bucket>,
    name: String,
    note: Note,
    written: Instant,
}

impl Claim {
    /// Writes the note of this command.
    pub(super) fn begin(bucket: &Arc<Bucket>, note: Note) -> anyhow::Result<Self> {
        let (name, note) = (format!("{NOTES}{}", random_id()), Note { process: Process::own(), ..note });
        let claim = Self { bucket: Arc::clone(bucket), name, note, written: Instant::now() };
        claim.write(&claim.note)?;
        Ok(claim)
    }

    fn write(&self, note: &Note) -> anyhow::Result<()> {
        let text = seal(note)?;
        ensure!(text.len() as u64 <= NOTE_BYTES_MAX, "{} has too many objects", self.bucket);
        self.bucket.put(Put::of(&self.name, "note", &text), || Ok(&text[..])).map(drop)
    }

    /// Returns whether no purge has removed the note.
    pub(super) fn holds(&self) -> anyhow::Result<bool> {
        Ok(self.bucket.read(&self.name, NOTE_BYTES_MAX)?.is_some())
    }

    /// Fails if a purge has removed the note.
    pub(super) fn confirm(&self) -> anyhow::Result<()> {
        let lost =
            "a purge took this command for ended, and may have removed its objects; repeat the command";
        ensure!(self.holds()?, lost);
        Ok(())
    }

    /// Shows that the command still runs, if that is due.
    pub(super) fn renew(&mut self) -> anyhow::Result<()> {
        if self.written.elapsed() < RENEW_AFTER { Ok(()) } else { self.save(self.note.progress.clone()) }
    }

    /// Writes the note again, with this progress. It takes a new name: the old one would hide a removal.
    pub(super) fn save(&mut self, progress: Option<Progress>) -> anyhow::Result<()> {
        let next = Self::begin(&self.bucket, Note { progress, ..self.note.clone() })?;
        if let Err(error) = self.confirm() {
            next.end(None);
            return Err(error);
        }
        std::mem::replace(self, next).end(None);
        Ok(())
    }

    /// Removes the note, or replaces it by one with what a later command needs.
    pub(super) fn end(&self, left: Option<Note>) {
        // Credentials may allow no removal. If the write fails too, the note counts until it is old.
        if left.is_some() || self.bucket.remove(&self.name).is_err() {
            let _ = self.write(&Note { activity: Activity::Ended, ..left.unwrap_or_default() });
        }
    }
}
