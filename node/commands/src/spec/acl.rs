//! Redis's ACL categories, one bit each.

/// Names of the categories, in the order of their bits and of ACL CAT. Categories of unsupported data types
/// have no commands, but rules may name them.
pub const NAMES: [&str; 21] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// `@keyspace`
pub const KEYSPACE: u32 = 1 << 0;
/// `@read`
pub const READ: u32 = 1 << 1;
/// `@write`
pub const WRITE: u32 = 1 << 2;
/// `@set`
pub const SET: u32 = 1 << 3;
/// `@sortedset`
pub const SORTEDSET: u32 = 1 << 4;
/// `@list`
pub const LIST: u32 = 1 << 5;
/// `@hash`
pub const HASH: u32 = 1 << 6;
/// `@string`
pub const STRING: u32 = 1 << 7;
/// `@bitmap`
pub const BITMAP: u32 = 1 << 8;
/// `@hyperloglog`
pub const HYPERLOGLOG: u32 = 1 << 9;
/// `@geo`
pub const GEO: u32 = 1 << 10;
/// `@stream`
pub const STREAM: u32 = 1 << 11;
/// `@pubsub`
pub const PUBSUB: u32 = 1 << 12;
/// `@admin`
pub const ADMIN: u32 = 1 << 13;
/// `@fast`
pub const FAST: u32 = 1 << 14;
/// `@slow`
pub const SLOW: u32 = 1 << 15;
/// `@blocking`
pub const BLOCKING: u32 = 1 << 16;
/// `@dangerous`
pub const DANGEROUS: u32 = 1 << 17;
/// `@connection`
pub const CONNECTION: u32 = 1 << 18;
/// `@transaction`
pub const TRANSACTION: u32 = 1 << 19;
/// `@scripting`
pub const SCRIPTING: u32 = 1 << 20;
