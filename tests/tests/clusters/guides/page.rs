//! Reads the commands of a guide, and the output that it states.
//!
//! A line `<!-- test: NAME -->` begins or continues a part, which a test runs by its name. In a part:
//! - A block `sh` has commands, and ends with code 0 or that of `exit=N`.
//! - A block `text` after it has lines that the commands print, in this order, among others. A word with
//!   letters and digits stands for any word: ids and sizes differ.
//! - A block `python` is a file, whose name is the comment in its first line.
//! - A block of another language, a block with the word `ignore`, and a `text` after such a block do not run.
//!
//! Blocks within HTML comments count like the others, so a page can hide its set-up and its waits.

use anyhow::{Context, Result, bail, ensure};

/// A fenced block of a page.
#[derive(Debug)]
pub(super) struct Block {
    /// The line of its fence, counted from 1.
    line: usize,
    /// The words behind the fence, such as `sh exit=1`.
    kind: String,
    /// Its lines, without the indentation of the fence.
    pub(super) text: String,
    /// Whether it has commands that can run, or their output.
    is_runnable: bool,
    /// The part in which a test runs it, if any.
    pub(super) part: Option<String>,
}

/// A block of commands, and the lines that it must print.
#[derive(Debug)]
pub(super) struct Step {
    /// The page and its line, counted from 1.
    pub(super) place: String,
    pub(super) commands: String,
    pub(super) code: String,
    pub(super) output: Vec<String>,
}

/// Returns all blocks of a page.
pub(super) fn blocks(text: &str) -> Vec<Block> {
    let mut blocks: Vec<Block> = Vec::new();
    let mut part = None;
    let mut lines = text.lines().zip(1..);
    while let Some((fence, line)) = lines.next() {
        part = fence.strip_prefix("<!-- test: ").and_then(|rest| rest.strip_suffix(" -->")).or(part);
        let Some((indent, kind)) = fence.split_once("```") else { continue };
        if !indent.trim().is_empty() {
            continue;
        }
        let body = lines.by_ref().map(|(line, _)| line).take_while(|line| line.trim() != "```");
        let text = Vec::from_iter(body.map(|line| line.strip_prefix(indent).unwrap_or(line))).join("\n");
        let is_runnable = match Vec::from_iter(kind.split(' '))[..] {
            [.., "ignore"] => false,
            ["sh" | "python", ..] => true,
            ["text"] => blocks.last().is_some_and(|last| last.is_runnable),
            _ => false,
        };
        let part = part.filter(|_| is_runnable).map(str::to_owned);
        blocks.push(Block { line, kind: kind.to_owned(), text, is_runnable, part });
    }
    blocks
}

/// Returns the steps of `text`, which is a piece of `page`, whether or not it marks parts.
pub(super) fn steps(page: &str, text: &str) -> Result<Vec<Step>> {
    Step::from_blocks(page, blocks(text).into_iter().filter(|block| block.is_runnable).collect())
}

impl Step {
    /// Creates the steps of runnable blocks.
    pub(super) fn from_blocks(page: &str, blocks: Vec<Block>) -> Result<Vec<Self>> {
        let mut steps: Vec<Self> = Vec::new();
        for Block { line, kind, text, .. } in blocks {
            let place = format!("{page}:{line}");
            let (language, code) = kind.split_once(" exit=").unwrap_or((kind.as_str(), "0"));
            let commands = match (language, steps.last_mut()) {
                ("sh", _) => text,
                ("python", _) => {
                    let name = text.lines().next().and_then(|line| line.strip_prefix("# "));
                    let name = name.with_context(|| format!("{place}: the first line names no file"))?;
                    format!("cat >{name} <<'END'\n{text}\nEND")
                }
                ("text", Some(step)) if step.output.is_empty() => {
                    step.output = text.lines().map(str::to_owned).collect();
                    continue;
                }
                _ => bail!("{place}: `{kind}` is neither commands nor their output; add the word `ignore`"),
            };
            steps.push(Self { place, commands, code: code.to_owned(), output: vec![] });
        }
        ensure!(!steps.is_empty(), "{page} has no such commands");
        Ok(steps)
    }
}

#[test]
fn only_blocks_of_a_part_that_can_run_belong_to_it() {
    let page = "```sh\nbefore\n```\n<!-- test: one -->\n<!--\n```sh exit=1\nhidden\n```\n-->\n\
                ```text\nprinted\n```\n```sh ignore\nshown\n```\n```text\nits output\n```\n\
                ```toml\nsetting\n```\n<!-- test: two -->\n  ```sh\n  in a list\n  ```\n";
    let blocks = blocks(page);
    let run = blocks.iter().filter_map(|block| Some((block.part.as_deref()?, block.text.as_str())));
    assert_eq!(Vec::from_iter(run), [("one", "hidden"), ("one", "printed"), ("two", "in a list")]);
}
