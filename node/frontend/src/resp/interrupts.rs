//! The events that wake a Redis connection without its input or a reply.

use caskade_base::channels::Subscriber;
use caskade_data::Monitor;

/// Waits until there is a message for the client, or too many have waited.
pub(super) async fn arrived(subscriber: &Option<Subscriber>) {
    match subscriber {
        Some(subscriber) => subscriber.arrived().await,
        None => std::future::pending().await,
    }
}

/// Waits until there is a line for the client as a monitor.
pub(super) async fn sighted(monitor: &Option<Monitor>) {
    let Some(monitor) = monitor else { return std::future::pending().await };
    monitor.arrived().await;
    // Under load there always is a line. The connection must still read its input, which may be RESET.
    tokio::task::yield_now().await;
}

/// Waits until too many messages have waited for the client.
pub(super) async fn overrun(subscriber: &Option<Subscriber>) {
    match subscriber {
        Some(subscriber) => subscriber.overrun().await,
        None => std::future::pending().await,
    }
}
