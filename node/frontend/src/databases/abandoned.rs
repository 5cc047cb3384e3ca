//! Ends the holds and pauses of the numbering whose authors have failed. Every node watches for them, and the
//! topology log lets one succeed.

use caskade_base::databases::Numbering;
use caskade_base::documents::DocumentName;
use tokio::time::timeout;

use super::{HOLD_MAX, flush, release};
use crate::node::Node;

/// Ends each hold or pause that lasts for [`HOLD_MAX`], because its author may have died. Completes its
/// flush first.
pub(crate) async fn release_abandoned(node: &dyn Node) -> ! {
    let directory = node.plane().directory();
    loop {
        let held = directory.wait_for(|numbering| numbering.is_held || numbering.is_paused).await;
        let ended = directory.wait_for(|numbering| *numbering != *held);
        if timeout(HOLD_MAX, ended).await.is_err() {
            // After a restart, this node may hold a numbering by itself.
            let committed = Numbering::decode(&node.document(DocumentName::DATABASES));
            if let Some(committed) = committed.filter(|committed| *committed == *held) {
                match &held.flush {
                    Some(_) => Box::pin(flush::take_over(node, committed)).await,
                    None => release(node, &committed).await,
                }
            }
        }
    }
}
