//! Writes by which a primary makes copies equal. Pure: no I/O, no clock.

use caskade_engine::Record;
use caskade_engine::slots::is_reserved;

use super::primary::Primary;

impl<A, W, D> Primary<A, W, D> {
    /// Orders records like [`Primary::order`], with one time in the history of all copies. `cluster_ms`:
    /// cluster time, if this primary gives times.
    pub(crate) fn order_timed(&mut self, records: Vec<Record>, now_ms: u64, cluster_ms: Option<u64>) {
        if records.iter().any(|record| is_reserved(&record.key)) {
            self.locks.read_again();
        }
        let time_ms = cluster_ms.map(|cluster_ms| cluster_ms.max(self.latest_ms));
        self.order_decided(records.into(), now_ms, time_ms, None);
    }
}
