//! Collects the keyspace events of a server.

use anyhow::{Result, bail, ensure};

use super::reply::Reply;
use super::wire::Wire;

/// A subscriber of all events.
#[derive(Debug)]
pub(super) struct Events(Wire);

impl Events {
    pub(super) fn subscribe(addr: &str) -> Result<Self> {
        let mut wire = Wire::connect(addr)?;
        let set = wire.ask(&["CONFIG", "SET", "notify-keyspace-events", "KAn"])?;
        ensure!(set == Reply::Status(b"OK".to_vec()), "{set:?}");
        wire.ask(&["PSUBSCRIBE", "__keyspace@*"])?;
        Ok(Self(wire))
    }

    /// Returns the events so far, each as its channel and its name, sorted by key: only the events of one key
    /// have an order.
    pub(super) fn received(mut self) -> Result<Vec<Reply>> {
        let (mut events, mut reply) = (Vec::new(), self.0.ask(&["PING"])?);
        loop {
            match reply.elements() {
                Some([_, _, channel, name]) => events.push([channel.clone(), name.clone()]),
                Some([_, _]) => break,
                _ => bail!("it is no message: {reply:?}"),
            }
            reply = self.0.read()?;
        }
        events.sort_by(|[one, _], [other, _]| one.cmp(other));
        Ok(events.into_iter().map(|event| Reply::Many(b'*', event.into())).collect())
    }
}
