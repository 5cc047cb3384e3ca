//! `CASK.PLAN` and `CASK.COMMIT`: previews and control of the topology's operations.
//!
//! The asked node makes a plan from its own state. A commit is void unless the coordinator's state agrees in
//! everything that the plan depends on ([`Basis`]). A node proposes only changes that all members can decode.
//! Staged operations wait for their common commit in a text that all nodes share.

use std::str::FromStr;

use bytes::Bytes;
use caskade_api::{PlanAnswer, PlanPreview};
use caskade_base::documents::DocumentName;
use caskade_cluster::state::operations::{AdminOperation, Basis};
use caskade_cluster::state::plan::{self, Question};
use caskade_cluster::state::{Change, ClusterState, Verdict};

use super::Admin;
use super::operation::{Request, USAGE, parse, staged, text, words_of};

/// Rate by which a preview estimates the time of copies that have no limit: about that of a gigabit link.
const ASSUMED_BYTES_PER_S: u64 = 100 << 20;

impl Admin {
    /// `CASK.PLAN`, with the words after it; returns JSON.
    pub(crate) async fn plan(&self, words: &[String]) -> Result<String, String> {
        let state = self.topology.state();
        let running = || state.plans.running.as_ref().map(|plan| plan.id).ok_or("no plan is running");
        let (change, message) = match parse(&state, words)? {
            Request::Status => return json(&self.plan_answer(String::new())),
            Request::Ask(question) => return json(&self.preview(&state, &question).await?),
            Request::Stage(operations) => return json(&self.stage(&state, operations).await?),
            Request::Unstage => {
                self.write_staged(&state, &[]).await?;
                return json(&self.plan_answer("no operation is staged any more".to_owned()));
            }
            Request::Pause => (Change::PausePlan { plan: running()? }, "the plan is paused"),
            Request::Resume => (Change::ResumePlan { plan: running()? }, "the plan continues"),
            Request::Abort => (Change::AbortPlan { plan: running()? }, "the plan is aborted"),
            Request::Throttle(bytes_per_s) => (Change::SetThrottle { bytes_per_s }, "the pace is set"),
            Request::Auto(enabled) => (Change::SetAutoRebalance { enabled }, "it is set"),
        };
        json(&self.commit_change(change, message).await?)
    }

    /// `CASK.COMMIT`, with the words after it; returns JSON.
    pub(crate) async fn commit(&self, words: &[String]) -> Result<String, String> {
        let (token, words) = words.split_last().ok_or(USAGE)?;
        let state = self.topology.state();
        let Request::Ask(Question::Operations(operations)) = parse(&state, words)? else {
            return Err(format!("this command is not committed with a token: {USAGE}"));
        };
        let was_staged = staged(&state).is_ok_and(|staged| staged == operations);
        let basis = Some(Basis::from_str(token)?);
        let answer = self.commit_change(Change::Operate { operations, basis }, "committed").await?;
        if was_staged {
            let removed = self.write_staged(&state, &[]).await;
            removed.map_err(|error| format!("the plan is committed and runs, but {error}"))?;
        }
        json(&answer)
    }

    /// Adds operations to the staged ones. Returns the preview of all of them.
    async fn stage(&self, state: &ClusterState, new: Vec<AdminOperation>) -> Result<PlanPreview, String> {
        let all = [staged(state)?, new].concat();
        let preview = self.preview(state, &Question::Operations(all.clone())).await?;
        self.write_staged(state, &all).await?;
        Ok(preview)
    }

    /// Replaces the staged operations, which `state` has.
    async fn write_staged(&self, state: &ClusterState, operations: &[AdminOperation]) -> Result<(), String> {
        let since = state.documents.get(&DocumentName::StagedPlan).map_or(0, |staged| staged.since);
        let text = match operations {
            [] => Bytes::new(),
            some => json(&some)?.into(),
        };
        match self.write_document(DocumentName::StagedPlan, since, text).await? {
            true => Ok(()),
            false => Err("the staged operations have changed meanwhile, and stay as they are now: see \
                          `caskctl plan show`"
                .to_owned()),
        }
    }

    async fn commit_change(&self, change: Change, message: &str) -> Result<PlanAnswer, String> {
        let verdict = self.commit_for_all(change).await;
        match verdict.map_err(|error| format!("{error}; `caskctl plan status` shows whether it was done"))? {
            Verdict::Applied => Ok(self.plan_answer(message.to_owned())),
            Verdict::Rejected(reason) => Err(format!("nothing was changed: {reason}")),
        }
    }

    fn plan_answer(&self, message: String) -> PlanAnswer {
        let state = self.topology.state();
        PlanAnswer {
            message,
            epoch: state.epoch,
            plan: plan::status(&state, &self.cluster_tasks()),
            last: plan::last(&state),
            staged: staged(&state)
                .map(|staged| text(&words_of(&Question::Operations(staged))))
                .unwrap_or_default(),
            auto_rebalance: !state.manual_rebalance,
            throttle_bytes_per_s: state.throttle_bytes_per_s,
        }
    }

    async fn preview(&self, state: &ClusterState, question: &Question) -> Result<PlanPreview, String> {
        let figures = self.plane.walker().sizes().await;
        let bytes_per_s =
            Some(self.plane.pace_bytes_per_s()).filter(|it| *it > 0).unwrap_or(ASSUMED_BYTES_PER_S);
        let preview = plan::preview(state, question, &figures, &self.disk_rooms(), bytes_per_s)?;
        let words = words_of(question);
        let operation = text(&words);
        let next = match question {
            Question::Operations(_) => format!("CASK.COMMIT {operation} {}", preview.token),
            Question::Join { .. } if state.manual_rebalance => {
                "start caskd with --bootstrap; the node is admitted without data until `caskctl plan \
                 rebalance`"
                    .to_owned()
            }
            Question::Join { .. } => "start caskd with --bootstrap: the node receives its share at \
                once"
                .to_owned(),
        };
        Ok(PlanPreview { operation, words, next, ..preview })
    }
}

fn json<T: serde::Serialize>(answer: &T) -> Result<String, String> {
    serde_json::to_string(answer).map_err(|error| format!("cannot encode the answer as JSON: {error}"))
}
