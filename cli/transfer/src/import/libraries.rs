//! The libraries of functions of a source, and their import.
//!
//! A library belongs to no database and has no prefix. So an import of a part of the source adds libraries,
//! and replaces none. No import deletes one. Each library that the cluster does not have as the source has it
//! is counted in the account.

use std::collections::BTreeMap;

use caskade_api::dump;
use serde_json::Value;

use super::account::{Account, Why, shown};
use crate::args::ImportArgs;
use crate::backup::setup::{Part, Saved};
use crate::client::{Addr, Client};
use crate::faults::cause;
use crate::output::count;

const KIND: &str = "library of functions";
/// Bytes of the names and codes of all libraries that are held in memory.
// docs/limits.md#import: Function libraries of the source | further libraries are skipped and counted
const LIBRARIES_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(super) struct Libraries {
    /// The code of each library, by its name.
    codes: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
    /// Number of further libraries, whose code is unknown.
    unread: u64,
    /// Number of the libraries that the cluster has with the same code, after the import.
    equal: u64,
}

/// Returns the name in the first line of a library: `#!ENGINE name=NAME`.
fn name_of(code: &[u8]) -> Option<Vec<u8>> {
    let line = code.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let unquoted = Vec::from_iter(line.iter().copied().filter(|byte| !b"\"'".contains(byte)));
    let mut pairs = unquoted.split(u8::is_ascii_whitespace).filter_map(|word| word.split_at_checked(5));
    pairs.find(|(field, _)| field.eq_ignore_ascii_case(b"name=")).map(|(_, name)| name.to_vec())
}

impl Libraries {
    /// Adds or replaces a library; `None`: one that cannot be read.
    pub(super) fn add(&mut self, code: Option<Vec<u8>>) {
        let Some((name, code)) = code.as_deref().and_then(name_of).zip(code) else {
            self.unread += 1;
            return;
        };
        self.remove(&name);
        let bytes = self.bytes + name.len() + code.len();
        if bytes > LIBRARIES_BYTES_MAX {
            self.unread += 1;
        } else {
            self.bytes = bytes;
            self.codes.insert(name, code);
        }
    }

    fn remove(&mut self, name: &[u8]) {
        self.bytes -= self.codes.remove(name).map_or(0, |code| name.len() + code.len());
    }

    /// Applies the arguments of a FUNCTION command that has succeeded in the source.
    pub(super) fn apply(&mut self, args: &[Vec<u8>]) {
        let Some((action, rest)) = args.split_first() else { return };
        match (&action.to_ascii_lowercase()[..], rest) {
            (b"flush", _) => *self = Self::default(),
            (b"delete", [name]) => self.remove(name),
            (b"load", [.., code]) => self.add(Some(code.clone())),
            (b"restore", [payload, policy @ ..]) => {
                if policy.iter().any(|word| word.eq_ignore_ascii_case(b"flush")) {
                    *self = Self::default();
                }
                match dump::decode_libraries(payload) {
                    Some(codes) => codes.into_iter().for_each(|code| self.add(Some(code))),
                    None => self.add(None),
                }
            }
            _ => self.add(None),
        }
    }

    /// Adds the result to the lines and the fields of a report.
    pub(super) fn add_to(&self, text: &mut String, json: &mut Value) {
        json["libraries"] = self.equal.into();
        if self.equal > 0 {
            text.push_str(&format!(
                "\n{} libraries of functions equal those of the source",
                count(self.equal)
            ));
        }
    }
}

/// Reads the libraries of a running server. `number`: their number, if INFO has it.
pub(super) async fn read(client: &mut Client, number: Option<u64>, account: &mut Account) {
    if number == Some(0) {
        return;
    }
    match (Part::Functions.save(client).await, number) {
        (Ok(found), _) => {
            for (name, code) in found {
                match account.libraries.codes.get(&name) {
                    None => account.libraries.add(Some(code)),
                    Some(known) if *known == code => {}
                    Some(_) => {
                        account.libraries.add(None);
                        account.note(format!("the shards have different code for library {}", shown(&name)));
                    }
                }
            }
        }
        (Err(error), Some(number)) => {
            // Each server of a cluster has all libraries.
            account.libraries.unread = account.libraries.unread.max(number);
            let cause = shown(error.cause().as_bytes());
            account
                .note(format!("cannot read the functions: {cause}; the source's user needs +function|list"));
        }
        // Nothing shows that the server has functions.
        (Err(_), None) => {}
    }
}

/// Writes the libraries into the cluster unless `--verify` is given, and compares them with those there.
pub(super) async fn import(addr: &Addr, args: &ImportArgs, account: &mut Account) {
    let is_whole = account.takes_all && account.prefix.is_empty();
    let libraries = Saved::from_iter(std::mem::take(&mut account.libraries.codes));
    if account.libraries.unread > 0 {
        account.kind(Why::NoKey, KIND).count += account.libraries.unread;
    }
    if libraries.is_empty() {
        return;
    }
    let refusals =
        if args.verify { Vec::new() } else { load(addr, &libraries, args.replace && is_whole).await };
    let reading = async { Part::Functions.save(&mut Client::connect(addr).await?).await };
    let present = reading.await.map(BTreeMap::from_iter);
    for (name, code) in &libraries {
        let refusal = refusals.iter().find(|(refused, _)| refused == name);
        let reason = match (refusal, present.as_ref().map(|present| present.get(name))) {
            (_, Ok(Some(found))) if found == code => {
                account.libraries.equal += 1;
                continue;
            }
            (Some((_, refusal)), _) => format!("cannot be written: {}", shown(refusal.as_bytes())),
            (None, Err(error)) => format!("cannot be compared: {}", shown(error.cause().as_bytes())),
            (None, Ok(None)) => "is absent from the cluster".to_owned(),
            (None, Ok(Some(_))) if is_whole => {
                "has other code in the cluster; --replace overwrites it".to_owned()
            }
            (None, Ok(Some(_))) => {
                "has other code in the cluster; an import of one prefix or database replaces none".to_owned()
            }
        };
        account.kind(Why::NoKey, KIND).add(name);
        account.note(format!("library {} {reason}", shown(name)));
    }
}

/// Writes each library by itself, so that a refusal stops no other one. Returns the names of the refused
/// ones, with the reasons.
async fn load(addr: &Addr, libraries: &Saved, replace: bool) -> Vec<(Vec<u8>, String)> {
    let mut due = libraries.clone();
    loop {
        let mut refusals = Vec::new();
        for library in &due {
            if let Err(error) = Part::Functions.load(addr, &vec![library.clone()], replace).await {
                refusals.push((library.0.clone(), cause(&error)));
            }
        }
        if refusals.is_empty() || refusals.len() == due.len() {
            return refusals;
        }
        // A function that has moved to another library is accepted after its former library is replaced.
        due.retain(|(name, _)| refusals.iter().any(|(refused, _)| refused == name));
    }
}
