//! The steps in which a disk, an operator or another program changes a place with backups.

use anyhow::{Context, Result};
use caskade_tests::object_store::sha256;
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};

use super::World;
use super::audit::{BUCKET, Change, Place};
use super::storage;

/// Number of foreign files that one step draws.
const FOREIGN_FILES: usize = 4;
const FOREIGN_CONTENT: &[u8] = br#"{"format": 1, "description": "invoice", "files": []}"#;

/// The kind of file that is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Victim {
    Description,
    /// The longest other file of a backup.
    Records,
    /// Any file of the place: also hints, markers, and the remains of interrupted commands.
    Any,
}

impl World<'_> {
    /// Flips a bit of a file, or truncates, empties or removes it.
    pub(super) async fn damage(&mut self, at: usize, victim: Victim) -> Result<()> {
        let (way, position, bit): (_, u32, u8) =
            (self.rng.random_range(0..6), self.rng.random(), self.rng.random_range(0..8));
        self.provide(at, 1).await?;
        let (before, place) = (self.storage.files(), &self.places[at]);
        let undamaged = place.held.iter().filter(|(_, held)| !held.is_damaged);
        let number = *undamaged.choose(&mut self.rng).context("no backup")?.0;
        let description = place.description(number);
        let mut own = before.iter().filter(|(name, file)| {
            name.starts_with(place.name)
                && !file.content.is_empty()
                && !self.storage.foreign.contains_key(*name)
        });
        let chosen = match victim {
            Victim::Description => own.find(|(name, _)| **name == description),
            Victim::Records => own.filter(|(name, _)| place.uses(number, name)).max_by_key(|(name, file)| {
                (**name != description, name.ends_with(".data"), file.content.len())
            }),
            Victim::Any => own.choose(&mut self.rng),
        };
        let (name, file) = chosen.context("no file")?;
        let (mut content, offset) = (file.content.clone(), position as usize % file.content.len());
        match way {
            0..3 => {
                println!("  bit {bit} of byte {offset} of {name} flips");
                content[offset] ^= 1 << bit;
                self.storage.overwrite(name, content)?;
            }
            3 | 4 => {
                content.truncate(if way == 3 { offset } else { 0 });
                println!("  {name} is truncated to {} bytes", content.len());
                self.storage.overwrite(name, content)?;
            }
            _ => {
                println!("  {name} is removed");
                self.storage.remove(name)?;
            }
        }
        self.note_damage(at, &storage::changed(&before, &self.storage.files()));
        self.audit(at, Change::default()).await
    }

    fn note_damage(&mut self, at: usize, files: &[&str]) {
        let place = &mut self.places[at];
        let is_hit = |number: &u64| files.iter().any(|file| place.uses(*number, file));
        for number in place.held.keys().copied().filter(is_hit).collect::<Vec<_>>() {
            place.held.entry(number).and_modify(|held| (held.is_damaged, held.is_whole) = (true, false));
        }
        place.has_debris = true;
    }

    /// Writes files whose names look like those of backups.
    pub(super) async fn add_foreign(&mut self, at: usize) -> Result<()> {
        for _ in 0..FOREIGN_FILES {
            let (files, place) = (self.storage.files(), &mut self.places[at]);
            let is_taken = |name: &str| files.keys().any(|file| file.starts_with(name));
            let last = place.held.keys().next_back().copied();
            let is_free = |number: &u64| {
                ['.', '/'].iter().all(|end| !is_taken(&format!("{}{number}{end}", place.name)))
            };
            let next = (last.unwrap_or(0) + 1..u64::MAX).find(is_free).context("no number is free")?;
            let names = if at == BUCKET { foreign_objects(next) } else { foreign_files(next, last) };
            let (name, is_debris) = names.choose(&mut self.rng).context("no name")?;
            let name = format!("{}{name}", place.word());
            // A foreign `records` would leave no room for the working copy of `create`.
            let is_early = name.contains("/records/") && !is_taken(&format!("{}records/", place.name));
            if !is_taken(&name) && !is_early {
                place.has_debris |= is_debris;
                self.storage.add_foreign(&name, FOREIGN_CONTENT)?;
            }
        }
        self.audit(at, Change::default()).await
    }

    /// Removes a place, as when a new machine takes over: its numbers begin again at 1.
    pub(super) fn lose(&mut self, at: usize) -> Result<()> {
        let name = self.places[at].name;
        println!("  {name} is lost");
        self.places[at] = Place::new(name);
        self.storage.remove(name)
    }
}

/// Returns names to append to that of a directory, each with whether a purge may report it.
fn foreign_files(next: u64, last: Option<u64>) -> Vec<(String, bool)> {
    let mut names = vec![
        ("/2025/report.txt".to_owned(), false),
        ("/007.json".to_owned(), false),
        ("/records/notes.txt".to_owned(), false),
        (".json".to_owned(), false),
        (format!("/{next}/"), false),
        (format!("/{next}/0000000001.data"), false),
        (format!("/{next}.partial/0000000001.data"), false),
        (format!("/{next}.json.tmp"), false),
        (format!("/{next}.json"), true),
    ];
    if let Some(last) = last {
        names.push((format!("/{last}.json.bak"), false));
        names.extend(["notes.txt", "0000000999.data"].map(|name| (format!("/{last}/{name}"), true)));
    }
    names
}

/// Returns names to append to the URL of a bucket, each with whether a purge may report it.
fn foreign_objects(next: u64) -> Vec<(String, bool)> {
    let sum = sha256(FOREIGN_CONTENT);
    vec![
        ("/files/invoice.pdf".to_owned(), false),
        (format!("/files/{sum}"), false),
        (format!("/segments/{sum}"), false),
        (format!("/notes/{}", &sum[..32]), false),
        ("/007.json".to_owned(), false),
        ("2/1.json".to_owned(), false),
        (format!("/{next}/0000000001.data"), false),
        (format!("/{next}.json"), true),
    ]
}
