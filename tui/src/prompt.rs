//! The prompt of a playground: the line that is being typed, and the lines before it. Pure.
//!
//! The playground runs each line, and returns the output in [`Panel::transcript`].

use crossterm::event::{KeyCode, KeyEvent};

use crate::dashboard::Work;
use crate::keymap;
use crate::panel::{Panel, Request};
use crate::update::{Edit, Effect, edit};

/// Number of lines that Up recalls.
const RECALLED_LINES: usize = 100;
/// Lines of the transcript by which PgUp and PgDn scroll.
const SCROLL_LINES: usize = 5;

/// State of the prompt. It keeps its lines while it is closed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Prompt {
    pub(crate) is_open: bool,
    pub(crate) line: String,
    /// Lines at the end of the transcript that are scrolled out of sight.
    pub(crate) scrolled: usize,
    /// The lines that were run, newest first.
    past: Vec<String>,
    /// Steps that Up has taken into `past`.
    recalled: usize,
    /// Examples that Tab has inserted.
    examples_shown: usize,
    /// Whether the last key was Ctrl-C. The first one ends a command, and the second one the dashboard.
    is_interrupted: bool,
}

impl Prompt {
    /// Applies a key to the open prompt.
    pub(crate) fn press(&mut self, panel: &Panel, key: &KeyEvent) -> Option<Work> {
        let was_interrupted: bool = std::mem::replace(&mut self.is_interrupted, keymap::is_interrupt(key));
        match key.code {
            _ if self.is_interrupted && was_interrupted => return Some(Work::Effect(Effect::Quit)),
            _ if self.is_interrupted => {
                self.line.clear();
                return Some(Work::Playground(Request::Interrupt));
            }
            KeyCode::Up => self.recall((self.recalled + 1).min(self.past.len())),
            KeyCode::Down => self.recall(self.recalled.saturating_sub(1)),
            KeyCode::PageUp => {
                self.scrolled = (self.scrolled + SCROLL_LINES).min(panel.transcript.len().saturating_sub(1));
            }
            KeyCode::PageDown => self.scrolled = self.scrolled.saturating_sub(SCROLL_LINES),
            KeyCode::Tab => self.insert_example(panel.examples),
            _ => match edit(&mut self.line, key) {
                Edit::Writing => {}
                Edit::Left => self.is_open = false,
                Edit::Done => return self.enter().map(Work::Playground),
            },
        }
        None
    }

    fn recall(&mut self, steps: usize) {
        if steps != self.recalled {
            self.recalled = steps;
            self.line =
                steps.checked_sub(1).and_then(|place| self.past.get(place)).cloned().unwrap_or_default();
        }
    }

    /// Inserts the next example, unless that would replace the user's own text.
    fn insert_example(&mut self, examples: &[&str]) {
        let is_replaceable: bool = self.line.is_empty() || examples.contains(&self.line.as_str());
        if is_replaceable && let Some(example) = examples.iter().cycle().nth(self.examples_shown) {
            self.line = (*example).to_owned();
            self.examples_shown += 1;
        }
    }

    fn enter(&mut self) -> Option<Request> {
        let line: String = std::mem::take(&mut self.line);
        self.recalled = 0;
        self.scrolled = 0;
        match line.trim().to_ascii_lowercase().as_str() {
            "" => None,
            "exit" | "quit" => {
                self.is_open = false;
                None
            }
            _ => {
                self.past.truncate(RECALLED_LINES - 1);
                self.past.insert(0, line.clone());
                Some(Request::Run(line))
            }
        }
    }
}
