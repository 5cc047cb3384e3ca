//! The values that a node keeps over restarts on an operator's request: a file of its own in the data
//! directory. The operator's settings file is never written.
//!
//! Invariants: a saved value wins over file, variable and flag, or a node that flags configure could keep no
//! change. Only settings that CONFIG SET changes are taken from the file; other keys stay in it, unused.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use toml::de::{DeTable, DeValue};

use super::render::changed;
use super::source::{Problem, Source};
use super::table::{Changes, SETTINGS, Setting, Settings};

/// Name of the file in the data directory.
pub const SAVED_FILE: &str = "saved-settings.toml";

const HEAD: &str = "# Written by caskd. These values win over the settings file, variables and flags.
# `caskctl config reset NAME --saved` removes one.
";

/// Text of each value of a file and its line, by key.
pub(super) type Values = BTreeMap<String, (String, usize)>;

/// The saved values of one data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    path: PathBuf,
    values: Values,
}

impl Saved {
    /// Reads the file; a missing file counts as empty. Blocks.
    ///
    /// # Errors
    /// The file cannot be read, or is no list of keys and values. The text has the path and the remedy.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(SAVED_FILE);
        let values = match std::fs::read(&path).and_then(caskade_api::saved::decode_text) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Ok(BTreeMap::new())
            }
            text => text.and_then(|text| parse(&text)),
        };
        let values = values.map_err(|error| {
            let what = format!("cannot read {}: {error}; correct the file, or remove it", path.display());
            io::Error::new(error.kind(), what)
        })?;
        Ok(Self { path, values })
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Sets or removes a value, in memory.
    pub fn set(&mut self, key: &str, text: Option<&str>) {
        match text {
            Some(text) => self.values.insert(key.to_owned(), (text.to_owned(), 0)),
            None => self.values.remove(key),
        };
        for (line, (_, at)) in (HEAD.lines().count() + 1..).zip(self.values.values_mut()) {
            *at = line;
        }
    }

    /// Returns the content of the file.
    pub fn text(&self) -> String {
        let line = |(key, (text, _)): (&String, &(String, usize))| {
            format!("{key} = {}\n", toml::Value::String(text.clone()))
        };
        HEAD.to_owned() + &self.values.iter().map(line).collect::<String>()
    }

    /// Returns `given` with the saved values laid over it.
    ///
    /// # Errors
    /// A saved value is not allowed.
    pub fn over(&self, given: &Settings) -> Result<Settings, Problem> {
        let mut settings = given.clone();
        for (row, setting) in SETTINGS.iter().enumerate().filter(|(_, row)| row.changes() == Changes::Live) {
            let Some((text, line)) = self.values.get(setting.key) else { continue };
            let source = Source::File { path: self.path.clone(), line: *line, key: setting.key.to_owned() };
            settings.set(setting, text).map_err(|why| {
                Problem::new(&source, format!("{}: '{text}' {why}; correct or remove the line", setting.key))
            })?;
            if let Some(of_row) = settings.sources.get_mut(row) {
                *of_row = source;
            }
            settings.beneath_saved.get_or_insert_with(|| Arc::new(given.clone()));
        }
        Ok(settings)
    }
}

impl Settings {
    /// Returns the settings as file, variables and flags give them, without the saved values.
    pub fn without_saved(&self) -> Self {
        let mut settings = self.clone();
        if let Some(beneath) = settings.beneath_saved.take() {
            let live = SETTINGS.iter().filter(|row| row.changes() == Changes::Live);
            settings.adopt(&beneath, &live.map(|row| row.key).collect::<Vec<_>>());
        }
        settings
    }
}

pub(super) fn parse(text: &str) -> io::Result<Values> {
    let invalid = |what: String| io::Error::new(ErrorKind::InvalidData, what);
    let table =
        DeTable::parse(text).map_err(|error| invalid(format!("not valid TOML: {}", error.message())))?;
    let mut values = BTreeMap::new();
    for (key, value) in table.get_ref() {
        let line = text.bytes().take(key.span().start).filter(|byte| *byte == b'\n').count() + 1;
        let name: &str = key.get_ref();
        let is_key = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let value = match value.get_ref() {
            DeValue::String(text) if is_key => text.to_string(),
            DeValue::Integer(number) if is_key && number.radix() == 10 => number.as_str().to_owned(),
            _ => return Err(invalid(format!("line {line} is no setting with a text or a number"))),
        };
        values.insert(name.to_owned(), (value, line));
    }
    Ok(values)
}

/// Returns the settings with the saved values of their data directory. Warns of each value that they hide.
pub(super) fn load_over(
    given: Settings,
    problems: &mut Vec<Problem>,
    warnings: &mut Vec<String>,
) -> Settings {
    let saved = match Saved::read(&given.data_dir) {
        Ok(saved) => saved,
        // Other users than the node's may run `caskd config`.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            warnings.push(format!("{SAVED_FILE} of data_dir is left out: this user may not read it"));
            return given;
        }
        Err(error) => {
            let source = given.source("data_dir").unwrap_or(&Source::Default);
            problems.push(Problem::new(source, error.to_string()));
            return given;
        }
    };
    let is_unused = |key: &&String| Setting::named(key).is_none_or(|row| row.changes() != Changes::Live);
    for key in saved.values.keys().filter(is_unused) {
        warnings.push(format!("{SAVED_FILE} has {key}, which this version does not save; it is ignored"));
    }
    let settings = saved.over(&given).unwrap_or_else(|problem| {
        problems.push(problem);
        given.clone()
    });
    for key in changed(&given, &settings) {
        if let Some(source) = given.source(key).filter(|source| **source != Source::Default) {
            warnings.push(format!(
                "{key} has the value of {SAVED_FILE}, not that of {source}: make them equal, or run `caskctl \
                 config reset {key} --saved`"
            ));
        }
    }
    settings
}
