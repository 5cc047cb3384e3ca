//! Explains on standard error why a request takes long, from what the node knows of its cluster.

use std::future::Future;
use std::time::Duration;

use caskade_api::Status;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::client::{Addr, Client};
use crate::members;
use crate::output::{count, note};

/// Time after which a request counts as delayed, and between two questions about the cause.
const PATIENCE: Duration = Duration::from_secs(1);
/// Time limit of a question about the cause.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The cause that was printed last: the workers of a backup wait for the same.
static PRINTED: Mutex<String> = Mutex::new(String::new());

/// Runs a request that a person waits for. Reports that it is delayed, and why as soon as that is known.
pub async fn announced<T>(addr: &Addr, request: impl Future<Output = T>) -> T {
    let explaining = async {
        sleep(PATIENCE).await;
        note(&format!("waiting for the answer of {addr}"));
        PRINTED.lock().clear();
        print_causes(addr).await
    };
    tokio::select! {
        biased;
        answer = request => answer,
        never = explaining => match never {},
    }
}

/// Runs one of many requests of a long work. Reports a delay only if the cluster is unavailable.
pub async fn explained<T>(addr: &Addr, request: impl Future<Output = T>) -> T {
    let explaining = async {
        sleep(PATIENCE).await;
        print_causes(addr).await
    };
    tokio::select! {
        biased;
        answer = request => answer,
        never = explaining => match never {},
    }
}

async fn print_causes(addr: &Addr) -> ! {
    loop {
        if let Some(cause) = Box::pin(cause(addr)).await
            && std::mem::replace(&mut *PRINTED.lock(), cause.clone()) != cause
        {
            note(&format!("waiting, because {cause}"));
        }
        sleep(PATIENCE).await;
    }
}

/// Returns why requests cannot be served; `None` if they can, or if the node does not tell this user.
pub async fn cause(addr: &Addr) -> Option<String> {
    let asking = async {
        let mut client = Client::connect(&addr.present()).await.ok()?;
        cause_in(&members::status(&mut client).await.ok()?)
    };
    timeout(QUESTION_TIMEOUT, asking).await.ok()?
}

fn cause_in(status: &Status) -> Option<String> {
    if status.cluster_id.is_empty() {
        Some("the node belongs to no cluster yet".to_owned())
    } else if status.fork.is_some() {
        status.fork.clone()
    } else if status.state == "no-lease" || status.coordinator.is_none() {
        Some("the node has no contact with a majority of the cluster".to_owned())
    } else {
        let lacking = status.partitions_unavailable;
        (lacking > 0).then(|| format!("{} partitions have no primary that is up", count(lacking.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unavailable_cluster_is_a_cause() {
        let coordinator = Some("a".to_owned());
        let whole =
            Status { cluster_id: "c".into(), state: "serving".into(), coordinator, ..Status::default() };
        assert_eq!(cause_in(&whole), None);
        let cause = |status: Status| cause_in(&status).unwrap();
        assert!(cause(Status { state: "no-lease".into(), ..whole.clone() }).contains("majority"));
        assert!(cause(Status { partitions_unavailable: 7, ..whole }).starts_with("7 partitions"));
    }
}
