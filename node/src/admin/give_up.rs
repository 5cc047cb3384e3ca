//! `CASK.GIVEUP`: an operator gives up what only the last complete copy of partitions holds, or held.
//!
//! The asked node computes what is lost from the committed state and from the primaries' reports, and returns
//! it with the words that confirm it. With these words it proposes [`Change::GiveUp`], which the coordinator
//! commits; then the primaries delete the keys of damaged records that are known. Rejects partitions whose
//! last complete copy can serve, and words that do not fit what is lost by then.

use std::collections::{BTreeMap, BTreeSet};

use caskade_api::{GiveUpAnswer, GivenUpPartition, seconds};
use caskade_base::id::{NodeId, Partition};
use caskade_cluster::state::absence::Absence;
use caskade_cluster::state::{Cause, Change, ClusterState, Loss, Verdict};
use caskade_data::{DamagedPartition, DamagedRecord};
use caskade_engine::slots::all_partitions;

use super::Admin;

/// How often the primaries are asked for further damaged records, of which an answer names a part. The rest
/// is only counted.
const REMOVAL_ROUNDS: u32 = 100;

/// Result of the search for losses.
#[derive(Debug, Default)]
struct Found {
    losses: Vec<Loss>,
    rows: Vec<GivenUpPartition>,
    places: Vec<String>,
}

/// Damage by partition, as its primary reports it.
type Damages = BTreeMap<Partition, DamagedPartition>;

impl Admin {
    /// Executes `CASK.GIVEUP`: returns what is lost, and with the words that confirm it gives that up.
    ///
    /// # Errors
    /// Why nothing or not all was changed, and what to do.
    pub(crate) async fn give_up(
        &self,
        partitions: &str,
        confirmation: Option<&str>,
    ) -> Result<GiveUpAnswer, String> {
        let (state, named) = (self.topology.state(), parse(partitions)?);
        let found = self.find_losses(&state, named.as_ref()).await?;
        let words = words(&found.rows);
        let Some(given) = confirmation else {
            return Ok(answer(&state, found, words));
        };
        if normal(given) != normal(&words) {
            return Err(format!(
                "nothing was changed: the words that confirm what is lost now are \"{words}\", not \
                 \"{given}\""
            ));
        }
        tracing::warn!(partitions, confirmation = words, "an operator accepts the loss of last copies");
        self.commit_losses(found.losses.clone()).await?;
        let given_up = format!("data loss accepted for {}", partitions_text(found.rows.len()));
        let left = self.remove_damaged_records(&found.losses).await;
        if !left.is_empty() {
            return Err(format!(
                "{given_up}, but damaged records may be left on node {}, and their keys then still fail; \
                 look at its log, then repeat the command",
                Vec::from_iter(left.iter().map(|node| state.name_of(*node).to_string())).join(", ")
            ));
        }
        let message = format!("{given_up}; `caskctl events` has the details");
        let epoch = self.topology.state().epoch;
        Ok(GiveUpAnswer {
            done: true,
            message,
            confirmation: String::new(),
            epoch,
            partitions: found.rows,
            places: found.places,
        })
    }

    /// Returns the warnings of `CASK.STATUS` about damage that no other copy heals, of all nodes.
    pub(crate) fn damage_warnings(&self, state: &ClusterState) -> Vec<String> {
        let mut warnings = Vec::new();
        for node in state.members.keys().filter(|node| state.is_up(**node)) {
            let (partitions, records) = self.damage_reported(*node);
            let name = state.name_of(*node);
            if partitions > 0 {
                warnings.push(format!(
                    "the store of node {name} was found damaged, and it has the last complete copy of \
                     {partitions} partitions: keys that were not written since answer DAMAGED. Start nodes \
                     that are down, or restore its data directory; if that is not possible, `caskctl \
                     partition give-up all` lists what is lost and can accept it"
                ));
            }
            if records > 0 {
                warnings.push(format!(
                    "{records} records on node {name} are damaged and on no other copy that answers: their \
                     keys answer DAMAGED until a client writes them again. Start nodes that are down; \
                     `caskctl partition give-up all` names the keys and accepts their loss"
                ));
            }
        }
        warnings
    }

    /// Returns the damaged partitions and records of a node by its last report.
    fn damage_reported(&self, node: NodeId) -> (u32, u64) {
        self.member
            .heard()
            .get(&node)
            .map_or((0, 0), |heard| (heard.report.row.damaged_partitions, heard.report.row.damaged_records))
    }

    async fn find_losses(
        &self,
        state: &ClusterState,
        named: Option<&BTreeSet<Partition>>,
    ) -> Result<Found, String> {
        let (damages, places) = self.damages(state, named).await?;
        let losses = losses(state, named, &damages)?;
        if losses.is_empty() {
            return Err("no partition is lost or damaged: there is no data loss to accept".to_owned());
        }
        // Apply the change as the coordinator will, so that the preview shows the result of the commit.
        let mut after = state.clone();
        if let Some(Verdict::Rejected(reason)) =
            after.apply(&[Change::GiveUp(losses.clone())]).into_iter().next()
        {
            return Err(format!("nothing was changed: {reason}"));
        }
        let mut keys = self.keys_of_successors(state, &after, &losses).await;
        keys.extend(damages.iter().map(|(partition, damage)| (*partition, damage.keys)));
        let heard = self.member.heard();
        let now_ms = self.host.monotonic_ms();
        let absences = state.absences();
        let now_s = self.plane.cluster_ms() / 1000;
        let row = |loss: &Loss| GivenUpPartition {
            is_complete: has_all_writes(state, &after, loss, absences.of(loss.partition)),
            at_stake: at_stake(state, &after, loss, absences.of(loss.partition), now_s),
            heard_ms_ago: heard.get(&loss.holder).map(|heard| now_ms.saturating_sub(heard.at_ms)),
            keys_left: keys.get(&loss.partition).copied(),
            ..row(state, &after, loss, damages.get(&loss.partition))
        };
        Ok(Found { rows: losses.iter().map(row).collect(), losses, places })
    }

    /// Returns the damage of these partitions, or of all, by their primaries; and the damaged places of their
    /// stores.
    async fn damages(
        &self,
        state: &ClusterState,
        named: Option<&BTreeSet<Partition>>,
    ) -> Result<(Damages, Vec<String>), String> {
        let mut by_node: BTreeMap<NodeId, Vec<Partition>> = BTreeMap::new();
        for (partition, placed) in state.partitions() {
            if let Some(primary) = placed.primary().filter(|node| state.is_up(*node))
                && named.is_none_or(|named| named.contains(&partition))
            {
                by_node.entry(primary).or_default().push(partition);
            }
        }
        let (mut damages, mut places) = (Damages::new(), Vec::new());
        for (node, partitions) in by_node {
            let asked = if named.is_some() { &partitions[..] } else { &[] };
            let (reported, damaged_places) = self.plane.healer().damage_of(node, asked).await?;
            let leads = |damage: &DamagedPartition| state.primary(damage.partition) == Some(node);
            let reported = reported.into_iter().filter(|damage| leads(damage) && is_damaged(damage));
            let before = damages.len();
            damages.extend(reported.map(|damage| (damage.partition, damage)));
            if damages.values().skip(before).any(|damage| damage.lacks) {
                places.extend(
                    damaged_places.iter().map(|place| format!("node {}: {place}", state.name_of(node))),
                );
            }
        }
        Ok((damages, places))
    }

    /// Returns the live keys of the copies that take the place of lost ones, where their nodes answer.
    async fn keys_of_successors(
        &self,
        state: &ClusterState,
        after: &ClusterState,
        losses: &[Loss],
    ) -> BTreeMap<Partition, u64> {
        let mut by_node: BTreeMap<NodeId, Vec<Partition>> = BTreeMap::new();
        for loss in losses.iter().filter(|loss| loss.cause == Cause::Down) {
            if let Some(node) = after.primary(loss.partition)
                && state.partition(loss.partition).is_some_and(|placed| placed.replica(node).is_some())
            {
                by_node.entry(node).or_default().push(loss.partition);
            }
        }
        let mut keys = BTreeMap::new();
        for (node, partitions) in by_node {
            if let Ok((reported, _)) = self.plane.healer().damage_of(node, &partitions).await {
                keys.extend(reported.iter().map(|damage| (damage.partition, damage.keys)));
            }
        }
        keys
    }

    async fn commit_losses(&self, losses: Vec<Loss>) -> Result<(), String> {
        let verdict = self.commit_for_all(Change::GiveUp(losses)).await;
        match verdict.map_err(|error| format!("{error}; ask again what is lost to see what became of it"))? {
            Verdict::Applied => Ok(()),
            Verdict::Rejected(reason) => Err(format!("nothing was changed: {reason}")),
        }
    }

    /// Makes the primaries delete the keys of damaged records; returns those that may have some left.
    async fn remove_damaged_records(&self, losses: &[Loss]) -> Vec<NodeId> {
        let mut by_node: BTreeMap<NodeId, Vec<Partition>> = BTreeMap::new();
        for loss in losses.iter().filter(|loss| matches!(loss.cause, Cause::Damaged | Cause::Records)) {
            by_node.entry(loss.holder).or_default().push(loss.partition);
        }
        let mut left = Vec::new();
        for (node, partitions) in by_node {
            for round in 0..=REMOVAL_ROUNDS {
                let Ok((damages, _)) = self.plane.healer().damage_of(node, &partitions).await else {
                    left.push(node);
                    break;
                };
                let records: Vec<DamagedRecord> = damages
                    .iter()
                    .flat_map(|of| of.records.iter().map(|(version, at, _)| (of.partition, *at, *version)))
                    .collect();
                let last = records.is_empty() || round == REMOVAL_ROUNDS;
                if last || self.plane.healer().remove_damaged(node, &records).await == 0 {
                    left.extend(damages.iter().any(|of| of.records_total > 0).then_some(node));
                    break;
                }
            }
        }
        left
    }
}

fn is_damaged(damage: &DamagedPartition) -> bool {
    damage.lacks || damage.records_total > 0
}

/// Returns what is lost of the named partitions, or of all.
///
/// # Errors
/// A named partition has a complete copy that can serve.
fn losses(
    state: &ClusterState,
    named: Option<&BTreeSet<Partition>>,
    damages: &Damages,
) -> Result<Vec<Loss>, String> {
    let mut losses = Vec::new();
    let awaited = state.awaited();
    for (partition, placed) in state.partitions() {
        if named.is_some_and(|named| !named.contains(&partition)) {
            continue;
        }
        let Some(holder) = placed.primary() else { continue };
        let cause = match damages.get(&partition) {
            _ if !state.is_up(holder) => Cause::Down,
            Some(damage) if damage.lacks => Cause::Damaged,
            _ if awaited.contains_key(&partition) => Cause::Older,
            Some(damage) if damage.records_total > 0 => Cause::Records,
            _ if named.is_none() => continue,
            _ => {
                return Err(format!(
                    "partition {partition} is healthy: node {} is up and has a complete copy of it. Nothing \
                     was changed; `all` names the partitions that are lost or damaged",
                    state.name_of(holder)
                ));
            }
        };
        let incarnation = state.member(holder).map_or(0, |member| member.announcement.incarnation);
        losses.push(Loss { partition, term: placed.term, holder, incarnation, cause });
    }
    Ok(losses)
}

/// Returns whether the running copies of a partition are known to have every acknowledged write.
fn has_all_writes(
    state: &ClusterState,
    after: &ClusterState,
    loss: &Loss,
    absence: Option<&Absence>,
) -> bool {
    let successor = || state.partition(loss.partition)?.replica(after.primary(loss.partition)?);
    match absence.and_then(|absence| state.reassembly(loss.partition, absence)) {
        // A stray that the base could not take back may hide an acknowledged record.
        Some(_) => absence.is_some_and(|absence| absence.starts.is_empty()),
        None => successor().is_some_and(|replica| replica.complete),
    }
}

/// Returns the sentence on the acknowledged writes of a partition whose last complete copy is down.
fn at_stake(
    state: &ClusterState,
    after: &ClusterState,
    loss: &Loss,
    absence: Option<&Absence>,
    now_s: u64,
) -> String {
    let Some(absence) = absence.filter(|_| loss.cause == Cause::Down) else { return String::new() };
    if has_all_writes(state, after, loss, Some(absence)) {
        return "The running nodes have every acknowledged write".to_owned();
    }
    if state.reassembly(loss.partition, absence).is_some() {
        return "The running nodes have every acknowledged write, except perhaps those of keys that were \
                being written when that node became the primary"
            .to_owned();
    }
    if let Some((base, needs)) =
        absence.bases.iter().rev().find_map(|base| Some((base.node, base.needs.as_ref()?)))
    {
        let down = needs.iter().copied().chain([base]).filter(|node| !state.is_up(*node));
        let names = Vec::from_iter(down.map(|node| state.name_of(node))).join(" and ");
        return format!(
            "Acknowledged writes are at stake. Start {names} instead: the other copies are there"
        );
    }
    match absence.alone_since_s {
        Some(since_s) if absence.bases.iter().any(|base| state.is_up(base.node)) => {
            let period = seconds(now_s.saturating_sub(since_s) + 1);
            format!("Acknowledged writes of the last {period} are at stake: only that node has taken them")
        }
        _ => {
            "Acknowledged writes are at stake. Keys that only its copy has are absent afterwards, or as old \
              as the copies that are left"
                .to_owned()
        }
    }
}

/// Returns what the states before and after say about one partition.
fn row(
    state: &ClusterState,
    after: &ClusterState,
    loss: &Loss,
    damage: Option<&DamagedPartition>,
) -> GivenUpPartition {
    let names = |nodes: Vec<NodeId>| nodes.iter().map(ToString::to_string).collect::<Vec<_>>();
    let (before, next) = (state.partition(loss.partition), after.partition(loss.partition));
    let held = |node: NodeId| before.is_some_and(|placed| placed.replica(node).is_some());
    let down = before.into_iter().flat_map(|placed| &placed.replicas).map(|replica| replica.node);
    let merged = next.into_iter().flat_map(|placed| &placed.replicas);
    let merged = merged.filter(|replica| replica.unmerged.is_some());
    let mut merged = Vec::from_iter(merged.map(|replica| replica.node));
    // Rule R32: each node that returns after a takeover offers its copies.
    let returning = state.not_returned().into_iter().filter(|node| held(*node) && !merged.contains(node));
    let returning = Vec::from_iter(returning);
    merged.extend(returning);
    let successor = next.and_then(|placed| placed.primary()).filter(|node| held(*node));
    let key = |key: &Option<bytes::Bytes>| key.as_ref().map(|key| key.escape_ascii().to_string());
    GivenUpPartition {
        partition: loss.partition,
        cause: match loss.cause {
            Cause::Down => "down",
            Cause::Damaged => "damaged",
            Cause::Records => "records",
            Cause::Older => "older",
        }
        .to_owned(),
        holder: loss.holder.to_string(),
        since_epoch: state.member(loss.holder).map_or(0, |member| member.since),
        successor: successor.map(|node| node.to_string()).unwrap_or_default(),
        uncertain_keys: damage.map_or(0, |damage| damage.uncertain_keys),
        damaged_records: damage.map_or(0, |damage| damage.records_total),
        damaged_keys: damage
            .map(|damage| damage.records.iter().filter_map(|(_, _, found)| key(found)).collect())
            .unwrap_or_default(),
        discarded: names(down.filter(|node| !state.is_up(*node) && !merged.contains(node)).collect()),
        merged: names(merged),
        ..GivenUpPartition::default()
    }
}

fn answer(state: &ClusterState, found: Found, words: String) -> GiveUpAnswer {
    GiveUpAnswer {
        done: false,
        message: format!(
            "nothing was changed; CONFIRM {words} accepts this data loss. Start the nodes that are down \
             first if they can be started: what they hold is not used any more afterwards"
        ),
        confirmation: words,
        epoch: state.epoch,
        partitions: found.rows,
        places: found.places,
    }
}

/// Returns the words that confirm the loss: the numbers of partitions and of records.
fn words(rows: &[GivenUpPartition]) -> String {
    let whole: Vec<&GivenUpPartition> = rows.iter().filter(|row| row.cause != "records").collect();
    let records: u64 = rows.iter().map(|row| row.damaged_records).sum();
    let mut parts = Vec::new();
    match whole[..] {
        [] => {}
        [only] => parts.push(format!("partition {}", only.partition)),
        _ => parts.push(format!("{} partitions", whole.len())),
    }
    match records {
        0 => {}
        1 => parts.push("1 record".to_owned()),
        _ => parts.push(format!("{records} records")),
    }
    format!("lose {}", parts.join(" and "))
}

fn normal(words: &str) -> String {
    words.split_whitespace().map(str::to_lowercase).collect::<Vec<_>>().join(" ")
}

fn partitions_text(count: usize) -> String {
    if count == 1 { "1 partition is".to_owned() } else { format!("{count} partitions are") }
}

/// Reads `17`, `3,5-9` or `all`; returns `None` for all.
fn parse(text: &str) -> Result<Option<BTreeSet<Partition>>, String> {
    if text.eq_ignore_ascii_case("all") {
        return Ok(None);
    }
    let wrong = |part: &str| {
        format!(
            "'{part}' names no partition: write 17, or 3,5-9, of 0 to {}, or all for those that are lost or \
             damaged",
            all_partitions().end - 1
        )
    };
    let number = |word: &str| {
        let number = word.trim().parse::<Partition>().ok();
        number.filter(|number| all_partitions().contains(number)).ok_or_else(|| wrong(word))
    };
    let mut partitions = BTreeSet::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (number(first)?, number(last)?);
        if first > last {
            return Err(wrong(part));
        }
        partitions.extend(first..=last);
    }
    Ok(Some(partitions))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(partition: Partition, cause: &str, damaged_records: u64) -> GivenUpPartition {
        GivenUpPartition {
            partition,
            cause: cause.to_owned(),
            damaged_records,
            ..GivenUpPartition::default()
        }
    }

    #[test]
    fn words_say_how_much_is_lost_and_are_compared_without_case_and_spaces() {
        assert_eq!(words(&[row(17, "down", 0)]), "lose partition 17");
        assert_eq!(words(&[row(1, "down", 0), row(2, "damaged", 0)]), "lose 2 partitions");
        assert_eq!(words(&[row(1, "records", 1)]), "lose 1 record");
        assert_eq!(words(&[row(1, "records", 2), row(2, "damaged", 3)]), "lose partition 2 and 5 records");
        assert_eq!(normal(" Lose  PARTITION 17 "), normal("lose partition 17"));
        assert_ne!(normal("lose partition 1"), normal("lose partition 17"));
    }

    #[test]
    fn partitions_are_read_one_by_one_in_ranges_or_all() {
        assert_eq!(parse("ALL"), Ok(None));
        assert_eq!(parse("17"), Ok(Some(BTreeSet::from([17]))));
        assert_eq!(parse("3,5-7, 6"), Ok(Some(BTreeSet::from([3, 5, 6, 7]))));
        for text in ["", "x", "1024", "5-3", "-1", "1,,2", "1-2-3"] {
            assert!(parse(text).is_err_and(|error| error.contains("names no partition")), "{text}");
        }
    }
}
