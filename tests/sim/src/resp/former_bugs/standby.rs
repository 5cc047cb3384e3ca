//! Scenes about `export --follow`, with the real code of `caskctl`.

use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use caskade_client::login::Login;
use caskade_client::stream::{Stream, Surroundings};
use caskade_client::target::Target;
use caskade_config::Settings;
use caskade_node::member::MemberBug;
use caskade_transfer::args::StandbyArgs;
use caskade_transfer::client::Addr;
use caskade_transfer::exit::Exit;
use caskade_transfer::export::follow::follow;
use caskade_transfer::output::Output;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::resp::reply::Reply;
use crate::resp::stage::demand;
use crate::resp::tools::{Cluster, succeed};

/// A source with one key, an empty target, and the directory of the follower between them.
struct TwoClusters {
    source: SceneCluster,
    target: SceneCluster,
    directory: TempDir,
}

impl TwoClusters {
    async fn form(rng: &mut StdRng, traces: &Traces) -> Result<Self, String> {
        Self::with_target(rng, traces, Settings::default()).await
    }

    async fn with_target(rng: &mut StdRng, traces: &Traces, settings: Settings) -> Result<Self, String> {
        // At one time, because the clocks of a cluster count from its founding.
        let other_rng = &mut StdRng::from_rng(rng);
        let source = SceneCluster::form(rng, traces, 3, Settings::default());
        let (source, target) =
            futures::future::try_join(source, SceneCluster::form(other_rng, traces, 3, settings)).await?;
        source.ask(0, "SET key 1").await?;
        Ok(Self { source, target, directory: tempfile::tempdir().map_err(|error| error.to_string())? })
    }

    async fn export(&self, to: Target, finish: bool) -> Result<Exit, String> {
        self.export_with(to, StandbyArgs { every_ms: 2_000, finish, ..StandbyArgs::default() }).await
    }

    async fn export_with(&self, to: Target, args: StandbyArgs) -> Result<Exit, String> {
        let servers = (self.source.site.target(0), Addr::of(to).await);
        let ended =
            Box::pin(follow(self.directory.path(), servers, None, &args, &mut Output::unseen())).await;
        ended.map_err(|error| format!("{error:#}"))
    }

    /// Runs a follower until the target has the key.
    async fn follow_once(&self, to: Target) -> Result<(), String> {
        let node = self.target.coordinator();
        let copied = async {
            for _ in 0..100 {
                sleep_ms(200).await;
                if self.target.ask(node, "EXISTS key").await == Ok(Reply::Int(1)) {
                    return Ok(());
                }
            }
            Err("the target gets no key".to_owned())
        };
        tokio::select! {
            biased;
            ended = self.export(to, false) => Err(format!("the follower ends: {ended:?}")),
            copied = copied => copied,
        }
    }
}

pub(super) async fn move_holds_the_writers_during_finish(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let both = TwoClusters::form(rng, traces).await?;
    both.follow_once(both.target.site.target(0)).await?;
    let Reply::Int(pass) = both.source.ask(0, "CASK.DATABASES MOVE 0 15").await? else {
        return Err("the move has no pass".to_owned());
    };
    // Without its switch, the pause lasts until the nodes end it.
    both.source.ask(0, &format!("CASK.DATABASES PAUSE {pass}")).await?;
    let mut wire = both.source.site.connect_steadily(1)?;
    let writing = async {
        while succeed(&mut wire, "INCR key").await.is_some() {
            sleep_ms(25).await;
        }
    };
    let ended = tokio::select! {
        biased;
        ended = both.export(both.target.site.target(0), true) => ended,
        () = writing => Err("a write fails".to_owned()),
    };
    demand(ended == Ok(Exit::No), || format!("beside a writer, --finish ends with {ended:?}"))
}

pub(super) async fn database_moves_and_returns_between_two_pulls(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let mut settings = Settings::default();
    settings.databases = 1;
    let both = TwoClusters::with_target(rng, traces, settings).await?;
    let TwoClusters { source, target, .. } = &both;
    let arrives = async |key: &str| {
        for _ in 0..100 {
            if target.ask(0, &format!("EXISTS {key}")).await == Ok(Reply::Int(1)) {
                return Ok(());
            }
            sleep_ms(500).await;
        }
        Err(format!("the target does not get {key}"))
    };
    let moving = async {
        arrives("key").await?;
        // At its primary, so that no receipt changes the partition. The next pull then skips the tombstone.
        source.ask(source.site.copies_of("{gone}").1[0], "SET {gone} 1; DEL {gone}").await?;
        source.site.run_mover(0, 0, true).await?;
        source.site.run_mover(0, 0, false).await?;
        for key in ["elsewhere", "{gone}beside"] {
            source.ask(0, &format!("SET {key} 1")).await?;
            arrives(key).await?;
        }
        Ok(())
    };
    let args = StandbyArgs { every_ms: 10_000, ..StandbyArgs::default() };
    tokio::select! {
        biased;
        ended = both.export_with(target.site.target(0), args) => Err(format!("the follower ends: {ended:?}")),
        moved = moving => moved,
    }
}

pub(super) async fn answer_to_the_creation_of_the_user_is_lost(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    // A target of release 0.5.0 can acknowledge a change of its users before a node that lags has it.
    MemberBug::AcknowledgesBeforeNodes.plant();
    let both = TwoClusters::form(rng, traces).await?;
    let target = &both.target;
    let late = (target.coordinator() + 1) % 3;
    let is_lost = Arc::new(AtomicBool::new(false));
    let cluster = Cluster(AssertUnwindSafe(Arc::clone(&target.site.world)));
    let login = Login::within(LosingNetwork { cluster, is_lost: Arc::clone(&is_lost) });
    let following = both.follow_once(Target { login, ..target.site.target(target.coordinator()) });
    // One node keeps the user of the first attempt for a while.
    let delaying = async {
        target.until("the answer is lost", || is_lost.load(Ordering::SeqCst)).await?;
        let epoch = target.world().log.state().epoch;
        let plane = target.plane(late)?;
        target.until("the node has the user", || plane.state().epoch >= epoch).await?;
        target.hold_states(late, true);
        sleep_ms(1_200).await;
        target.hold_states(late, false);
        Ok(())
    };
    futures::future::try_join(following, delaying).await.map(drop)
}

/// The way to a cluster, on which the answer to the first ACL SETUSER is lost.
struct LosingNetwork {
    cluster: Cluster,
    is_lost: Arc<AtomicBool>,
}

impl Surroundings for LosingNetwork {
    fn open(&self, host: &str, port: u16) -> io::Result<Box<dyn Stream>> {
        let stream = self.cluster.open(host, port)?;
        Ok(Box::new(LosingStream { stream, has_sent: false, is_lost: Arc::clone(&self.is_lost) }))
    }

    fn now_ms(&self) -> Option<u64> {
        self.cluster.now_ms()
    }
}

/// One connection of a [`LosingNetwork`].
struct LosingStream {
    stream: Box<dyn Stream>,
    /// Whether it has carried an ACL SETUSER.
    has_sent: bool,
    is_lost: Arc<AtomicBool>,
}

impl AsyncRead for LosingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = to.filled().len();
        let read = std::task::ready!(Pin::new(&mut self.stream).poll_read(cx, to));
        if self.has_sent && !self.is_lost.swap(true, Ordering::SeqCst) {
            to.set_filled(before);
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Poll::Ready(read)
    }
}

impl AsyncWrite for LosingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.has_sent |= bytes.windows(7).any(|word| word == b"SETUSER");
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
