//! Whole connections as a client sees them: replies in order, commands that see the effects of those before
//! them, Redis's texts.

mod pipelines;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::limits::ClientLimits;
use crate::testing::{self, TestNode, ask};

/// Serves a front end on a free port. It ends when the sender is dropped.
async fn serve(limits: ClientLimits) -> (TcpStream, SocketAddr, watch::Sender<bool>) {
    serve_on(TestNode::of_values_to(limits.value_bytes_max), limits).await
}

async fn serve_on(node: Arc<TestNode>, limits: ClientLimits) -> (TcpStream, SocketAddr, watch::Sender<bool>) {
    let (listener, addr) = testing::listen().await;
    let (stop, stopping) = watch::channel(false);
    tokio::spawn(super::serve_after_start(
        node,
        testing::context(limits),
        (listener, Vec::new()),
        Vec::new(),
        stopping,
    ));
    (TcpStream::connect(addr).await.unwrap(), addr, stop)
}

fn limits() -> ClientLimits {
    ClientLimits {
        connections_max: 10.into(),
        pipeline_max: 8,
        value_bytes_max: 1 << 20,
        debug_commands: true,
        ..ClientLimits::default()
    }
}

#[tokio::test]
async fn commands_answer_as_in_redis() {
    let (mut stream, _, _stop) = serve(limits()).await;
    let cases = [
        ("PING\r\n", "+PONG\r\n"),
        ("ping hi\r\n", "$2\r\nhi\r\n"),
        ("ECHO a\r\n", "$1\r\na\r\n"),
        ("SET k v\r\n", "+OK\r\n"),
        ("GET k\r\n", "$1\r\nv\r\n"),
        ("SET k w NX\r\n", "$-1\r\n"),
        ("SET k w XX GET\r\n", "$1\r\nv\r\n"),
        ("SET k w XX NX\r\n", "-ERR syntax error\r\n"),
        ("SET k w EX 1 PX 1\r\n", "-ERR syntax error\r\n"),
        ("SET k w EX\r\n", "-ERR syntax error\r\n"),
        ("SET k w EX 0\r\n", "-ERR invalid expire time in 'set' command\r\n"),
        ("SET k w EX 9223372036854775807\r\n", "-ERR invalid expire time in 'set' command\r\n"),
        ("SET k w EX x\r\n", "-ERR value is not an integer or out of range\r\n"),
        ("SET k w PX 100000\r\n", "+OK\r\n"),
        ("TTL k\r\n", ":100\r\n"),
        ("SET k w KEEPTTL\r\n", "+OK\r\n"),
        ("TTL k\r\n", ":100\r\n"),
        ("PERSIST k\r\n", ":1\r\n"),
        ("PTTL k\r\n", ":-1\r\n"),
        ("TTL none\r\n", ":-2\r\n"),
        ("EXPIRE k 10 HUH\r\n", "-ERR Unsupported option HUH\r\n"),
        ("EXPIRE k -1\r\n", ":1\r\n"),
        ("EXISTS k k none\r\n", ":0\r\n"),
        ("INCR n\r\n", ":1\r\n"),
        ("DECRBY n 3\r\n", ":-2\r\n"),
        ("DECRBY n -9223372036854775808\r\n", "-ERR decrement would overflow\r\n"),
        ("SET s text\r\n", "+OK\r\n"),
        ("INCR s\r\n", "-ERR value is not an integer or out of range\r\n"),
        ("MSET a 1 a 2 b 3\r\n", "+OK\r\n"),
        ("MSET a 1 b\r\n", "-ERR wrong number of arguments for 'mset' command\r\n"),
        ("MGET a none b\r\n", "*3\r\n$1\r\n2\r\n$-1\r\n$1\r\n3\r\n"),
        ("DEL a a b none\r\n", ":2\r\n"),
        ("TYPE s\r\n", "+string\r\n"),
        ("DBSIZE\r\n", ":2\r\n"),
        ("SCAN 0 COUNT 1 MATCH n*\r\n", "*2\r\n$16\r\n1891159999774720\r\n*1\r\n$1\r\nn\r\n"),
        ("SCAN x\r\n", "-ERR invalid cursor\r\n"),
        ("SELECT 0\r\n", "+OK\r\n"),
        ("SELECT 16\r\n", "-ERR DB index is out of range\r\n"),
        ("GET\r\n", "-ERR wrong number of arguments for 'get' command\r\n"),
        ("FOO a b\r\n", "-ERR unknown command 'FOO', with args beginning with: 'a' 'b' \r\n"),
        ("CLIENT FOO\r\n", "-ERR unknown subcommand 'FOO'. Try CLIENT HELP.\r\n"),
        ("CLIENT SETNAME\r\n", "-ERR wrong number of arguments for 'client|setname' command\r\n"),
        ("CLIENT SETNAME me\r\n", "+OK\r\n"),
        ("CLIENT GETNAME\r\n", "$2\r\nme\r\n"),
        ("CLUSTER KEYSLOT {user1000}.following\r\n", ":3443\r\n"),
        ("DEBUG SLEEP 0\r\n", "+OK\r\n"),
        ("CLIENT PAUSE 9223372036854775807\r\n", "-ERR timeout is out of range\r\n"),
        ("CONFIG GET sync\r\n", "*2\r\n$4\r\nsync\r\n$6\r\nalways\r\n"),
        ("COMMAND GETKEYS MSET a 1 b 2\r\n", "*2\r\n$1\r\na\r\n$1\r\nb\r\n"),
        ("HELLO 4\r\n", "-NOPROTO unsupported protocol version\r\n"),
        ("GET refused\r\n", "-TRYAGAIN no  primary\r\n"),
        ("SET slow-lost 1\r\n", "-UNKNOWN the outcome of this write is not known: "),
    ];
    for (request, expected) in cases {
        ask(&mut stream, request, expected).await;
    }
}

#[tokio::test]
async fn writes_on_a_comparison_answer_as_in_redis() {
    let (mut stream, _, _stop) = serve(limits()).await;
    let cases = [
        ("SET k w\r\n", "+OK\r\n"),
        ("SET k x IFEQ other\r\n", "$-1\r\n"),
        ("SET k x IFEQ w NX\r\n", "-ERR syntax error\r\n"),
        ("SET k x NX IFEQ w\r\n", "-ERR syntax error\r\n"),
        ("SET k x IFEQ\r\n", "-ERR syntax error\r\n"),
        ("SET k x IFDEQ 1\r\n", "-ERR a digest has 16 hexadecimal digits, as DIGEST returns it\r\n"),
        ("SET k x IFEQ w GET\r\n", "$1\r\nw\r\n"),
        ("SET k x IFDNE 0000000000000000\r\n", "+OK\r\n"),
        ("DIGEST none\r\n", "$-1\r\n"),
        // The value and its digest are an example of the documentation of Redis.
        ("*3\r\n$3\r\nSET\r\n$1\r\nh\r\n$11\r\nHello world\r\n", "+OK\r\n"),
        ("DIGEST h\r\n", "$16\r\nb6acb9d84a38ff74\r\n"),
        ("DELEX h IFDEQ B6ACB9D84A38FF74\r\n", ":1\r\n"),
        ("DELIFEQ k w\r\n", ":0\r\n"),
        ("DELEX k IFNE x\r\n", ":0\r\n"),
        ("DELEX k x\r\n", "-ERR wrong number of arguments for 'delex' command\r\n"),
        ("DELEX k IFEQ x\r\n", ":1\r\n"),
        ("DELEX k\r\n", ":0\r\n"),
    ];
    for (request, expected) in cases {
        ask(&mut stream, request, expected).await;
    }
}

#[tokio::test]
async fn addition_within_bounds_answers_as_in_redis() {
    let (mut stream, _, _stop) = serve(limits()).await;
    let cases = [
        ("INCREX n\r\n", "*2\r\n:1\r\n:1\r\n"),
        ("INCREX n BYINT 98 UBOUND 100 EX 60 ENX\r\n", "*2\r\n:99\r\n:98\r\n"),
        ("TTL n\r\n", ":60\r\n"),
        ("INCREX n BYINT 5 UBOUND 100 PERSIST\r\n", "*2\r\n:99\r\n:0\r\n"),
        ("INCREX n EX 500 ENX\r\n", "*2\r\n:100\r\n:1\r\n"),
        ("TTL n\r\n", ":60\r\n"),
        ("INCREX n BYINT -300 LBOUND 0 SATURATE PERSIST\r\n", "*2\r\n:0\r\n:-100\r\n"),
        ("TTL n\r\n", ":-1\r\n"),
        ("INCREX n BYFLOAT 2.5\r\n", "*2\r\n$3\r\n2.5\r\n$3\r\n2.5\r\n"),
        ("INCREX n\r\n", "-ERR value is not an integer or out of range\r\n"),
        ("INCREX n BYINT 1 BYFLOAT 1\r\n", "-ERR syntax error\r\n"),
        ("INCREX n BYINT\r\n", "-ERR syntax error\r\n"),
        ("INCREX n PERSIST ENX\r\n", "-ERR syntax error\r\n"),
        ("INCREX n EX 5 PX 5\r\n", "-ERR syntax error\r\n"),
        ("INCREX n ENX\r\n", "-ERR ENX flag requires an expiration\r\n"),
        ("INCREX n EX 0\r\n", "-ERR invalid expire time in 'increx' command\r\n"),
        ("INCREX n BYINT 1.5\r\n", "-ERR Increment is not an integer or out of range\r\n"),
        ("INCREX n BYFLOAT x\r\n", "-ERR Increment is not a valid float\r\n"),
        ("INCREX n BYFLOAT inf\r\n", "-ERR BYFLOAT increment cannot be Infinity\r\n"),
        ("INCREX n LBOUND 1.5\r\n", "-ERR LBOUND is not an integer or out of range\r\n"),
        ("INCREX n BYFLOAT 1 UBOUND x\r\n", "-ERR UBOUND is not a valid float\r\n"),
        ("INCREX n LBOUND 5 UBOUND 4\r\n", "-ERR LBOUND can't be greater than UBOUND\r\n"),
        ("INCREX n BYFLOAT 1 LBOUND 1 UBOUND -1\r\n", "-ERR LBOUND can't be greater than UBOUND\r\n"),
        ("GET n\r\n", "$3\r\n2.5\r\n"),
    ];
    for (request, expected) in cases {
        ask(&mut stream, request, expected).await;
    }
}

#[tokio::test]
async fn transaction_with_a_changed_key_executes_none_of_its_commands() {
    let (mut stream, addr, _stop) = serve(limits()).await;
    let mut other = TcpStream::connect(addr).await.unwrap();
    let queue = "MULTI\r\nSET k 2\r\nCLIENT SETNAME n\r\nPING\r\nEXEC\r\nCLIENT GETNAME\r\n";
    let queued = "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n";
    ask(&mut stream, "WATCH k\r\n", "+OK\r\n").await;
    ask(&mut other, "SET k 1\r\n", "+OK\r\n").await;
    ask(&mut stream, queue, &format!("{queued}*-1\r\n$-1\r\n")).await;
    let done = "*3\r\n+OK\r\n+OK\r\n+PONG\r\n$1\r\nn\r\n";
    ask(&mut stream, queue, &format!("{queued}{done}")).await;
}

/// Sends commands within MULTI and EXEC, and checks the reply to EXEC.
async fn execute(stream: &mut TcpStream, commands: &[&str], expected: &str) {
    let queue: String = commands.iter().map(|command| format!("{command}\r\n")).collect();
    let queued = "+QUEUED\r\n".repeat(commands.len());
    ask(stream, &format!("MULTI\r\n{queue}EXEC\r\n"), &format!("+OK\r\n{queued}{expected}")).await;
}

#[tokio::test]
async fn commands_on_all_keys_see_the_transaction_up_to_their_place() {
    let (mut stream, _, _stop) = serve(limits()).await;
    ask(&mut stream, "SET old 1\r\n", "+OK\r\n").await;
    let commands =
        ["DBSIZE", "SET a 1", "DBSIZE", "KEYS a*", "FLUSHALL", "DBSIZE", "RANDOMKEY", "GET a", "SET b 1"];
    let replies = "*9\r\n:1\r\n+OK\r\n:2\r\n*1\r\n$1\r\na\r\n+OK\r\n:0\r\n$-1\r\n$-1\r\n+OK\r\n";
    execute(&mut stream, &commands, replies).await;
    ask(&mut stream, "KEYS *\r\n", "*1\r\n$1\r\nb\r\n").await;
    // Each of them looks at the keys of all commands before it.
    let commands: Vec<String> = (0..3000).flat_map(|n| [format!("SET {n} 1"), "DBSIZE".to_owned()]).collect();
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    execute(&mut stream, &commands, "-ERR too many keys for the commands on all keys of one transaction")
        .await;
    while stream.read_u8().await.unwrap() != b'\n' {}
    ask(&mut stream, "DBSIZE\r\n", ":1\r\n").await;
}

#[tokio::test]
async fn log_in_within_a_transaction_holds_for_the_commands_after_it() {
    let (mut stream, addr, _stop) = serve(limits()).await;
    let mut other = TcpStream::connect(addr).await.unwrap();
    ask(&mut stream, "ACL SETUSER a on >p ~k* +@all\r\n", "+OK\r\n").await;
    // A watched key has changed: the client stays who it was.
    ask(&mut stream, "WATCH k\r\n", "+OK\r\n").await;
    ask(&mut other, "SET k 1\r\n", "+OK\r\n").await;
    execute(&mut stream, &["AUTH a p", "HELLO 3 SETNAME me", "SET k 2"], "*-1\r\n").await;
    ask(&mut stream, "ACL WHOAMI\r\n", "$7\r\ndefault\r\n").await;
    ask(&mut stream, "CLIENT GETNAME\r\n", "$-1\r\n").await;
    let commands = ["SET x 1", "CLIENT GETNAME", "AUTH a p", "SET x 2", "SET k 2", "ACL WHOAMI"];
    let replies = format!("*6\r\n+OK\r\n$-1\r\n+OK\r\n{NOPERM_KEY}+OK\r\n$1\r\na\r\n");
    execute(&mut stream, &commands, &replies).await;
    ask(&mut stream, "ACL WHOAMI\r\n", "$1\r\na\r\n").await;
    let commands =
        ["GET k0", "CLIENT GETNAME", "HELLO 3 AUTH default x SETNAME me", "GET k0", "CLIENT GETNAME"];
    execute(&mut stream, &commands, "*5\r\n$-1\r\n$-1\r\n%7\r\n$6\r\nserver\r\n").await;
    let (mut rest, end) = (String::new(), "*0\r\n_\r\n$2\r\nme\r\n");
    while !rest.ends_with(end) {
        rest.push(stream.read_u8().await.unwrap().into());
    }
    ask(&mut stream, "ACL WHOAMI\r\n", "$7\r\ndefault\r\n").await;
    ask(&mut stream, "GET k0\r\n", "_\r\n").await;
}

/// Scripts with one key, `k`, and one argument, `a`, and the beginnings of the replies.
const SCRIPTS: &[(&str, &str)] = &[
    (
        "return {1, 2.9, 'x', {ok = 'fine'}, false, true, nil, 4}",
        "*6\r\n:1\r\n:2\r\n$1\r\nx\r\n+fine\r\n$-1\r\n:1\r\n",
    ),
    ("return redis.call('set', KEYS[1], ARGV[1])", "+OK\r\n"),
    ("return redis.call('get', KEYS[1])", "$1\r\na\r\n"),
    ("redis.call('append', KEYS[1], 'b') return redis.call('get', KEYS[1])", "$2\r\nab\r\n"),
    ("redis.call('del', KEYS[1]) return redis.call('get', KEYS[1]) == false", ":1\r\n"),
    ("for _ = 1, 5 do redis.call('incr', KEYS[1]) end return redis.call('get', KEYS[1])", "$1\r\n5\r\n"),
    ("return redis.call('get', 'other')", "$-1\r\n"),
    (
        "return redis.call('set', KEYS[1])",
        "-ERR Wrong number of args calling Redis command from script script: ",
    ),
    (
        "return redis.call('eval', 'return 1', 0)",
        "-ERR This Redis command is not allowed from script script: ",
    ),
    ("return redis.pcall('no such')", "-ERR Unknown Redis command called from script\r\n"),
    (
        "local ok, text = pcall(redis.call, 'no such') return text",
        "$44\r\nERR Unknown Redis command called from script\r\n",
    ),
    // The writes of a script before its error stay, as in Redis.
    ("redis.call('set', KEYS[1], 'kept') error('boom')", "-ERR user_script:1: boom script: "),
    ("return redis.call('get', KEYS[1])", "$4\r\nkept\r\n"),
    ("return x", "-ERR user_script:1: Script attempted to access nonexistent global variable 'x' script: "),
    ("x = 1", "-ERR user_script:1: Attempt to modify a readonly table script: "),
    (
        "#!lua flags=no-writes\nreturn redis.call('del', KEYS[1])",
        "-ERR Write commands are not allowed from read-only scripts. script: ",
    ),
    ("#!python\n", "-ERR Unexpected engine in script shebang: #!python\r\n"),
    (
        "return return",
        "-ERR Error compiling script (new function): user_script:1: unexpected symbol near 'return'\r\n",
    ),
    ("return cjson.encode({a = {1, 2.5, cjson.null}})", "$18\r\n{\"a\":[1,2.5,null]}\r\n"),
];

#[tokio::test]
async fn scripts_answer_as_in_redis() {
    let (mut stream, _, _stop) = serve(limits()).await;
    let request = |args: &[&str]| -> String {
        let args = args.iter().map(|arg| format!("${}\r\n{arg}\r\n", arg.len()));
        format!("*{}\r\n{}", args.len(), args.collect::<String>())
    };
    for (script, expected) in SCRIPTS {
        ask(&mut stream, &request(&["EVAL", script, "1", "k", "a"]), expected).await;
        if !expected.ends_with('\n') {
            while stream.read_u8().await.unwrap() != b'\n' {}
        }
    }
    let sha = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let missing = "-NOSCRIPT No matching script. Please use EVAL.\r\n";
    ask(&mut stream, &request(&["EVALSHA", sha, "0"]), missing).await;
    ask(&mut stream, &request(&["SCRIPT", "LOAD", "return 1"]), &format!("$40\r\n{sha}\r\n")).await;
    ask(&mut stream, &request(&["SCRIPT", "EXISTS", sha, "x"]), "*2\r\n:1\r\n:0\r\n").await;
    ask(&mut stream, &request(&["EVALSHA_RO", sha, "0"]), ":1\r\n").await;
    ask(&mut stream, "SCRIPT FLUSH\r\n", "+OK\r\n").await;
    ask(&mut stream, &request(&["EVALSHA", sha, "0"]), missing).await;
    ask(&mut stream, "SCRIPT KILL\r\n", "-NOTBUSY No scripts in execution right now.\r\n").await;
    ask(&mut stream, "EVAL x 1\r\n", "-ERR Number of keys can't be greater than number of args\r\n").await;
    ask(&mut stream, "EVAL x -1\r\n", "-ERR Number of keys can't be negative\r\n").await;
    // Keys of several slots.
    ask(&mut stream, "EVAL return#KEYS 2 a b\r\n", ":2\r\n").await;
}

#[tokio::test]
async fn scripts_on_one_key_are_atomic_and_an_endless_one_is_killed() {
    let (mut stream, addr, _stop) = serve(limits()).await;
    let source = "local n = redis.call('get', KEYS[1]) or 0 return redis.call('set', KEYS[1], n + 1)";
    let add = format!("*4\r\n$4\r\nEVAL\r\n${}\r\n{source}\r\n$1\r\n1\r\n$1\r\nn\r\n", source.len());
    let clients = (0..4).map(|_| {
        let add = add.clone();
        tokio::spawn(async move {
            let mut stream = TcpStream::connect(addr).await.unwrap();
            for _ in 0..50 {
                ask(&mut stream, &add, "+OK\r\n").await;
                ask(&mut stream, "INCR n\r\n", ":").await;
                while stream.read_u8().await.unwrap() != b'\n' {}
            }
        })
    });
    for client in clients.collect::<Vec<_>>() {
        client.await.unwrap();
    }
    ask(&mut stream, "GET n\r\n", "$3\r\n400\r\n").await;
    let mut other = TcpStream::connect(addr).await.unwrap();
    let killed = tokio::spawn(async move {
        let endless = "*3\r\n$4\r\nEVAL\r\n$17\r\nwhile true do end\r\n$1\r\n0\r\n";
        ask(&mut other, endless, "-ERR Error running script: it was killed by SCRIPT KILL").await;
    });
    while !killed.is_finished() {
        stream.write_all(b"SCRIPT KILL\r\n").await.unwrap();
        while stream.read_u8().await.unwrap() != b'\n' {}
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    killed.await.unwrap();
}

const NOPERM_KEY: &str = "-NOPERM No permissions to access a key\r\n";
/// Commands on users, rules and log-ins of one connection, with the beginnings of the replies.
const USERS: &[(&str, &str)] = &[
    (
        "AUTH x\r\n",
        "-ERR AUTH <password> called without any password configured for the default user. Are you sure your \
         configuration is correct?\r\n",
    ),
    ("AUTH default x\r\n", "+OK\r\n"),
    ("AUTH a b c\r\n", "-ERR syntax error\r\n"),
    ("ACL LIST\r\n", "*1\r\n$34\r\nuser default on nopass ~* &* +@all\r\n"),
    ("ACL SETUSER a on >p ~k* %R~r* %W~w* +@read -get +set +delex +eval (+get ~g)\r\n", "+OK\r\n"),
    (
        "ACL SETUSER a +nothing\r\n",
        "-ERR Error in ACL SETUSER modifier '+nothing': Unknown command or category name in ACL\r\n",
    ),
    ("ACL USERS\r\n", "*2\r\n$1\r\na\r\n$7\r\ndefault\r\n"),
    ("ACL WHOAMI\r\n", "$7\r\ndefault\r\n"),
    ("ACL GETUSER nobody\r\n", "$-1\r\n"),
    ("ACL DRYRUN a del k\r\n", "$50\r\nUser a has no permissions to run the 'del' command\r\n"),
    ("ACL DRYRUN a set x v\r\n", "$47\r\nUser a has no permissions to access the 'x' key\r\n"),
    ("ACL DRYRUN a strlen k\r\n", "+OK\r\n"),
    ("ACL DRYRUN b get k\r\n", "-ERR User 'b' not found\r\n"),
    ("ACL DRYRUN a foo\r\n", "-ERR Command 'foo' not found\r\n"),
    (
        "ACL GENPASS 0\r\n",
        "-ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up \
         to 4096\r\n",
    ),
    ("ACL CAT nothing\r\n", "-ERR Unknown category 'nothing'\r\n"),
    ("ACL DELUSER default\r\n", "-ERR The 'default' user cannot be removed\r\n"),
    ("ACL WHOAMI x\r\n", "-ERR wrong number of arguments for 'acl|whoami' command\r\n"),
    ("ACL FOO\r\n", "-ERR unknown subcommand 'FOO'. Try ACL HELP.\r\n"),
    ("AUTH a wrong\r\n", "-WRONGPASS invalid username-password pair or user is disabled.\r\n"),
    ("ACL WHOAMI\r\n", "$7\r\ndefault\r\n"),
    ("AUTH a p\r\n", "+OK\r\n"),
    ("SET k1 v\r\n", "+OK\r\n"),
    ("SET k1 v GET\r\n", "$1\r\nv\r\n"),
    ("SET x v\r\n", NOPERM_KEY),
    ("SET r v\r\n", NOPERM_KEY),
    ("SET w v\r\n", "+OK\r\n"),
    ("SET w v GET\r\n", NOPERM_KEY),
    ("SET w v IFEQ v\r\n", NOPERM_KEY),
    ("DELEX w IFEQ v\r\n", NOPERM_KEY),
    (
        "EVAL \"return redis.pcall('del', KEYS[1])\" 1 k1\r\n",
        "-NOPERM User a has no permissions to run the 'del' command\r\n",
    ),
    ("EVAL \"return 1\" 1 x\r\n", NOPERM_KEY),
    ("MGET k1 r\r\n", "*2\r\n$1\r\nv\r\n$-1\r\n"),
    ("MGET k1 x\r\n", NOPERM_KEY),
    ("GET g\r\n", "$-1\r\n"),
    ("DEL k1\r\n", "-NOPERM User a has no permissions to run the 'del' command\r\n"),
    ("ACL WHOAMI\r\n", "-NOPERM User a has no permissions to run the 'acl|whoami' command\r\n"),
    ("FOO\r\n", "-ERR unknown command 'FOO', with args beginning with: \r\n"),
    ("GET\r\n", "-ERR wrong number of arguments for 'get' command\r\n"),
    ("AUTH default x\r\n", "+OK\r\n"),
    ("ACL SETUSER c on nopass +@all ~* resetchannels &news\r\n", "+OK\r\n"),
    ("AUTH c x\r\n", "+OK\r\n"),
    ("PUBLISH news x\r\n", ":0\r\n"),
    ("MULTI\r\n", "+OK\r\n"),
    ("PUBLISH other x\r\n", "-NOPERM No permissions to access a channel\r\n"),
    ("EXEC\r\n", "-EXECABORT Transaction discarded because of previous errors.\r\n"),
    ("AUTH default x\r\n", "+OK\r\n"),
    ("ACL SETUSER default >q\r\n", "+OK\r\n"),
    ("GET k1\r\n", "$1\r\nv\r\n"),
];

/// Checks log-ins, rules and denials on successive connections to one node.
#[tokio::test]
async fn users_are_as_in_redis() {
    let (mut stream, addr, _stop) = serve(limits()).await;
    for (request, expected) in USERS {
        ask(&mut stream, request, expected).await;
    }
    let mut later = TcpStream::connect(addr).await.unwrap();
    for (request, expected) in [
        ("GET k1\r\n", "-NOAUTH Authentication required.\r\n"),
        (
            "HELLO 3\r\n",
            "-NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> \
             AUTH <user> <pass> option",
        ),
    ] {
        ask(&mut later, request, expected).await;
    }
    let mut hello = TcpStream::connect(addr).await.unwrap();
    ask(
        &mut hello,
        "HELLO 3 AUTH a wrong\r\n",
        "-WRONGPASS invalid username-password pair or user is disabled.\r\n",
    )
    .await;
    ask(&mut hello, "HELLO 2 AUTH a p SETNAME me\r\n", "*14\r\n$6\r\nserver\r\n").await;
    ask(&mut stream, "ACL DELUSER a nobody\r\n", ":1\r\n").await;
    let mut rest = Vec::new();
    let cut = tokio::time::timeout(Duration::from_secs(5), hello.read_to_end(&mut rest)).await;
    cut.expect("the connection of a deleted user must end").unwrap();
    let mut logged = Vec::new();
    stream.write_all(b"ACL LOG 1\r\nQUIT\r\n").await.unwrap();
    stream.read_to_end(&mut logged).await.unwrap();
    let logged = String::from_utf8(logged).unwrap();
    assert!(
        logged.starts_with("*1\r\n*20\r\n$5\r\ncount\r\n:1\r\n$6\r\nreason\r\n$4\r\nauth\r\n"),
        "{logged}"
    );
    assert!(logged.contains("$5\r\nHELLO\r\n$8\r\nusername\r\n$1\r\na\r\n"), "{logged}");
}

#[tokio::test]
async fn client_kill_ends_the_connections_of_one_user() {
    let (mut operator, addr, _stop) = serve(limits()).await;
    ask(&mut operator, "ACL SETUSER alice on nopass ~* +@all\r\n", "+OK\r\n").await;
    ask(&mut operator, "CLIENT KILL USER alice\r\n", ":0\r\n").await;
    ask(&mut operator, "CLIENT KILL USER nobody\r\n", "-ERR No such user 'nobody'\r\n").await;
    let (mut one, mut two) =
        (TcpStream::connect(addr).await.unwrap(), TcpStream::connect(addr).await.unwrap());
    for stream in [&mut one, &mut two] {
        ask(stream, "AUTH alice x\r\n", "+OK\r\n").await;
    }
    ask(&mut operator, "CLIENT KILL USER alice\r\n", ":2\r\n").await;
    for mut stream in [one, two] {
        let end = tokio::time::timeout(Duration::from_secs(5), stream.read(&mut [0; 8])).await;
        assert_eq!(end.expect("the connection must end").unwrap(), 0);
    }
    ask(&mut operator, "PING\r\n", "+PONG\r\n").await;
}

#[tokio::test]
async fn calls_are_counted_by_command() {
    let (mut stream, _, _stop) = serve(limits()).await;
    ask(
        &mut stream,
        "SET a x\r\nINCR a\r\nSET slow 1\r\nGET\r\nSET slow 2\r\n",
        "+OK\r\n-ERR value is not an integer",
    )
    .await;
    let rest = " or out of range\r\n+OK\r\n-ERR wrong number of arguments for 'get' command\r\n+OK\r\n";
    ask(&mut stream, "", rest).await;
    // CONFIG SET takes both names of a setting, and CONFIG GET returns the present value.
    ask(&mut stream, "CONFIG SET client_idle_s 9 maxclients 11\r\n", "+OK\r\n").await;
    ask(&mut stream, "CONFIG GET timeout\r\n", "*2\r\n$7\r\ntimeout\r\n$1\r\n9\r\n").await;
    stream.write_all(b"INFO commandstats\r\n").await.unwrap();
    let mut output = vec![0; 4096];
    let len = stream.read(&mut output).await.unwrap();
    let output = String::from_utf8_lossy(&output[..len]).into_owned();
    for (command, calls, ends) in [
        ("set", 3, "rejected_calls=0,failed_calls=0"),
        ("incr", 1, "rejected_calls=0,failed_calls=1"),
        ("get", 0, "rejected_calls=1,failed_calls=0"),
        ("config|set", 1, "rejected_calls=0,failed_calls=0"),
    ] {
        let begin = format!("cmdstat_{command}:calls={calls},usec=");
        let line = output.lines().find(|line| line.starts_with(&begin));
        assert!(line.is_some_and(|line| line.ends_with(ends)), "{output}");
    }
    ask(&mut stream, "CONFIG RESETSTAT\r\n", "+OK\r\n").await;
    // A parameter with a fixed value can be set to that value only.
    ask(&mut stream, "CONFIG SET save \"\" maxmemory 0\r\n", "+OK\r\n").await;
    let fixed =
        "-ERR CONFIG SET failed (possibly related to argument 'save') - can't set immutable config\r\n";
    ask(&mut stream, "CONFIG SET save 60\r\n", fixed).await;
}

#[tokio::test]
async fn a_setting_of_the_cluster_holds_until_a_client_or_the_node_sets_another() {
    let (mut stream, _, _stop) = serve(limits()).await;
    let shown = |value: &str, source: &str| {
        let json = format!("{{\"timeout\":{{\"value\":\"{value}\",\"source\":\"{source}\"}}}}");
        format!("${}\r\n{json}\r\n", json.len())
    };
    let steps = [
        ("CASK.CONFIG SET timeout 12", ("12", "cluster")),
        ("CONFIG SET timeout 9", ("9", "CONFIG SET, until this node stops")),
        ("CONFIG REWRITE", ("9", "cluster")),
        ("CONFIG SET client_idle_s 7", ("7", "CONFIG SET, until this node stops")),
        // A new value in the settings file or of the cluster replaces that of CONFIG SET.
        ("CASK.CONFIG SET client_idle_s 13", ("13", "cluster")),
        ("CONFIG SET timeout 7", ("7", "CONFIG SET, until this node stops")),
        ("CASK.CONFIG RESET timeout", ("0", "default")),
        ("CONFIG REWRITE", ("0", "default")),
    ];
    for (command, (value, source)) in steps {
        ask(&mut stream, &format!("{command}\r\n"), "+OK\r\n").await;
        ask(&mut stream, "CASK.CONFIG GET timeout\r\n", &shown(value, source)).await;
        let present = format!("*2\r\n$7\r\ntimeout\r\n${}\r\n{value}\r\n", value.len());
        ask(&mut stream, "CONFIG GET timeout\r\n", &present).await;
    }
    let refused = "-ERR CONFIG SET failed (possibly related to argument 'sync') - can't set immutable \
        config: sync needs a restart: set it in the settings file, by --sync or by CASKADE_SYNC, and restart \
        the node\r\n";
    ask(&mut stream, "CASK.CONFIG SET sync never\r\n", refused).await;
    ask(&mut stream, "CASK.CONFIG SET timeout\r\n", "-ERR CASK.CONFIG takes GET").await;
}

#[tokio::test]
async fn resp3_applies_from_hello_on() {
    let (mut stream, _, _stop) = serve(limits()).await;
    ask(&mut stream, "CLIENT ID\r\n", ":").await;
    let mut id = String::from(":");
    while !id.ends_with('\n') {
        id.push(stream.read_u8().await.unwrap().into());
    }
    let greeting =
        "%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n$7\r\nversion\r\n$5\r\n7.4.0\r\n$5\r\nproto\r\n:3\r\n";
    ask(&mut stream, "GET a\r\nHELLO 3\r\n", &format!("$-1\r\n{greeting}")).await;
    ask(&mut stream, "", &format!("$2\r\nid\r\n{id}")).await;
    let rest = "$4\r\nmode\r\n$7\r\ncluster\r\n$4\r\nrole\r\n$6\r\nmaster\r\n$7\r\nmodules\r\n*0\r\n";
    ask(&mut stream, "GET a\r\n", &format!("{rest}_\r\n")).await;
}

#[tokio::test]
async fn a_command_of_many_keys_is_executed_in_steps() {
    let (mut stream, _, _stop) = serve(limits()).await;
    let keys: Vec<String> = (0..2000).map(|number| format!("slow{number}")).collect();
    let pairs: Vec<String> = keys.iter().map(|key| format!("{key} v")).collect();
    ask(&mut stream, &format!("MSET {}\r\n", pairs.join(" ")), "+OK\r\n").await;
    ask(&mut stream, &format!("EXISTS {}\r\n", keys.join(" ")), ":2000\r\n").await;
}

#[tokio::test]
async fn input_that_is_not_resp_gets_an_error_and_ends_the_connection() {
    let (mut stream, _, _stop) = serve(limits()).await;
    ask(&mut stream, "SET slow 1\r\n*x\r\n", "+OK\r\n-ERR Protocol error: invalid multibulk length\r\n")
        .await;
    assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
}

#[tokio::test]
async fn one_connection_too_many_gets_the_error() {
    let limits = ClientLimits { connections_max: 1.into(), ..limits() };
    let (mut first, addr, _stop) = serve(limits).await;
    ask(&mut first, "PING\r\n", "+PONG\r\n").await;
    let mut second = TcpStream::connect(addr).await.unwrap();
    ask(&mut second, "", "-ERR max number of clients reached\r\n").await;
    ask(&mut first, "PING\r\n", "+PONG\r\n").await;
}

#[tokio::test]
async fn a_stop_answers_the_commands_that_were_read_and_closes() {
    let (mut stream, _, stop) = serve(limits()).await;
    ask(&mut stream, "PING\r\n", "+PONG\r\n").await;
    stream.write_all(b"SET slow 1\r\nQUIT\r\n").await.unwrap();
    tokio::time::sleep(Duration::from_millis(1)).await;
    drop(stop);
    let mut output = String::new();
    stream.read_to_string(&mut output).await.unwrap();
    assert!(["", "+OK\r\n+OK\r\n"].contains(&output.as_str()), "{output}");
}

/// Returns a SET of `len` bytes, and the same without the last byte of its value.
fn set_and_its_begin(key: &str, len: usize) -> (String, String) {
    let head = format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${len}\r\n", key.len());
    (format!("{head}{}\r\n", "v".repeat(len)), format!("{head}{}", "v".repeat(len - 1)))
}

#[tokio::test]
async fn reply_over_the_limit_is_refused() {
    let (mut stream, _, _stop) = serve(limits()).await;
    ask(&mut stream, &set_and_its_begin("a", 1 << 20).0, "+OK\r\n").await;
    ask(&mut stream, &set_and_its_begin("slow", 1 << 20).0, "+OK\r\n").await;
    let refusal = "-ERR the reply would be longer than 17825792 bytes: ask for less at once\r\n";
    let not_atomic = "-ERR the values that one transaction writes and returns are too large together; \
                      nothing was done; divide the work into smaller commands\r\n";
    for key in [" a", " slow"] {
        ask(&mut stream, &format!("MGET{}\r\n", key.repeat(18)), refusal).await;
        ask(&mut stream, &format!("MGET{}\r\n", key.repeat(1200)), not_atomic).await;
        ask(&mut stream, &format!("MGET{} none\r\n", key.repeat(2)), "*3\r\n$1048576\r\nvvv").await;
        let mut rest = vec![0; "*3\r\n$1048576\r\n\r\n$1048576\r\n\r\n$-1\r\n".len() + (2 << 20) - 17];
        stream.read_exact(&mut rest).await.unwrap();
        ask(&mut stream, "PING\r\n", "+PONG\r\n").await;
    }
}

#[tokio::test]
async fn large_requests_have_a_bound_together_and_small_ones_are_served_beside_them() {
    let limits = limits();
    limits.pool.limit_clients(3 << 20);
    let (mut first, addr, _stop) = serve(limits).await;
    let (whole, begin) = set_and_its_begin("a", 1 << 20);
    let mut stalled = futures::stream::FuturesUnordered::from_iter((0..4).map(|_| async {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        stream.write_all(begin.as_bytes()).await.unwrap();
        let mut output = String::new();
        stream.read_to_string(&mut output).await.unwrap();
        output
    }));
    let output = futures::StreamExt::next(&mut stalled).await.unwrap();
    assert!(output.starts_with("-ERR out of memory: other clients need"), "{output}");
    ask(&mut first, "PING\r\n", "+PONG\r\n").await;
    ask(&mut first, &whole, "+OK\r\n").await;
}

#[tokio::test]
async fn clients_that_have_not_logged_in_have_redis_smaller_limits() {
    let (mut stream, addr, _stop) = serve(limits()).await;
    ask(&mut stream, "ACL SETUSER default resetpass >pw\r\n", "+OK\r\n").await;
    for (request, reply) in [
        ("*11\r\n", "-ERR Protocol error: unauthenticated multibulk length\r\n"),
        ("*2\r\n$4\r\nAUTH\r\n$16385\r\n", "-ERR Protocol error: unauthenticated bulk length\r\n"),
    ] {
        let mut stranger = TcpStream::connect(addr).await.unwrap();
        ask(&mut stranger, request, reply).await;
        assert_eq!(stranger.read(&mut [0; 8]).await.unwrap(), 0);
    }
    // Commands that arrive in one piece with the log-in have the limits of logged-in clients.
    let mut friend = TcpStream::connect(addr).await.unwrap();
    let large = set_and_its_begin("a", 100_000).0;
    ask(&mut friend, &format!("AUTH pw\r\n{large}PING\r\n"), "+OK\r\n+OK\r\n+PONG\r\n").await;
}
