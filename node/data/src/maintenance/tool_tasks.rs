//! Backups and restores that `caskctl` makes: they report their progress to a node, which shows them as tasks
//! and answers with the order of an operator.
//!
//! A tool task has ended when it reports all partitions as done, or is silent for [`SILENCE`]. It keeps its
//! order until then, because another pass may follow. Rejects reports beyond [`TOOL_TASKS_MAX`].

use std::collections::BTreeMap;
use std::time::Duration;

use caskade_api::{Task, TaskOrder};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Silence after which a task has ended: it reports every second.
const SILENCE: Duration = Duration::from_secs(10);
/// Maximum number of tasks; further backups and restores are not shown, and cannot be paused or cancelled.
const TOOL_TASKS_MAX: usize = 64;

/// The backups and restores that report to this node, by id.
#[derive(Debug, Default)]
pub struct ToolTasks(Mutex<BTreeMap<String, ToolTask>>);

#[derive(Debug)]
struct ToolTask {
    task: Task,
    /// Time of the last report.
    reported: Instant,
    order: TaskOrder,
    /// Begin of the time over which the rate is measured, and the partitions done then.
    window: (Instant, u32),
}

impl ToolTasks {
    /// Records the progress of a task, and returns the order of the operator.
    pub fn report(&self, task: Task) -> TaskOrder {
        let mut all = self.0.lock();
        all.retain(|_, tool| tool.reported.elapsed() < SILENCE);
        let now = Instant::now();
        if let Some(tool) = all.get_mut(&task.id) {
            if task.partitions_done < tool.task.partitions_done {
                tool.window = (now, task.partitions_done);
            }
            (tool.task, tool.reported) = (task, now);
            return tool.order;
        }
        if all.len() < TOOL_TASKS_MAX {
            let window = (now, task.partitions_done);
            let tool = ToolTask { task, reported: now, order: TaskOrder::Run, window };
            all.insert(tool.task.id.clone(), tool);
        }
        TaskOrder::Run
    }

    /// Changes the order of a task: the answer to its next report. Returns whether the task reports to this
    /// node.
    pub fn order(&self, id: &str, order: TaskOrder) -> bool {
        let mut all = self.0.lock();
        let found = all.get_mut(id).filter(|tool| tool.reported.elapsed() < SILENCE);
        found.map(|tool| tool.change(order)).is_some()
    }

    /// Returns the running tasks.
    pub(crate) fn running(&self) -> Vec<Task> {
        let all = self.0.lock();
        let running = all.values().filter(|tool| tool.reported.elapsed() < SILENCE);
        // A task that counts no partitions reports 0 of 0.
        let running = running.filter(|tool| tool.task.partitions_done < tool.task.partitions_total.max(1));
        running.map(ToolTask::show).collect()
    }
}

impl ToolTask {
    fn change(&mut self, order: TaskOrder) {
        // A cancelled task ends, and may have ended already.
        if self.order != TaskOrder::Cancel {
            self.order = order;
            self.window = (Instant::now(), self.task.partitions_done);
        }
    }

    fn show(&self) -> Task {
        let (since, done_then) = self.window;
        let done = f64::from(self.task.partitions_done.saturating_sub(done_then));
        let left = f64::from(self.task.partitions_total.saturating_sub(self.task.partitions_done));
        let (phase, runs) = match self.order {
            TaskOrder::Run => ("copying", true),
            TaskOrder::Pause => ("paused", false),
            TaskOrder::Cancel => ("ending", false),
        };
        let eta_s = (runs && done > 0.0).then(|| since.elapsed().as_secs_f64() / done * left);
        Task { phase: phase.to_owned(), eta_s, ..self.task.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(id: &str, partitions_done: u32) -> Task {
        Task { id: id.to_owned(), partitions_done, partitions_total: 100, ..Task::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn backup_receives_the_order_of_an_operator_and_ends_by_silence() {
        let tasks = ToolTasks::default();
        assert!(!tasks.order("backup/1", TaskOrder::Cancel), "it has not reported");
        assert_eq!(tasks.report(task("backup/1", 0)), TaskOrder::Run);
        assert_eq!(tasks.report(task("restore/2", 0)), TaskOrder::Run);
        assert!(tasks.order("restore/2", TaskOrder::Pause));
        assert_eq!(tasks.report(task("restore/2", 0)), TaskOrder::Pause);
        assert!(tasks.order("restore/2", TaskOrder::Cancel) && tasks.order("restore/2", TaskOrder::Run));
        assert_eq!(tasks.report(task("restore/2", 0)), TaskOrder::Cancel);
        assert_eq!(tasks.report(task("backup/1", 0)), TaskOrder::Run);
        tokio::time::advance(SILENCE).await;
        assert_eq!(tasks.running(), []);
        assert!(!tasks.order("backup/1", TaskOrder::Pause));
        for id in 0..=TOOL_TASKS_MAX {
            assert_eq!(tasks.report(task(&id.to_string(), 0)), TaskOrder::Run);
        }
        assert_eq!(tasks.running().len(), TOOL_TASKS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn finished_pass_is_no_task_and_the_next_one_gets_its_order() {
        let tasks = ToolTasks::default();
        tasks.report(task("backup/1", 99));
        tasks.order("backup/1", TaskOrder::Pause);
        tasks.report(task("backup/1", 100));
        assert_eq!(tasks.running(), []);
        assert_eq!((tasks.report(task("backup/1", 0)), tasks.running().len()), (TaskOrder::Pause, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn time_left_is_that_at_the_rate_since_the_last_order() {
        let tasks = ToolTasks::default();
        let report_after = async |seconds, done| {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            tasks.report(task("backup/1", done));
            let [shown] = <[Task; 1]>::try_from(tasks.running()).unwrap();
            (shown.phase, shown.eta_s)
        };
        assert_eq!(report_after(0, 0).await, ("copying".to_owned(), None));
        assert_eq!(report_after(5, 20).await, ("copying".to_owned(), Some(20.0)));
        tasks.order("backup/1", TaskOrder::Pause);
        assert_eq!(report_after(9, 20).await, ("paused".to_owned(), None));
        tasks.order("backup/1", TaskOrder::Run);
        assert_eq!(report_after(8, 60).await, ("copying".to_owned(), Some(8.0)));
    }
}
