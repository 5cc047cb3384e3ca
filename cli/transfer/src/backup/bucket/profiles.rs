//! Reads the two files with AWS's profiles as AWS's own tools do, and hands them to the library in one form.
//!
//! The library overlooks names in upper case, `[profile default]`, quoted profiles and repeated sections, and
//! the next source of credentials would then give another identity. Rejects a line that is neither a section,
//! a setting nor a comment. No error shows a line, because it may hold a secret.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};

use anyhow::{Context as _, bail};
use caskade_api::saved;
use reqsign_core::{Context, Error, FileRead};

use super::credentials::TEXT_BYTES_MAX;

/// The settings of each section. A value continues with its nested lines.
type Sections = BTreeMap<String, BTreeMap<String, String>>;

/// The files that the library reads.
#[derive(Debug)]
pub(super) struct Files {
    config: Option<String>,
    credentials: Option<String>,
}

impl Files {
    pub(super) fn of(context: &Context) -> Self {
        let path =
            |variable, usual| context.expand_home_dir(context.env_var(variable).as_deref().unwrap_or(usual));
        Self {
            config: path("AWS_CONFIG_FILE", "~/.aws/config"),
            credentials: path("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        }
    }

    /// Checks the form of both files, because the library takes a failed read for an absent file.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        self.config.iter().chain(&self.credentials).try_for_each(|path| self.sections(path).map(drop))
    }

    /// Returns whether one of the two files has a section for a profile other than the default.
    pub(super) fn has_profile(&self, name: &str) -> bool {
        let has = |path: &Option<String>, section: &str| {
            path.as_ref().is_some_and(|path| self.sections(path).is_ok_and(|all| all.contains_key(section)))
        };
        has(&self.config, &format!("profile {name}")) || has(&self.credentials, name)
    }

    fn sections(&self, path: &str) -> anyhow::Result<Sections> {
        // As for AWS's tools, a file that cannot be opened is absent.
        let Ok(bytes) = read(path) else { return Ok(Sections::new()) };
        let wrong = || format!("cannot read the profiles of {path}");
        let mut sections = parse(&String::from_utf8_lossy(&bytes)).with_context(wrong)?;
        if self.config.as_deref() == Some(path)
            && let Some(default) = sections.remove("profile default")
        {
            sections.insert("default".to_owned(), default);
        }
        Ok(sections)
    }

    fn content(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        if !self.config.iter().chain(&self.credentials).any(|known| known == path) {
            return read(path).with_context(|| format!("cannot read {path}"));
        }
        let mut lines = Vec::new();
        for (section, settings) in self.sections(path)? {
            lines.push(format!("[{section}]\n"));
            let given = settings.iter().filter(|(_, value)| !value.is_empty());
            lines.extend(given.map(|(name, value)| format!("{name} ={value}\n")));
        }
        Ok(lines.concat().into_bytes())
    }
}

impl FileRead for Files {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        self.content(path).map_err(|error| Error::config_invalid(format!("{error:#}")))
    }
}

fn read(path: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    saved::reader(File::open(path)?).take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn parse(text: &str) -> anyhow::Result<Sections> {
    let (mut sections, mut section) = (Sections::new(), None);
    // Name and indentation of the last setting.
    let mut last: Option<(String, usize)> = None;
    for (number, whole) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        let (line, indentation) = (whole.trim(), whole.len() - whole.trim_start().len());
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some((head, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let name = section_name(head);
            sections.entry(name.clone()).or_default();
            (section, last) = (Some(name), None);
            continue;
        }
        let Some(settings) = section.as_ref().and_then(|name| sections.get_mut(name)) else {
            bail!("line {number} is in no section; write [default] above it");
        };
        if let Some((name, _)) = last.as_ref().filter(|(_, outer)| indentation > *outer) {
            settings.entry(name.clone()).or_default().extend(["\n  ", line]);
            continue;
        }
        let Some((name, value)) = line.split_once(['=', ':']) else {
            bail!("line {number} is no setting; write NAME = VALUE, or begin it with #");
        };
        let name = name.trim().to_ascii_lowercase();
        // A command may contain quotes and the signs of a comment.
        let value = if name == "credential_process" { value.trim() } else { bare(value) };
        if name == "aws_security_token" {
            settings.entry("aws_session_token".to_owned()).or_insert_with(|| value.to_owned());
        }
        settings.insert(name.clone(), value.to_owned());
        last = Some((name, indentation));
    }
    Ok(sections)
}

/// Returns a value without a comment after it, and without quotes around it.
fn bare(value: &str) -> &str {
    let comment = [" #", " ;", "\t#", "\t;"].into_iter().filter_map(|sign| value.find(sign)).min();
    let value = value[..comment.unwrap_or(value.len())].trim();
    ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(value)
}

fn section_name(head: &str) -> String {
    match head.trim().split_once(char::is_whitespace) {
        Some((kind @ ("profile" | "services" | "sso-session"), name)) => {
            format!("{kind} {}", name.trim().trim_matches(['"', '\'']))
        }
        _ => head.trim().to_owned(),
    }
}
