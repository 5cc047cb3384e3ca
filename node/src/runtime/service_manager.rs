//! Reports to the service manager, by the protocol of sd_notify(3): that the node starts or has started, its
//! condition in a sentence (`systemctl status`), and that it is alive. Without a service manager all of this
//! has no effect.

use std::time::Duration;

use caskade_api::Health;
use caskade_frontend::starting::Start;
use sd_notify::NotifyState;

use super::Node;

/// Time between two reports; the unit's WatchdogSec must be longer.
const INTERVAL: Duration = Duration::from_secs(5);
/// Time by which each report of a start extends the service manager's limit, in microseconds.
const START_EXTENSION_US: u32 = 60_000_000;

/// Reports the reason of the wait until the start has ended: a start may read a large store.
///
/// The watchdog is served too, because it already runs when a node has executed itself again. A node that
/// keeps waiting for other nodes has started: the operator may start these only after this one.
pub(crate) async fn report_start(start: Start) {
    let mut started = start.has_ended();
    let reports = async {
        let mut lacked_others = false;
        loop {
            let wait = start.wait();
            if std::mem::replace(&mut lacked_others, wait.lacks_others()) && lacked_others {
                notify(&[NotifyState::Ready]);
            }
            let text = format!("starting: {wait}");
            let status = NotifyState::Status(&text);
            notify(&[status, NotifyState::ExtendTimeoutUsec(START_EXTENSION_US), NotifyState::Watchdog]);
            tokio::time::sleep(INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        _ = started.wait_for(|started| *started) => {}
        () = reports => {}
    }
}

/// Reports the start of the node, then its condition for as long as it runs.
///
/// A node without a lease has started too: a restart would not help it.
pub(crate) async fn report(node: &Node) -> ! {
    notify(&[NotifyState::Ready]);
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        std::future::pending::<!>().await;
    }
    loop {
        let Health { condition, text } = Health::of(&node.admin.status(), &node.admin.nodes(None));
        notify(&[NotifyState::Status(&format!("{}: {text}", condition.label())), NotifyState::Watchdog]);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Reports that the node stops, which may take minutes. The service manager then kills the process
/// after its time limit, so a node that will execute itself again must not report this.
pub(crate) fn stopping() {
    notify(&[NotifyState::Stopping]);
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::debug!(%error, "the service manager does not receive the node's reports");
    }
}
