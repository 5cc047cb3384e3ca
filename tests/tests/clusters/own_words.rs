//! The descriptions of commands state what a node does, and are no copies of the help of Redis.
//!
//! The real servers supply their texts, so that none of them stands in this repository.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::page::commands_of;
use caskade_tests::conformance::reference::Reference;
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, with_cluster};

const LIMIT: Duration = Duration::from_secs(60);
/// Number of words in a row that make a text a copy.
const RUN_WORDS: usize = 6;

/// Adds the summaries and notes at any depth of a reply.
fn add_prose(reply: &Reply, texts: &mut BTreeSet<String>) {
    let elements = reply.elements().unwrap_or_default();
    for pair in elements.windows(2) {
        if let [Reply::Bulk(name), Reply::Bulk(text)] = pair
            && (name == b"summary" || name == b"notes")
        {
            texts.insert(String::from_utf8_lossy(text).into_owned());
        }
    }
    elements.iter().for_each(|element| add_prose(element, texts));
}

/// Returns the descriptions in a reply to HELP: the indented lines after each line of syntax.
fn descriptions_in(help: &Reply) -> Vec<String> {
    let line = |reply: &Reply| match reply {
        Reply::Status(text) => String::from_utf8_lossy(text).into_owned(),
        _ => String::new(),
    };
    let lines: Vec<String> = help.elements().unwrap_or_default().iter().map(line).collect();
    let groups = lines.split(|line| !line.starts_with(' '));
    groups.filter(|group| !group.is_empty()).map(|group| group.concat().trim().to_owned()).collect()
}

/// Returns all prose of a server about its commands.
fn texts_of(addr: &str) -> Result<BTreeSet<String>> {
    let mut wire = Wire::connect(addr)?;
    let mut texts = BTreeSet::new();
    add_prose(&wire.ask(&["COMMAND"])?, &mut texts);
    add_prose(&wire.ask(&["COMMAND", "DOCS"])?, &mut texts);
    for name in commands_of(&mut wire)? {
        if let Some(command) = name.strip_suffix("|HELP") {
            texts.extend(descriptions_in(&wire.ask(&[command, "HELP"])?));
        }
    }
    ensure!(texts.len() > 250, "{addr} has only {} texts", texts.len());
    Ok(texts)
}

/// Returns the words of a text in lower case and without a final `s`, so that "Returns" equals "return".
fn words(text: &str) -> Vec<String> {
    let words = text.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty());
    words.map(|word| word.to_lowercase().trim_end_matches('s').to_owned()).collect()
}

/// Returns the sentences of a text, and its runs of [`RUN_WORDS`] words.
fn phrases(text: &str) -> Vec<Vec<String>> {
    let mut phrases: Vec<_> = text.split(". ").map(words).collect();
    phrases.extend(words(text).windows(RUN_WORDS).map(<[String]>::to_vec));
    phrases
}

#[test]
fn no_description_has_a_sentence_or_six_words_in_a_row_of_redis() {
    with_cluster(Builder::new(1).sync("never").arg("--redirect", "proxy"), LIMIT, async |cluster| {
        // Only a server of a cluster answers CLUSTER HELP.
        let mut theirs = texts_of(Reference::start().await?.addr())?;
        theirs.extend(texts_of(Reference::start_newer().await?.addr())?);
        let taken: BTreeSet<_> = theirs.iter().flat_map(|text| phrases(text)).collect();
        let mut copies = texts_of(&cluster.node(0)?.addr())?;
        copies.retain(|text| phrases(text).iter().any(|phrase| taken.contains(phrase)));
        ensure!(copies.is_empty(), "state in other words what a node does: {copies:#?}");
        Ok(())
    });
}
