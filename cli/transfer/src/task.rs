//! Works on all partitions concurrently, as a task of the cluster (`caskctl tasks`, casktop) that operators
//! pause and cancel.
//!
//! A node that does not answer the reports stops nothing. A pause begins before the next partition.

use std::io::{self, Write as _};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::{Context as _, bail};
use caskade_api::TaskOrder;
use caskade_engine::slots::{Partition, all_partitions};
use indicatif::ProgressBar;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::client::{Addr, Client, ClientError};
use crate::output::bar;

/// Interval of the reports about the progress.
const REPORT_EVERY: Duration = Duration::from_secs(1);

const CANCELLED: &str = "an operator cancelled it; what is done stays; repeat the command to continue";

/// Number in the ids of this program's tasks: several passes of one kind are one task to an operator.
static NUMBER: LazyLock<u32> = LazyLock::new(rand::random);

/// Whether the user may not report. Each further attempt would add a denial to the node's ACL log.
static IS_FORBIDDEN: AtomicBool = AtomicBool::new(false);

/// The progress of this program, as the node at `addr` shows it.
struct Report<'a> {
    addr: &'a Addr,
    client: Option<Client>,
    kind: &'static str,
    id: String,
    /// Number of its partitions; 0: it counts none.
    total: usize,
}

impl Report<'_> {
    /// Reports the number of partitions that are done. Returns the order of the operator; `None`: the node
    /// does not answer.
    async fn send(&mut self, done: u64) -> Option<TaskOrder> {
        if IS_FORBIDDEN.load(Ordering::Relaxed) {
            return None;
        }
        let answer = tokio::time::timeout(REPORT_EVERY, self.ask(done)).await;
        if matches!(&answer, Ok(Err(error)) if error.cause().contains("NOPERM")) {
            IS_FORBIDDEN.store(true, Ordering::Relaxed);
            let _ = writeln!(
                io::stderr(),
                "caskctl: this user may not report tasks (+cask.task|report): `caskctl tasks` does not show \
                 this one, and cannot pause or cancel it"
            );
        }
        let answer = answer.ok().and_then(Result::ok);
        if answer.is_none() {
            self.client = None;
        }
        serde_json::from_slice(answer?.as_bytes()).ok()
    }

    async fn ask(&mut self, done: u64) -> Result<String, ClientError> {
        let client = match &mut self.client {
            Some(client) => client,
            none => none.insert(Client::connect(self.addr).await?),
        };
        let mut command = redis::cmd("CASK.TASK");
        command.arg("REPORT").arg(self.kind).arg(&self.id).arg(done).arg(self.total);
        client.ask(&command).await
    }
}

/// Does work of an unknown amount as a task. A pause suspends it wherever it is.
pub async fn as_task<T>(
    addr: &Addr,
    kind: &'static str,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    report_during(addr, kind, (&ProgressBar::hidden(), 0), work).await
}

/// Does the same for work that shows its partitions in a progress bar, and clears the bar.
pub(crate) async fn as_counted_task<T>(
    addr: &Addr,
    kind: &'static str,
    bar: &ProgressBar,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    // Without a terminal, the bar has no length.
    report_during(addr, kind, (bar, all_partitions().len() as u64), work).await
}

async fn report_during<T>(
    addr: &Addr,
    kind: &'static str,
    (bar, total): (&ProgressBar, u64),
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let (orders, mut order) = watch::channel(TaskOrder::Run);
    let addr = addr.clone();
    let progress = bar.clone();
    // A task of its own, because the work may block this one.
    let reports = tokio::spawn(async move {
        let id = format!("{kind}/{:08x}", *NUMBER);
        let mut report = Report { addr: &addr, client: None, kind, id, total: total as usize };
        while tokio::time::timeout(REPORT_EVERY, orders.closed()).await.is_err() {
            if let Some(order) = report.send(progress.position()).await {
                orders.send_replace(order);
            }
        }
        if report.client.is_some() {
            report.send(total.max(1)).await;
        }
    });
    let mut work = Box::pin(work);
    let result = loop {
        let present = *order.borrow_and_update();
        if present == TaskOrder::Cancel {
            break Err(anyhow::anyhow!(CANCELLED));
        }
        tokio::select! {
            result = &mut work, if present == TaskOrder::Run => break result,
            changed = order.changed() => changed?,
        }
    };
    drop(order);
    bar.finish_and_clear();
    reports.await?;
    result
}

/// Calls `work` with every partition, on all workers concurrently, and returns the results. `what` names the
/// progress bar and the task.
///
/// # Errors
/// The first error of `work`, or an operator has cancelled the task; the rest is not done then.
pub(crate) async fn each_partition<W, T, F>(
    addr: &Addr,
    what: &'static str,
    workers: Vec<W>,
    work: impl Fn(W, Partition) -> F + Clone + Send + 'static,
) -> anyhow::Result<Vec<T>>
where
    W: Send + 'static,
    T: Send + 'static,
    F: Future<Output = anyhow::Result<(W, T)>> + Send,
{
    let (next, bar) = (Arc::new(AtomicU16::new(0)), bar(what, all_partitions().len() as u64));
    let (paused, pause) = watch::channel(false);
    let mut working = JoinSet::new();
    for mut worker in workers {
        let (next, bar, work, mut pause) = (Arc::clone(&next), bar.clone(), work.clone(), pause.clone());
        working.spawn(async move {
            let mut results = Vec::new();
            loop {
                pause.wait_for(|paused| !paused).await?;
                let partition = next.fetch_add(1, Ordering::Relaxed);
                if !all_partitions().contains(&partition) {
                    return anyhow::Ok(results);
                }
                let (free, result) = work(worker, partition).await?;
                (worker, _) = (free, results.push(result));
                bar.inc(1);
            }
        });
    }
    let id = format!("{what}/{:08x}", *NUMBER);
    let mut report = Report { addr, client: None, kind: what, id, total: all_partitions().len() };
    let results = follow(working, &mut report, &bar, &paused).await;
    bar.finish_and_clear();
    // The node would show the last progress until it misses the reports.
    report.send(all_partitions().len() as u64).await;
    results
}

/// Collects the results of the workers. Meanwhile reports the progress, and obeys the orders of operators.
async fn follow<T: 'static>(
    mut working: JoinSet<anyhow::Result<Vec<T>>>,
    report: &mut Report<'_>,
    bar: &ProgressBar,
    paused: &watch::Sender<bool>,
) -> anyhow::Result<Vec<T>> {
    let mut report_due = tokio::time::interval(REPORT_EVERY);
    let mut results = Vec::new();
    loop {
        tokio::select! {
            biased;
            done = working.join_next() => match done {
                Some(done) => {
                    results.extend(done.context("a task ended by a panic; this is a bug of caskctl")??);
                }
                None => return Ok(results),
            },
            _ = report_due.tick() => match report.send(bar.position()).await {
                Some(TaskOrder::Cancel) => {
                    bail!(CANCELLED);
                }
                Some(order) => drop(paused.send_replace(order == TaskOrder::Pause)),
                None => {}
            },
        }
    }
}
