//! An entry node that has not received cluster time since its machine booted.

use super::*;
use crate::{Abort, Blocking, Driver, Part, Work};

#[tokio::test(start_paused = true)]
async fn guess_dates_no_transaction_pop_or_receipt() {
    let asked = Arc::<Asked>::default();
    let machine = Stopping::after(u64::MAX, 3_000);
    let plane = plane_of(2, asked.clone(), &FaultyFileSystem::new(), &machine);
    let mut state = founded();
    state.epoch += 1;
    state.protocol_version = 2;
    plane.follow(Arc::new(state), 1);
    let write = |key: &'static str| Operation { key: key.into(), action: Action::Add(1) };
    assert!(plane.router.receipts.add_receipt(&mut write("one"), None).is_some());

    // The lease of the sample ends, and has brought no time.
    machine.readings_left.store(0, Ordering::SeqCst);
    let parts = ["one", "other"].map(write).map(Step::One).map(Part::Step);
    let ended = Driver::of(&plane.committer).execute(Work::of(parts.into())).await;
    assert!(matches!(ended, Err(Abort::Failed(Failure::Refused(_)))));
    let (popped, _) = Blocking::new(&plane.committer).pop(write("one"), "lpush".into()).await;
    assert!(matches!(popped, Err(Failure::Refused(_))), "{popped:?}");
    assert!(asked.is_empty());
    assert!(plane.router.receipts.add_receipt(&mut write("one"), None).is_none());
}
