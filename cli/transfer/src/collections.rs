//! Collections as the tools meet them: a head under the key, and pages under reserved keys.

pub(crate) mod digest;
pub(crate) mod fetch;
pub mod names;
pub mod present;
pub(crate) mod stage;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use caskade_engine::Record;
use caskade_engine::replicated::Store;
use caskade_engine::spaces::{Database, TreeId};
use caskade_kv::collection::{Collection, Head, PAGE_BYTES, Source};
use caskade_kv::{NewEntry, Stop, is_head, paged};

use crate::client::{Addr, ClientError};
use crate::router::Router;

/// Returns the head that a record has; `None` for a plain string, a tombstone, and an unreadable head.
pub fn head_of(record: &Record) -> Option<Head> {
    record.value.as_ref().filter(|_| is_head(record.user_flags)).and_then(Head::decode)
}

/// Returns the tree id of a record that is a head with pages.
pub fn tree_id(record: &Record) -> Option<TreeId> {
    Some(head_of(record)?.paging?.id)
}

/// Opens the collection whose head is this record.
pub fn open<'a>(head: &Record, pages: &'a dyn Source) -> Result<Collection<'a>, Stop> {
    let value = head.value.clone().ok_or(Stop::Damaged)?;
    let entry = NewEntry { value, user_flags: head.user_flags, expiry_ms: head.expiry_ms };
    Collection::open(&head.key, &entry, pages, PAGE_BYTES)
}

/// Returns a stored record as clients know it: a string in pages as a plain one.
pub fn whole(record: &Record, pages: &dyn Source) -> Result<Record, Stop> {
    let Some(value) = record.value.clone().filter(|_| paged::is_paged(record.user_flags)) else {
        return Ok(record.clone());
    };
    let plain =
        paged::whole(&record.key, &NewEntry { value, user_flags: record.user_flags, expiry_ms: 0 }, pages)?;
    Ok(Record { value: Some(plain.value), user_flags: plain.user_flags, ..record.clone() })
}

/// Returns the number of the elements of a collection, which its head alone shows.
pub fn len(head: &Record) -> Option<u64> {
    open(head, &NoPages).ok().as_ref().map(caskade_commands::content::len)
}

/// A source without any page.
pub struct NoPages;

impl Source for NoPages {
    fn page(&self, _key: &Bytes) -> Result<Option<Bytes>, Stop> {
        Ok(None)
    }
}

/// The pages in a store. One that cannot be read is damaged.
pub struct StoredPages<'a>(pub &'a Store);

impl Source for StoredPages<'_> {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        Ok(self.0.read(key).map_err(|_| Stop::Damaged)?.and_then(|record| record.value))
    }
}

/// A router for each database of a cluster, connected on first use.
pub struct Routers {
    addr: Addr,
    routers: BTreeMap<Database, Router>,
}

impl Routers {
    /// Creates them without a connection.
    pub fn new(addr: &Addr) -> Self {
        Self { addr: addr.clone(), routers: BTreeMap::new() }
    }

    /// Returns the router of the database that clients know by this number.
    pub async fn of(&mut self, database: Database) -> Result<&mut Router, ClientError> {
        Ok(match self.routers.entry(database) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                place.insert(Router::to_primaries(&self.addr.in_database(database)).await?)
            }
        })
    }
}
