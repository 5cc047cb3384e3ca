//! The whole state of the dashboard: the [`Model`] of the cluster, the key browser, the plan screen, and the
//! panel and the prompt of a playground.
//!
//! Pure. A key goes to the panel and to the open one of these screens first, and to the model if they have no
//! use for it.

use crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use crate::browser::Browser;
use crate::keymap::{self, Action};
use crate::lookup::{Dated, Lookup, Reply};
use crate::model::{Mode, Model, Screen};
use crate::panel::{self, Panel, Request};
use crate::plan::PlanScreen;
use crate::prompt::Prompt;
use crate::update::{self, Effect, Message, update};

/// The key that opens the plan screen.
const PLAN_KEY: KeyCode = KeyCode::Char('p');
/// The key that asks for the slot of the key browser.
const SLOT_KEY: KeyCode = KeyCode::Char('#');
/// The key that opens the prompt of a playground.
const PROMPT_KEY: KeyCode = KeyCode::Char(':');

/// Everything that is on the terminal.
#[derive(Clone, Debug, Default)]
pub struct Dashboard {
    /// The cluster, and the open screen.
    pub model: Model,
    /// The panel, in a playground.
    pub panel: Option<Panel>,
    pub(crate) prompt: Prompt,
    pub(crate) browser: Browser,
    /// The plan screen, while it is open. It belongs to the tab of the tasks.
    pub(crate) plan: Option<PlanScreen>,
    /// Whether a lookup waits for its reply.
    is_looking_up: bool,
}

/// Work for the event loop.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Work {
    /// A request of the model.
    Effect(Effect),
    /// A request to the playground.
    Playground(Request),
    /// Send this command, which commits a staged plan, to the asked node.
    Commit(Vec<String>),
}

impl From<Model> for Dashboard {
    fn from(model: Model) -> Self {
        Self { model, ..Self::default() }
    }
}

impl Dashboard {
    /// Returns the dashboard on the plan screen.
    pub(crate) fn with_plan_open(mut self) -> Self {
        (self.model.screen, self.plan) = (Screen::Tasks, Some(PlanScreen::default()));
        self
    }

    /// Returns whether the key browser is open.
    pub(crate) fn is_browsing(&self) -> bool {
        self.model.screen == Screen::Keys && self.model.key.is_empty() && !self.model.recorded
    }

    /// Applies a message. `now_ms` is the time since the start.
    pub fn update(&mut self, now_ms: u64, message: Message) -> Option<Work> {
        update(&mut self.model, now_ms, Message::Tick);
        let work = match message {
            Message::Key(key) if self.model.mode == Mode::Watch && key.kind != KeyEventKind::Release => {
                self.model.notice = None;
                self.press(&key)
            }
            Message::Mouse(event) if self.model.mode == Mode::Watch => {
                let action = update::pointed_at(&self.model, &event)?;
                self.browser.writing = None;
                // A click returns the keys to the screen, on which it may open a dialog.
                self.prompt.is_open &= matches!(action, Action::Move(_));
                self.act(action, |model| update(model, now_ms, message))
            }
            message => update(&mut self.model, now_ms, message).map(Work::Effect),
        };
        self.plan.take_if(|_| self.model.screen != Screen::Tasks);
        if self.model.screen != Screen::Keys {
            // The browser reads its page again when it is opened.
            self.browser.page = None;
        }
        work
    }

    fn press(&mut self, key: &KeyEvent) -> Option<Work> {
        if let Some(panel) = self.panel.as_ref().filter(|_| self.prompt.is_open) {
            return self.prompt.press(panel, key);
        }
        if keymap::is_interrupt(key) {
            return Some(Work::Effect(Effect::Quit));
        }
        if self.browser.writing.is_some() {
            self.browser.write(&mut self.model, key);
            return None;
        }
        if let Some(plan) = self.plan.as_mut().filter(|plan| plan.confirming.is_some()) {
            return plan.decide(&mut self.model, update::decision(key)?).map(Work::Commit);
        }
        if let Some(request) = self.panel.as_ref().and_then(|of| panel::request(of, &self.model, key)) {
            return Some(Work::Playground(request));
        }
        match key.code {
            _ if key.modifiers.contains(KeyModifiers::CONTROL) => {}
            PLAN_KEY => {
                let is_from_tasks = self.model.screen == Screen::Tasks;
                update::act(&mut self.model, Action::Go(Screen::Tasks));
                self.plan.get_or_insert_with(|| PlanScreen { is_from_tasks, ..PlanScreen::default() });
            }
            PROMPT_KEY => self.prompt.is_open = self.panel.is_some(),
            SLOT_KEY if self.is_browsing() => self.browser.ask_for_slot(),
            _ => {}
        }
        let action = keymap::action(key)?;
        self.act(action, |model| update::act(model, action))
    }

    /// Applies an action to the plan screen or the browser, else leaves it to the model.
    fn act(&mut self, action: Action, of_model: impl FnOnce(&mut Model) -> Option<Effect>) -> Option<Work> {
        let (is_browsing, model) = (self.is_browsing(), &mut self.model);
        let is_used = match &mut self.plan {
            Some(plan) if plan.confirming.is_some() => return plan.decide(model, action).map(Work::Commit),
            Some(plan) if matches!(action, Action::Back | Action::Go(_)) => {
                let stays = action == Action::Back && plan.is_from_tasks;
                self.plan = None;
                stays
            }
            Some(plan) => plan.act(model, action),
            None if is_browsing => self.browser.act(model, action),
            None if model.screen == Screen::Keys && action == Action::Back => {
                !std::mem::take(&mut model.key).is_empty()
            }
            None => false,
        };
        if is_used { None } else { of_model(model).map(Work::Effect) }
    }

    /// Returns the next question of the open screen, with the address to ask; `None` while the last question
    /// awaits its reply.
    pub fn next_lookup(&mut self) -> Option<(String, Lookup)> {
        let snapshot =
            self.model.snapshot.as_ref().filter(|_| !self.is_looking_up && !self.model.recorded)?;
        let lookup = match &self.plan {
            Some(plan) if plan.is_due(&self.model) => Lookup::Plans,
            None if self.is_browsing() && self.browser.is_due(self.model.now_ms) => {
                Lookup::Keys(self.browser.query.clone())
            }
            _ => return None,
        };
        self.is_looking_up = true;
        Some((snapshot.addr.clone(), lookup))
    }

    /// Applies a reply.
    pub fn take(&mut self, reply: Reply) {
        let at_ms = self.model.now_ms;
        match reply {
            Reply::Keys(query, answer) => {
                self.is_looking_up = false;
                self.browser.take(&query, Dated { answer, at_ms });
            }
            Reply::Plans(answer) => {
                self.is_looking_up = false;
                if let Some(plan) = &mut self.plan {
                    plan.take(&mut self.model, Dated { answer, at_ms });
                }
            }
            Reply::Committed(answer) => {
                if let Some(plan) = &mut self.plan {
                    plan.plans = None;
                }
                update::show_answer(&mut self.model, "approve the staged plan".to_owned(), answer);
            }
        }
    }
}
