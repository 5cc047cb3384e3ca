//! The cluster secret of a node: the one that the settings name, or else that of the system's user.
//!
//! Invariant: every peer proves a secret, unless `insecure` opens the peer port to other machines. Other
//! users of the machine can reach a port on loopback, and a peer reads all data without a password.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use caskade_api::password;
use caskade_base::durable;
use caskade_base::identity::ClusterSecret;
use caskade_config::Settings;

use super::private;

/// Path of the user's secret within the directory for the state of programs.
const USER_FILE: &str = "caskade/cluster.secret";
/// Random bits of a secret that the node creates.
const SECRET_BITS: usize = 256;

/// Returns the node's secret, with its second one. While the user has none, returns a random one, which no
/// other node has. Creates nothing. Blocks.
///
/// # Errors
/// A file is unusable, or both have the same secret.
pub(super) fn load(settings: &Settings) -> anyhow::Result<Option<ClusterSecret>> {
    if is_of_user(settings) {
        return load_of_user().map(Some);
    }
    let Some(path) = &settings.cluster_secret_file else { return Ok(None) };
    let main = ClusterSecret::load(path)?;
    let Some(second) = &settings.cluster_second_secret_file else { return Ok(Some(main)) };
    main.with_second(ClusterSecret::load(second)?).map(Some).with_context(|| {
        format!(
            "{} and {} have the same secret, so a swap would change nothing",
            path.display(),
            second.display()
        )
    })
}

/// Creates the user's secret, if the node needs it and it is missing. Blocks.
///
/// # Errors
/// It cannot be created, and the node has bootstrap peers. Without them the node can serve alone.
pub(super) fn create_for_user(settings: &Settings) -> anyhow::Result<()> {
    if !is_of_user(settings) {
        return Ok(());
    }
    let created = user_file()
        .context("this user has no home directory")
        .and_then(|path| create_once(&path).with_context(|| format!("cannot create {}", path.display())));
    let Err(error) = created else { return Ok(()) };
    let cause = format!("{error:#}, so this node shares no cluster secret with any other");
    if !settings.bootstrap.is_empty() {
        bail!(cause);
    }
    tracing::warn!("{cause}, and admits none; {WITHOUT_HOME}");
    Ok(())
}

/// The remedy for an error of [`create_for_user`].
pub(super) const WITHOUT_HOME: &str =
    "give all nodes the same --cluster-secret-file, or a writable directory as XDG_STATE_HOME";

fn is_of_user(settings: &Settings) -> bool {
    let admits_all = settings.insecure && !settings.peer_listen.ip().is_loopback();
    settings.cluster_secret_file.is_none() && !admits_all
}

/// Returns the path of the user's secret, by the XDG Base Directory Specification.
pub(super) fn user_file() -> Option<PathBuf> {
    let named = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from);
    let usual = std::env::home_dir().map(|home| home.join(".local/state"));
    Some(named.into_iter().chain(usual).find(|folder| folder.is_absolute())?.join(USER_FILE))
}

fn load_of_user() -> anyhow::Result<ClusterSecret> {
    let Some((file, path)) = user_file().and_then(|path| Some((path.metadata().ok()?, path))) else {
        let random = password::generate(SECRET_BITS);
        return ClusterSecret::from_bytes(random.as_bytes()).context("the random secret is too short");
    };
    // Root can read the file of another user, as after `sudo -E`.
    ensure!(
        file.uid() == rustix::process::geteuid().as_raw(),
        "the cluster secret {} belongs to another user, who could join the cluster with it",
        path.display()
    );
    Ok(ClusterSecret::load(&path)?)
}

/// Creates the file unless it exists. Nodes that start at the same moment all find the first complete one.
fn create_once(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    private::create(path.parent().ok_or(ErrorKind::NotFound)?)?;
    let draft = path.with_added_extension(format!("{:x}", rand::random::<u64>()));
    durable::replace(&draft, (password::generate(SECRET_BITS) + "\n").as_bytes())?;
    // Unlike a rename, a link never replaces a secret that another node has read already.
    let linked = fs::hard_link(&draft, path);
    fs::remove_file(&draft)?;
    match linked {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => durable::sync_directory_of(path),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn nodes_that_start_together_read_one_secret() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join(USER_FILE);
        let together = Barrier::new(8);
        let start = || {
            together.wait();
            create_once(&path).unwrap();
            ClusterSecret::load(&path).unwrap().expose().to_vec()
        };
        let secrets: BTreeSet<_> = std::thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(start)).into_iter().map(|node| node.join().unwrap()).collect()
        });
        assert_eq!((secrets.len(), fs::read_dir(path.parent().unwrap()).unwrap().count()), (1, 1));
    }

    #[test]
    fn only_an_insecure_port_for_other_machines_has_no_secret() {
        for (insecure, peers, has_secret) in
            [(false, "127.0.0.1:1", true), (true, "127.0.0.1:1", true), (true, "0.0.0.0:1", false)]
        {
            let mut settings = Settings::default();
            (settings.insecure, settings.peer_listen) = (insecure, peers.parse().unwrap());
            assert_eq!(is_of_user(&settings), has_secret, "{insecure} {peers}");
        }
    }
}
