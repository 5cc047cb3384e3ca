//! Copies: makes replicas equal to this node's partitions, of which it is the primary.
//!
//! [`copier`] starts the copies that the committed state asks for, [`repair`] compares in-sync ones from time
//! to time. Both use [`reconciler`], which compares a replica with the primary and sends what [`differences`]
//! finds; [`settle`] does so for in-sync replicas. [`rejoin`] merges data of an older generation first,
//! [`restage`] the pages of its collections, and [`journals`] the slots of its transactions.
//! [`transfer`] has the calls to the replica's node, [`listing`] the lists of records, [`pace`] the rate.
//! [`newest`] shortens the lists of large in-sync copies. [`bequest`] passes the history on.
//! [`gather`] collects the copies that are [`lacking`] a large share of the store, and [`file_pass`] sends
//! them its files in their order. [`floor`] has the lowest rate of the copies that restore redundancy.
//! [`forgotten`] has the deletions without a tombstone, and [`origins`] the results of earlier merges.
//! [`open_pops`] keeps the undelivered elements of merged queues. [`regain`] fetches a lost history.

mod bequest;
mod copier;
mod differences;
mod file_pass;
mod floor;
mod forgotten;
mod gather;
mod journals;
mod lacking;
mod listing;
mod newest;
mod open_pops;
mod origins;
mod pace;
mod permits;
mod reconciler;
mod regain;
mod rejoin;
mod repair;
pub(crate) mod reservations;
mod restage;
mod settle;
mod transfer;

pub(crate) use copier::Copier;
pub(crate) use listing::scattered;
pub(crate) use reconciler::Reconciler;
pub(crate) use transfer::{CopyError, Sent, Transfer, Transfers};
