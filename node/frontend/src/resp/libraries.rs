//! The libraries of functions that all nodes share, as this node has loaded them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caskade_api::dump;
use caskade_base::documents::{Document, DocumentName};
use caskade_base::id::Epoch;
use caskade_commands::arguments::inline;
use parking_lot::Mutex;

use super::reply::Refusal;
use super::state::ServerState;
use crate::script::{Registered, Script};

/// A library.
#[derive(Clone, Debug)]
pub(super) struct Library {
    pub(super) name: String,
    pub(super) code: Script,
    pub(super) functions: Vec<Registered>,
}

/// Libraries by name. No two have a function of the same name.
pub(super) type Libraries = BTreeMap<String, Library>;

/// The libraries that were loaded last.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    /// With the epoch in which they were written.
    last: Mutex<(Epoch, Arc<Libraries>)>,
    /// Held while their code runs, so that it runs once for many clients.
    loading: tokio::sync::Mutex<()>,
}

impl Loaded {
    /// Returns the present libraries, if they are loaded.
    pub(super) fn at_hand(&self, server: &ServerState) -> Option<Arc<Libraries>> {
        self.of_epoch(server.node.document(DocumentName::Libraries).since)
    }

    fn of_epoch(&self, epoch: Epoch) -> Option<Arc<Libraries>> {
        let last = self.last.lock();
        (last.0 == epoch).then(|| Arc::clone(&last.1))
    }

    /// Returns the present libraries.
    ///
    /// # Errors
    /// They cannot be loaded.
    pub(super) async fn present(&self, server: &ServerState) -> Result<Arc<Libraries>, Refusal> {
        self.load(server, server.node.document(DocumentName::Libraries)).await
    }

    async fn load(&self, server: &ServerState, document: Document) -> Result<Arc<Libraries>, Refusal> {
        let _loading = self.loading.lock().await;
        if let Some(libraries) = self.of_epoch(document.since) {
            return Ok(libraries);
        }
        let codes = dump::decode_libraries(&document.text)
            .ok_or("ERR the functions of the cluster cannot be read: upgrade this node")?;
        let mut libraries = Libraries::new();
        for code in codes {
            let library = Library::load(server, code.into()).await?;
            libraries.insert(library.name.clone(), library);
        }
        let libraries = Arc::new(libraries);
        *self.last.lock() = (document.since, Arc::clone(&libraries));
        Ok(libraries)
    }

    /// Changes the libraries of the cluster.
    ///
    /// # Errors
    /// That of `change`, or the outcome is unknown.
    pub(super) async fn change(
        &self,
        server: &ServerState,
        change: impl Fn(&mut Libraries) -> Result<(), Refusal> + Sync,
    ) -> Result<(), Refusal> {
        let change = &change;
        let edit = |document| async move {
            let mut libraries = Libraries::clone(&*self.load(server, document).await?);
            change(&mut libraries)?;
            let codes = libraries.values().map(|library| &library.code.source[..]);
            Ok((dump::encode_libraries(codes).into(), ()))
        };
        server.change_document(DocumentName::Libraries, edit).await
    }
}

impl Library {
    /// Runs the code of a library, which registers its functions.
    ///
    /// # Errors
    /// Redis's error for code that is no library.
    pub(super) async fn load(server: &ServerState, code: Bytes) -> Result<Self, Refusal> {
        let name = name_of(&code)?;
        let code = Script::new(code);
        let functions = server.scripts.load(code.clone()).await?;
        if functions.is_empty() {
            return Err("ERR No functions registered".into());
        }
        Ok(Self { name, code, functions })
    }

    /// Adds the library to others; `replaces`: in the place of one with its name.
    ///
    /// # Errors
    /// There is a library with its name, or one with a function of the same name.
    pub(super) fn add_to(&self, libraries: &mut Libraries, replaces: bool) -> Result<(), Refusal> {
        if libraries.remove(&self.name).is_some() && !replaces {
            return Err(format!("ERR Library '{}' already exists", self.name).into());
        }
        if let Some(taken) = self.functions.iter().find(|function| find(libraries, &function.name).is_some())
        {
            return Err(format!("ERR Function {} already exists", taken.name).into());
        }
        libraries.insert(self.name.clone(), self.clone());
        Ok(())
    }
}

/// Returns the function of this name in any letter case, and its library.
pub(super) fn find<'l>(libraries: &'l Libraries, name: &str) -> Option<(&'l Library, &'l Registered)> {
    let all = libraries
        .values()
        .flat_map(|library| library.functions.iter().map(move |function| (library, function)));
    // Libraries of release 8164da6 may have names that differ only in their case.
    all.filter(|(_, function)| function.name.eq_ignore_ascii_case(name))
        .min_by_key(|(_, function)| &*function.name != name)
}

/// Returns the name in the first line of a library: `#!lua name=NAME`.
///
/// # Errors
/// Redis's error for another first line.
fn name_of(code: &[u8]) -> Result<String, Refusal> {
    if !code.starts_with(b"#!") {
        return Err("ERR Missing library metadata".into());
    }
    let end = code.iter().position(|byte| *byte == b'\n').ok_or("ERR Invalid library metadata")?;
    let line = code.get(..end).unwrap_or_default();
    let (text, _) = line.split_at(inline::text_len(line));
    let words = inline::words(text).map_err(|_| "ERR Invalid library metadata")?;
    let mut words = words.iter().map(|word| str::from_utf8(word).unwrap_or("\u{fffd}")).peekable();
    let mut engine = words.next().and_then(|first| first.get(2..)).unwrap_or_default();
    // Release 8164da6 has stored libraries with a blank before the engine.
    if engine.is_empty() {
        engine = words.next_if(|word| !word.contains('=')).unwrap_or_default();
    }
    let mut name = None;
    for word in words {
        match word.strip_prefix("name=") {
            None => return Err(format!("ERR Invalid metadata value given: {word}").into()),
            Some(_) if name.is_some() => {
                return Err("ERR Invalid metadata value, name argument was given multiple times".into());
            }
            Some(given) => name = Some(given),
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err("ERR Library names can only contain letters, numbers, or underscores(_) and must be at \
                    least one character long"
            .into());
    }
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Engine '{engine}' not found").into());
    }
    Ok(name.to_owned())
}
