//! Calls and gossip of peers: each reaches the part of the node that handles it.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::id::NodeId;
use caskade_cluster::net::{Class, Refused, Responder, wire};

use super::Node;
use crate::control::{ControlAnswer, ControlRequest, Descent, Envelope};
use crate::member::claim::claiming_cluster;

impl Node {
    /// Handles a call of a peer.
    pub fn on_call(self: &Arc<Self>, from: NodeId, class: Class, body: Bytes, reply: Responder) {
        if class == Class::Control {
            self.on_control(from, &body, reply);
        } else {
            self.plane.on_call(from, class, body, reply);
        }
    }

    /// Handles a gossip message of a peer.
    pub fn on_gossip(&self, from: NodeId, data: &[u8]) {
        self.member.on_report(from, data);
    }

    fn on_control(self: &Arc<Self>, from: NodeId, body: &[u8], reply: Responder) {
        let Some((envelope, descent)) = Envelope::decode(body) else {
            self.control.note_refused(Refused::Message, from, &"a control message");
            return;
        };
        if claiming_cluster(&envelope).is_some_and(|theirs| theirs != self.topology.state().cluster_id) {
            let member = Arc::clone(&self.member);
            self.host.spawn(async move { member.give_way_to(from).await });
        }
        let node = Arc::clone(self);
        self.host.spawn(async move {
            let answer = node.answer_control(from, envelope, descent).await;
            reply.send(wire::encode(&answer).into());
        });
    }

    async fn answer_control(
        &self,
        from: NodeId,
        envelope: Envelope,
        descent: Option<Descent>,
    ) -> ControlAnswer {
        if let Err(refused) = self.control.check(from, &envelope, descent.as_ref()) {
            return refused;
        }
        match envelope.question {
            ControlRequest::Compare | ControlRequest::Upgraded => self.takeovers.generation_report(),
            ControlRequest::Hello => self.addresses.introduce(),
            ControlRequest::ClientAddresses => ControlAnswer::ClientAddresses(
                self.topology
                    .state()
                    .members
                    .values()
                    .map(|it| it.announcement.client_addr.clone())
                    .collect(),
            ),
            ControlRequest::Raft(body) => {
                let answer = self.topology.handle(body).await;
                if let Some(leader) = self.topology.take_contradicting_leader() {
                    self.control.note_fork(leader);
                }
                ControlAnswer::Raft(answer)
            }
            ControlRequest::Descended { .. } => ControlAnswer::Failed("a request names one descent".into()),
            ControlRequest::Moved(moved) => self.member.answer_moved(&moved),
            ControlRequest::CompareSecrets(proof) => {
                ControlAnswer::Secrets(self.admin.compare_secrets(&proof))
            }
            ControlRequest::Apply { epoch } => self.admin.answer_apply(epoch).await,
            ControlRequest::LastMark => self.member.answer_last_mark(from),
            ControlRequest::Lease(announcement, time) if announcement.node == from => {
                let is_over = self.control.is_over(&announcement);
                if !is_over && !self.topology.state().members.contains_key(&from) {
                    self.addresses.note(&announcement);
                }
                let answer = self.coordinator.answer_lease(announcement, time);
                if let ControlAnswer::Refused(reason) = &answer
                    && !is_over
                    && self.topology.state().members.contains_key(&from)
                {
                    self.control.note_refused(Refused::OldIncarnation, from, reason);
                }
                answer
            }
            ControlRequest::Lease(..) => {
                self.control.note_refused(Refused::Message, from, &"only its holder can request a lease");
                ControlAnswer::Failed("only its holder can request a lease".into())
            }
            ControlRequest::Propose(_) if !self.control.is_coordinator() => {
                ControlAnswer::NotCoordinator(self.topology.coordinator())
            }
            ControlRequest::EndClients => match self.lifecycle.end_clients(self.id, self.topology.watch()) {
                true => ControlAnswer::ClientsEnded,
                false => ControlAnswer::NotYet("this node still has clients".to_owned()),
            },
            ControlRequest::Stand => self.member.stand_for_election(from).await,
            ControlRequest::LastConfirmed { term } => match self.topology.last_confirmed_before(term) {
                Some(age_ms) => ControlAnswer::LastConfirmed { age_ms },
                None => {
                    ControlAnswer::NotYet("this node may still confirm a coordinator of an older term".into())
                }
            },
            ControlRequest::ReadClocks => ControlAnswer::Clocks(self.plane.time_report()),
            ControlRequest::Propose(changes) => match self.control.propose_here(changes).await {
                Ok(verdicts) => ControlAnswer::Proposed(verdicts),
                Err(error) => ControlAnswer::Failed(error.to_string()),
            },
        }
    }
}
