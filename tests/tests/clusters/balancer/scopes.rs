//! Measures the scope of each command without keys, and compares it with its row. The cases are in
//! `scopes.txt`.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use caskade_tests::conformance::page::scopes_of;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, eventually, with_cluster};

use super::{LIMIT, STEP};
use crate::calls::{ask, shown};
use crate::real_programs::wait_until_ready;

/// Sends commands that have semicolons between them, and returns the last reply. `~` is a blank in a word.
fn exchange(wire: &mut Wire, commands: &str) -> Result<String> {
    let mut reply = String::new();
    for command in commands.split("; ") {
        let words =
            Vec::from_iter(command.split(' ').map(|word| word.replace('~', " ").replace("\\n", "\n")));
        reply = shown(&wire.ask(&Vec::from_iter(words.iter().map(String::as_str)))?);
    }
    Ok(reply)
}

/// Connects a client that blocks, and returns it with its id.
async fn blocked_client(addr: &str) -> Result<(Wire, String)> {
    let (mut wire, mut other) = (Wire::connect(addr)?, Wire::connect(addr)?);
    let id = ask(&mut wire, "CLIENT ID")?;
    wire.send(b"BLPOP nothing 0\r\n")?;
    let is_blocked = async || {
        ensure!(ask(&mut other, &format!("CLIENT LIST ID {id}"))?.contains(" flags=b "));
        Ok(())
    };
    eventually("a client blocks", STEP, is_blocked).await.map(|()| (wire, id))
}

/// Checks that the fields of a case show this scope.
async fn check(addrs: &[String], case: &str, scope: &str) -> Result<()> {
    let blocked = if case.contains("$ID") { Some(blocked_client(&addrs[2]).await?) } else { None };
    let node = ask(&mut Wire::connect(&addrs[2])?, "CLUSTER MYID")?;
    let case = case.replace("$ID", blocked.as_ref().map_or("", |(_, id)| id));
    let case = case.replace("$NODE", &node);
    let mut sender = Wire::connect(&addrs[0])?;
    let mut others = [Wire::connect(&addrs[0])?, Wire::connect(&addrs[1])?];
    // Whether the reply of the sender also is that of its neighbour, and that of another node.
    let expected = [scope != "connection", scope == "cluster"];
    match Vec::from_iter(case.split(" | "))[..] {
        ["elsewhere", _] => Ok(()),
        ["compare", question] => {
            let own = exchange(&mut sender, question)?;
            ensure!(!own.starts_with("ERR unknown") && !own.starts_with("ERR wrong"), "{own}");
            let replies = [exchange(&mut others[0], question)?, exchange(&mut others[1], question)?];
            ensure!(replies.each_ref().map(|it| *it == own) == expected, "{own:?} and {replies:?}");
            Ok(())
        }
        [action, question, marker] => {
            let count = |wire: &mut Wire| anyhow::Ok(exchange(wire, question)?.matches(marker).count());
            let before = [count(&mut others[0])?, count(&mut others[1])?];
            let reply = exchange(&mut sender, action)?;
            ensure!(scope != "connection" || count(&mut sender)? != before[0], "no effect after {reply}");
            eventually("the effect has its scope", STEP / 6, async || {
                let changed = [count(&mut others[0])? != before[0], count(&mut others[1])? != before[1]];
                ensure!(changed == expected, "{changed:?} after {reply}");
                Ok(())
            })
            .await
        }
        _ => bail!("the case has wrong fields"),
    }
}

#[test]
fn each_command_without_keys_has_the_scope_of_its_row() {
    with_cluster(Builder::new(3).sync("never").arg("--redirect", "proxy"), LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        let addrs = cluster.addrs();
        let scopes = scopes_of(&mut Wire::connect(&addrs[0])?)?;
        let mut unseen = BTreeSet::from_iter(scopes.keys().cloned());
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/clusters/balancer/scopes.txt");
        let (text, mut failures) = (std::fs::read_to_string(file)?, Vec::new());
        let listed =
            text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned);
        let helps = scopes.keys().filter(|name| name.ends_with("|HELP"));
        let helps = helps.map(|name| format!("{name} | compare | {}", name.replace('|', " ")));
        for line in listed.chain(helps) {
            let (names, case) = line.split_once(" | ").context("a case")?;
            let of_row = |name| scopes.get(name).with_context(|| format!("{name} has no scope"));
            let stated = names.split(' ').map(of_row).collect::<Result<BTreeSet<_>>>()?;
            unseen.retain(|name| names.split(' ').all(|it| it != name));
            for scope in stated {
                failures.extend(check(&addrs, case, scope).await.err().map(|it| format!("{line}: {it:#}")));
            }
        }
        ensure!(failures.is_empty() && unseen.is_empty(), "{}\nno case: {unseen:?}", failures.join("\n"));
        Ok(())
    });
}
