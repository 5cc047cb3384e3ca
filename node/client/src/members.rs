//! The members of the cluster at the usual address, which the tools remember for a time when that node is
//! down.
//!
//! Invariant: a remembered address gets a password or a command only over a connection on which it has
//! reported the remembered cluster id. The id is no secret, so only TLS keeps an impostor out.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use caskade_api::advice::STILL_STARTING;
use caskade_api::escape;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, cmd};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cluster_id::{ask_id, is_id};
use crate::login::Login;
use crate::private;
use crate::slots::OF_STANDALONE;
use crate::stream;
use crate::target::{Address, Target};

/// Name of the file among the user's state.
const FILE: &str = "members.toml";
/// Maximum number of remembered members.
const MEMBERS_MAX: usize = 32;
/// Time limit for a node to report its cluster. A node that starts holds a request for up to 4 s.
const REPORT_MAX: Duration = Duration::from_secs(5);
/// Time by which a silent node may delay a program that has done its work.
const REMEMBER_MAX: Duration = Duration::from_secs(2);

/// The content of the file.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Remembered {
    cluster: String,
    /// The addresses for clients.
    members: Vec<String>,
}

impl Remembered {
    /// Returns `None` if the file is missing or damaged: the next command that succeeds replaces it.
    fn read() -> Option<Self> {
        toml::from_str(&fs::read_to_string(private::state_file(FILE)?).ok()?).ok()
    }

    /// Replaces the file in one step, because other tools may read it at this moment.
    fn write(&self) -> anyhow::Result<()> {
        let path: PathBuf = private::state_file(FILE).context("this user has no home directory")?;
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().context("no folder")?)?;
        let draft: PathBuf = path.with_added_extension(std::process::id().to_string());
        let written: io::Result<()> = private::write(&draft, &toml::to_string(self)?);
        Ok(written.and_then(|()| fs::rename(&draft, path)).inspect_err(|_| drop(fs::remove_file(&draft)))?)
    }

    async fn ask(node: &Address, login: &Login) -> anyhow::Result<Self> {
        let config: AsyncConnectionConfig = AsyncConnectionConfig::new().set_response_timeout(None);
        let mut connection: MultiplexedConnection = login.connect(&node.host, node.port, &config).await?;
        let cluster: String = cmd(OF_STANDALONE).arg("ID").query_async(&mut connection).await?;
        let mut members: Vec<String> = cmd(OF_STANDALONE).arg("MEMBERS").query_async(&mut connection).await?;
        members.truncate(MEMBERS_MAX);
        Ok(Self { cluster, members })
    }
}

/// Remembers the members that the first of these nodes names, if the usual address is among them. A failure
/// only leaves the former members, and so is not reported.
pub async fn remember(nodes: &[Address], login: &Login) {
    if let Some(asked) = nodes.first()
        && nodes.contains(&Address::usual())
        && login.surroundings.is_none()
        && let Ok(Ok(present)) = timeout(REMEMBER_MAX, Remembered::ask(asked, login)).await
        && Remembered::read().as_ref() != Some(&present)
    {
        drop(present.write());
    }
}

/// Returns the target with the remembered members, if its own node does not answer and one of them does.
///
/// # Errors
/// The password may be meant for either of two servers that run; nothing was sent.
pub(crate) async fn recall(target: Target) -> anyhow::Result<Target> {
    let Some(remembered) = Remembered::read() else { return Ok(target) };
    with_members(target, remembered).await
}

async fn with_members(target: Target, Remembered { cluster, members }: Remembered) -> anyhow::Result<Target> {
    let reply: io::Result<String> =
        timeout(REPORT_MAX, async { ask_id(&mut stream::open(&target.first, &target.login).await?).await })
            .await
            .unwrap_or_else(|late| Err(late.into()));
    if reply.as_ref().is_ok_and(|reply| is_id(reply, &cluster)) {
        return Ok(target);
    }
    let login: Login = target.login.only_for(&cluster);
    let mut others: Vec<Address> = members.iter().filter_map(|member| member.parse().ok()).collect();
    others.retain(|member| *member != target.first);
    let Some(running) = first_running(&others, &login).await else { return Ok(target) };
    match reply {
        Err(_) => {
            others.retain(|member| *member != running);
            others.insert(0, running);
            Ok(Target { others, login, ..target })
        }
        // The node explains its wait, and shows its cluster afterwards.
        Ok(reply) if reply.contains(STILL_STARTING) => Ok(Target { login, ..target }),
        Ok(_) if login.password().is_none() => Ok(target),
        Ok(reply) => bail!(
            "the server at {} does not report the cluster that was there before, and that still runs at \
             {running} (its reply: {}); the password was not sent; name one of the two with --addr",
            target.first,
            escape::line(&reply)
        ),
    }
}

/// Returns the first of these nodes to which the login connects.
async fn first_running(nodes: &[Address], login: &Login) -> Option<Address> {
    let mut attempts: JoinSet<Option<Address>> = JoinSet::new();
    for node in nodes.iter().cloned() {
        let login: Login = login.clone();
        attempts.spawn(async move {
            timeout(REPORT_MAX, stream::open(&node, &login)).await.ok()?.ok()?;
            Some(node)
        });
    }
    loop {
        if let Ok(Some(node)) = attempts.join_next().await? {
            return Some(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    const PASSWORD: &str = "hunter2";

    /// A server that answers `CASK.CLUSTER ID` with a given line and all else with OK, and notes every word.
    struct Mock {
        address: Address,
        reply: Arc<Mutex<&'static str>>,
        words: Arc<Mutex<Vec<String>>>,
    }

    impl Mock {
        async fn start(reply: &'static str) -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string().parse().unwrap();
            let mock = Self { address, reply: Arc::new(Mutex::new(reply)), words: Arc::default() };
            let (reply, words) = (Arc::clone(&mock.reply), Arc::clone(&mock.words));
            tokio::spawn(async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    let (input, mut output) = stream.split();
                    let (mut lines, mut left) = (BufReader::new(input).lines(), 0);
                    while let Ok(Some(line)) = lines.next_line().await {
                        left = line
                            .strip_prefix('*')
                            .map_or_else(|| left - 1, |count| 2 * count.parse::<i32>().unwrap());
                        let answer = if line == "ID" { *reply.lock().unwrap() } else { "+OK" };
                        words.lock().unwrap().push(line);
                        if left == 0 {
                            drop(output.write_all(format!("{answer}\r\n").as_bytes()).await);
                        }
                    }
                }
            });
            mock
        }

        fn has_password(&self) -> bool {
            self.words.lock().unwrap().iter().any(|word| word == PASSWORD)
        }

        async fn admits(&self, login: &Login) -> bool {
            let config = AsyncConnectionConfig::new().set_response_timeout(None);
            login.connect(&self.address.host, self.address.port, &config).await.is_ok()
        }
    }

    async fn recalled(first: &Address, members: &[&Mock], password: Option<&str>) -> anyhow::Result<Target> {
        let login = Login::default().as_user(None, password.map(str::to_owned));
        let members = members.iter().map(|mock| mock.address.to_string()).collect();
        let target = Target { first: first.clone(), others: Vec::new(), login };
        with_members(target, Remembered { cluster: "ours".to_owned(), members }).await
    }

    #[tokio::test]
    async fn remembered_address_gets_the_password_only_while_it_reports_the_cluster() {
        // Bound and not listening, so it refuses the connection.
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let down: Address = closed.local_addr().unwrap().to_string().parse().unwrap();
        let member = Mock::start("+ours").await;
        for reply in ["+theirs", "+OK", "-NOAUTH Authentication required."] {
            let stranger = Mock::start(reply).await;
            assert_eq!(recalled(&down, &[&stranger], Some(PASSWORD)).await.unwrap().others, []);
            let target = recalled(&down, &[&stranger, &member], Some(PASSWORD)).await.unwrap();
            assert_eq!(target.others.first(), Some(&member.address));
            assert!(!stranger.admits(&target.login).await && !stranger.has_password(), "{reply}");
        }

        let login = recalled(&down, &[&member], Some(PASSWORD)).await.unwrap().login;
        assert!(member.admits(&login).await && member.has_password());
        member.words.lock().unwrap().clear();
        *member.reply.lock().unwrap() = "+theirs";
        assert!(!member.admits(&login).await && !member.has_password());
    }

    #[tokio::test]
    async fn new_cluster_at_the_usual_address_gets_the_password_only_once_the_former_one_is_gone() {
        let (new, former) = (Mock::start("+theirs").await, Mock::start("+ours").await);
        let refusal = recalled(&new.address, &[&former], Some(PASSWORD)).await.unwrap_err().to_string();
        assert!(refusal.contains("--addr") && refusal.contains(&former.address.to_string()), "{refusal}");
        for (members, password) in [(&[&former][..], None), (&[][..], Some(PASSWORD))] {
            let target = recalled(&new.address, members, password).await.unwrap();
            assert!(target.others.is_empty() && new.admits(&target.login).await);
            assert_eq!(new.has_password(), password.is_some());
        }
    }
}
