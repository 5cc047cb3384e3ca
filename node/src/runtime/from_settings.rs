//! Translation of the settings for each part of the node.

use caskade_api::STORE_FOLDER;
use caskade_base::databases::Numbering;
use caskade_base::documents::DocumentName;
use caskade_base::exchange;
use caskade_base::identity::{ClusterSecret, Identity};
use caskade_base::supervise::Supervisor;
use caskade_cluster::net::NetworkConfig;
use caskade_cluster::state::{Change, ClusterState, ProtocolVersion};
use caskade_config::{Settings, Source};
use caskade_data::DataLimits;
use caskade_engine::Options;
use caskade_engine::history::HistoryLimits;
use caskade_engine::options::{AroundReports, Budget, OnFailure};
use caskade_engine::spaces::home_of;

/// Pending writes of one partition at which background work waits.
const PENDING_MAX: usize = 8192;
/// Maximum of requests that wait for a primary. Further ones fail with `TRYAGAIN`.
const WAITING_MAX: usize = 65_536;
/// Further ones for each client, whose first commands count in no budget of the front ends.
const WAITING_PER_CLIENT: usize = 8;
/// Time for which a write waits for a replica before the replica is suspended.
const REPLICA_TIMEOUT_MS: u64 = 3000;

/// Returns the options of the store.
pub(super) fn engine_options(settings: &Settings, supervisor: &Supervisor) -> Options {
    let mut options = Options::new(settings.data_dir.join(STORE_FOLDER));
    options.sync = settings.sync;
    options.max_file_size = settings.max_file_size;
    options.max_value_bytes = u32::try_from(settings.max_value_bytes).unwrap_or(u32::MAX);
    options.max_open_files = usize::try_from(settings.max_open_files).unwrap_or(usize::MAX);
    options.map_files = settings.map_files;
    options.index = settings.index;
    options.merge_trigger = settings.merge_trigger;
    options.merge_trigger_bytes = settings.merge_trigger_bytes;
    options.merge_small_file = settings.merge_small_file;
    options.merge_window = settings.merge_window;
    options.compression = settings.compression;
    // The other background work reaches the whole budget through this part.
    options.budget = Budget::new(settings.background_bytes_per_s).part(settings.merge_bytes_per_s);
    // The data plane watches the free space, with its own marks.
    options.low_free_bytes = 0;
    let supervisor = supervisor.clone();
    options.around_reports = AroundReports(|report_all| exchange::batch(report_all));
    options.on_failure = OnFailure::new(move |thread, how| supervisor.report(thread, how.to_owned()));
    options
}

/// Returns the configuration of the peer network.
pub(super) fn network_config(
    settings: &Settings,
    identity: &Identity,
    secret: Option<ClusterSecret>,
    supervisor: &Supervisor,
) -> NetworkConfig {
    let mut config = NetworkConfig::new(identity.keypair.clone(), vec![settings.peer_listen], secret);
    config.insecure = settings.insecure;
    config.supervisor = supervisor.clone();
    config
}

/// Returns the limits and times of the data plane.
pub(super) fn limits(settings: &Settings) -> DataLimits {
    DataLimits {
        request_timeout_ms: settings.request_timeout_ms,
        replica_timeout_ms: REPLICA_TIMEOUT_MS,
        pending_max: PENDING_MAX,
        tombstone_keep_ms: settings.tombstone_keep_s * 1000,
        waiting_max: WAITING_MAX + WAITING_PER_CLIENT * settings.max_clients as usize,
        value_bytes_max: settings.max_value_bytes,
        migration_bytes_per_s: settings.migration_bytes_per_s,
        scrub_bytes_per_s: settings.scrub_bytes_per_s,
        repair_interval_ms: settings.repair_interval_ms,
        disk_low: settings.disk_low,
        disk_minimum: settings.disk_minimum,
    }
}

/// Returns the limits of the history under a committed state: the node's own settings, or else the cluster's.
pub(super) fn history_limits(settings: &Settings) -> impl Fn(&ClusterState) -> HistoryLimits + use<> {
    let own = [("history_keep_s", settings.history_keep_s), ("history_bytes", settings.history_bytes)];
    let own = own.map(|(key, value)| (key, value, settings.source(key) == Some(&Source::Default)));
    move |state| {
        let shared = state.documents.get(&DocumentName::Settings);
        let shared = shared.and_then(|shared| serde_json::from_slice::<serde_json::Value>(&shared.text).ok());
        let [keep_s, bytes_max] = own.map(|(key, value, is_default)| {
            shared
                .as_ref()
                .filter(|_| is_default)
                .and_then(|shared| shared.get(key)?.as_u64())
                .unwrap_or(value)
        });
        HistoryLimits { keep_ms: keep_s.saturating_mul(1000), bytes_max }
    }
}

/// Returns the changes with which a new cluster of this protocol keeps databases together. They belong into
/// the founding entry, so that no node ever serves under another numbering.
pub fn together_at_founding(numbers: &[u16], protocol: ProtocolVersion) -> Vec<Change> {
    if numbers.is_empty() {
        return Vec::new();
    }
    let mut numbering = Numbering::default();
    for number in numbers {
        numbering.databases.place(*number, true);
    }
    let sizes = numbers.iter().map(|number| (home_of(numbering.databases.stored(*number)), 0)).collect();
    let changes = [
        Change::WriteDocument { name: DocumentName::DATABASES, replaces: 0, text: numbering.encode() },
        Change::WeighHomes { replaces: 0, sizes },
    ];
    changes.into_iter().filter(|change| change.version() <= protocol).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_settings_default_to_those_of_the_engine_and_reach_it() {
        let settings = Settings::default();
        let supervisor = Supervisor::default();
        let theirs = Options::new(settings.data_dir.join(STORE_FOLDER));
        let ours = engine_options(&settings, &supervisor);
        assert_eq!(ours.validate(), Ok(()));
        // A node uses larger files, and watches the free space itself.
        let (max_file_size, low_free_bytes) = (ours.max_file_size, 0);
        let (budget, on_failure) = (ours.budget.clone(), ours.on_failure.clone());
        let around_reports = ours.around_reports;
        let own = Options { max_file_size, low_free_bytes, budget, on_failure, around_reports, ..theirs };
        // It also merges later, because a volume limits the bytes that it moves.
        assert_eq!(ours, Options { merge_trigger: 50, merge_trigger_bytes: 1 << 40, ..own });
        let mut changed = settings;
        changed.merge_bytes_per_s = 5;
        changed.background_bytes_per_s = 50;
        changed.merge_trigger = 7;
        changed.max_open_files = 9;
        let options = engine_options(&changed, &supervisor);
        assert_eq!((options.budget.bytes_per_s(), options.merge_trigger, options.max_open_files), (5, 7, 9));
        assert_eq!(options.budget.whole().bytes_per_s(), 50);
    }
}
