//! Topology operations: previews as tables, commits with `--commit`, and the running plan.
//!
//! Invariant: a commit carries the token of the preview printed before it. The node executes exactly that
//! plan, or nothing.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};
use caskade_api::{PlanAnswer, PlanDone, PlanMove, PlanPreview, PlanShare, PlanStatus, Status, saved};
use caskade_client::units;

use crate::args::{PlanArgs, PlanCommand, Throttle};
use crate::client::{Addr, Client};
use crate::command::health;
use crate::exit::Exit;
use crate::members;
use crate::output::{Output, count, row, table};

/// Runs one command of `caskctl plan`.
pub(crate) async fn run(addr: &Addr, args: &PlanArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let saved = match &args.command {
        PlanCommand::Apply { file } => Some(read(file)?),
        _ => None,
    };
    let mut words = saved.as_ref().map_or_else(|| words(&args.command), |saved| saved.words.clone());
    let mut client = Client::connect(addr).await?;
    let names =
        if is_operation(&args.command) { members::names(&mut client).await } else { Status::default() };
    let mut unnamed = names.clone();
    for node in nodes_in(&mut words) {
        members::replace_by_id(&unnamed, node)?;
        // The new node of a replacement may have the name and the address of the old one.
        unnamed.members.retain(|member| member.id != *node);
    }
    if args.stage {
        ensure!(can_be_staged(&args.command), "only changes of the nodes that hold the data can be staged");
        words.insert(0, "STAGE".to_owned());
        let json = ask(&mut client, "CASK.PLAN", &words).await?;
        let staged = preview(&client.read(&json)?, &names);
        return print(out, &json, &format!("{staged}\n{}", row("to do it", "caskctl plan show --commit")));
    }
    if !is_operation(&args.command) {
        let json = ask(&mut client, "CASK.PLAN", &words).await?;
        let mut state: PlanAnswer = client.read(&json)?;
        if !state.staged.is_empty() {
            state.staged = with_names(&state.staged, &members::names(&mut client).await);
        }
        return print(out, &json, &answer(&state));
    }
    let json = ask(&mut client, "CASK.PLAN", &words).await?;
    let plan: PlanPreview = client.read(&json)?;
    if saved.is_some_and(|saved| saved.token != plan.token) {
        anyhow::bail!(
            "the file is of another cluster, or the nodes or their places have changed since the file was \
             written, and the operation would lead to another plan; nothing was changed; write the file \
             again, and compare"
        );
    }
    if !args.commit {
        return print(
            out,
            &json,
            &format!("{}\n{}", preview(&plan, &names), row("to do it", next(&plan)).trim_end()),
        );
    }
    if plan.token.is_empty() {
        anyhow::bail!("this operation cannot be committed; nothing was changed; {}", plan.next);
    }
    if !out.json {
        out.line(preview(&plan, &names).trim_end())?;
        out.line("")?;
    }
    let mut committed = words;
    committed.push(plan.token.clone());
    let json = ask(&mut client, "CASK.COMMIT", &committed).await?;
    let done = print(out, &json, &answer(&client.read(&json)?))?;
    if args.wait {
        health::outlive_node(addr, &names);
        health::wait_for_plan(addr).await?;
    }
    Ok(done)
}

/// Reads a preview that `plan ... --json` wrote.
fn read(file: &Path) -> anyhow::Result<PlanPreview> {
    let text =
        fs::read(file).and_then(saved::decode).with_context(|| format!("cannot read {}", file.display()))?;
    let saved: PlanPreview = serde_json::from_slice(&text)
        .with_context(|| format!("{} is no plan: write one with plan ... --json", file.display()))?;
    ensure!(
        !saved.token.is_empty() && !saved.words.is_empty(),
        "{} has no operation that can be committed",
        file.display()
    );
    Ok(saved)
}

async fn ask(client: &mut Client, name: &str, words: &[String]) -> anyhow::Result<String> {
    let mut command = redis::cmd(name);
    for word in words {
        command.arg(word);
    }
    Ok(client.question(&command).await?)
}

fn print(out: &mut Output, json: &str, text: &str) -> anyhow::Result<Exit> {
    match out.json {
        true => out.line(json)?,
        false => out.report(text.trim_end())?,
    }
    out.flush()?;
    Ok(Exit::Done)
}

/// Returns whether the command has a preview and a commit.
fn is_operation(command: &PlanCommand) -> bool {
    !matches!(
        command,
        PlanCommand::Status(_)
            | PlanCommand::Pause
            | PlanCommand::Resume
            | PlanCommand::Abort
            | PlanCommand::Throttle { .. }
            | PlanCommand::Auto { .. }
            | PlanCommand::Unstage
    )
}

/// Returns whether the command is an operation that can wait for others.
fn can_be_staged(command: &PlanCommand) -> bool {
    is_operation(command) && !matches!(command, PlanCommand::Join { .. } | PlanCommand::Show)
}

/// Returns the words that a node reads for a command; none for `plan apply`, whose words are in a file.
fn words(command: &PlanCommand) -> Vec<String> {
    let loss = |accepted: &bool| if *accepted { "ACCEPT-LOSS" } else { "" }.to_owned();
    let words = match command {
        PlanCommand::Apply { .. } => Vec::new(),
        PlanCommand::Status(_) => vec!["STATUS".to_owned()],
        PlanCommand::Join { weight, zone } => {
            ["JOIN", "WEIGHT", &weight.to_string(), "ZONE", zone].map(str::to_owned).to_vec()
        }
        PlanCommand::Leave { node } => vec!["LEAVE".to_owned(), node.clone()],
        PlanCommand::Remove { node, accept_loss } => {
            vec!["REMOVE".to_owned(), node.clone(), loss(accept_loss)]
        }
        PlanCommand::Replace { old, new, accept_loss } => {
            vec!["REPLACE".to_owned(), old.clone(), new.clone(), loss(accept_loss)]
        }
        PlanCommand::Weight { node, weight } => vec!["WEIGHT".to_owned(), node.clone(), weight.to_string()],
        // Keep an empty zone as a word: it means "no zone".
        PlanCommand::Zone { node, zone } => return vec!["ZONE".to_owned(), node.clone(), zone.clone()],
        PlanCommand::Replicas { copies } => vec!["REPLICAS".to_owned(), copies.to_string()],
        PlanCommand::Rebalance => vec!["REBALANCE".to_owned()],
        PlanCommand::Show => vec!["STAGED".to_owned()],
        PlanCommand::Unstage => vec!["UNSTAGE".to_owned()],
        PlanCommand::Pause => vec!["PAUSE".to_owned()],
        PlanCommand::Resume => vec!["RESUME".to_owned()],
        PlanCommand::Abort => vec!["ABORT".to_owned()],
        PlanCommand::Throttle { bytes_per_s: Throttle(None) } => {
            vec!["THROTTLE".to_owned(), "DEFAULT".to_owned()]
        }
        PlanCommand::Throttle { bytes_per_s: Throttle(Some(bytes)) } => {
            vec!["THROTTLE".to_owned(), bytes.to_string()]
        }
        PlanCommand::Auto { switch } => vec!["AUTO".to_owned(), switch.clone()],
    };
    match command {
        PlanCommand::Join { .. } => words,
        _ => words.into_iter().filter(|word| !word.is_empty()).collect(),
    }
}

/// Returns those of a command's words that name nodes.
fn nodes_in(words: &mut [String]) -> &mut [String] {
    let count = match words.first().map(String::as_str) {
        Some("LEAVE" | "REMOVE" | "WEIGHT" | "ZONE") => 1,
        Some("REPLACE") => 2,
        _ => 0,
    };
    words.get_mut(1..=count).unwrap_or_default()
}

/// Replaces the ids of members in a node's text by their names.
fn with_names(text: &str, names: &Status) -> String {
    let named = names.members.iter().filter(|member| !member.id.is_empty() && !member.name.is_empty());
    named.fold(text.to_owned(), |text, member| text.replace(&member.id, &member.name))
}

fn preview(plan: &PlanPreview, names: &Status) -> String {
    let unknown = match plan.partitions_unknown {
        0 => String::new(),
        some => format!(" (excluding {some} copies of partitions whose primaries did not answer)"),
    };
    let copies = format!(
        "{} to make (minimum {}), {} to release; {} primaries to move",
        plan.copies_to_make, plan.copies_ideal, plan.copies_to_release, plan.primaries_to_move
    );
    let time = units::seconds(plan.eta_s.max(0.0).ceil() as u64);
    let mut text = [
        row("operation", with_names(&plan.operation, names)),
        row("ring", format!("{} -> {}, epoch {}", plan.ring_hash_before, plan.ring_hash_after, plan.epoch)),
        row("copies", copies),
        row("data", format!("{} keys, {}{unknown}", count(plan.keys), units::bytes(plan.bytes as f64))),
        row(
            "time",
            format!("about {time} at {} from each node", units::bytes_per_s(plan.bytes_per_s as f64)),
        ),
    ]
    .concat();
    if plan.joins_a_running_plan {
        text.push_str(&row("note", "a plan is running; this operation becomes a part of it"));
    }
    for violation in &plan.violations {
        text.push_str(&row("violated", violation));
    }
    if !plan.moves.is_empty() {
        let header = ["FROM", "TO", ">PARTITIONS", ">KEYS", ">BYTES"];
        text.push_str(&format!(
            "\n{}\n",
            table(&header, plan.moves.iter().map(|copied| move_row(copied, names)))
        ));
    }
    let header = ["NODE", "STATE", "ZONE", ">WEIGHT", ">COPIES", ">IDEAL", ">PRIMARIES"];
    text.push_str(&format!("\n{}\n", table(&header, balance_rows(plan, names))));
    text
}

fn next(plan: &PlanPreview) -> String {
    match plan.token.as_str() {
        "" => plan.next.clone(),
        _ => format!("the same command with --commit, or {}", plan.next),
    }
}

fn move_row(copied: &PlanMove, names: &Status) -> Vec<String> {
    let source = if copied.source.is_empty() { "no live node" } else { names.name_of(&copied.source) };
    vec![
        source.to_owned(),
        names.name_of(&copied.target).to_owned(),
        copied.partitions.to_string(),
        count(copied.keys),
        units::bytes(copied.bytes as f64),
    ]
}

/// Returns one row per node that is a member before or after: its copies and primaries now and then.
fn balance_rows(plan: &PlanPreview, names: &Status) -> Vec<Vec<String>> {
    let of = |shares: &[PlanShare], id: &str| shares.iter().find(|share| share.id == id).cloned();
    let mut ids: Vec<&str> = plan.before.iter().chain(&plan.after).map(|share| share.id.as_str()).collect();
    ids.sort_unstable();
    ids.dedup();
    let row = |id: &str| {
        let (before, after) = (of(&plan.before, id), of(&plan.after, id));
        let known = after.clone().or_else(|| before.clone()).unwrap_or_default();
        let state = if before.is_none() {
            "new"
        } else if after.is_none() {
            "removed"
        } else {
            &known.state
        };
        let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
        vec![
            names.name_of(id).to_owned(),
            state.to_owned(),
            if known.zone.is_empty() { "-".to_owned() } else { known.zone.clone() },
            known.weight.to_string(),
            format!("{} -> {}", before.copies, after.copies),
            format!("{:.1}", after.copies_ideal),
            format!("{} -> {}", before.primaries, after.primaries),
        ]
    };
    ids.into_iter().map(row).collect()
}

fn answer(answer: &PlanAnswer) -> String {
    let mut text = String::new();
    if !answer.message.is_empty() {
        text.push_str(&format!("{} (epoch {})\n", answer.message, answer.epoch));
    }
    match &answer.plan {
        None => text.push_str("no plan is running\n"),
        Some(plan) => text.push_str(&status(plan)),
    }
    if let Some(last) = &answer.last {
        let moved = units::bytes(last.moved_bytes as f64);
        let PlanDone { id, cause, copies_total, moved_keys, .. } = last;
        let done = format!("{id}: {cause}, {copies_total} copies, {moved_keys} keys, {moved} moved");
        text.push_str(&row("last done", done));
    }
    if !answer.staged.is_empty() {
        text.push_str(&row("staged", format!("{} (see `caskctl plan show`)", answer.staged)));
    }
    let pace = answer.throttle_bytes_per_s.map(|rate| units::bytes_per_s(rate as f64));
    text.push_str(&row("rate limit", pace.as_deref().unwrap_or("the setting of each node")));
    let joins =
        if answer.auto_rebalance { "receive data at once" } else { "wait for `caskctl plan rebalance`" };
    text.push_str(&row("new nodes", joins));
    text
}

fn status(plan: &PlanStatus) -> String {
    let eta = plan
        .eta_s
        .map_or_else(|| "no estimate".to_owned(), |left| units::seconds(left.max(0.0).ceil() as u64));
    let copies = format!(
        "{} of {} made (minimum {}), {} partitions moving",
        plan.copies_made, plan.copies_total, plan.copies_ideal, plan.partitions_moving
    );
    let (done, total) = (units::bytes(plan.bytes_done as f64), units::bytes(plan.bytes_total as f64));
    let rate = units::bytes_per_s(plan.bytes_per_s);
    [
        row("plan", format!("{}: {}{}", plan.id, plan.cause, if plan.paused { ", PAUSED" } else { "" })),
        row("copies", copies),
        row("moved", format!("{} keys, {}", plan.moved_keys, units::bytes(plan.moved_bytes as f64))),
        row("in flight", format!("{done} of {total}, {rate}, left: {eta}")),
        row("abort", if plan.can_abort { "possible" } else { "not possible after a removal or an abort" }),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operation_has_names_for_the_ids_of_members() {
        let oak = caskade_api::MemberStatus { id: "12D3aa".into(), name: "oak".into(), ..Default::default() };
        let names = Status { members: vec![oak], ..Status::default() };
        assert_eq!(with_names("REPLACE 12D3aa 12D3bb", &names), "REPLACE oak 12D3bb");
    }

    #[test]
    fn command_is_the_words_a_node_reads() {
        let remove = |accept_loss| PlanCommand::Remove { node: "x".to_owned(), accept_loss };
        assert_eq!(words(&remove(false)), ["REMOVE", "x"]);
        assert_eq!(words(&remove(true)), ["REMOVE", "x", "ACCEPT-LOSS"]);
        let zone = PlanCommand::Zone { node: "x".to_owned(), zone: String::new() };
        assert_eq!(words(&zone), ["ZONE", "x", ""]);
        assert!(is_operation(&zone) && !is_operation(&PlanCommand::Pause));
    }

    #[test]
    fn preview_shows_moves_violations_and_the_next_step() {
        let share = |id: &str, copies| PlanShare { id: id.to_owned(), copies, ..PlanShare::default() };
        let plan = PlanPreview {
            operation: "LEAVE abc".to_owned(),
            token: "1-2".to_owned(),
            moves: vec![PlanMove {
                source: "s".into(),
                target: "t".into(),
                partitions: 3,
                keys: 9,
                bytes: 2048,
            }],
            before: vec![share("abc", 512), share("t", 512)],
            after: vec![share("t", 1024)],
            violations: vec!["2 copies need 2 nodes".to_owned()],
            next: "CASK.COMMIT LEAVE abc 1-2".to_owned(),
            ..PlanPreview::default()
        };
        let text = preview(&plan, &Status::default()) + &next(&plan);
        for part in
            ["violated     2 copies need", "512 -> 0", "removed", "512 -> 1024", "--commit", "2.00 KiB"]
        {
            assert!(text.contains(part), "{part} is not in:\n{text}");
        }
    }
}
