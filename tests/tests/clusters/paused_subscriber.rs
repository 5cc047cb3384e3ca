//! Subscribers and caching clients on a node that is paused or cut off: each gets all of its messages, or
//! notices that it did not.

use std::io::ErrorKind;

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, eventually, keys_led_by, with_cluster, with_own_network};

use crate::redis_clients::LIMIT;

/// Messages of each kind.
const MESSAGES: usize = 5;

fn builder() -> Builder {
    Builder::new(3).arg("--notify-keyspace-events", "KEA")
}

/// Clients of one node, and the node whose writes and messages they wait for.
struct Scene {
    listening: usize,
    sending: usize,
    /// A key whose primary is the sending node.
    key: String,
    subscribers: Vec<Wire>,
    /// A client that has cached the key.
    caching: Wire,
}

impl Scene {
    /// Connects the clients. Neither node is the coordinator, so that both keep their leases if they can.
    async fn new(cluster: &Cluster) -> Result<Self> {
        let coordinator = cluster.wait_coordinator(LIMIT).await?;
        let (listening, sending) = ((coordinator + 1) % 3, (coordinator + 2) % 3);
        let (ring, ids) = (cluster.ring(sending).await?, cluster.ids().await?);
        let mut client = cluster.node(sending)?.client().await?;
        let key = keys_led_by(&mut client, &ring, &ids[sending], 1).await?.remove(0);
        let (addr, mut subscribers) = (cluster.node(listening)?.addr(), Vec::new());
        let events = format!("__keyspace@0__:{key}");
        for words in
            [["SUBSCRIBE", "news"], ["PSUBSCRIBE", "n*"], ["SSUBSCRIBE", "news"], ["SUBSCRIBE", &events]]
        {
            let mut wire = Wire::connect(&addr)?;
            ensure!(wire.ask(&words)?.elements().is_some());
            subscribers.push(wire);
        }
        let mut caching = Wire::connect(&addr)?;
        for words in [&["HELLO", "3"][..], &["CLIENT", "TRACKING", "ON"], &["GET", &key]] {
            ensure!(caching.ask(words)?.error().is_none());
        }
        Ok(Self { listening, sending, key, subscribers, caching })
    }

    /// Sends [`MESSAGES`] to each subscriber.
    async fn send(&self, cluster: &Cluster) -> Result<()> {
        let mut wire = Wire::connect(&cluster.node(self.sending)?.addr())?;
        for _ in 0..MESSAGES {
            for words in [["PUBLISH", "news", "x"], ["SPUBLISH", "news", "x"], ["SET", &self.key, "x"]] {
                eventually("the sending node serves", LIMIT, async || {
                    let reply = wire.ask(&words)?;
                    ensure!(reply.error().is_none(), "{reply:?}");
                    Ok(())
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Reads all messages. Returns the number of subscribers whose connection was closed before the last.
    fn closed(&mut self) -> Result<usize> {
        let mut closed = 0;
        for (number, wire) in self.subscribers.iter_mut().enumerate() {
            let Err(error) = (0..MESSAGES).try_for_each(|_| wire.read().map(drop)) else { continue };
            if error
                .downcast_ref::<std::io::Error>()
                .is_some_and(|error| error.kind() == ErrorKind::WouldBlock)
            {
                bail!("subscriber {number} has missed messages and is still connected");
            }
            closed += 1;
        }
        Ok(closed)
    }

    /// Waits until the cached value is invalidated.
    fn invalidated(&mut self) -> Result<()> {
        let pushed = self.caching.read().context("the cached value is not invalidated")?;
        ensure!(matches!(pushed, Reply::Many(b'>', _)), "{pushed:?}");
        Ok(())
    }
}

#[test]
fn subscribers_of_a_paused_node_are_closed_and_later_ones_are_served() {
    with_cluster(builder(), LIMIT, async |cluster| {
        let mut scene = Scene::new(cluster).await?;
        let id = cluster.ids().await?.remove(scene.listening);
        cluster.node_mut(scene.listening)?.pause()?;
        cluster.wait_member_state(&id, "down", LIMIT).await?;
        scene.send(cluster).await?;
        cluster.node_mut(scene.listening)?.resume()?;
        ensure!(scene.closed()? == scene.subscribers.len());
        scene.invalidated()?;

        cluster.wait_converged(LIMIT).await?;
        let mut scene = Scene::new(cluster).await?;
        let gap =
            Wire::connect(&cluster.node(scene.sending)?.addr())?.ask(&["SPUBLISH", "\0caskade:gap", "0"])?;
        ensure!(gap == Reply::Integer(0));
        scene.send(cluster).await?;
        ensure!(scene.closed()? == 0, "subscribers that missed nothing were closed");
        Ok(())
    });
}

#[test]
fn subscribers_of_a_node_that_stays_cut_off_are_closed() {
    with_own_network(builder(), LIMIT, async |cluster| {
        let mut scene = Scene::new(cluster).await?;
        for other in (0..3).filter(|other| *other != scene.listening) {
            cluster.network_mut()?.cut(other, scene.listening)?;
            cluster.network_mut()?.cut(scene.listening, other)?;
        }
        ensure!(scene.closed()? == scene.subscribers.len());
        scene.invalidated()
    });
}

/// Both nodes keep their leases and stay up, so only the sender knows of the gap.
#[test]
fn subscribers_that_missed_messages_on_a_broken_link_are_closed() {
    with_own_network(builder(), LIMIT, async |cluster| {
        let mut scene = Scene::new(cluster).await?;
        cluster.network_mut()?.cut(scene.sending, scene.listening)?;
        cluster.network_mut()?.cut(scene.listening, scene.sending)?;
        // The link has broken when the listening node has lost its calls for invalidations.
        eventually("the link breaks", LIMIT, async || scene.invalidated()).await?;
        scene.send(cluster).await?;
        cluster.network_mut()?.mend()?;
        scene.closed().map(drop)
    });
}

#[test]
fn node_that_is_cut_off_acknowledges_no_message() {
    with_own_network(builder(), LIMIT, async |cluster| {
        let mut scene = Scene::new(cluster).await?;
        let mut wire = Wire::connect(&cluster.node(scene.sending)?.addr())?;
        for other in (0..3).filter(|other| *other != scene.sending) {
            cluster.network_mut()?.cut(other, scene.sending)?;
            cluster.network_mut()?.cut(scene.sending, other)?;
        }
        let reply = wire.ask(&["PUBLISH", "news", "x"])?;
        ensure!(reply.error().is_some(), "a message that reaches no subscriber gets {reply:?}");
        cluster.node_mut(scene.sending)?.kill9()?;
        // Only the subscriber of events may have missed anything.
        scene.subscribers.drain(..3);
        ensure!(scene.closed()? == 1);
        Ok(())
    });
}
