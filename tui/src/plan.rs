//! The plan screen: the running plan, the staged one, and its approval.
//!
//! Invariant: an approval commits the words and the token of the preview that the confirmation showed. The
//! node executes exactly that plan, or nothing.

use caskade_api::PlanPreview;

use crate::keymap::Action;
use crate::lookup::{Dated, Plans};
use crate::model::Model;
use crate::theme::Level;
use crate::update::{note, reason_for_no_orders};

/// Interval at which the plans are read while the screen is open, in milliseconds.
const READ_MS: u64 = 2_000;

/// State of the open plan screen.
#[derive(Clone, Debug, Default)]
pub(crate) struct PlanScreen {
    /// The plans; `None`: not read yet.
    pub(crate) plans: Option<Dated<Box<Plans>>>,
    /// Whether it was opened from the tasks, to which Esc then returns.
    pub(crate) is_from_tasks: bool,
    /// The selected row of the nodes.
    pub(crate) row: usize,
    /// The preview that waits for the operator's confirmation.
    pub(crate) confirming: Option<PlanPreview>,
}

impl PlanScreen {
    /// Returns the preview of the staged operations.
    pub(crate) fn staged(&self) -> Option<&PlanPreview> {
        self.plans.as_ref()?.answer.as_ref().ok()?.staged.as_ref()?.as_ref().ok()
    }

    /// Returns whether the plans must be read.
    pub(crate) fn is_due(&self, model: &Model) -> bool {
        self.plans.as_ref().is_none_or(|plans| !model.frozen && model.now_ms >= plans.at_ms + READ_MS)
    }

    /// Takes new plans. A confirmation ends if they have another staged plan than it shows.
    pub(crate) fn take(&mut self, model: &mut Model, plans: Dated<Box<Plans>>) {
        let is_known = plans.answer.is_ok();
        self.plans = Some(plans);
        let is_staged = |shown: &PlanPreview| {
            self.staged().is_some_and(|staged| staged.token == shown.token && staged.words == shown.words)
        };
        if is_known && self.confirming.as_ref().is_some_and(|shown| !is_staged(shown)) {
            self.confirming = None;
            note(model, Level::Warning, "the staged plan has changed; nothing was sent: look at it again");
        }
    }

    /// Applies an action. Returns whether it has a meaning here.
    pub(crate) fn act(&mut self, model: &mut Model, action: Action) -> bool {
        let rows = self.staged().map_or(model.ring.shares.len(), |staged| node_ids(staged).len());
        let last = rows.saturating_sub(1);
        match action {
            Action::Move(rows) => self.row = self.row.saturating_add_signed(rows).min(last),
            Action::Select(row) => self.row = row.min(last),
            Action::First => self.row = 0,
            Action::Last => self.row = last,
            Action::Refresh => self.plans = None,
            Action::Open => match (reason_for_no_orders(model), self.staged()) {
                (Some(reason), _) => note(model, Level::Warning, reason),
                (None, None) => note(model, Level::Warning, "no staged plan is shown: nothing to approve"),
                (None, Some(staged)) => self.confirming = Some(staged.clone()),
            },
            // These would change the table of tasks, which is out of sight.
            Action::Filter | Action::Sort { .. } | Action::Reverse => {}
            _ => return false,
        }
        true
    }

    /// Applies the operator's answer to the confirmation. Returns the command to send.
    pub(crate) fn decide(&mut self, model: &mut Model, action: Action) -> Option<Vec<String>> {
        let shown = self.confirming.take_if(|_| matches!(action, Action::Confirm | Action::Close))?;
        (action == Action::Confirm).then(|| {
            note(model, Level::Busy, "approve the staged plan: waiting for the node's answer");
            [vec!["CASK.COMMIT".to_owned()], shown.words, vec![shown.token]].concat()
        })
    }
}

/// Returns the ids of the nodes that are members before the plan or after it.
pub(crate) fn node_ids(preview: &PlanPreview) -> Vec<&str> {
    let mut ids: Vec<&str> = preview.before.iter().chain(&preview.after).map(|of| of.id.as_str()).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}
