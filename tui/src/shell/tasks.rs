//! The tasks that bring the dashboard its answers, and the queues between them and the event loop.

use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::{Options, QUEUE};
use crate::dashboard::Dashboard;
use crate::details::Wanted;
use crate::feed;
use crate::lookup::{Lookup, Reply};
use crate::recording::{Recorder, Recording};
use crate::source::{Lookups, Source};
use crate::update::{Effect, Message};

/// The tasks for one cluster, or one recording. They end when this is dropped.
pub(super) struct Feed {
    /// The task that asks the nodes in rounds, or reads the recording.
    pub(super) task: JoinHandle<()>,
    pub(super) effects: mpsc::Sender<Effect>,
    wants: watch::Sender<Wanted>,
    lookups: mpsc::Sender<(String, Lookup)>,
    pub(super) to_replies: mpsc::Sender<Reply>,
    pub(super) replies: mpsc::Receiver<Reply>,
}

impl Feed {
    pub(super) fn start(options: &Options, messages: mpsc::Sender<Message>) -> anyhow::Result<Self> {
        let (effects, received) = mpsc::channel(QUEUE);
        let (wants, wanted) = watch::channel(Wanted::Nothing);
        let task = if let Some(from) = &options.from {
            tokio::spawn(feed::replay(Recording::open(from)?, messages, received))
        } else {
            let source = Source::new(options.addrs.clone()).with_login(options.login.clone());
            let recorder = options.record.as_deref().map(Recorder::create).transpose()?;
            let interval = Duration::from_millis(options.interval_ms);
            tokio::spawn(feed::live(source, interval, recorder, messages, received, wanted))
        };
        let ((lookups, asked), (to_replies, replies)) = (mpsc::channel(1), mpsc::channel(QUEUE));
        tokio::spawn(look_up(Lookups::new(options.login.clone()), asked, to_replies.clone()));
        Ok(Self { task, effects, wants, lookups, to_replies, replies })
    }

    /// Tells the tasks what the open screen needs.
    pub(super) fn want(&self, dashboard: &mut Dashboard) {
        let wanted = dashboard.model.wanted();
        self.wants.send_if_modified(|before| std::mem::replace(before, wanted) != *before);
        if let Some(lookup) = dashboard.next_lookup() {
            // The queue has room: the dashboard waits for the reply before its next lookup.
            let _ = self.lookups.try_send(lookup);
        }
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn look_up(
    mut lookups: Lookups,
    mut asked: mpsc::Receiver<(String, Lookup)>,
    replies: mpsc::Sender<Reply>,
) {
    while let Some((addr, lookup)) = asked.recv().await {
        let _ = replies.send(lookups.ask(&addr, lookup).await).await;
    }
}
