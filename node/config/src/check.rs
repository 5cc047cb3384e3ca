//! Checks of combinations of settings. The table of settings checks each value alone.

use caskade_api::PROTOCOL_MIN;
use std::net::SocketAddr;

use caskade_base::disk::Mark;

use super::kind::ClientCertificates;
use super::source::{Problem, Source};
use super::table::Settings;

/// Adds problems between settings, and warnings of combinations that are probably a mistake.
pub(super) fn relations(settings: &Settings, problems: &mut Vec<Problem>, warnings: &mut Vec<String>) {
    open_ports(settings, problems, warnings);
    sizes(settings, problems);
    kept_together(settings, problems);
    way_back(settings, problems);
    expected_nodes(settings, problems, warnings);
    certificates(settings, problems, warnings);
    secrets(settings, problems, warnings);
    if settings.request_timeout_ms <= u64::from(settings.lease_ms) {
        warnings.push(format!(
            "request_timeout_ms ({}) is not longer than lease_ms ({}): when a node dies, requests for its \
             partitions fail before the next primary can serve them",
            settings.request_timeout_ms, settings.lease_ms
        ));
    }
    if let (Mark::Bytes(low), Mark::Bytes(minimum)) = (settings.disk_low, settings.disk_minimum)
        && low != 0
        && low < minimum
    {
        warnings.push(format!(
            "disk_low ({low}) is below disk_minimum ({minimum}): the node warns only when it already rejects \
             writes"
        ));
    }
    if (1..64 << 10).contains(&settings.migration_bytes_per_s) {
        let text = "migration_bytes_per_s is below 64K, at which copies would not end; raise it, or set 0";
        problems.push(Problem::new(source(settings, "migration_bytes_per_s"), text.to_owned()));
    }
    if settings.single_master && settings.sentinel_names_self {
        let text = "single_master and sentinel_names_self contradict each other: a sentinel would name a \
                    node that reports the role of a replica; remove one of them";
        problems.push(Problem::new(source(settings, "single_master"), text.to_owned()));
    }
    if settings.sentinel_open && settings.sentinel_listen.is_none() {
        let text = "sentinel_open concerns only the port that is only a sentinel; set sentinel_listen, too";
        problems.push(Problem::new(source(settings, "sentinel_open"), text.to_owned()));
    }
    if settings.replicas == 1 {
        warnings.push("replicas = 1: each key has one copy; a lost disk loses its keys".to_owned());
    }
}

/// Rejects a second cluster secret without a main one, and warns of passwords that end with a newline.
fn secrets(settings: &Settings, problems: &mut Vec<Problem>, warnings: &mut Vec<String>) {
    if settings.cluster_second_secret_file.is_some() && settings.cluster_secret_file.is_none() {
        let text = "cluster_second_secret_file needs cluster_secret_file; name the file of the present \
                    secret there";
        problems.push(Problem::new(source(settings, "cluster_second_secret_file"), text.to_owned()));
    }
    for (key, value) in [("requirepass", &settings.requirepass), ("http_token", &settings.http_token)] {
        if value.reveal().ends_with(['\n', '\r']) {
            warnings.push(format!(
                "{key} ({}) ends with a newline, which is a part of it, so clients that omit the newline are \
                 rejected; store it without one, as `printf %s` does",
                source(settings, key)
            ));
        }
    }
}

/// Rejects ports that other machines can reach while no cluster secret is set, unless `insecure` is set.
fn open_ports(settings: &Settings, problems: &mut Vec<Problem>, warnings: &mut Vec<String>) {
    for (key, address) in settings.addresses().into_iter().filter(|(key, _)| *key != "http_listen") {
        if settings.cluster_secret_file.is_some() || address.ip().is_loopback() {
            continue;
        }
        if settings.insecure {
            warnings.push(format!(
                "insecure: {key} serves {address} without a cluster secret; everyone who can reach it can \
                 read and change the data"
            ));
        } else {
            problems.push(Problem::new(source(settings, key), open_port(key, address)));
        }
    }
    if !settings.http_listen.ip().is_loopback() && settings.http_token.reveal().is_empty() {
        warnings.push(format!(
            "http_listen is {}, and http_token is not set: other machines can read the health checks only",
            settings.http_listen
        ));
    }
    unknown_addresses(settings, warnings);
}

/// Warns of ports on all addresses while no setting names an address that others can reach.
fn unknown_addresses(settings: &Settings, warnings: &mut Vec<String>) {
    if settings.advertise.is_some() {
        return;
    }
    if settings.peer_listen.ip().is_unspecified() {
        warnings.push(format!(
            "peer_listen is {}, and advertise is not set: other nodes try the addresses of this machine's \
             interfaces and the source address of this node's connections. Behind NAT or a port mapping both \
             are wrong: set advertise",
            settings.peer_listen
        ));
    }
    if settings.listen.ip().is_unspecified() && settings.advertise_clients.is_none() {
        warnings.push(format!(
            "listen is {}, and advertise_clients is not set: nodes report to clients the address at which \
             the client, or the reporting node, sees this node. If clients need another one (NAT, a port \
             mapping, a name for TLS), set advertise_clients",
            settings.listen
        ));
    }
}

/// Returns the error for a port that other machines can reach without a secret.
fn open_port(key: &str, address: SocketAddr) -> String {
    format!(
        "{key}: {address} can be reached from other machines, and no cluster secret is set. Create one (head \
         -c 32 /dev/urandom | base64 > cluster.secret; chmod 600 cluster.secret), copy it to every node and \
         set --cluster-secret-file; or listen on 127.0.0.1; or set --insecure if nobody else can reach this \
         network"
    )
}

/// Rejects a largest value that is larger than a data file.
fn sizes(settings: &Settings, problems: &mut Vec<Problem>) {
    if settings.max_value_bytes > settings.max_file_size {
        let key = if settings.is_explicit("max_value_bytes") { "max_value_bytes" } else { "max_file_size" };
        let what = format!(
            "max_value_bytes ({}) must not exceed max_file_size ({}): a value is never split over files",
            settings.max_value_bytes, settings.max_file_size
        );
        problems.push(Problem::new(source(settings, key), what));
    }
}

/// Rejects a number of expected nodes without a list of them, and warns of a list that is too short.
fn expected_nodes(settings: &Settings, problems: &mut Vec<Problem>, warnings: &mut Vec<String>) {
    let expected = settings.bootstrap_expect as usize;
    let listed = settings.bootstrap.len();
    if listed == 0 && expected > 1 {
        let what = format!(
            "bootstrap_expect is {expected}, but bootstrap names no node; list the peer addresses of these \
             nodes there, or remove bootstrap_expect"
        );
        problems.push(Problem::new(source(settings, "bootstrap_expect"), what));
    } else if listed > 0 && expected > listed {
        warnings.push(format!(
            "bootstrap_expect is {expected}, but bootstrap names only {listed}: this node can join a \
             cluster, and never creates one"
        ));
    }
}

/// Rejects databases in `together` that no client could use.
fn kept_together(settings: &Settings, problems: &mut Vec<Problem>) {
    if let Some(highest) = settings.together.iter().max().filter(|it| u32::from(**it) >= settings.databases) {
        let what = format!(
            "together names database {highest}, but clients can select only 0 to {}; raise the setting \
             databases, or name a lower one",
            settings.databases - 1
        );
        problems.push(Problem::new(source(settings, "together"), what));
    }
}

/// Rejects a `protocol_max` that this build does not support.
fn way_back(settings: &Settings, problems: &mut Vec<Problem>) {
    let cap = settings.protocol_max;
    if (1..PROTOCOL_MIN).contains(&cap) {
        let what = format!(
            "protocol_max is {cap}, but this build supports no peer protocol below {PROTOCOL_MIN}, that of \
             the last release; remove the setting, or set it to {PROTOCOL_MIN}"
        );
        problems.push(Problem::new(source(settings, "protocol_max"), what));
    }
}

/// Rejects TLS settings that lack the certificate, its key, or the CA that client certificates are checked
/// with.
fn certificates(settings: &Settings, problems: &mut Vec<Problem>, warnings: &mut Vec<String>) {
    let mut problem =
        |key, what: &str| problems.push(Problem::new(source(settings, key), format!("{key}: {what}")));
    match (&settings.tls_cert, &settings.tls_key) {
        (Some(_), None) => problem("tls_cert", "a certificate needs its private key; set tls_key"),
        (None, Some(_)) => problem("tls_key", "a private key needs its certificate; set tls_cert"),
        (None, None) if settings.tls_ca.is_some() => {
            problem("tls_ca", "client certificates need TLS; set tls_cert and tls_key");
        }
        (None, None) if settings.tls_auth_clients != ClientCertificates::No => {
            problem("tls_auth_clients", "client certificates need TLS; set tls_cert and tls_key");
        }
        (Some(_), Some(_))
            if settings.tls_auth_clients != ClientCertificates::No && settings.tls_ca.is_none() =>
        {
            problem(
                "tls_auth_clients",
                "client certificates cannot be verified without the CA that signs them; set tls_ca",
            );
        }
        _ => {}
    }
    if settings.plain_listen.is_some() && settings.tls_auth_clients == ClientCertificates::Yes {
        warnings.push(
            "plain_listen admits clients without a certificate: give the default user a password, and remove \
             plain_listen once all clients use TLS"
                .to_owned(),
        );
    }
    if settings.tls_ca.is_some() && settings.tls_auth_clients == ClientCertificates::No {
        warnings.push(
            "tls_ca has no effect: tls_auth_clients is no, so the node requests no client certificate"
                .to_owned(),
        );
    }
}

fn source<'a>(settings: &'a Settings, key: &str) -> &'a Source {
    settings.source(key).unwrap_or(&Source::Default)
}
