//! The clocks of source and target. Expiries travel as absolute times, so both must agree.

use std::time::Duration;

use anyhow::ensure;
use caskade_engine::Record;
use caskade_kv::unmarked;

use crate::client::{Addr, Client};
use crate::collections::head_of;

/// Time without a write for which `--finish` watches the source at least.
pub(crate) const QUIET: Duration = Duration::from_millis(250);
/// Largest accepted difference between two clocks, in milliseconds.
// docs/limits.md#following-and-standby: Clock difference between source and target of `--follow` | error;
// nothing is written
const SKEW_MS_MAX: u64 = 1000;

/// Returns whether a time may have passed on a clock that is as good as the one of `now_ms`; 0 is never.
pub(crate) fn is_due(time_ms: u64, now_ms: u64) -> bool {
    (1..=now_ms + SKEW_MS_MAX).contains(&unmarked(time_ms))
}

/// Returns whether the expiry of a key, or of its fields, explains that a server has changed its record.
pub(crate) fn expiry_explains(former: &Record, later: &Record, now_ms: u64) -> bool {
    let fields_expire = || head_of(former).is_some_and(|head| is_due(head.alarm_ms, now_ms));
    match later.value {
        None => is_due(former.expiry_ms, now_ms) || fields_expire(),
        Some(_) => later.user_flags == former.user_flags && fields_expire(),
    }
}

/// Fails if two clocks surely differ by more than [`SKEW_MS_MAX`]. A slow answer is no difference.
pub(crate) async fn compare_clocks(source: &Addr, target: &Addr) -> anyhow::Result<()> {
    let (mut here, mut there) = (Client::connect(source).await?, Client::connect(target).await?);
    let (before_ms, source_ms, after_ms) =
        (there.time_ms().await?, here.time_ms().await?, there.time_ms().await?);
    let skew_ms = before_ms.saturating_sub(source_ms).max(source_ms.saturating_sub(after_ms));
    ensure!(
        skew_ms <= SKEW_MS_MAX,
        "the clocks of {source} and {target} differ by {skew_ms} ms, so keys would expire at the wrong time; \
         nothing was written; synchronize the clocks"
    );
    Ok(())
}
