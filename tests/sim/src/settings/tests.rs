//! Checks that no setting of the node escapes the simulator unnoticed.

use std::collections::BTreeSet;

use caskade_config::SETTINGS;
use clap::ValueEnum as _;

use super::*;

/// The settings that a choice changes.
const CHOSEN_SETTINGS: &str =
    "sync min_replicas_to_write weight replicas together history_keep_s compression";
/// Those that the world or a kind of faults draws.
const DRAWN_SETTINGS: &str = "rebuild_delay_ms protocol_max tombstone_keep_s history_bytes page_bytes zone \
    atomic_keys return_elements ordered_pipelines repeat_writes max_pipeline request_timeout_ms disk_low \
    disk_minimum single_master";
/// All others, behind the reason.
const NOT_DRAWN: [(&str, &str); 9] = [
    (
        "the simulator replaces sockets, files, threads and the log",
        "data_dir listen peer_listen memcached_listen sentinel_listen http_listen advertise \
         advertise_clients name listen_backlog max_open_files map_files worker_threads log_file log_format \
         log_level listen_also plain_listen unix_socket unix_socket_mode",
    ),
    (
        "they admit peers, clients or commands, and change no write",
        "http_token cluster_secret_file insecure requirepass aclfile protected_mode tls_cert tls_key tls_ca \
         tls_auth_clients max_clients debug_commands databases max_value_bytes cluster_second_secret_file \
         sentinel_open",
    ),
    (
        "they act before a node is assembled, where only real processes run",
        "bootstrap bootstrap_expect join_afresh serve_alone",
    ),
    (
        "they measure real time or real memory, on which no seed may depend",
        "background_bytes_per_s background_p99_percent merge_bytes_per_s merge_window memory_limit",
    ),
    (
        "they start or pace work that the faults and the simulated disks cause far more often",
        "max_file_size merge_trigger merge_trigger_bytes merge_small_file migration_bytes_per_s \
         scrub_bytes_per_s repair_interval_ms auto_rebalance pair_takeover",
    ),
    ("the lengths of the faults are drawn around their defaults", "lease_ms disk_timeout_ms"),
    ("it allows stale reads, which the checks reject", "pair_stale_reads"),
    (
        "they close connections or send them elsewhere, as the simulated sockets do at any byte",
        "client_buffer_bytes client_idle_s client_unread_s redirect sentinel sentinel_master \
         sentinel_names_self",
    ),
    ("they add reads or messages, and change no stored record", "index notify_keyspace_events"),
];

#[test]
fn every_setting_is_drawn_or_listed_with_a_reason() {
    let lists = NOT_DRAWN.iter().map(|(_, keys)| *keys).chain([CHOSEN_SETTINGS, DRAWN_SETTINGS]);
    let listed = BTreeSet::from_iter(lists.flat_map(str::split_whitespace));
    let all = BTreeSet::from_iter(SETTINGS.iter().map(|setting| setting.key));
    let differing = Vec::from_iter(all.symmetric_difference(&listed));
    assert!(differing.is_empty(), "draw these settings, or correct the lists of this file: {differing:?}");
}

#[test]
fn every_kind_of_faults_meets_every_two_choices_that_it_allows() {
    for &kind in Profile::value_variants() {
        let seeds = Vec::from_iter((0..300).map(|seed| draw(seed, &[kind])));
        let allowed = Choice::value_variants().iter().filter(|choice| exclusion(kind, **choice).is_none());
        for one in allowed.clone() {
            for other in allowed.clone() {
                let meet = seeds.iter().any(|chosen| chosen.contains(one) && chosen.contains(other));
                assert!(meet, "{kind:?}: {one:?} and {other:?}");
            }
        }
    }
}
