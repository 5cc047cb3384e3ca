//! Writes what a connection gets as a subscriber or a monitor.

use super::{ClientProtocol as _, Departure, Encoder, Pipeline, Resp, Subscriber, commands};

impl Resp {
    /// Returns whether a change of the users has taken the right to what the client listens to.
    pub(super) fn has_lost_rights(&mut self) -> bool {
        if !self.users.has_changed().unwrap_or(false) {
            return false;
        }
        self.users.mark_unchanged();
        let mut topics = self.client.subscriber.iter().flat_map(Subscriber::topics);
        self.has_ended() || !topics.all(|topic| self.client.session.user().may_hear(topic))
    }

    /// Returns whether the client may get messages, and the node may lack a change of its rights.
    #[inline]
    pub(super) fn has_unchecked_messages(&self) -> bool {
        let has_messages = self.client.subscriber.as_ref().is_some_and(|it| it.waiting_bytes() > 0);
        (has_messages || self.client.monitor.is_some()) && !self.server.node.is_current()
    }

    /// Drops the messages of the client, and closes its connection.
    pub(super) fn end_listening(&mut self, pipeline: &mut Pipeline) {
        (self.client.subscriber, self.client.monitor, pipeline.closing) = (None, None, true);
        self.hang_up(Departure::Gone);
    }

    /// Writes what the client gets as a monitor or a subscriber.
    pub(super) fn push_published(&mut self, pipeline: &mut Pipeline) {
        if self.is_listening() && self.has_lost_rights() {
            self.end_listening(pipeline);
        }
        if let Some(monitor) = self.client.monitor.as_ref().filter(|_| !pipeline.is_output_full()) {
            let mut to = Encoder::new(&mut pipeline.output, self.client.protocol);
            commands::write_sightings(monitor, self.server.node.as_ref(), &mut to);
        }
        let Some(subscriber) = &self.client.subscriber else { return };
        while !pipeline.is_output_full() {
            let Some(delivery) = subscriber.take() else { break };
            let to = &mut Encoder::new(&mut pipeline.output, self.client.protocol);
            if let Some(text) = commands::write_message(&delivery, to) {
                pipeline.push_large(text, b"\r\n");
            }
        }
    }
}
