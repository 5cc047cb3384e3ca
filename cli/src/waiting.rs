//! Repeated questions: until a condition holds (`wait`, `--wait`), or until the user ends the program
//! (`--watch`).

use std::io::{self, Write as _};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::advice;
use crate::client::{ClientError, is_starting};
use crate::exit::{Exit, is_broken_pipe};
use crate::output::Output;

/// Pause between two questions.
const PAUSE: Duration = Duration::from_millis(500);
/// Shortest time between two lines of progress where standard error is no terminal.
const LINE_EVERY: Duration = Duration::from_secs(5);

/// Time for which a wait must be stuck before it ends: a node that was started just before needs a moment to
/// show up.
const STUCK_MAX: Duration = Duration::from_secs(2);

/// The present condition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Present {
    /// Whether the awaited condition holds.
    pub(crate) holds: bool,
    /// The condition in words.
    pub(crate) text: String,
    /// Copies, partitions or bytes that are left to do; 0: unknown, or none.
    pub(crate) left: u64,
    /// The steps that bring the condition about, one in each line; or empty.
    pub(crate) remedy: String,
    /// Whether only an operator can bring the condition about.
    pub(crate) is_stuck: bool,
    /// Time for which the wait must be stuck before it ends, if that is longer than [`STUCK_MAX`].
    pub(crate) patience: Duration,
}

/// Repeats a question until the condition holds, the wait is stuck or the time is over, and returns the last
/// condition. Calls `show` whenever the present condition changes.
pub(crate) async fn until(
    limit: Option<Duration>,
    mut ask: impl AsyncFnMut() -> Result<Present, ClientError>,
    mut show: impl FnMut(&Present) -> io::Result<()>,
) -> anyhow::Result<Present> {
    let deadline = limit.map(|limit| Instant::now() + limit);
    let mut shown = Present::default();
    let mut stuck_since = None;
    loop {
        let present = match ask().await {
            Ok(present) => present,
            Err(ClientError::NoConnection { addr, cause }) if is_starting(&cause) => {
                Present { text: format!("{addr} does not serve yet: {cause}"), ..Present::default() }
            }
            // A node that restarts does not answer for a while.
            Err(ClientError::NoConnection { addr, cause } | ClientError::NoAnswer { addr, cause }) => {
                let remedy = "if it is not starting, name another node with --addr, or start it if its data \
                              directory exists"
                    .to_owned();
                Present { text: format!("{addr} does not answer: {cause}"), remedy, ..Present::default() }
            }
            Err(error) => return Err(error.into()),
        };
        if present.text != shown.text || present.remedy != shown.remedy {
            show(&present)?;
            shown.clone_from(&present);
        }
        stuck_since = present.is_stuck.then(|| stuck_since.unwrap_or_else(Instant::now));
        let is_over = deadline.is_some_and(|deadline| Instant::now() + PAUSE > deadline);
        let patience = present.patience.max(STUCK_MAX);
        if present.holds || is_over || stuck_since.is_some_and(|since| since.elapsed() >= patience) {
            return Ok(present);
        }
        sleep(PAUSE).await;
    }
}

/// Waits until the condition holds, however long that takes, and shows the progress on standard error.
///
/// # Errors
/// The wait is stuck, or a node refuses the question.
pub(crate) async fn with_progress(
    ask: impl AsyncFnMut() -> Result<Present, ClientError>,
) -> anyhow::Result<()> {
    let mut line = ProgressLine::new();
    let last = until(None, ask, |present| line.show(present)).await?;
    line.bar.finish_and_clear();
    anyhow::ensure!(
        last.holds,
        "{}\n{}",
        last.text,
        advice::indented(&advice::for_this_cluster(&last.remedy))
    );
    Ok(())
}

/// Progress on standard error: a bar on a terminal, else a line from time to time.
struct ProgressLine {
    bar: ProgressBar,
    next: Instant,
}

impl ProgressLine {
    fn new() -> Self {
        // The bar is hidden if standard error is no terminal.
        let bar = ProgressBar::new(0);
        if let Ok(style) = ProgressStyle::with_template("{spinner} {bar:30} {msg}") {
            bar.set_style(style);
        }
        bar.enable_steady_tick(Duration::from_millis(100));
        Self { bar, next: Instant::now() }
    }

    fn show(&mut self, Present { holds, text, left, is_stuck, .. }: &Present) -> io::Result<()> {
        if *holds {
            self.bar.finish_and_clear();
        } else if !self.bar.is_hidden() {
            // The most that was ever left is the whole work.
            let whole = self.bar.length().unwrap_or(0).max(*left);
            self.bar.set_length(whole);
            self.bar.set_position(if *left == 0 { 0 } else { whole - left });
            self.bar.set_message(text.clone());
            return Ok(());
        } else if *is_stuck || Instant::now() < self.next {
            // The text of a stuck wait becomes its error.
            return Ok(());
        }
        self.next = Instant::now() + LINE_EVERY;
        writeln!(io::stderr(), "{text}")
    }
}

/// Runs a command once, or with `every_ms` again and again until the user ends the program. On a terminal,
/// each output replaces the former one.
pub(crate) async fn repeat(
    every_ms: Option<u64>,
    out: &mut Output,
    mut run: impl AsyncFnMut(&mut Output) -> anyhow::Result<Exit>,
) -> anyhow::Result<Exit> {
    let Some(every_ms) = every_ms else { return run(out).await };
    loop {
        out.begin_frame();
        match run(out).await {
            Ok(_) => {}
            Err(error) if is_broken_pipe(&error) => return Err(error),
            // The node may answer again.
            Err(error) => {
                let text = format!("{error:#}");
                out.either(&text, &json!({ "error": text }))?;
            }
        }
        out.end_frame()?;
        sleep(Duration::from_millis(every_ms)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waits_until_the_condition_holds_and_shows_each_change_once() {
        let (mut asked, mut shown) = (0, Vec::new());
        let ask = async || {
            asked += 1;
            Ok(Present { holds: asked == 5, text: format!("{} of 2", asked / 2), ..Present::default() })
        };
        let show = |present: &Present| {
            shown.push(format!("{} {}", present.text, present.holds));
            Ok(())
        };
        assert!(until(None, ask, show).await.unwrap().holds);
        assert_eq!(shown, ["0 of 2 false", "1 of 2 false", "2 of 2 false"]);
        let never = async || Ok(Present::default());
        assert!(!until(Some(Duration::from_secs(60)), never, |_| Ok(())).await.unwrap().holds);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_ends_if_it_stays_stuck_and_not_if_that_passes() {
        for (stuck_answers, patience_s, holds) in
            [(3, 0, true), (10, 0, false), (10, 10, true), (40, 10, false)]
        {
            let patience = Duration::from_secs(patience_s);
            let mut asked = 0;
            let ask = async || {
                asked += 1;
                Ok(Present {
                    holds: asked == 50,
                    is_stuck: asked <= stuck_answers,
                    patience,
                    ..Present::default()
                })
            };
            assert_eq!(until(None, ask, |_| Ok(())).await.unwrap().holds, holds);
        }
    }
}
