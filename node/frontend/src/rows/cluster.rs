//! The rows of the group `cluster`.

use caskade_commands::row::*;

const GROUP: &str = "cluster";

rows! {
    client::asking => spec("asking", 1, GROUP, FAST).acl(acl::CONNECTION).kind(Kind::Other).of(Connection)
        .docs("", "Has no effect: every node serves every key."),
    cluster::for_clients => spec("cluster", -2, GROUP, INTRODUCES | SUBCOMMANDS)
        .docs("subcommand", "Returns the nodes and their slots."),
    cluster::count_keys_in_slot => spec("cluster|countkeysinslot", 3, GROUP, STALE).of(Cluster)
        .docs("<slot>", "Counts a slot's keys, without the expired ones."),
    cluster::keys_in_slot => spec("cluster|getkeysinslot", 4, GROUP, STALE).tips(&[VARYING]).of(Cluster)
        .docs("<slot> <count>", "Lists a slot's keys, up to the count."),
    describe::help => spec("cluster|help", 2, GROUP, LOADING | STALE).of(Cluster)
        .docs("", "Lists the subcommands."),
    cluster::cluster => spec("cluster|info", 2, GROUP, STALE).tips(&[VARYING]).of(Cluster)
        .docs("", "Reports whether the cluster serves its slots, its size and its epoch."),
    cluster::cluster => spec("cluster|keyslot", 3, GROUP, STALE).of(Cluster)
        .docs("<key>", "Computes the slot that a key belongs to."),
    cluster::cluster => spec("cluster|links", 2, GROUP, STALE).tips(&[VARYING]).of(Node)
        .docs("", "Lists two links, one in each direction, for each other node that is up."),
    cluster::cluster => spec("cluster|myid", 2, GROUP, STALE).of(Node)
        .docs("", "Returns the 40 hexadecimal digits that name this node in CLUSTER NODES."),
    cluster::cluster => spec("cluster|myshardid", 2, GROUP, STALE).tips(&[VARYING]).of(Node)
        .docs("", "Returns the same as MYID, because each node is a shard."),
    cluster::cluster => spec("cluster|nodes", 2, GROUP, STALE).tips(&[VARYING]).of(Cluster)
        .docs("", "Lists each node as the master of the slots whose primary it is."),
    cluster::replicas => spec("cluster|replicas", 3, GROUP, ADMIN | STALE).tips(&[VARYING]).of(Cluster)
        .docs("<node-id>", "Returns an empty list, because CLUSTER NODES shows each node as a master."),
    cluster::replicas => spec("cluster|slaves", 3, GROUP, ADMIN | STALE).tips(&[VARYING]).of(Cluster)
        .docs("<node-id>", "Is the older name of REPLICAS."),
    cluster::cluster => spec("cluster|shards", 2, GROUP, STALE).tips(&[VARYING]).of(Cluster)
        .docs("", "Lists each node as a shard, with the slots whose primary it is."),
    cluster::cluster => spec("cluster|slots", 2, GROUP, STALE).tips(&[VARYING]).of(Cluster)
        .docs("", "Lists the ranges of slots, each with the address of its primary."),
    client::readonly => spec("readonly", 1, GROUP, LOADING | STALE | FAST).acl(acl::CONNECTION).of(Connection)
        .docs("", "Allows stale reads while the node has no lease."),
    client::readwrite => spec("readwrite", 1, GROUP, LOADING | STALE | FAST).acl(acl::CONNECTION)
        .of(Connection)
        .docs("", "Ends READONLY."),
    sentinel::if_enabled => spec("sentinel", -2, GROUP, SUBCOMMANDS)
        .docs("subcommand", "Names the node that a client should use as its master."),
    describe::help => spec("sentinel|help", 2, GROUP, LOADING | STALE).of(Cluster)
        .docs("", "Lists the subcommands."),
    sentinel::address => spec("sentinel|get-master-addr-by-name", 3, GROUP, NOSCRIPT | LOADING | STALE)
        .of(Cluster)
        .docs("<name>", "Returns the master's address, or null while this node has no majority."),
    sentinel::master => spec("sentinel|master", 3, GROUP, NOSCRIPT | LOADING | STALE).of(Cluster)
        .docs("<name>", "Describes the master of this name."),
    sentinel::masters => spec("sentinel|masters", 2, GROUP, NOSCRIPT | LOADING | STALE).of(Cluster)
        .docs("", "Lists the usual master, and that of each database that is kept together."),
    sentinel::replicas => spec("sentinel|replicas", 3, GROUP, NOSCRIPT | LOADING | STALE).of(Cluster)
        .docs("<name>", "Lists healthy nodes besides the master, all of which serve current values."),
    sentinel::sentinels => spec("sentinel|sentinels", 3, GROUP, NOSCRIPT | LOADING | STALE).of(Node)
        .docs("<name>", "Lists the other nodes that are up."),
    sentinel::replicas => spec("sentinel|slaves", 3, GROUP, NOSCRIPT | LOADING | STALE).of(Cluster)
        .docs("<name>", "Is the older name of REPLICAS."),
    rehearsal::failover => spec("sentinel|failover", 3, GROUP, OF_ADMIN).of(Cluster)
        .docs("<name>", "Drains the master of this name, so that its clients switch to another node."),
    sentinel::check_quorum => spec("sentinel|ckquorum", 3, GROUP, NOSCRIPT | LOADING | STALE).of(Cluster)
        .docs("<name>", "Fails with NOQUORUM while this node has no majority."),
    sentinel::own_id => spec("sentinel|myid", 2, GROUP, NOSCRIPT | LOADING | STALE).of(Node)
        .docs("", "Returns the name under which other nodes list this one."),
}
