//! Asks Redis's sentinels for the present primary of a source.
//!
//! Sentinels learn of a failover one after the other, so all are asked, and the highest epoch counts.

use std::fmt;
use std::time::Duration;

use caskade_api::escape;
use caskade_client::target::Address;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use redis::cmd;
use tokio::time::timeout;

use super::{Addr, Client, ClientError};

/// Time that each further sentinel has to answer, after one has named a primary.
const STRAGGLER_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Sentinels {
    /// The name under which they know the primary.
    name: String,
    members: Vec<Addr>,
    /// The primary that was returned last, and its epoch.
    last: Mutex<Option<(u64, Address)>>,
}

/// The answer of one sentinel.
struct View {
    /// Number that rises with each failover.
    epoch: u64,
    primary: Address,
    is_failing_over: bool,
    /// Whether it reaches too few of the others to know of each failover.
    is_isolated: bool,
}

impl fmt::Display for Sentinels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let members = Vec::from_iter(self.members.iter().map(Addr::to_string));
        write!(f, "the sentinels of {} ({})", escape::line(&self.name), members.join(", "))
    }
}

impl Sentinels {
    pub(super) fn new(name: String, members: Vec<Addr>) -> Self {
        Self { name, members, last: Mutex::default() }
    }

    async fn view(&self, member: &Addr) -> Result<View, ClientError> {
        let mut client = Client::connect(member).await?;
        let question = |word| cmd("SENTINEL").arg(word).arg(&self.name).to_owned();
        let fields: Vec<(String, String)> = client.ask(&question("MASTER")).await?;
        let field = |name| fields.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value);
        // The leader of a failover has the new epoch long before MASTER has the new address.
        let (host, port) = client.ask(&question("GET-MASTER-ADDR-BY-NAME")).await?;
        let quorum = client.ask::<String>(&question("CKQUORUM")).await;
        Ok(View {
            epoch: field("config-epoch").parse().unwrap_or(0),
            primary: Address { host, port },
            is_failing_over: field("flags").contains("failover_in_progress"),
            is_isolated: quorum.is_err_and(|error| error.cause().starts_with("NOQUORUM")),
        })
    }

    /// Returns the answers that arrive in time, and the failures.
    async fn views(&self) -> (Vec<View>, Vec<ClientError>) {
        let mut asking = FuturesUnordered::new();
        for member in &self.members {
            asking.push(self.view(member));
        }
        let mut views = Vec::new();
        let mut errors = Vec::new();
        loop {
            let answer = match views.is_empty() {
                true => asking.next().await,
                false => timeout(STRAGGLER_WAIT, asking.next()).await.unwrap_or(None),
            };
            match answer {
                Some(Ok(view)) => views.push(view),
                Some(Err(error)) => errors.push(error),
                None => return (views, errors),
            }
        }
    }
}

impl Addr {
    /// Returns whether sentinels name its server.
    pub(crate) fn has_sentinels(&self) -> bool {
        self.sentinels.is_some()
    }

    /// Returns the server that its sentinels name now; without sentinels, the same address.
    pub(crate) async fn primary(&self) -> Result<Self, ClientError> {
        let Some(sentinels) = &self.sentinels else { return Ok(self.clone()) };
        let (views, errors) = sentinels.views().await;
        let have_all_answered = views.len() == sentinels.members.len();
        let newest = views.into_iter().max_by_key(|view| view.epoch).ok_or_else(|| self.unnamed(&errors))?;
        let mut last = sentinels.last.lock();
        // A silent sentinel may be the only one that knows the last failover. A reset lowers all epochs.
        last.take_if(|(epoch, _)| have_all_answered || *epoch <= newest.epoch);
        Ok(self.at(last.get_or_insert((newest.epoch, newest.primary)).1.clone()))
    }

    /// Returns the reason for which its sentinels may name a primary that is deposed, if there is one.
    pub(crate) async fn doubt_of_sentinels(&self) -> Option<&'static str> {
        let (views, _) = self.sentinels.as_ref()?.views().await;
        if views.iter().any(|view| view.is_failing_over) {
            Some("the sentinels are replacing it")
        } else {
            views.iter().all(|view| view.is_isolated).then_some("too few sentinels answer to confirm it")
        }
    }

    /// Returns the error for sentinels of which none has named a primary. It may pass if one was silent.
    fn unnamed(&self, errors: &[ClientError]) -> ClientError {
        let reason = |error: &ClientError| {
            let cause = error.cause();
            let advice = match error {
                _ if ["NOAUTH", "WRONGPASS", "ERR AUTH"].iter().any(|code| cause.starts_with(code)) => {
                    "; the login of sentinels is at the end of the URL: \
                     ?sentinel_username=USER&sentinel_password=PASSWORD"
                }
                _ if cause.starts_with("NOPERM") => "; their user needs +sentinel",
                ClientError::Refused { hint, .. } if error.concerns_url() => hint,
                ClientError::Refused { .. } => "; check the addresses and the name in the URL",
                _ => "",
            };
            format!("{cause}{advice}")
        };
        let mut reasons = Vec::from_iter(errors.iter().map(reason));
        reasons.sort();
        reasons.dedup();
        let text = reasons.join("; ");
        match errors.iter().any(ClientError::is_silence) {
            true => ClientError::NoConnection { addr: self.clone(), cause: text },
            false => ClientError::Refused { addr: self.clone(), answer: text, hint: "" },
        }
    }
}
