//! The key browser: a page of the keys that match a pattern or are in a slot. Pure.
//!
//! It is the screen of keys while that shows no key. Its first row is no key: it asks for a key's name.

use std::collections::VecDeque;

use crossterm::event::KeyEvent;

use crate::keymap::Action;
use crate::lookup::{Dated, KeyPage, KeyQuery, ListedKey};
use crate::model::{Mode, Model};
use crate::theme::Level;
use crate::update::{Edit, edit, note};

/// Number of slots.
pub(crate) const SLOTS: u16 = 16_384;
/// Maximum number of pages to which the browser can go back.
const PAGES_BACK_MAX: usize = 1000;
/// Time after which a page that could not be read is asked for again, in milliseconds.
const RETRY_MS: u64 = 3_000;

/// A part of the query that the operator writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Pattern,
    Slot,
}

/// State of the key browser.
#[derive(Clone, Debug, Default)]
pub(crate) struct Browser {
    pub(crate) query: KeyQuery,
    /// The page of the query; `None`: not read yet.
    pub(crate) page: Option<Dated<KeyPage>>,
    /// Number of pages before this one.
    pub(crate) pages_before: usize,
    /// Cursors of the last of these pages.
    cursors_before: VecDeque<u64>,
    /// The selected row; the keys begin at 1.
    pub(crate) row: usize,
    /// The field that is being written, and its text.
    pub(crate) writing: Option<(Field, String)>,
}

impl Browser {
    /// Returns the keys of the page.
    pub(crate) fn keys(&self) -> &[ListedKey] {
        self.read_page().map_or(&[], |page| &page.keys)
    }

    fn read_page(&self) -> Option<&KeyPage> {
        self.page.as_ref()?.answer.as_ref().ok()
    }

    /// Returns whether the page must be read.
    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        self.page.as_ref().is_none_or(|page| page.answer.is_err() && now_ms >= page.at_ms + RETRY_MS)
    }

    /// Takes the page of a query, unless the operator has gone on to another one.
    pub(crate) fn take(&mut self, query: &KeyQuery, page: Dated<KeyPage>) {
        if *query == self.query {
            self.page = Some(page);
            self.row = self.row.min(self.keys().len());
        }
    }

    /// Applies a key to the field that is being written.
    pub(crate) fn write(&mut self, model: &mut Model, key: &KeyEvent) {
        let Some((field, mut text)) = self.writing.take() else { return };
        match (edit(&mut text, key), field) {
            (Edit::Writing, _) => self.writing = Some((field, text)),
            (Edit::Left, _) => {}
            // A pattern without a wildcard has one key at most, which needs no search.
            (Edit::Done, Field::Pattern) if !text.is_empty() && !text.contains(['*', '?', '[']) => {
                show_key(model, text);
            }
            (Edit::Done, Field::Pattern) => self.search(text, self.query.slot),
            (Edit::Done, Field::Slot) => match text.trim().parse().ok().filter(|slot| *slot < SLOTS) {
                None if !text.trim().is_empty() => {
                    note(model, Level::Warning, &format!("a slot is a number from 0 to {}", SLOTS - 1));
                    self.writing = Some((field, text));
                }
                slot => self.search(self.query.pattern.clone(), slot),
            },
        }
    }

    /// Applies an action. Returns whether it has a meaning here.
    pub(crate) fn act(&mut self, model: &mut Model, action: Action) -> bool {
        let last = self.keys().len();
        match action {
            Action::Move(rows) => self.row = self.row.saturating_add_signed(rows).min(last),
            Action::First => self.row = 0,
            Action::Last => self.row = last,
            Action::Select(row) if row != self.row => self.row = row.min(last),
            Action::Select(_) | Action::Open => self.open(model),
            Action::Filter => self.writing = Some((Field::Pattern, self.query.pattern.clone())),
            Action::Refresh => self.page = None,
            Action::Jump(seconds) => self.turn_page(seconds > 0),
            Action::Back if !self.query.pattern.is_empty() || self.query.slot.is_some() => {
                self.search(String::new(), None);
            }
            _ => return false,
        }
        true
    }

    /// Begins to write the slot.
    pub(crate) fn ask_for_slot(&mut self) {
        self.writing = Some((Field::Slot, self.query.slot.map(|slot| slot.to_string()).unwrap_or_default()));
    }

    fn search(&mut self, pattern: String, slot: Option<u16>) {
        *self = Self { query: KeyQuery { pattern, slot, cursor: 0 }, row: 1, ..Self::default() };
    }

    fn turn_page(&mut self, forward: bool) {
        if forward {
            let Some(next) = self.read_page().and_then(|page| page.next) else { return };
            if self.cursors_before.len() == PAGES_BACK_MAX {
                self.cursors_before.pop_front();
            }
            self.cursors_before.push_back(std::mem::replace(&mut self.query.cursor, next));
            self.pages_before += 1;
        } else {
            let Some(cursor) = self.cursors_before.pop_back() else { return };
            self.query.cursor = cursor;
            self.pages_before -= 1;
        }
        (self.page, self.row) = (None, 1);
    }

    fn open(&self, model: &mut Model) {
        if self.row == 0 {
            model.mode = Mode::Key { text: String::new() };
        } else if let Some(key) = self.keys().get(self.row - 1) {
            match String::from_utf8(key.name.clone()) {
                Ok(key) if !key.is_empty() => show_key(model, key),
                _ => note(model, Level::Warning, "casktop opens no key whose name is empty or not UTF-8"),
            }
        }
    }
}

fn show_key(model: &mut Model, key: String) {
    model.key = key;
    model.tables.remove(&model.screen.table());
}
