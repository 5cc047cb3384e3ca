//! `doctor`: causes of trouble in a cluster or on a machine, with their remedies.

use std::collections::BTreeMap;
use std::fs;

use anyhow::Context as _;
use caskade_api::doctor::{self, DATABASE_MOVE, Examined, Finding, Member, Severity};
use caskade_api::sorting::IndexSort;
use caskade_api::{MemberStatus, Status, machine};
use redis::cmd;
use serde::Serialize;

use super::database::about_move;
use crate::advice;
use crate::args::DoctorArgs;
use crate::client::{Addr, Client, ClientError};
use crate::exit::Exit;
use crate::members::{self, Answer};
use crate::output::Output;

/// One element of the output with `--json`.
#[derive(Serialize)]
struct JsonFinding<'a> {
    #[serde(flatten)]
    finding: &'a Finding,
    advice: bool,
}

/// Runs `caskctl doctor`.
pub(crate) async fn run(addr: &Addr, args: &DoctorArgs, out: &mut Output) -> anyhow::Result<Exit> {
    if args.local { local(addr, args, out).await } else { cluster(addr, args, out).await }
}

async fn cluster(addr: &Addr, args: &DoctorArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let mut client = Client::connect(addr).await?;
    let status = client.question(&cmd("CASK.STATUS")).await?;
    let nodes = client.question(&cmd("CASK.NODES")).await?;
    let ring = client.question(&cmd("CASK.RING")).await?;
    let status: Status = client.read(&status)?;
    let members = ask_members(addr, &status.members).await;
    let (nodes, ring) = (client.read(&nodes)?, client.read(&ring)?);
    let mut found = doctor::examine(&Examined { status, nodes, ring, members });
    // The other findings must not depend on this answer, which a user's rights or a recording may lack.
    if let Some((cause, remedy)) = client.databases().await.ok().as_ref().and_then(about_move) {
        found.push(Finding { check: DATABASE_MOVE.name, severity: DATABASE_MOVE.severity, cause, remedy });
    }
    report(found, doctor::checks(), args, out)
}

/// Examines this machine, on which the asked node runs.
async fn local(addr: &Addr, args: &DoctorArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let mut client = Client::connect(addr).await?;
    let settings: BTreeMap<String, String> = client.ask(cmd("CONFIG").arg("GET").arg("*")).await?;
    let info: String = client.ask(cmd("INFO").arg("server")).await?;
    let status = client.question(&cmd("CASK.STATUS")).await?;
    let number = info.lines().find_map(|line| line.strip_prefix("process_id:"));
    let process = crate::platform::process_folder(number.unwrap_or_default().trim_end()).context(
        "--local needs Linux; nothing was examined; run `caskd check` with the settings of the node",
    )?;
    let place = fs::read_link(process.join("cwd")).with_context(|| {
        format!(
            "cannot examine the process of the node at {addr}; run this command on its machine, as its user \
             or as root; before the first start of a node, run `caskd check` there"
        )
    })?;
    let path = |name: &str| Some(place.join(settings.get(name).filter(|path| !path.is_empty())?));
    let data_dir = path("data_dir").context("the node does not report its data directory")?;
    let number = |name: &str| settings.get(name).and_then(|number| number.parse::<u64>().ok()).unwrap_or(0);
    let mut found = machine::read(&process, &data_dir)
        .with_context(|| format!("cannot examine the file system of {}", data_dir.display()))?;
    found.open_files_wanted = number("max_clients") + number("max_open_files");
    found.disk = client.read::<Status>(&status)?.disk;
    let secrets =
        ["cluster_secret_file", "cluster_second_secret_file", "tls_key"].into_iter().filter_map(path);
    found.private_files = machine::private_files(secrets.chain([data_dir.join("node.key")]));
    report(doctor::examine_machine(&found), doctor::machine_checks(), args, out)
}

/// Returns the exit code for findings, the most urgent first.
pub(crate) fn exit_of(found: &[Finding]) -> Exit {
    match found.first().map(|finding| finding.severity) {
        None => Exit::Done,
        Some(Severity::Warning) => Exit::No,
        Some(Severity::Error) => Exit::Unavailable,
    }
}

/// Formats findings with their remedies.
pub(crate) fn list(found: &[Finding]) -> String {
    found.iter().map(|finding| format!("{finding}\n")).collect()
}

/// Formats findings with their likely remedies, and names the flag for the others if there are any.
fn list_likely(found: &[Finding]) -> String {
    let mut shortened: Vec<Finding> = found.to_vec();
    for finding in &mut shortened {
        finding.remedy.truncate(finding.remedy.find('\n').unwrap_or(finding.remedy.len()));
    }
    let hint: &str = if shortened == found { "" } else { "add --all-remedies for the other remedies\n" };
    list(&shortened) + hint
}

fn report(
    mut found: Vec<Finding>,
    checks: usize,
    args: &DoctorArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    found.index_sort_by_key(|finding| (finding.severity, finding.is_advice()));
    for finding in &mut found {
        finding.remedy = advice::for_this_cluster(&finding.remedy);
    }
    let findings = match found.len() {
        0 => " found nothing".to_owned(),
        1 => ", 1 finding".to_owned(),
        more => format!(", {more} findings"),
    };
    let rows = found.iter().map(|finding| JsonFinding { finding, advice: finding.is_advice() });
    let listed: String = if args.all_remedies { list(&found) } else { list_likely(&found) };
    match out.json {
        true => out.line(&serde_json::to_string(&Vec::from_iter(rows))?)?,
        false => out.report(&format!("{listed}{checks} checks{findings}"))?,
    }
    out.flush()?;
    found.retain(|finding| args.strict || !finding.is_advice());
    Ok(exit_of(&found))
}

/// Asks each member that is up for its settings and statistics.
async fn ask_members(addr: &Addr, all: &[MemberStatus]) -> BTreeMap<String, Member> {
    let up = all.iter().filter(|member| member.state == "up").cloned().collect();
    let answers = members::ask(addr, up, ask_member).await;
    let member = |answer: Answer<Member>| {
        let unreachable = |why| Member { unreachable: Some(why), ..Member::default() };
        (answer.member.id, answer.answer.unwrap_or_else(unreachable))
    };
    answers.into_iter().map(member).collect()
}

async fn ask_member(mut client: Client) -> Result<Member, ClientError> {
    let settings = client.ask(cmd("CONFIG").arg("GET").arg("*")).await?;
    let info: String = client.ask(cmd("INFO").arg("everything")).await?;
    let users: Vec<String> = client.ask(cmd("ACL").arg("LIST")).await?;
    let pairs = info.lines().filter_map(|line| line.split_once(':'));
    let mut member = Member {
        unreachable: None,
        settings,
        info: pairs.map(|(name, value)| (name.to_owned(), value.trim_end().to_owned())).collect(),
        needs_no_password: users.iter().any(|user| is_open(user)),
    };
    member.note_status(&members::status(&mut client).await?);
    // A user may lack this right.
    member.note_clients(&client.ask::<String>(cmd("CLIENT").arg("LIST")).await.unwrap_or_default());
    Ok(member)
}

/// Returns whether a line of `ACL LIST` is that of the default user, and it has no password.
fn is_open(user: &str) -> bool {
    let words: Vec<&str> = user.split(' ').collect();
    words.get(1) == Some(&"default") && words.contains(&"on") && words.contains(&"nopass")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_for_the_other_remedies_is_named_only_if_there_are_some() {
        let found = |remedy: &str| {
            let (cause, remedy) = ("it is down".to_owned(), remedy.to_owned());
            [Finding { check: "node-down", severity: Severity::Warning, cause, remedy }]
        };
        let likely = "warning: it is down (node-down)\n  start it\n";
        assert_eq!(list_likely(&found("start it")), likely);
        let hint = "add --all-remedies for the other remedies\n";
        assert_eq!(list_likely(&found("start it\nor replace it")), format!("{likely}{hint}"));
    }

    #[test]
    fn default_user_without_password_is_recognised() {
        assert!(is_open("user default on nopass sanitize-payload ~* &* +@all"));
        assert!(!is_open("user default on #5e88 ~* &* +@all"));
        assert!(!is_open("user app on nopass ~* +get") && !is_open("user default off nopass"));
    }
}
