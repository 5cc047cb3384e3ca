//! Each access setting takes effect, or the node does not start.

use std::collections::BTreeSet;

use caskade_config::{ClientCertificates, ServerArgs, Settings};
use caskade_frontend::security::Security;
use clap::{Args as _, Command, FromArgMatches as _};

type Effect = fn(&Settings) -> bool;

/// The access settings that `--help` has under another heading than "Security".
const ELSEWHERE: [&str; 5] =
    ["requirepass", "sentinel_open", "http_token", "cluster_secret_file", "cluster_second_secret_file"];

/// A setting, flags, and the effect. `FILE` has a default user with the password `old`.
const EFFECTS: [(&str, &str, Effect); 9] = [
    ("requirepass", "--requirepass new", |it| knows(it, "new") && !knows(it, "old")),
    ("requirepass", "--requirepass old --aclfile FILE", |it| knows(it, "old")),
    ("aclfile", "--aclfile FILE", |it| !knows(it, "new")),
    ("insecure", "--insecure", |it| !is_protected(it)),
    ("protected_mode", "--insecure --protected-mode", is_protected),
    ("protected_mode", "--protected-mode=false", |it| !is_protected(it)),
    ("tls_ca", "--tls-cert a --tls-key b --tls-ca c", |it| it.tls_auth_clients == ClientCertificates::Yes),
    ("tls_auth_clients", "--tls-cert a --tls-key b --tls-ca c --tls-auth-clients optional", |it| {
        it.tls_auth_clients == ClientCertificates::Optional
    }),
    ("http_token", "--http-token new", |it| it.http_token.reveal() == "new"),
];

/// A setting, flags with which it would have no effect, and a part of the error.
const REFUSALS: [(&str, &str, &str); 11] = [
    ("sentinel_open", "--sentinel-open", "set sentinel_listen"),
    ("requirepass", "--requirepass new --aclfile FILE", "requirepass would have no effect"),
    ("aclfile", "--aclfile absent", "cannot read the ACL file"),
    ("tls_cert", "--tls-cert a", "set tls_key"),
    ("tls_cert", "--tls-cert absent --tls-key absent", "cannot read the TLS file"),
    ("tls_key", "--tls-key b", "set tls_cert"),
    ("tls_ca", "--tls-ca c", "client certificates need TLS"),
    ("tls_auth_clients", "--tls-auth-clients yes", "client certificates need TLS"),
    ("tls_auth_clients", "--tls-cert a --tls-key b --tls-auth-clients yes", "set tls_ca"),
    ("cluster_secret_file", "--cluster-secret-file absent", "cannot read absent"),
    ("cluster_second_secret_file", "--cluster-second-secret-file FILE", "needs cluster_secret_file"),
];

fn knows(settings: &Settings, password: &str) -> bool {
    Security::from_settings(settings).unwrap().access.user(b"default").unwrap().knows(password.as_bytes())
}

fn is_protected(settings: &Settings) -> bool {
    Security::from_settings(settings).unwrap().access.rejects_peer([192, 0, 2, 1].into(), false)
}

fn load(flags: &str, file: &tempfile::NamedTempFile) -> Result<Settings, String> {
    std::fs::write(file, "user default on >old ~* +@all").unwrap();
    let line = format!("caskd {flags}");
    let words = line.split(' ').map(|word| word.replace("FILE", file.path().to_str().unwrap()));
    let matches = ServerArgs::augment_args(Command::default()).try_get_matches_from(words).unwrap();
    let loaded = caskade_config::load(&ServerArgs::from_arg_matches(&matches).unwrap(), std::iter::empty());
    loaded.map(|loaded| loaded.settings).map_err(|problems| format!("{problems:?}"))
}

#[test]
fn each_access_setting_takes_effect_or_prevents_the_start() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (_, flags, has_effect) in EFFECTS {
        assert!(has_effect(&load(flags, &file).unwrap()), "{flags}");
    }
    for (_, flags, reason) in REFUSALS {
        let started = load(flags, &file).and_then(|settings| {
            Security::from_settings(&settings).map_err(|error| error.to_string())?;
            super::secret::load(&settings).map_err(|error| error.to_string())
        });
        assert!(started.as_ref().is_err_and(|error| error.contains(reason)), "{flags}: {started:?}");
    }
}

#[test]
fn each_access_setting_has_a_case() {
    let program = ServerArgs::augment_args(Command::default());
    let flags = program.get_arguments().filter(|flag| flag.get_help_heading() == Some("Security"));
    let all: BTreeSet<_> = flags.map(|flag| flag.get_id().as_str()).chain(ELSEWHERE).collect();
    assert_eq!(all, EFFECTS.map(|it| it.0).into_iter().chain(REFUSALS.map(|it| it.0)).collect());
}
