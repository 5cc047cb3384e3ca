//! The failures that a follower outlasts, and its reports about them.

use std::time::Duration;

use tokio::time::Instant;

use crate::client::ClientError;
use crate::output::note;
use crate::write::NotWritten;

/// Time for which one step is tried again, before `--finish` fails with its error.
// docs/limits.md#following-and-standby: Time for which `--finish` repeats a failed step | exit code 2;
// following continues
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// Pause after the first failure. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The errors of a server that end by themselves.
const PASSING: [&str; 6] =
    ["BUSY ", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "NOMASTERLINK", "ERR max number of clients"];

/// Returns the failed request behind an error.
pub(crate) fn request_of(error: &anyhow::Error) -> Option<&ClientError> {
    error.downcast_ref().or_else(|| error.downcast_ref::<NotWritten>().map(|failed| &failed.error))
}

/// Returns whether a later attempt may succeed without an operator.
pub(crate) fn may_pass(error: &anyhow::Error) -> bool {
    request_of(error)
        .is_some_and(|error| error.may_pass() || PASSING.iter().any(|code| error.cause().starts_with(code)))
}

/// Returns whether a server has rejected the login, or the user lacks a right.
pub(crate) fn is_denied(error: &anyhow::Error) -> bool {
    request_of(error).is_some_and(|error| {
        ["NOAUTH", "NOPERM", "WRONGPASS"].iter().any(|code| error.cause().starts_with(code))
    })
}

/// Returns the cause of an error, without the advice for a person who has typed one command.
pub(crate) fn cause(error: &anyhow::Error) -> String {
    request_of(error).map_or_else(|| format!("{error:#}"), ClientError::cause)
}

/// A run of failed attempts.
#[derive(Default)]
pub(crate) struct Outage {
    pub(crate) attempts: u32,
    began: Option<Instant>,
    reported: Option<Instant>,
}

impl Outage {
    /// Reports a failure, at most once in [`PATIENCE`], and waits until the next attempt is due.
    pub(crate) async fn pause(&mut self, what: &str, error: &anyhow::Error) {
        self.began.get_or_insert_with(Instant::now);
        if self.reported.is_none_or(|reported| reported.elapsed() > PATIENCE) {
            note(&format!("{what}: {}; trying again", cause(error)));
            self.reported = Some(Instant::now());
        }
        tokio::time::sleep(FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(self.attempts)).min(PAUSE_MAX))
            .await;
        self.attempts = self.attempts.saturating_add(1);
    }

    /// Returns whether it has lasted longer than [`PATIENCE`].
    pub(crate) fn is_long(&self) -> bool {
        self.began.is_some_and(|began| began.elapsed() > PATIENCE)
    }
}

/// Repeats a step while its error may pass, for at most [`PATIENCE`].
pub(crate) async fn patiently<T>(
    what: &str,
    mut step: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut outage = Outage::default();
    loop {
        match step().await {
            Err(error) if may_pass(&error) && !outage.is_long() => outage.pause(what, &error).await,
            outcome => return outcome,
        }
    }
}
