//! The directory of a playground: the stored plan of its nodes, their addresses, and the cluster secret.

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use rand::Rng as _;
use serde::{Deserialize, Serialize};
use tempfile::{NamedTempFile, TempDir};

const PLAN_FILE: &str = "playground.json";
const SECRET_FILE: &str = "cluster.secret";
const NODES_DEFAULT: u16 = 3;

/// One node of a playground.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PlannedNode {
    /// `node1`, `node2`, ...: name of the data directory; with `.log`, name of the log file.
    pub(super) name: String,
    /// Client address.
    pub(super) resp: String,
    /// Peer address.
    pub(super) peer: String,
    /// Address for health checks and metrics.
    pub(super) http: String,
}

impl PlannedNode {
    /// Returns the flags for the node's files and addresses. It joins through the others of `bootstrap`.
    pub(super) fn flags(&self, folder: &Path, bootstrap: &[Self]) -> Vec<String> {
        let path = |name: &str| folder.join(name).display().to_string();
        let mut flags = vec![
            "--data-dir".to_owned(),
            path(&self.name),
            "--listen".to_owned(),
            self.resp.clone(),
            "--peer-listen".to_owned(),
            self.peer.clone(),
            "--http-listen".to_owned(),
            self.http.clone(),
            "--cluster-secret-file".to_owned(),
            path(SECRET_FILE),
        ];
        let others = bootstrap.iter().filter(|other| *other != self);
        let peers: Vec<&str> = others.map(|other| other.peer.as_str()).collect();
        if !peers.is_empty() {
            flags.extend(["--bootstrap".to_owned(), peers.join(",")]);
        }
        flags
    }
}

/// Preferred client port of the first node: the default of caskd. Each further node is ten higher.
const USUAL_PORT: u16 = 7900;

/// Contents of `playground.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    /// The nodes; the first founds the cluster.
    pub(super) nodes: Vec<PlannedNode>,
    /// Whether the sample keys were written.
    #[serde(default)]
    pub(super) has_samples: bool,
}

impl Plan {
    /// Returns the client addresses, separated by commas.
    pub(super) fn addrs(&self) -> String {
        self.nodes.iter().map(|node| node.resp.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Returns the client address of the first node.
    pub(super) fn first_addr(&self) -> &str {
        self.nodes.first().map_or("", |node| &node.resp)
    }

    /// Returns the shortest commands with which `redis-cli` and `caskctl` reach the first node.
    pub(super) fn clients(&self) -> (String, String) {
        let addr = self.first_addr();
        let (ip, port) = addr.rsplit_once(':').unwrap_or_default();
        let host = if self.ip() == Ipv4Addr::LOCALHOST { String::new() } else { format!(" -h {ip}") };
        let is_default = host.is_empty() && port == USUAL_PORT.to_string();
        let caskctl = if is_default { "caskctl".to_owned() } else { format!("caskctl --addr {addr}") };
        (format!("redis-cli{host} -p {port}"), caskctl)
    }

    /// Returns a plan with one more node, and that node.
    pub(super) fn with_one_more(&self) -> anyhow::Result<(Self, PlannedNode)> {
        let plan = self.extended(self.nodes.len() as u16 + 1, self.ip())?;
        let node = plan.nodes.last().context("a plan without nodes")?.clone();
        Ok((plan, node))
    }

    /// Returns the IP address of the nodes.
    fn ip(&self) -> Ipv4Addr {
        self.first_addr().parse().map_or(Ipv4Addr::LOCALHOST, |addr: SocketAddrV4| *addr.ip())
    }

    /// Returns a plan with the same nodes and new ones, on the usual ports where those are free.
    fn extended(&self, nodes: u16, ip: Ipv4Addr) -> anyhow::Result<Self> {
        let mut plan = self.clone();
        // Keep all listeners open until the end, so that no port is assigned twice.
        let mut held = Vec::new();
        for number in plan.nodes.len() + 1..=usize::from(nodes) {
            let usual = USUAL_PORT.saturating_add(10 * (number as u16 - 1));
            plan.nodes.push(PlannedNode {
                name: format!("node{number}"),
                resp: self.free_address(ip, usual, &mut held)?,
                peer: self.free_address(ip, usual + 1, &mut held)?,
                http: self.free_address(ip, usual + 8, &mut held)?,
            });
        }
        Ok(plan)
    }

    /// Returns the address with this port if it is free, else with another one. `held` keeps it bound.
    fn free_address(&self, ip: Ipv4Addr, usual: u16, held: &mut Vec<TcpListener>) -> anyhow::Result<String> {
        let mut port = usual;
        loop {
            let listener = TcpListener::bind((ip, port))
                .or_else(|_| TcpListener::bind((ip, 0)))
                .with_context(|| format!("no free port on {ip}"))?;
            let address = listener.local_addr().context("a port without a number")?.to_string();
            held.push(listener);
            // The ports of a node that does not run are free, but it needs them again.
            if !self.nodes.iter().any(|node| [&node.resp, &node.peer, &node.http].contains(&&address)) {
                return Ok(address);
            }
            port = 0;
        }
    }
}

/// Directory of a playground.
pub(super) enum Folder {
    /// Removed when this value is dropped.
    Temporary(TempDir),
    /// Named by the user with `--keep`; never removed.
    Kept(PathBuf),
}

impl Folder {
    /// Opens or creates the directory, mode 0700. A kept one must be empty or hold a playground.
    pub(super) fn open(keep: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = keep else {
            let folder = tempfile::Builder::new().prefix("caskade-playground-").tempdir();
            return folder
                .map(Self::Temporary)
                .context("cannot create a temporary directory; name one with --keep DIR");
        };
        let path = std::path::absolute(path).context("--keep is not a usable path; nothing was started")?;
        let shown = path.display();
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path)
            .with_context(|| format!("cannot create the directory {shown}; nothing was started"))?;
        let is_new = fs::read_dir(&path)
            .with_context(|| format!("cannot read the directory {shown}; nothing was started"))?
            .all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found"));
        if !is_new && !path.join(PLAN_FILE).exists() {
            bail!(
                "{shown} is neither empty nor a playground (it has no {PLAN_FILE}); nothing was changed; \
                 name another directory"
            );
        }
        Ok(Self::Kept(path))
    }

    pub(super) fn path(&self) -> &Path {
        match self {
            Self::Temporary(folder) => folder.path(),
            Self::Kept(path) => path,
        }
    }

    pub(super) fn is_kept(&self) -> bool {
        matches!(self, Self::Kept(_))
    }

    /// Returns the stored plan, extended to the requested number of nodes. Stores it, and creates the secret
    /// if it is missing.
    pub(super) fn plan(&self, nodes: Option<u16>, ip: Option<Ipv4Addr>) -> anyhow::Result<Plan> {
        let remembered = self.remembered()?;
        let known = remembered.nodes.len() as u16;
        let wanted = nodes.unwrap_or(if known == 0 { NODES_DEFAULT } else { known });
        if wanted < known {
            bail!(
                "{} holds a cluster of {known} nodes; without {} of them it would miss their copies; nothing \
                 was started; use --nodes {known} or more, or name another directory",
                self.path().display(),
                known - wanted
            );
        }
        let ip = ip.unwrap_or(remembered.ip());
        if known > 0 && ip != remembered.ip() {
            bail!(
                "{} holds a cluster on {}; nothing was started; omit --ip, or name another directory",
                self.path().display(),
                remembered.ip()
            );
        }
        let plan = remembered.extended(wanted, ip)?;
        self.make_secret()?;
        self.store(&plan).map_err(|error| anyhow!("{error:#}; nothing was started"))?;
        Ok(plan)
    }

    /// Replaces the stored plan. After a failure the former one is intact.
    pub(super) fn store(&self, plan: &Plan) -> anyhow::Result<()> {
        let path = self.path().join(PLAN_FILE);
        let replace = || -> anyhow::Result<()> {
            let mut file = NamedTempFile::new_in(self.path())?;
            file.write_all(&serde_json::to_vec_pretty(plan)?)?;
            file.persist(&path)?;
            Ok(())
        };
        replace().with_context(|| format!("cannot write {}", path.display()))
    }

    fn remembered(&self) -> anyhow::Result<Plan> {
        let path = self.path().join(PLAN_FILE);
        match fs::read(&path).and_then(caskade_api::saved::decode) {
            Ok(text) => serde_json::from_slice(&text).with_context(|| {
                format!("{} is damaged; nothing was started; name another directory", path.display())
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Plan::default()),
            Err(error) => {
                Err(error).with_context(|| format!("cannot read {}; nothing was started", path.display()))
            }
        }
    }

    /// Creates a random secret, unless the file exists.
    fn make_secret(&self) -> anyhow::Result<()> {
        let path = self.path().join(SECRET_FILE);
        let mut secret = [0; 32];
        rand::rng().fill_bytes(&mut secret);
        let text = hex::encode(secret);
        let file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let written = match file {
            Ok(mut file) => writeln!(file, "{text}"),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            Err(error) => Err(error),
        };
        written.with_context(|| format!("cannot write the secret {}; nothing was started", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn kept_folder_starts_again_with_its_ports_and_secret_and_can_grow() {
        let dir = tempfile::tempdir().unwrap();
        let kept = dir.path().join("play");
        let first = Folder::open(Some(&kept)).unwrap().plan(Some(2), None).unwrap();
        let secret = fs::read(kept.join(SECRET_FILE)).unwrap();
        let again = Folder::open(Some(&kept)).unwrap();
        assert_eq!(again.plan(None, None).unwrap(), first);
        let grown = again.plan(Some(3), None).unwrap();
        assert_eq!(grown.nodes[..2], first.nodes[..]);
        assert_eq!(fs::read(kept.join(SECRET_FILE)).unwrap(), secret);
        assert!(again.plan(Some(2), None).unwrap_err().to_string().contains("cluster of 3 nodes"));
        let elsewhere = again.plan(None, Some(Ipv4Addr::new(127, 0, 0, 2)));
        assert!(elsewhere.unwrap_err().to_string().contains("cluster on 127.0.0.1"));
    }

    #[test]
    fn secret_is_for_its_owner_only() {
        let dir = tempfile::tempdir().unwrap();
        Folder::open(Some(dir.path())).unwrap().plan(None, None).unwrap();
        let mode = fs::metadata(dir.path().join(SECRET_FILE)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn folder_of_something_else_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("thesis.txt"), "x").unwrap();
        assert!(Folder::open(Some(dir.path())).err().unwrap().to_string().contains("nothing was changed"));
    }

    #[test]
    fn all_addresses_of_a_plan_differ_and_joiners_ask_the_others() {
        let plan = Plan::default().extended(8, Ipv4Addr::LOCALHOST).unwrap();
        let mut addresses: Vec<_> = plan.nodes.iter().flat_map(|node| [&node.resp, &node.peer]).collect();
        addresses.sort();
        addresses.dedup();
        assert_eq!(addresses.len(), 16);
        let [first, second, third, ..] = &plan.nodes[..] else { panic!("{plan:?}") };
        assert!(!first.flags(Path::new("/p"), &plan.nodes[..1]).contains(&"--bootstrap".to_owned()));
        let join = second.flags(Path::new("/p"), &plan.nodes[..3]).join(" ");
        assert!(join.starts_with("--data-dir /p/node2 --listen 127.0.0.1:"), "{join}");
        assert!(join.ends_with(&format!("--bootstrap {},{}", first.peer, third.peer)), "{join}");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs a second loopback address")]
    fn new_node_leaves_the_ports_of_a_dead_one_alone() {
        let json =
            r#"{"nodes":[{"name":"node1","resp":"127.9.9.9:7910","peer":"127.9.9.9:7911","http":""}]}"#;
        let (_, node) = serde_json::from_str::<Plan>(json).unwrap().with_one_more().unwrap();
        assert!(node.resp.starts_with("127.9.9.9:") && node.resp != "127.9.9.9:7910", "{node:?}");
        assert_ne!(node.peer, "127.9.9.9:7911");
    }
}
