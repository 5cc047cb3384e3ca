//! Compiles only while `caskade_node` has each public module of release 8164da6.
#![expect(unused_imports, reason = "the compiler's lookup is the test")]

use caskade_node::{
    access::{self as _, catalogue as _, categories as _},
    admin as _, api as _, channels as _, clock as _,
    cluster::{
        self as _, events as _, give_up as _, lease as _, operations as _, plan as _, protocol as _,
        report as _, ring as _, state as _, takeover as _, terms as _, time as _, view as _,
    },
    config as _, control as _, coordinator as _, data as _, disk as _, documents as _, exchange as _,
    frontend::{
        self as _, clients as _, context as _, flush as _, http as _, keyspace as _, limits as _,
        memcached as _, resp as _, security as _, slowlog as _, stats as _, threads as _, tls as _,
    },
    host as _, id as _, identity as _, kv as _, lifecycle as _, logging as _, machine as _, member as _,
    mutation as _,
    net::{self as _, gossip as _, wire as _},
    program as _,
    runtime::{self as _, reload as _},
    supervise as _, takeover as _, topology as _, tracking as _,
};
