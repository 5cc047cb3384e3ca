//! The rows of the group `connection`.

use caskade_commands::row::*;

const GROUP: &str = "connection";

rows! {
    auth::auth => spec("auth", -2, GROUP, NOSCRIPT | LOADING | STALE | FAST | NO_AUTH | ALLOW_BUSY | LOGS_IN)
        .acl(acl::CONNECTION).of(Connection)
        .docs("[username] password", "Logs in as a user; without a name, as the default user."),
    command::run_subcommand => spec("client", -2, GROUP, KEEPS_CACHING | INTRODUCES | SUBCOMMANDS)
        .docs("subcommand", "Lists, names, ends and configures connections."),
    tracking::caching => spec("client|caching", 3, GROUP, NOSCRIPT | LOADING | STALE).acl(acl::CONNECTION)
        .of(Connection)
        .docs("<YES|NO>",
              "Includes the next command's keys in tracking (OPTIN), or leaves them out (OPTOUT)."),
    client_list::getname => spec("client|getname", 2, GROUP, NOSCRIPT | LOADING | STALE).acl(acl::CONNECTION)
        .of(Connection)
        .docs("", "Returns the name from SETNAME, or null."),
    tracking::getredir => spec("client|getredir", 2, GROUP, NOSCRIPT | LOADING | STALE).acl(acl::CONNECTION)
        .of(Connection)
        .docs("",
              "Returns the id that receives this connection's invalidations; 0: itself; -1: no tracking."),
    describe::help => spec("client|help", 2, GROUP, LOADING | STALE).acl(acl::CONNECTION).of(Cluster)
        .docs("", "Lists the subcommands."),
    client_list::id => spec("client|id", 2, GROUP, NOSCRIPT | LOADING | STALE).acl(acl::CONNECTION)
        .of(Connection)
        .docs("", "Returns the number by which this node knows the connection."),
    client_list::info => spec("client|info", 2, GROUP, NOSCRIPT | LOADING | STALE).acl(acl::CONNECTION)
        .tips(&[VARYING]).of(Connection)
        .docs("", "Returns this connection's line of CLIENT LIST."),
    client_list::kill => spec("client|kill", -3, GROUP, OF_ADMIN).acl(acl::CONNECTION).of(Cluster)
        .docs("<option> <value> [<option> <value> [...]]",
              "Closes connections by ADDR, LADDR, TYPE, USER, ID or MAXAGE; SKIPME yes spares this one."),
    client_list::list => spec("client|list", -2, GROUP, OF_ADMIN).acl(acl::CONNECTION).tips(&[VARYING])
        .of(Cluster)
        .docs("[TYPE <type>|ID <id> [<id> ...]]", "Describes each connection in one line."),
    client_list::no_evict => spec("client|no-evict", 3, GROUP, OF_ADMIN).acl(acl::CONNECTION).of(Connection)
        .docs("<ON|OFF>", "Sets the flag `e` in CLIENT LIST, and has no other effect."),
    client_list::no_touch => spec("client|no-touch", 3, GROUP, NOSCRIPT | LOADING | STALE)
        .acl(acl::CONNECTION).of(Connection)
        .docs("<ON|OFF>", "Keeps the reads of this connection from marking keys as used in a cache."),
    client_list::pause => spec("client|pause", -3, GROUP, OF_ADMIN).acl(acl::CONNECTION).of(Cluster)
        .docs("<timeout> [WRITE|ALL]",
              "Makes the commands of all clients, or only their writes, wait for some milliseconds."),
    client_list::reply => spec("client|reply", 3, GROUP, NOSCRIPT | LOADING | STALE).acl(acl::CONNECTION)
        .of(Connection)
        .docs("<ON|OFF|SKIP>", "Switches replies off or on, or omits the next command's reply."),
    client_list::setinfo => spec("client|setinfo", 4, GROUP, NOSCRIPT | LOADING | STALE).acl(acl::CONNECTION)
        .of(Connection)
        .docs("<LIB-NAME|LIB-VER> <value>",
              "Records the name or version of the client's library for CLIENT LIST."),
    client_list::setname => spec("client|setname", 3, GROUP, NOSCRIPT | LOADING | STALE).acl(acl::CONNECTION)
        .of(Connection)
        .docs("<name>", "Labels this connection in CLIENT LIST and SLOWLOG."),
    tracking::tracking => spec("client|tracking", -3, GROUP, NOSCRIPT | LOADING | STALE).acl(acl::CONNECTION)
        .of(Cluster)
        .docs("<ON|OFF> [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]] [OPTIN] [OPTOUT] [NOLOOP]",
              "Starts or ends the messages that invalidate the keys in a client's cache."),
    tracking::trackinginfo => spec("client|trackinginfo", 2, GROUP, NOSCRIPT | LOADING | STALE)
        .acl(acl::CONNECTION).of(Connection)
        .docs("", "Returns the flags, the receiver and the prefixes that TRACKING has set."),
    client_list::unblock => spec("client|unblock", -3, GROUP, OF_ADMIN).acl(acl::CONNECTION).of(Cluster)
        .docs("<clientid> [TIMEOUT|ERROR]", "Ends the wait of a blocked client."),
    client_list::unpause => spec("client|unpause", 2, GROUP, OF_ADMIN).acl(acl::CONNECTION).of(Cluster)
        .docs("", "Ends CLIENT PAUSE early."),
    client::echo => spec("echo", 2, GROUP, LOADING | STALE | FAST).acl(acl::CONNECTION).kind(Kind::Other)
        .of(Cluster)
        .docs("message", "Returns its argument."),
    auth::hello =>
        spec("hello", -1, GROUP, NOSCRIPT | LOADING | STALE | FAST | NO_AUTH | ALLOW_BUSY | LOGS_IN)
        .acl(acl::CONNECTION).of(Connection)
        .docs("[2|3 [AUTH username password] [SETNAME name]]",
              "Selects the protocol version and returns properties of the server."),
    client::ping => spec("ping", -1, GROUP, FAST | WHILE_SUBSCRIBED).acl(acl::CONNECTION).kind(Kind::Other)
        .tips(&[ALL_SHARDS, ALL_SUCCEEDED]).of(Cluster)
        .docs("[message]", "Returns PONG, or its argument."),
    client::quit =>
        spec("quit", -1, GROUP, NOSCRIPT | LOADING | STALE | FAST | NO_AUTH | ALLOW_BUSY
            | IMMEDIATE | WHILE_SUBSCRIBED)
        .acl(acl::CONNECTION).kind(Kind::Other).of(Connection)
        .docs("", "Replies OK after all earlier replies, and disconnects."),
    client::reset =>
        spec("reset", 1, GROUP, NOSCRIPT | LOADING | STALE | FAST | NO_AUTH | ALLOW_BUSY
            | IMMEDIATE | WHILE_SUBSCRIBED)
        .acl(acl::CONNECTION).of(Connection)
        .docs("", "Resets the connection to its initial state."),
    databases::select => spec("select", 2, GROUP, LOADING | STALE | FAST)
        .acl(acl::CONNECTION).kind(Kind::Other).of(Connection)
        .docs("db", "Selects the database of the connection."),
}
