//! The choice of a node that answers, among several that serve equally well.
//!
//! All connections of a command share one order of the nodes, so that only the first waits for a silent one.

use std::future::Future;
use std::time::Duration;

use caskade_api::sorting::IndexSort;
use caskade_client::target::Address;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;

use crate::output::note;

/// Time that a node has to answer before the next one is tried, too.
const HEAD_START: Duration = Duration::from_secs(1);
/// Number of addresses beyond which no member is learned.
const KNOWN_MAX: usize = 256;

/// Addresses of nodes, in the order in which they are tried.
#[derive(Debug)]
pub(super) struct Choice {
    order: Mutex<Vec<Address>>,
}

impl Choice {
    pub(super) fn new(addresses: impl IntoIterator<Item = Address>) -> Self {
        let choice = Self { order: Mutex::default() };
        choice.learn(addresses);
        choice
    }

    pub(super) fn order(&self) -> Vec<Address> {
        self.order.lock().clone()
    }

    pub(super) fn has_several(&self) -> bool {
        self.order.lock().len() > 1
    }

    /// Appends the addresses that are new.
    pub(super) fn learn(&self, addresses: impl IntoIterator<Item = Address>) {
        let mut order = self.order.lock();
        for address in addresses {
            if order.len() < KNOWN_MAX && !order.contains(&address) {
                order.push(address);
            }
        }
    }

    /// Makes a node the first, and those before it the last. Returns the former first, if it is another.
    pub(super) fn prefer(&self, address: &Address) -> Option<Address> {
        let mut order = self.order.lock();
        let former = order.first().filter(|first| *first != address)?.clone();
        match order.iter().position(|known| known == address) {
            Some(place) => order.rotate_left(place),
            None => {
                order.truncate(KNOWN_MAX - 1);
                order.insert(0, address.clone());
            }
        }
        Some(former)
    }

    /// Makes a node the last if it is the first of several, and returns whether it was.
    pub(super) fn pass_over(&self, address: &Address) -> bool {
        let mut order = self.order.lock();
        let is_first = order.len() > 1 && order.first() == Some(address);
        if is_first {
            order.rotate_left(1);
        }
        is_first
    }

    /// Returns the first success of `attempt`, and prefers its node from then on. The next attempt begins
    /// when one fails or its head start is over. `attempt` must be bounded, and must change nothing.
    ///
    /// # Errors
    /// Those of all nodes, in their order.
    pub(super) async fn first<T, E, F>(&self, attempt: impl Fn(Address) -> F) -> Result<T, Vec<E>>
    where
        F: Future<Output = Result<T, E>>,
    {
        let mut waiting = self.order().into_iter().enumerate();
        let (mut running, mut errors) = (FuturesUnordered::new(), Vec::new());
        loop {
            if let Some((place, address)) = waiting.next() {
                let outcome = attempt(address.clone());
                running.push(async move { (place, address, outcome.await) });
            }
            match tokio::time::timeout(HEAD_START, running.next()).await {
                Ok(Some((place, address, Ok(answer)))) => {
                    if place > 0
                        && let Some(silent) = self.prefer(&address)
                    {
                        note(&format!("{silent} does not answer; using {address}"));
                    }
                    return Ok(answer);
                }
                Ok(Some((place, _, Err(error)))) => errors.push((place, error)),
                Ok(None) => break,
                Err(_) => {}
            }
        }
        errors.index_sort_by_key(|(place, _)| *place);
        Err(errors.into_iter().map(|(_, error)| error).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choice(hosts: &[&str]) -> Choice {
        Choice::new(hosts.iter().map(|host| Address { host: (*host).to_owned(), port: 1 }))
    }

    async fn attempt(address: Address) -> Result<String, String> {
        if address.host == "hung" {
            tokio::time::sleep(5 * HEAD_START).await;
        }
        if address.host.starts_with("up") { Ok(address.host) } else { Err(address.host) }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_node_costs_its_head_start_once() {
        let (choice, began) = (choice(&["hung", "dead", "up1", "up2"]), tokio::time::Instant::now());
        for _ in 0..3 {
            assert_eq!(choice.first(attempt).await.unwrap(), "up1");
        }
        assert_eq!(began.elapsed(), HEAD_START);
        assert!(choice.pass_over(&"up1:1".parse().unwrap()) && !choice.pass_over(&"up1:1".parse().unwrap()));
        assert_eq!(choice.first(attempt).await.unwrap(), "up2");
    }

    #[tokio::test(start_paused = true)]
    async fn failure_names_every_node_once_and_in_order() {
        assert_eq!(choice(&["hung", "dead", "hung"]).first(attempt).await.unwrap_err(), ["hung", "dead"]);
    }
}
