//! Other users of the machine find no password in the list of processes, and no user on the HTTP port.

use std::process::Command;

use anyhow::{Result, ensure};
use caskade_tests::{Builder, Program, binary, eventually, prometheus, run, tools};
use caskade_tests::{with_cluster, with_own_nodes};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{LIMIT, SOON};
use crate::passwords::ask;

const PASSWORD: &str = "hunter2";

async fn hides_password(program: &Program, shown: &str) -> Result<()> {
    eventually("the list of processes has no password", SOON, async || {
        let line = std::fs::read_to_string(format!("/proc/{}/cmdline", program.id()))?.replace('\0', " ");
        ensure!(line.contains(shown) && !line.contains(PASSWORD), "{line}");
        Ok(())
    })
    .await
}

/// Returns the whole answer to a request with the token.
async fn fetch_with_token(addr: &str, page: &str) -> Result<String> {
    let (mut stream, mut answer) = (TcpStream::connect(addr).await?, String::new());
    let request = format!("GET {page} HTTP/1.0\r\nAuthorization: Bearer {PASSWORD}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

#[test]
fn passwords_of_command_lines_work_and_are_not_in_the_list_of_processes() {
    with_own_nodes(LIMIT, async || {
        if !cfg!(target_os = "linux") {
            tools::skip("only Linux has the command lines in /proc");
            return Ok(());
        }
        let (folder, cluster) = (tempfile::tempdir()?, Builder::new(1).prepare()?);
        let (node, addr) = (cluster.node(0)?, cluster.node(0)?.addr());
        let mut caskd = Command::new(binary("caskd")?);
        caskd.args(node.command_line()).args(["--requirepass", PASSWORD, "--http-token=hunter2"]);
        let mut caskd = Program::start(caskd, &folder.path().join("caskd"))?;
        caskd.wait_for_line(SOON, |line| line.starts_with("ready")).await?;
        hides_password(&caskd, "--requirepass *** --http-token=***").await?;
        ask(node, ":hunter2", "PING").await?;
        let events = fetch_with_token(&node.http_addr(), "/v1/events").await?;
        ensure!(events.contains(" 200 OK"), "{events}");

        for (name, login, command, shown) in [
            ("caskctl", format!("--addr {addr} --pass hunter2"), "watch", "--pass ***"),
            ("caskctl", format!("--addr redis://:hunter2@{addr}"), "watch", "redis://***@"),
            ("casktop", format!("--addr {addr} --pass=hunter2"), "--once --rounds 600", "--pass=***"),
        ] {
            let tool = |words: &str| {
                let mut tool = Command::new(binary(name)?);
                tool.args(login.split(' ')).args(words.split(' '));
                anyhow::Ok(tool)
            };
            hides_password(&Program::start(tool(command)?, &folder.path().join(name))?, shown).await?;
            run(tool(if name == "caskctl" { "status" } else { "--once" })?).await?.success()?;
        }
        Ok(())
    });
}

#[test]
fn pages_without_a_token_show_only_what_a_client_gets_without_a_login() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        let (mut client, addr) = (node.client().await?, node.http_addr());
        let mut set_user = async |rules: &str| {
            client.ask::<()>(redis::cmd("ACL").arg("SETUSER").arg(Vec::from_iter(rules.split(' ')))).await
        };
        let index = prometheus::fetch(&addr, "/")?;
        let pages =
            Vec::from_iter(index.split([' ', ',', ':', '\n']).filter(|word| word.starts_with("/v1/")));
        ensure!(pages.contains(&"/v1/events"), "{index}");
        let is_denied =
            |page| prometheus::fetch(&addr, page).is_err_and(|it| it.to_string().contains(" 401 "));

        set_user("ann on ~payroll:*").await?;
        for page in &pages {
            prometheus::fetch(&addr, page)?;
            set_user(&format!("default -{}", page.replace("/v1/", "cask."))).await?;
            ensure!(is_denied(*page), "{page} ignores the rules of the default user");
        }
        set_user("default +@all >word").await?;
        for page in &pages {
            ensure!(is_denied(*page), "{page} needs no log-in");
        }
        for page in ["/metrics", "/healthz", "/readyz", "/livez", "/primary"] {
            ensure!(!prometheus::fetch(&addr, page)?.contains("payroll"), "{page} has the rules of a user");
        }
        Ok(())
    });
}
