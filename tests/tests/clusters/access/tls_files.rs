//! TLS files as people make them with OpenSSL: each serves, or the node names the cause and the remedy.

use anyhow::{Result, ensure};
use caskade_tests::{Finished, run, tools, wait_for_log, with_own_nodes};

use super::{LIMIT, Lone, READY_MAX, run_in};

const P_256: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

async fn openssl(node: &Lone, words: &str) -> Result<String> {
    run_in(tools::command("openssl")?.args(words.split(' ')).current_dir(node.folder.path())).await?.success()
}

async fn self_signed(node: &Lone, name: &str, key: &str) -> Result<()> {
    openssl(node, &format!("req -x509 {key} -subj /CN={name} -keyout {name}.key -out {name}.crt"))
        .await
        .map(drop)
}

/// Gives the node the files of this name.
fn serve_with(node: &mut Lone, name: &str) {
    node.flags.clear();
    node.flag("--tls-cert", node.path(&format!("{name}.crt")));
    node.flag("--tls-key", node.path(&format!("{name}.key")));
}

async fn ping(node: &Lone, flags: &str) -> Result<Finished> {
    let mut command = tools::command("redis-cli")?;
    command.args(["-p", &node.port.to_string(), "--tls"]).args(flags.split(' ')).arg("PING");
    run_in(command.current_dir(node.folder.path())).await
}

#[test]
fn certificate_of_version_1_serves_and_that_of_a_client_is_logged_once_with_its_remedy() {
    with_own_nodes(LIMIT, async || {
        let mut node = Lone::new()?;
        self_signed(&node, "ca", P_256).await?;
        openssl(&node, "req -newkey rsa:2048 -nodes -subj /CN=old -keyout old.key -out old.csr").await?;
        openssl(&node, "x509 -req -in old.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out old.crt").await?;
        if !openssl(&node, "x509 -in old.crt -noout -text").await?.contains("Version: 1 ") {
            tools::skip("this OpenSSL makes no certificates of version 1");
            return Ok(());
        }
        serve_with(&mut node, "old");
        node.flag("--tls-ca", node.path("ca.crt"));
        node.flag("--tls-auth-clients", "optional");
        node.start("127.0.0.1").await?;
        ensure!(ping(&node, "--cacert ca.crt").await?.stdout.contains("PONG"));
        let began = std::time::Instant::now();
        for _ in 0..3 {
            ensure!(
                !ping(&node, "--cacert ca.crt --cert old.crt --key old.key").await?.stdout.contains("PONG")
            );
        }
        let log = wait_for_log("is of version 1; sign it again", READY_MAX, || node.log()).await?;
        let lines_max = 1 + began.elapsed().as_secs() / 10;
        ensure!(log.matches("a TLS handshake failed").count() as u64 <= lines_max, "{log}");
        Ok(())
    });
}

#[test]
fn one_self_signed_certificate_serves_both_sides_and_admits_no_other() {
    with_own_nodes(LIMIT, async || {
        let mut node = Lone::new()?;
        self_signed(&node, "both", P_256).await?;
        openssl(&node, &format!("req -x509 {P_256} -subj /CN=both -keyout twin.key -out twin.crt")).await?;
        serve_with(&mut node, "both");
        node.flag("--tls-ca", node.path("both.crt"));
        node.start("127.0.0.1").await?;
        for (flags, is_admitted) in [
            ("--cacert both.crt --cert both.crt --key both.key", true),
            ("--cacert both.crt --cert twin.crt --key twin.key", false),
            ("--cacert both.crt", false),
        ] {
            ensure!(ping(&node, flags).await?.stdout.contains("PONG") == is_admitted, "{flags}");
        }
        Ok(())
    });
}

#[test]
fn unusable_key_is_refused_with_the_command_that_makes_a_usable_one() {
    with_own_nodes(LIMIT, async || {
        let mut node = Lone::new()?;
        self_signed(&node, "large", "-newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes").await?;
        self_signed(&node, "locked", "-newkey rsa:2048 -passout pass:secret").await?;
        self_signed(&node, "older", P_256).await?;
        openssl(&node, "ec -in older.key -aes128 -passout pass:secret -out older.locked").await?;
        std::fs::rename(node.path("older.locked"), node.path("older.key"))?;
        let passphrase = "has a passphrase; store it without one, by `openssl pkey -in ";
        let curve = "P-521 is not supported; make one with `openssl genpkey ";
        for (name, cause) in [("large", curve), ("locked", passphrase), ("older", passphrase)] {
            serve_with(&mut node, name);
            let refusal = run(node.command("127.0.0.1")?).await?.refusal()?;
            let words = Vec::from_iter(refusal.split_whitespace()).join(" ");
            ensure!(words.contains(cause), "{name}: {refusal}");
        }
        Ok(())
    });
}
