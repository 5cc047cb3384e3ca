//! The whole state of the dashboard: the [`Model`] of the cluster, and the panel of a playground.
//!
//! Pure. A key goes to the panel first, and to the model if the panel has no use for it.

use crossterm::event::KeyEventKind;

use crate::model::{Mode, Model, Notice};
use crate::playground::{self, Panel, Request};
use crate::shell::{INTERVAL_MS_MIN, Options};
use crate::theme::Level;
use crate::update::{Effect, Message, update};

/// Everything that is on the terminal.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Dashboard {
    /// The cluster, and the open screen.
    pub model: Model,
    /// The panel, in a playground.
    pub panel: Option<Panel>,
}

/// Work for the event loop.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Work {
    /// A request of the model.
    Effect(Effect),
    /// A request to the playground.
    Playground(Request),
}

impl From<Model> for Dashboard {
    fn from(model: Model) -> Self {
        Self { model, ..Self::default() }
    }
}

impl Dashboard {
    /// Creates the state before the first answer.
    pub fn new(options: &Options) -> Self {
        let notice = |text: &String| Notice { level: Level::Good, text: text.clone(), at_ms: 0 };
        Self::from(Model {
            key: options.key.clone(),
            read_only: options.read_only,
            mouse: options.mouse,
            recorded: options.from.is_some(),
            notice: options.notice.as_ref().map(notice),
            ..Model::new(options.interval_ms.max(INTERVAL_MS_MIN), options.screen)
        })
    }

    /// Applies a message. `now_ms` is the time since the start.
    pub fn update(&mut self, now_ms: u64, message: Message) -> Option<Work> {
        if let (Message::Key(key), Some(panel)) = (&message, &self.panel)
            && key.kind != KeyEventKind::Release
            && self.model.mode == Mode::Watch
            && let Some(request) = playground::request(panel, &self.model, key)
        {
            return Some(Work::Playground(request));
        }
        update(&mut self.model, now_ms, message).map(Work::Effect)
    }
}
