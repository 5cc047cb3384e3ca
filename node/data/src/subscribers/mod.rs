//! Messages to subscribers, and to clients that cache values, on all nodes.

pub(crate) mod batch;
pub(crate) mod broker;
pub(crate) mod brokers;
pub(crate) mod listen;
pub(crate) mod listeners;
pub(crate) mod notify;
pub(crate) mod outbox;
pub(crate) mod publish;
pub(crate) mod publishers;
