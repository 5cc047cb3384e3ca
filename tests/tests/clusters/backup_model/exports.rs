//! The steps that export the keys to a file, and import such a file.

use anyhow::{Context, Result, ensure};
use rand::RngExt;

use super::commands::{Stop, Target};
use super::keys::{self, Keys};
use super::restores::{comparison_codes, merged, mirrored};
use super::{Effect, World};

/// A finished export.
struct Export {
    name: String,
    prefix: &'static str,
    keys: Keys,
}

impl World<'_> {
    /// Exports to a new file. An interrupted export leaves a whole file or none; then keys change, and it is
    /// repeated.
    async fn export(&mut self, stop: Option<Stop>) -> Result<Export> {
        let (prefix, format) = (self.draw_prefix(stop), if self.rng.random() { "jsonl" } else { "rdb" });
        self.exports += 1;
        let name = format!("export-{}.{format}", self.exports);
        self.storage.add_foreign(&format!("{name}.tmp"), b"theirs")?;
        let words = format!("export --format {format} --prefix={prefix} --output {name}");
        let ended = self.run_until(&words, Target::Files(&name), stop).await?;
        ended.ensure_code(&[0])?;
        if ended.code.is_none() && !self.storage.files().contains_key(&name) {
            self.write().await?;
            self.run(&words, Target::Files(&name)).await?.ensure_code(&[0])?;
        }
        Ok(Export { name, prefix, keys: keys::within(&self.keys, prefix) })
    }

    pub(super) async fn export_and_check(&mut self, stop: Option<Stop>) -> Result<()> {
        let export = self.export(stop).await?;
        self.empty_spare().await?;
        self.run(&format!("import {}", export.name), Target::Spare).await?.ensure_code(&[0])?;
        keys::ensure_equal(&keys::read(&self.spare).await?, &export.keys).context("the export")?;
        // An export replaces no file, and continues in no directory that it did not make.
        let name = format!("taken-{}", self.exports);
        let is_file = self.rng.random();
        self.storage
            .add_foreign(&format!("{name}{}", if is_file { "" } else { ".partial/lock" }), b"theirs")?;
        let ended = self.run(&format!("export --output {name}"), Target::Files(&name)).await?;
        ended.ensure_code(if is_file { &[2] } else { &[0, 2] })
    }

    /// Exports, changes keys, and imports the file into the cluster.
    pub(super) async fn import(&mut self, stop: Option<Stop>) -> Result<()> {
        let way = self.rng.random_range(0..3);
        let export = self.export(None).await?;
        self.spoil(stop).await?;
        self.compare(&export).await?;
        let (flags, goal) = match way {
            0 => ("", merged(&self.keys, &export.keys, false)),
            // An import refuses `--delete` for a source without keys.
            1 if !export.keys.is_empty() => {
                ("--replace --delete", mirrored(&self.keys, &export.keys, export.prefix))
            }
            _ => ("--replace", merged(&self.keys, &export.keys, true)),
        };
        let words = format!("import {} --prefix={} {flags}", export.name, export.prefix);
        self.run_towards(&words, &goal, stop).await?.ensure_code(&[0])?;
        self.arrive(goal, Effect::KeysImported).await?;
        self.compare(&export).await
    }

    /// Checks that `--verify` compares both ways, and writes nothing.
    async fn compare(&self, export: &Export) -> Result<()> {
        let present = keys::within(&self.keys, export.prefix);
        let has_others = present.keys().any(|key| !export.keys.contains_key(key));
        let words = format!("import {} --prefix={} --verify", export.name, export.prefix);
        let codes = if has_others { &[1] } else { comparison_codes(&export.keys, &present) };
        self.run(&words, Target::Nothing).await?.ensure_code(codes)?;
        self.check_keys().await.context("after --verify")
    }

    /// Checks that an import refuses a damaged file before its first write. JSON lines have no checksum, so
    /// they are only cut within a line.
    pub(super) async fn import_damaged(&mut self) -> Result<()> {
        self.write().await?;
        let export = self.export(None).await?;
        let mut content = self.storage.files().remove(&export.name).context("the export is missing")?.content;
        if content.is_empty() {
            ensure!(export.keys.is_empty(), "the export is empty");
            return Ok(());
        }
        let offset = self.rng.random_range(1..content.len());
        if export.name.ends_with("rdb") && self.rng.random() {
            println!("  a bit of byte {offset} of {} flips", export.name);
            content[offset] ^= 1 << self.rng.random_range(0..8);
        } else {
            content.truncate(offset);
            while content.pop_if(|last| b"}\n".contains(last)).is_some() {}
            println!("  {} is truncated to {} bytes", export.name, content.len());
        }
        self.storage.overwrite(&export.name, content)?;
        self.write().await?;
        let words = format!("import {} --prefix={} --replace --delete", export.name, export.prefix);
        self.run(&words, Target::Keys).await?.ensure_code(&[2])
    }
}
