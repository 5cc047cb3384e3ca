//! Answers the lookups of the key browser and the plan screen, on a connection of their own.

use std::time::{Duration, Instant};

use caskade_api::{PlanAnswer, glob};
use caskade_client::scan::of_all_nodes;
use caskade_client::slots;
use redis::aio::MultiplexedConnection;
use redis::{FromRedisValue, Pipeline, RedisResult, Value, cmd};

use super::{connect, question, words};
use crate::login::Login;
use crate::lookup::{KeyPage, KeyQuery, ListedKey, Lookup, Plans, Reply};

/// Time limit of one answer, in milliseconds: a preview waits for the sizes of all nodes.
const LOOKUP_MS: u64 = 10_000;
/// Keys that one SCAN examines, and from which on a page is full.
const PAGE_KEYS: usize = 200;
/// Time after which a page ends although it is not full: few keys may match among very many.
// docs/limits.md#administration-and-monitoring: `casktop`: time of the search for one page of keys | the next
// page continues
const SEARCH_MAX: Duration = Duration::from_secs(2);
/// Maximum number of keys that are read of a slot.
// docs/limits.md#administration-and-monitoring: `casktop`: keys that it reads of one slot | a notice is shown
const SLOT_KEYS_MAX: usize = 5_000;

/// The connection for lookups.
pub(crate) struct Lookups {
    login: Login,
    open: Option<(String, MultiplexedConnection)>,
}

impl Lookups {
    pub(crate) fn new(login: Login) -> Self {
        Self { login, open: None }
    }

    /// Asks the node at this address.
    pub(crate) async fn ask(&mut self, addr: &str, lookup: Lookup) -> Reply {
        let connection = match self.open.take().filter(|(of, _)| of == addr) {
            Some((_, connection)) => Ok(connection),
            None => connect(addr, &self.login, LOOKUP_MS).await,
        };
        let reply = match lookup {
            Lookup::Keys(query) => {
                let page = async { keys(connection.clone()?, &query).await.map_err(|error| words(&error)) };
                let page = page.await;
                Reply::Keys(query, page)
            }
            Lookup::Plans => Reply::Plans(async { plans(connection.clone()?).await }.await),
        };
        if matches!(reply, Reply::Keys(_, Ok(_)) | Reply::Plans(Ok(_))) {
            self.open = connection.ok().map(|connection| (addr.to_owned(), connection));
        }
        reply
    }
}

async fn keys(mut connection: MultiplexedConnection, query: &KeyQuery) -> RedisResult<KeyPage> {
    let pattern = if query.pattern.is_empty() { "*" } else { &query.pattern };
    let mut page = KeyPage::default();
    let mut names: Vec<Vec<u8>> = Vec::new();
    if let Some(slot) = query.slot {
        names = slots::ask(&mut connection, ("GETKEYSINSLOT", slot, SLOT_KEYS_MAX + 1)).await?;
        page.is_cut = names.len() > SLOT_KEYS_MAX;
        names.truncate(SLOT_KEYS_MAX);
        names.retain(|key| glob::matches(pattern.as_bytes(), key, false));
    } else {
        let begun = Instant::now();
        page.next = Some(query.cursor);
        while let Some(cursor) = page.next
            && names.len() < PAGE_KEYS
            && begun.elapsed() < SEARCH_MAX
        {
            let mut scan = cmd("SCAN");
            scan.arg(cursor).arg("MATCH").arg(pattern).arg("COUNT").arg(PAGE_KEYS);
            let (next, keys): (u64, Vec<Vec<u8>>) = of_all_nodes(&scan).query_async(&mut connection).await?;
            names.extend(keys);
            page.next = (next != 0).then_some(next);
        }
    }
    names.sort_unstable();
    names.dedup();
    page.keys = describe(&mut connection, names).await;
    Ok(page)
}

/// Adds type, size and time to live to the names. None of the commands marks a key of a cache as used.
///
/// A user who may only scan, or a key without a primary, must not hide the names: such facts stay unknown.
async fn describe(connection: &mut MultiplexedConnection, names: Vec<Vec<u8>>) -> Vec<ListedKey> {
    if names.is_empty() {
        return Vec::new();
    }
    let mut questions: Pipeline = Pipeline::new();
    for name in &names {
        questions.cmd("TYPE").arg(name).cmd("MEMORY").arg("USAGE").arg(name).cmd("PTTL").arg(name);
    }
    let answers: RedisResult<Vec<Value>> =
        connection.send_packed_commands(&questions, 0, questions.len()).await;
    let mut answers: std::vec::IntoIter<Value> = answers.unwrap_or_default().into_iter();
    let listed = |name: Vec<u8>| -> ListedKey {
        ListedKey {
            name,
            kind: fact(answers.next()),
            bytes: fact(answers.next()),
            ttl_ms: fact(answers.next()),
        }
    };
    names.into_iter().map(listed).collect()
}

fn fact<T: FromRedisValue>(answer: Option<Value>) -> Option<T> {
    redis::from_redis_value(answer?.extract_error().ok()?).ok()
}

async fn plans(connection: MultiplexedConnection) -> Result<Box<Plans>, String> {
    let status: PlanAnswer = question(&connection, "CASK.PLAN", Some("STATUS")).await?;
    let staged = match status.staged.is_empty() {
        true => None,
        false => Some(question(&connection, "CASK.PLAN", Some("STAGED")).await),
    };
    Ok(Box::new(Plans { status, staged }))
}
