//! Frameworks and libraries that keep caches, sessions, locks and rate limits in Redis, on one node and on
//! three, while a node is killed. Renders their table in `docs/clients.md`.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::balancer::Balancer;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, NodeJs, Python, pages, run_for, tools, with_cluster};
use futures::future::try_join_all;

use super::queues;
use super::redis_clients::kill_one;

/// Includes the time to install all packages.
const LIMIT: Duration = Duration::from_secs(400);
const SCRIPT_MAX: Duration = Duration::from_secs(90);
/// Seconds for which each script works: a node is killed and comes back meanwhile.
const LOAD_S: u32 = 10;

/// Program that runs a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Language {
    Python,
    Node,
    Php,
}

/// A tested framework.
struct Framework {
    name: &'static str,
    language: Language,
    /// File in `tests/clients/frameworks`.
    script: &'static str,
    works: &'static str,
    /// The part that does not work, and why.
    lacks: &'static str,
}

const FRAMEWORKS: &[Framework] = &[
    Framework {
        name: "Django",
        language: Language::Python,
        script: "django_caches.py",
        works: "the cache with all its methods, `set_many` included; sessions in the cache",
        lacks: "",
    },
    Framework {
        name: "Flask-Session, Flask-Limiter",
        language: Language::Python,
        script: "flask_sessions.py",
        works: "sessions; limits with the strategies `fixed-window` and `sliding-window-counter`",
        lacks: "",
    },
    Framework {
        name: "limits (slowapi)",
        language: Language::Python,
        script: "limits_fixed.py",
        works: "fixed and moving windows, sliding window counters",
        lacks: "",
    },
    Framework {
        name: "Celery",
        language: Language::Python,
        script: "celery_results.py",
        works: "the result backend",
        lacks: "",
    },
    Framework {
        name: "redlock-py",
        language: Language::Python,
        script: "redlock_locks.py",
        works: "locks, with one address",
        lacks: "Give it one address: the nodes of a cluster are not independent servers.",
    },
    Framework {
        name: "express-session with connect-redis",
        language: Language::Node,
        script: "express_sessions.js",
        works: "sessions",
        lacks: "",
    },
    Framework {
        name: "rate-limiter-flexible, redlock, ioredis",
        language: Language::Node,
        script: "ioredis_limits.js",
        works: "limits; locks, with one address",
        lacks: "",
    },
    Framework {
        name: "PHP sessions, phpredis",
        language: Language::Php,
        script: "php_sessions.php",
        works: "sessions with locking; MULTI over any keys",
        lacks: "Set a read time-out: phpredis waits for it after an error reply to EXEC, such as `UNKNOWN`.",
    },
];

/// Commands that clients send by themselves, as recorded from them.
const RECORDED: &[(&str, &[&str])] = &[
    (
        "Spring Data Redis (Lettuce), cache",
        &[
            "HELLO 3",
            "CLIENT SETINFO lib-name Lettuce",
            "CLIENT SETINFO lib-ver 6.5.0",
            "SET cache::1 value PX 60000",
            "EXISTS cache~lock",
            "GET cache::1",
            "KEYS cache::*",
            "DEL cache::1",
        ],
    ),
    (
        "StackExchange.Redis (.NET)",
        &[
            "CLIENT SETNAME web-1",
            "CLIENT SETINFO lib-name SE.Redis",
            "CONFIG GET slave-read-only",
            "CONFIG GET databases",
            "INFO replication",
            "INFO server",
            "CLUSTER NODES",
            "ECHO text",
            "PING",
        ],
    ),
    (
        "Rails (redis_cache_store)",
        &[
            "HELLO 3",
            "CLIENT SETINFO LIB-NAME redis-rb",
            "SET views/1 text PX 60000",
            "MGET views/1 views/2",
            "INCRBY hits 1",
            "EXPIRE hits 60 NX",
            "UNLINK views/1 hits",
        ],
    ),
];

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/frameworks")
}

/// Packages of all scripts.
struct Packages {
    python: Python,
    node: NodeJs,
}

impl Packages {
    /// Installs them; returns `None` if that is not possible here.
    async fn install() -> Result<Option<Self>> {
        let wanted = [
            "django~=5.2",
            "flask~=3.1",
            "flask-session~=0.8",
            "flask-limiter~=4.1",
            "celery~=5.5",
            "redlock-py~=1.0",
            "redis~=6.4",
        ];
        let php = tools::command("php")?.args(["-r", "exit(extension_loaded('redis') ? 0 : 1);"]).status();
        if !php.is_ok_and(|status| status.success()) {
            return Err(tools::missing(anyhow::anyhow!("no PHP with phpredis (Debian: php-cli, php-redis)")));
        }
        let (python, node) = tokio::try_join!(Python::with(&wanted), NodeJs::install())?;
        Ok(python.map(|python| Self { python, node }))
    }

    /// Runs the script of a framework for some seconds.
    async fn run(&self, framework: &Framework, seconds: u32, addr: &str) -> Result<()> {
        let (script, args) = (folder().join(framework.script), [seconds.to_string(), addr.to_owned()]);
        let output = match framework.language {
            Language::Python => self.python.run(&script, args).await,
            Language::Node => {
                let mut command = self.node.command(&script);
                command.args(args);
                run_for(command, SCRIPT_MAX).await?.success()
            }
            Language::Php => {
                let mut command = tools::command("php")?;
                command.arg(script).args(args);
                run_for(command, SCRIPT_MAX).await?.success()
            }
        };
        let output = output.with_context(|| framework.name)?;
        ensure!(output.trim() == "ok", "{}: {output}", framework.name);
        Ok(())
    }
}

/// Runs all scripts at one time, through one address.
async fn run_all(addr: &str, packages: &Packages, seconds: u32) -> Result<()> {
    try_join_all(FRAMEWORKS.iter().map(|framework| packages.run(framework, seconds, addr))).await?;
    Ok(())
}

#[test]
fn frameworks_work_on_one_node_and_on_three_while_one_is_killed() {
    with_cluster(Builder::new(3).sync("interval:20"), LIMIT, async |cluster| {
        let Some(packages) = Packages::install().await? else { return Ok(()) };
        // The scripts do not reconnect, so none of their connections is with the node that is killed.
        let balancer = Balancer::start(vec![cluster.node(0)?.addr(), cluster.node(2)?.addr()])?;
        let (worked, killed) = tokio::join!(run_all(balancer.addr(), &packages, LOAD_S), kill_one(cluster));
        killed?;
        worked?;
        let alone = Builder::new(1).sync("interval:20").start().await?;
        run_all(&alone.node(0)?.addr(), &packages, 1).await
    });
}

#[test]
fn commands_that_clients_send_by_themselves_are_answered() {
    with_cluster(Builder::new(3), Duration::from_secs(60), async |cluster| {
        for (client, commands) in RECORDED {
            let mut wire = Wire::connect(&cluster.node(1)?.addr())?;
            for command in *commands {
                let reply = wire.ask(&command.split(' ').collect::<Vec<_>>())?;
                // A client learns from this error that it has reached a single server.
                let is_probe = command.starts_with("CLUSTER ");
                ensure!(reply.error().is_some() == is_probe, "{client}: {command}: {reply:?}");
            }
        }
        Ok(())
    });
}

fn render() -> Result<String> {
    let mut text = String::from(
        "\nThe tests run these frameworks on one node, and on three nodes while one is killed. The failover \
         delays requests.\n\n| framework | tested features | caveats |\n|---|---|---|\n",
    );
    for Framework { name, works, lacks, .. } in FRAMEWORKS {
        writeln!(text, "| {name} | {works} | {lacks} |")?;
    }
    text.push_str(
        "\nThey run these [queues](data.md#queues) with default settings, on one node and on three:\n\n\
         | framework | tested features |\n|---|---|\n",
    );
    for (name, _, works) in queues::FRAMEWORKS {
        writeln!(text, "| {name} | {works} |")?;
    }
    text.push_str("\nFor these clients, the tests only replay recorded commands:\n\n");
    for (client, _) in RECORDED {
        writeln!(text, "- {client}")?;
    }
    Ok(text + "\n")
}

#[test]
fn the_page_of_frameworks_is_up_to_date() -> Result<()> {
    pages::check_part("docs/clients.md", "frameworks", &render()?)
}
