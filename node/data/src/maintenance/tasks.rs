//! Progress of this node's background work, which is reported as tasks (`CASK.TASKS`).

use std::collections::BTreeMap;
use std::time::Duration;

use caskade_api::Task;
use caskade_base::id::NodeId;
use caskade_engine::task::{TaskState, TaskStatus};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::tool_tasks::ToolTasks;
use crate::shared::Shared;

/// Time over which a rate is measured.
const RATE_WINDOW: Duration = Duration::from_secs(2);

/// Background work that is reported as one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    /// All copies to this node.
    Copies(NodeId),
    /// Verification of the data files of this node's store.
    Scrub,
    /// Restoring damaged records of this node's store.
    Heal,
    /// Merge of the data of an older generation that this node brought back.
    Rejoin(NodeId),
    /// Comparison of all partitions of this node with their copies.
    Compare,
}

/// Progress of one task. The task holds neither ends nor estimates until it is reported.
#[derive(Debug)]
struct Progress {
    task: Task,
    /// Begin of the time over which the rate is measured, and the bytes done then.
    window: (Instant, u64),
    /// Time of its begin or of its last progress.
    advanced: Instant,
}

/// Progress of this node's background work, and of the backups and restores that report to it.
#[derive(Debug, Default)]
pub struct TaskBoard {
    progress: Mutex<BTreeMap<Work, Progress>>,
    pub tools: ToolTasks,
}

impl TaskBoard {
    /// Adds a partition that is to be copied to `node`.
    pub(crate) fn add(&self, node: NodeId, kind: &'static str, cause: &str, keys: u64, bytes: u64) {
        self.add_work(Work::Copies(node), kind, cause, keys, bytes);
    }

    /// Counts records that were copied to `node`.
    pub(crate) fn copied(&self, node: NodeId, keys: u64, bytes: u64) {
        self.advance(Work::Copies(node), keys, bytes);
    }

    /// Counts it as progress of the copies that a part of the data files was read for them.
    pub(crate) fn note_reading(&self) {
        let mut all = self.progress.lock();
        let copies = all.iter_mut().filter(|(work, _)| matches!(work, Work::Copies(_)));
        copies.for_each(|(_, progress)| progress.advanced = Instant::now());
    }

    /// Returns the bytes that the copies have yet to send, and the time for which none has made progress.
    pub(crate) fn state_of_copies(&self) -> (u64, Duration) {
        let all = self.progress.lock();
        let copies =
            all.iter().filter(|(work, _)| matches!(work, Work::Copies(_))).map(|(_, progress)| progress);
        let left = |Progress { task, .. }: &Progress| task.bytes_total.saturating_sub(task.bytes_done);
        let stalled = copies.clone().map(|progress| progress.advanced.elapsed()).min();
        (copies.map(left).sum(), stalled.unwrap_or_default())
    }

    /// Counts a partition whose copy to `node` has ended; the last one ends the task.
    pub(crate) fn finish(&self, node: NodeId) {
        self.finish_work(Work::Copies(node));
    }

    /// Adds a part to the work, a partition or a file, with estimates of its keys and bytes. The first part
    /// begins the task.
    pub(crate) fn add_work(&self, work: Work, kind: &'static str, cause: &str, keys: u64, bytes: u64) {
        let mut all = self.progress.lock();
        let progress = all.entry(work).or_insert_with(|| Progress {
            task: Task { kind: kind.to_owned(), cause: cause.to_owned(), ..Task::default() },
            window: (Instant::now(), 0),
            advanced: Instant::now(),
        });
        progress.task.partitions_total += 1;
        progress.task.keys_total += keys;
        progress.task.bytes_total += bytes;
    }

    /// Returns whether the task runs.
    pub(crate) fn has(&self, work: Work) -> bool {
        self.progress.lock().contains_key(&work)
    }

    /// Counts keys and bytes of the work that are done.
    pub(crate) fn advance(&self, work: Work, keys: u64, bytes: u64) {
        if let Some(Progress { task, window, advanced }) = self.progress.lock().get_mut(&work) {
            *advanced = Instant::now();
            task.keys_done += keys;
            task.bytes_done += bytes;
            let (since, bytes_then) = *window;
            if since.elapsed() >= RATE_WINDOW {
                let bytes = (task.bytes_done - bytes_then) as f64;
                task.bytes_per_s = bytes / since.elapsed().as_secs_f64();
                *window = (Instant::now(), task.bytes_done);
            }
        }
    }

    /// Counts a part of the work that has ended; the last one ends the task.
    pub(crate) fn finish_work(&self, work: Work) {
        let mut all = self.progress.lock();
        if let Some(Progress { task, advanced, .. }) = all.get_mut(&work) {
            *advanced = Instant::now();
            task.partitions_done += 1;
            if task.partitions_done >= task.partitions_total {
                all.remove(&work);
            }
        }
    }

    /// Returns the running tasks of this node, and the merge of its store, for `CASK.TASKS` and the
    /// dashboard.
    pub(crate) fn report(&self, shared: &Shared) -> Vec<Task> {
        let mut tasks = self.running(shared.node);
        if shared.state().plans.paused {
            for task in tasks.iter_mut().filter(|task| task.kind == "migration") {
                (task.phase, task.bytes_per_s, task.eta_s) = ("paused".to_owned(), 0.0, None);
            }
        }
        let merge = shared.engine.merge_status().filter(|merge| merge.state == TaskState::Running);
        tasks.extend(merge.map(|merge| merge_task(shared.node, &merge)));
        tasks.extend(self.tools.running());
        tasks
    }

    /// Returns the running tasks. `here`: this node.
    fn running(&self, here: NodeId) -> Vec<Task> {
        self.progress.lock().iter().map(|(work, progress)| progress.report(*work, here)).collect()
    }
}

impl Progress {
    fn report(&self, work: Work, here: NodeId) -> Task {
        let task = &self.task;
        let left = task.bytes_total.saturating_sub(task.bytes_done) as f64;
        let (source, target) = match work {
            Work::Copies(node) => (here, node),
            Work::Scrub | Work::Heal | Work::Compare => (here, here),
            Work::Rejoin(node) => (node, here),
        };
        // The parts of a scrub and of healing are files.
        let of_partitions = !matches!(work, Work::Scrub | Work::Heal);
        let partitions = |count| if of_partitions { count } else { 0 };
        let phase = match work {
            Work::Copies(_) if task.bytes_done < task.bytes_total => "copying",
            Work::Copies(_) | Work::Compare => "comparing",
            Work::Scrub => "verifying",
            Work::Heal => "restoring",
            Work::Rejoin(_) => "merging",
        };
        Task {
            id: format!("{}/{}/{}", task.kind, source.short(), target.short()),
            source: source.to_string(),
            target: target.to_string(),
            phase: phase.to_owned(),
            partitions_done: partitions(task.partitions_done),
            partitions_total: partitions(task.partitions_total),
            // Writes after the start of the task are not in the estimate.
            keys_total: task.keys_total.max(task.keys_done),
            bytes_total: task.bytes_total.max(task.bytes_done),
            eta_s: (task.bytes_per_s > 0.0).then(|| left / task.bytes_per_s),
            ..task.clone()
        }
    }
}

/// Returns a merge of a node's store as a task for the dashboard.
fn merge_task(node: NodeId, merge: &TaskStatus) -> Task {
    let bytes_per_s = merge.bytes_per_s() as f64;
    let left = merge.bytes_total.saturating_sub(merge.bytes_done) as f64;
    Task {
        id: format!("merge/{node}"),
        kind: "merge".to_owned(),
        cause: "dead records in data files".to_owned(),
        source: node.to_string(),
        target: node.to_string(),
        phase: "merging".to_owned(),
        bytes_done: merge.bytes_done,
        bytes_total: merge.bytes_total,
        bytes_per_s,
        eta_s: (bytes_per_s > 0.0).then(|| left / bytes_per_s),
        ..Task::default()
    }
}

#[cfg(test)]
mod tests {
    use caskade_engine::task::TaskKind;

    use super::*;

    #[test]
    fn each_kind_of_work_is_a_task_with_its_ends_until_its_last_part_ends() {
        let (here, other) = (NodeId::from_bytes([1; 32]), NodeId::from_bytes([2; 32]));
        let board = TaskBoard::default();
        board.add(other, "migration", "join", 10, 100);
        board.add_work(Work::Rejoin(other), "rejoin", "older generation", 3, 0);
        board.add_work(Work::Rejoin(other), "rejoin", "older generation", 4, 0);
        board.add_work(Work::Scrub, "scrub", "scrub_bytes_per_s", 0, 1000);
        board.advance(Work::Rejoin(other), 5, 0);
        board.advance(Work::Scrub, 0, 1200);
        board.advance(Work::Heal, 1, 1);
        let tasks = board.running(here);
        let shown: Vec<_> = tasks.iter().map(|task| (task.kind.as_str(), task.phase.as_str())).collect();
        assert_eq!(shown, [("migration", "copying"), ("scrub", "verifying"), ("rejoin", "merging")]);
        let [copy, scrub, rejoin] = <[Task; 3]>::try_from(tasks).unwrap();
        assert_eq!((copy.source, copy.target), (here.to_string(), other.to_string()));
        assert_eq!((scrub.partitions_total, scrub.bytes_done, scrub.bytes_total), (0, 1200, 1200));
        assert_eq!((rejoin.source, rejoin.target), (other.to_string(), here.to_string()));
        assert_eq!((rejoin.partitions_total, rejoin.keys_done, rejoin.keys_total), (2, 5, 7));
        board.finish_work(Work::Rejoin(other));
        assert_eq!(board.running(here).len(), 3, "one of two partitions is merged");
        board.finish_work(Work::Rejoin(other));
        board.finish_work(Work::Scrub);
        board.finish(other);
        assert!(board.running(here).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn copies_are_stalled_only_while_none_makes_progress() {
        let node = NodeId::from_bytes([2; 32]);
        let board = TaskBoard::default();
        let minute = Duration::from_secs(60);
        board.add_work(Work::Scrub, "scrub", "scrub_bytes_per_s", 0, 1000);
        board.add(node, "migration", "join", 10, 100);
        tokio::time::advance(minute).await;
        board.advance(Work::Scrub, 0, 10);
        assert_eq!(board.state_of_copies(), (100, minute));
        board.copied(node, 1, 30);
        assert_eq!(board.state_of_copies(), (70, Duration::ZERO));
        board.finish(node);
        tokio::time::advance(minute).await;
        assert_eq!(board.state_of_copies(), (0, Duration::ZERO));
    }

    #[test]
    fn merge_is_a_task_of_its_node_with_its_bytes() {
        let merge = TaskStatus {
            kind: TaskKind::Merge,
            state: TaskState::Running,
            begun_ms: 1000,
            ended_ms: 3000,
            bytes_done: 400,
            bytes_total: 1000,
        };
        let task = merge_task(NodeId::from_bytes([1; 32]), &merge);
        assert_eq!((task.kind.as_str(), task.bytes_done, task.bytes_total), ("merge", 400, 1000));
        assert_eq!((task.source.clone(), task.bytes_per_s, task.eta_s), (task.target, 200.0, Some(3.0)));
    }
}
