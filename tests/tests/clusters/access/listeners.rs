//! The further ways to a node: more addresses, a port without TLS, and a Unix socket.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;

use anyhow::{Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, free_port, run, with_cluster, with_own_nodes};
use redis::AsyncConnectionConfig;
use redis::aio::MultiplexedConnection;

use super::{LIMIT, Lone, READY_MAX, ask, denial, make_certificates};
use crate::calls::talk;

async fn connect(url: &str) -> Result<MultiplexedConnection> {
    let config = AsyncConnectionConfig::new().set_response_timeout(Some(READY_MAX));
    Ok(redis::Client::open(url)?.get_multiplexed_async_connection_with_config(&config).await?)
}

#[test]
fn all_listeners_serve_the_same_keys_and_need_the_same_login() {
    with_own_nodes(LIMIT, async || {
        let mut node = Lone::new()?;
        node.caskctl(&["cert", "ca", "--dir", "tls"]).await?.success()?;
        make_certificates(&node).await?;
        let also = format!("127.0.0.1:{}", free_port()?);
        let plain = format!("127.0.0.1:{}", free_port()?);
        let socket = node.path("caskd.sock");
        // The file of a process that has died.
        drop(UnixListener::bind(&socket)?);
        node.flag("--tls-cert", node.path("tls/node.crt"));
        node.flag("--tls-key", node.path("tls/node.key"));
        node.flag("--requirepass", "secret");
        node.flag("--listen-also", &also);
        node.flag("--plain-listen", &plain);
        node.flag("--unix-socket", &socket);
        node.start("127.0.0.1").await?;
        ensure!(socket.metadata()?.permissions().mode() & 0o777 == 0o660);

        let with_tls = ["--tls", "--cacert", "tls/ca.crt", "--pass", "secret", "set", "k", "1"];
        node.caskctl(&with_tls).await?.success()?;
        for url in [format!("redis://{plain}"), format!("unix://{}", socket.display())] {
            let mut client = connect(&url).await?;
            ensure!(denial(&mut client, "GET k").await?.contains("Authentication required"), "{url}");
            ask(&mut client, "AUTH secret").await?;
            ensure!(ask(&mut client, "GET k").await? == redis::Value::BulkString(b"1".to_vec()), "{url}");
            // A client that waits must not be taken for one that has left.
            ensure!(ask(&mut client, "BLPOP nothing 0.3").await? == redis::Value::Nil, "{url}");
        }
        let mut further = std::process::Command::new(caskade_tests::binary("caskctl")?);
        further.args(["--addr", &also]).args(with_tls).current_dir(node.folder.path());
        run(further).await?.success()?;

        let mut second = Lone::new()?;
        second.flag("--unix-socket", &socket);
        let refusal = run(second.command("127.0.0.1")?).await?.refusal()?;
        ensure!(refusal.contains("(unix_socket)") && socket.exists(), "{refusal}");
        node.stop().await?;
        ensure!(!socket.exists(), "the socket's file is left");
        Ok(())
    });
}

#[test]
fn config_set_changes_the_password_of_all_nodes() {
    with_cluster(Builder::new(2), LIMIT, async |cluster| {
        let admin = &mut Wire::connect(&cluster.node(0)?.addr())?;
        let other = cluster.node(1)?.addr();
        talk(admin, &[("CONFIG SET requirepass wrong timeout soon", "ERR CONFIG SET failed*")])?;
        talk(&mut Wire::connect(&other)?, &[("GET k", "null")])?;
        talk(
            admin,
            &[("CONFIG SET requirepass old", "OK"), ("CONFIG SET REQUIREPASS new timeout 900", "OK")],
        )?;
        let logins = [("GET k", "NOAUTH*"), ("AUTH old", "WRONGPASS*"), ("AUTH new", "OK")];
        talk(&mut Wire::connect(&other)?, &logins)?;
        talk(admin, &[("CONFIG GET timeout", "timeout 900")])?;
        admin.ask(&["CONFIG", "SET", "requirepass", ""])?;
        talk(&mut Wire::connect(&other)?, &[("GET k", "null")])
    });
}
