//! Tests of clusters of real processes: one program, so that they share the time that each of them waits.
//!
//! A module is named after the faults or the feature that it tests: `cargo test --workspace --test clusters
//! kill_one::` runs one of them.

mod access;
mod addresses;
mod backup;
mod big_join;
mod bootstrap;
mod caskctl;
mod casktop;
mod chaos;
mod client_ports;
mod clocks;
mod conformance;
mod counters;
mod disk_full;
mod doctor;
mod drain;
mod failover;
mod feed;
mod frameworks;
mod give_up;
mod guides;
mod heal;
mod hostile_clients;
mod kill_all;
mod kill_one;
mod live_join;
mod locks;
mod logs;
mod memcached;
mod migrate;
mod monitoring;
mod network_cut;
mod notifications;
mod object_store;
mod operators;
mod pubsub;
mod real_text;
mod redis_clients;
mod redis_tools;
mod restart;
mod scan;
mod scripts;
mod settings;
mod silent_primary;
mod slow_replica;
mod stand_in;
mod store_damage;
mod supervision;
mod takeover;
mod topology_operations;
mod tracking;
mod transactions;
mod undo;
mod users;
