//! `caskd check`: finds what would prevent or hinder a start with the present settings. Changes nothing.

use caskade_api::doctor::{self, Finding, Severity};
use caskade_api::machine;
use caskade_api::sorting::IndexSort;
use caskade_base::disk::Marks;
use caskade_base::machine::OpenFiles;
use caskade_config::{Settings, Source};

use super::preflight;

/// Returns the findings, the most urgent first. `warnings` are those of the settings.
pub(crate) fn examine(settings: &Settings, warnings: Vec<String>) -> Vec<Finding> {
    let mut found = preflight::local_findings(settings);
    let has_directory = found.iter().all(|finding| finding.check != "data-dir");
    let mut add = |check, severity, cause: String, remedy: &str| {
        found.push(Finding { check, severity, cause, remedy: remedy.to_owned() });
    };
    for (key, path) in readable_secrets(settings) {
        let remedy = "run `chmod o= FILE`; if others may have read it, change the secret";
        add("secret-readable", Severity::Warning, format!("every user can read {key} in {path}"), remedy);
    }
    for warning in warnings {
        add("settings", Severity::Warning, warning, "change the setting, unless it is as you want it");
    }
    match examine_machine(settings) {
        Ok(of_machine) => found.extend(of_machine),
        Err(error) if has_directory => {
            let cause = format!("cannot use the data directory {}: {error}", settings.data_dir.display());
            add("data-dir", Severity::Error, cause, "choose another --data-dir");
        }
        // The finding about the directory has the cause.
        Err(_) => {}
    }
    found.index_sort_by_key(|finding| finding.severity);
    found
}

/// Returns the secret settings that come from a file which every user can read, each with that file.
fn readable_secrets(settings: &Settings) -> impl Iterator<Item = (&'static str, String)> {
    const READABLE_BY_ALL: u32 = 0o004;
    ["requirepass", "http_token"].into_iter().filter_map(|key| {
        let Source::File { path, .. } = settings.source(key)? else { return None };
        let file = machine::private_files([path.clone()]).pop()?;
        (file.mode & READABLE_BY_ALL != 0).then_some((key, file.path))
    })
}

fn examine_machine(settings: &Settings) -> std::io::Result<Vec<Finding>> {
    let mut machine = machine::read("/proc/self".as_ref(), &settings.data_dir)?;
    let marks = Marks::of(settings.disk_low, settings.disk_minimum, machine.disk.total_bytes);
    (machine.disk.low_bytes, machine.disk.minimum_bytes) = (marks.low, marks.minimum);
    machine.open_files_wanted = OpenFiles::wanted(settings.max_clients.into(), settings.max_open_files);
    machine.private_files = machine::private_files(settings.tls_key.clone());
    Ok(doctor::examine_machine(&machine))
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpListener};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn password_in_a_file_that_every_user_can_read_causes_a_warning() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let password = "requirepass = 'a password of some length'";
        for (text, mode, count) in [(password, 0o644, 1), (password, 0o640, 0), ("weight = 50", 0o644, 0)] {
            std::fs::write(&file, text).unwrap();
            std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
            let mut args = caskade_config::ServerArgs::default();
            args.config = Some(file.path().to_owned());
            let settings = caskade_config::load(&args, std::iter::empty()).unwrap().settings;
            assert_eq!(readable_secrets(&settings).count(), count, "{text}, mode {mode:o}");
        }
    }

    #[test]
    fn each_obstacle_to_a_start_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let errors = |change: &dyn Fn(&mut Settings)| -> Vec<&str> {
            let mut settings = Settings::default();
            settings.data_dir = folder.path().join("data");
            (settings.listen, settings.peer_listen, settings.http_listen) = (any, any, any);
            change(&mut settings);
            let found = examine(&settings, Vec::new()).into_iter();
            found.filter(|finding| finding.severity == Severity::Error).map(|finding| finding.check).collect()
        };
        assert_eq!(errors(&|_| ()), [""; 0]);
        let listener = TcpListener::bind(any).unwrap();
        assert_eq!(errors(&|settings| settings.listen = listener.local_addr().unwrap()), ["port"]);
        // No source gave this address, so it counts as the default, without which a node starts.
        assert_eq!(errors(&|settings| settings.http_listen = listener.local_addr().unwrap()), [""; 0]);
        let secret = folder.path().join("secret");
        std::fs::write(&secret, "0123456789abcdef").unwrap();
        std::fs::set_permissions(&secret, PermissionsExt::from_mode(0o644)).unwrap();
        assert_eq!(
            errors(&|settings| settings.cluster_secret_file = Some(secret.clone())),
            ["cluster-secret"]
        );
        assert_eq!(errors(&|settings| settings.aclfile = Some(folder.path().join("absent"))), ["security"]);
        assert_eq!(errors(&|settings| settings.data_dir = secret.join("below-a-file")), ["data-dir"]);
    }
}
