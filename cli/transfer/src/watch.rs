//! Prints the changes of keys as they happen.
//!
//! `caskctl watch` asks every node for the newest versions of its partitions, and reads the records that are
//! newer than those it printed last. So it prints every change at least once, also after a failover. If a key
//! changes several times between two requests, it prints only the last change. If the nodes no longer know
//! every change since its position, it prints a gap, and then all keys of that partition. A swap of
//! databases is a gap in all partitions. Of a collection it prints type and size, and no element.
//!
//! A position is valid in one cluster only: `watch` rejects the state of another cluster, and ends if another
//! one takes its addresses.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use caskade_api::databases::{DATABASES_MAX, Databases};
use caskade_api::feed::Position;
use caskade_engine::Record;
use caskade_engine::options::Budget;
use caskade_engine::slots::{Partition, all_partitions, partition_of};
use caskade_engine::spaces::{Database, client_key};
use caskade_kv::collection::{Kind, name_of};
use indicatif::ProgressBar;
use redis::cmd;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::args::WatchArgs;
use crate::client::{Addr, Client};
use crate::collections::len;
use crate::collections::names::Key;
use crate::exit::Exit;
use crate::export::line;
use crate::members::{Copy, status};
use crate::output::{Output, json_bytes};
use crate::partitions::{Role, Source};
use crate::rounds::{Reached, Turn, read_in_rounds};

/// Interval of the looks.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Pages of a round that are requested at one time.
const CONNECTIONS: usize = 8;
/// Version above all others: the answer to it has the newest version of a partition.
const NEWEST: &str = "$";

/// The content of a state file.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum State {
    /// The positions by partition, and the cluster and the time of its last swap for which they are valid.
    Tied {
        cluster_id: String,
        positions: Vec<Position>,
        #[serde(default)]
        swapped_ms: u64,
    },
    /// The form of release 8164da6.
    Untied(Vec<Position>),
}

/// The keys to print.
struct Selection<'a> {
    prefix: &'a [u8],
    database: Option<Database>,
    /// The databases of moves in which the reader has no key, so that deletions do not concern it.
    vacant: BTreeSet<Database>,
    databases: Databases,
}

impl Selection<'_> {
    /// Returns the key of a record, if it is to be printed.
    fn key_of(&self, record: &Record) -> Option<Key> {
        let database = self.databases.number_of(client_key(&record.key)?.0);
        let is_shown = match record.value {
            Some(_) => self.spare() != Some(database),
            // A client may have deleted it before the move began.
            None => !self.vacant.contains(&database),
        };
        let is_asked = self.database.map_or(database < DATABASES_MAX, |only| only == database);
        Some(Key { database, name: name_of(&record.key) })
            .filter(|key| is_shown && is_asked && key.name.starts_with(self.prefix))
    }

    fn print(&mut self, records: &[Record], out: &mut Output) -> anyhow::Result<()> {
        for record in records {
            if let Some(key) = self.key_of(record) {
                self.vacant.remove(&key.database);
                let version = record.version + self.databases.version_offset(key.database);
                out.line(&change(key, &Record { version, ..record.clone() }).to_string())?;
            }
        }
        Ok(())
    }

    fn spare(&self) -> Option<Database> {
        self.databases.moving().map(|moving| moving.spare)
    }

    /// Notes that the reader has no key.
    fn begin_again(&mut self) {
        let was_moved = |number: &Database| self.databases.moved_after(0, |it| it == *number).is_some();
        self.vacant = (0..DATABASES_MAX).filter(was_moved).chain(self.spare()).collect();
    }
}

/// The result of one look at the cluster.
struct Look {
    /// The newest versions of the partitions on their primaries.
    newest: Vec<(Partition, u64)>,
    databases: Databases,
}

/// Follows the changes until it is interrupted.
pub async fn run(addr: &Addr, args: &WatchArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let source = Source::several(addr, 1, &Budget::default()).await?.pop();
    let mut source = source.context("there is no node to read from")?.with_whole_strings();
    let cluster_id = status(&mut Client::connect(addr).await?).await?.cluster_id;
    ensure!(!cluster_id.is_empty(), "{addr} belongs to no cluster yet; repeat the command when it serves");
    let databases = Client::connect(addr).await?.databases().await?;
    let (mut positions, mut swapped_ms) =
        match args.state.as_deref().map(|state| read(state, &cluster_id)).transpose()?.flatten() {
            Some((positions, swapped_ms)) => (reachable(&mut source, positions, out).await?, swapped_ms),
            None if args.all => (vec![Position::default(); all_partitions().len()], databases.swapped_ms),
            None => (newest(&mut source).await?, databases.swapped_ms),
        };
    let mut selection = Selection {
        prefix: args.prefix.as_encoded_bytes(),
        database: addr.database(),
        vacant: BTreeSet::new(),
        databases,
    };
    let mut begins = positions.iter().all(|position| position.after == 0);
    if begins {
        selection.begin_again();
    }
    let (mut nodes, mut saved) = (Vec::new(), Vec::new());
    loop {
        match primaries(addr, &cluster_id, &mut nodes).await {
            Ok(None) => bail!(
                "another cluster has taken the address of cluster {cluster_id}; the position is not valid \
                 there; begin again without the state"
            ),
            Ok(Some(look)) => {
                if look.databases.epoch > selection.databases.epoch {
                    selection.databases = look.databases;
                }
                if selection.databases.swapped_ms != swapped_ms {
                    all_partitions().try_for_each(|partition| out.line(&gap(partition)))?;
                    positions.fill(Position::default());
                    swapped_ms = selection.databases.swapped_ms;
                    saved.clear();
                    selection.begin_again();
                    begins = true;
                }
                if std::mem::take(&mut begins) {
                    print_in_rounds(&source, &mut positions, &mut selection, out).await?;
                }
                let mut is_current = look.newest.len() == positions.len();
                for (partition, newest) in look.newest {
                    let position = positions.get_mut(usize::from(partition));
                    if let Some(position) = position.filter(|position| position.after < newest) {
                        is_current &=
                            print(&mut source, (partition, newest), position, &mut selection, out).await?;
                    }
                }
                selection.vacant.extend(selection.spare().filter(|_| is_current));
                out.flush()?;
                if let Some(state) = args.state.as_ref().filter(|_| saved != positions) {
                    write(state, &cluster_id, &positions, swapped_ms)?;
                    saved.clone_from(&positions);
                }
            }
            // A node has gone: the others are asked from now on.
            Err(_) => nodes.clear(),
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Returns the position after the newest change of each partition.
async fn newest(source: &mut Source) -> anyhow::Result<Vec<Position>> {
    let mut positions = Vec::with_capacity(all_partitions().len());
    for partition in all_partitions() {
        let page = source.page(Role::Primary, partition, NEWEST).await?;
        positions.push(Position::default().after_page(page.up_to, page.horizon).unwrap_or_default());
    }
    Ok(positions)
}

/// Returns the positions of an earlier run. Prints a gap for each one that is beyond all versions of its
/// partition: the nodes have started from older directories, or a state without a cluster is of another one.
async fn reachable(
    source: &mut Source,
    mut positions: Vec<Position>,
    out: &mut Output,
) -> anyhow::Result<Vec<Position>> {
    for (partition, position) in
        all_partitions().zip(&mut positions).filter(|(_, position)| position.after > 0)
    {
        let page = source.page(Role::Primary, partition, NEWEST).await?;
        if position.after > page.up_to.max(page.horizon) {
            out.line(&gap(partition))?;
            *position = Position::default();
        }
    }
    Ok(positions)
}

fn gap(partition: Partition) -> String {
    json!({ "gap": true, "partition": partition }).to_string()
}

/// Looks at the primaries; `None` if the nodes are of another cluster. `nodes` keeps the connections.
async fn primaries(addr: &Addr, cluster_id: &str, nodes: &mut Vec<Client>) -> anyhow::Result<Option<Look>> {
    if nodes.is_empty() {
        let status = status(&mut Client::connect(addr).await?).await?;
        if !status.cluster_id.is_empty() && status.cluster_id != cluster_id {
            return Ok(None);
        }
        for member in status.members.iter().filter(|member| member.state == "up") {
            let address = member.client_addr.parse().map_err(anyhow::Error::msg)?;
            nodes.push(Client::connect(&addr.at(address)).await?);
        }
    }
    let mut found = Vec::with_capacity(all_partitions().len());
    for node in nodes.iter_mut() {
        let answer = node.question(&cmd("CASK.DIGESTS")).await?;
        let copies: Vec<Option<Copy>> = node.read(&answer)?;
        for (partition, copy) in all_partitions().zip(copies) {
            found.extend(copy.filter(|(role, ..)| role == "primary").map(|(.., newest)| (partition, newest)));
        }
    }
    // Read last: a key that is written after a swap must not be printed with the former number.
    let databases = nodes.first_mut().context("no node is up")?.databases().await?;
    if found.len() < all_partitions().len() {
        // A node that has joined or returned since may be the primary of the others.
        nodes.clear();
    }
    Ok(Some(Look { newest: found, databases }))
}

/// Prints the records of a partition that are newer than those printed. Returns `false` if the databases
/// have changed, so that the next look must name them.
async fn print(
    source: &mut Source,
    (partition, newest): (Partition, u64),
    position: &mut Position,
    selection: &mut Selection<'_>,
    out: &mut Output,
) -> anyhow::Result<bool> {
    loop {
        let page = source.page(Role::Primary, partition, position.after).await?;
        let Some(next) = position.after_page(page.up_to, page.horizon) else {
            out.line(&gap(partition))?;
            *position = Position::default();
            continue;
        };
        // Only a record that is newer than the look can belong to other databases.
        if page.up_to > newest && source.databases_epoch(partition).await? > selection.databases.epoch {
            return Ok(false);
        }
        selection.print(&page.records, out)?;
        *position = next;
        // A partition with a busy string in pages never has a last page.
        if page.digest.is_some() || position.after >= newest {
            return Ok(true);
        }
    }
}

/// Prints all keys from the beginning, as far as the nodes advise rounds. Leaves a gap, and the records
/// after a change of the databases, to [`print`].
async fn print_in_rounds(
    source: &Source,
    positions: &mut [Position],
    selection: &mut Selection<'_>,
    out: &mut Output,
) -> anyhow::Result<()> {
    let epoch = selection.databases.epoch;
    let printer = RefCell::new((positions, selection, out));
    let read = async |source: &mut Source, turn: Turn| {
        let at = usize::from(turn.partition);
        let position =
            if turn.after == 0 { source.beginning(turn.partition).await? } else { printer.borrow().0[at] };
        let page = source.page_of(Role::Primary, turn).await?;
        let next = position.after_page(page.up_to, page.horizon);
        let is_valid = source.databases_epoch(turn.partition).await? <= epoch;
        let Some(next) = next.filter(|_| is_valid) else { return Ok(None) };
        let (positions, selection, out) = &mut *printer.borrow_mut();
        selection.print(&page.records, out)?;
        positions[at] = next;
        Ok(Reached::of(&page))
    };
    let sources = (&mut vec![source.clone(); CONNECTIONS][..], Role::Primary);
    read_in_rounds(sources, all_partitions().map(|it| (it, 0)), &ProgressBar::hidden(), read).await.map(drop)
}

fn change(Key { database, name }: Key, record: &Record) -> Value {
    let kind = Kind::of(record.user_flags);
    let mut change = match (&record.value, kind) {
        (None, _) => json!({ "key": json_bytes(&name), "deleted": true }),
        (Some(_), None) => line(&Record { key: name, ..record.clone() }),
        (Some(_), Some(kind)) => {
            json!({ "key": json_bytes(&name), "type": kind.name(), "count": len(record) })
        }
    };
    if kind.is_some() && record.expiry_ms != 0 {
        change["expires_ms"] = record.expiry_ms.into();
    }
    if kind.is_some() || database != 0 {
        change["database"] = database.into();
    }
    change["version"] = record.version.into();
    change["partition"] = partition_of(&record.key).into();
    change
}

/// Reads the positions of an earlier run, and the time of the last swap before them; `None` if there was
/// none.
fn read(state: &Path, own: &str) -> anyhow::Result<Option<(Vec<Position>, u64)>> {
    let text = match fs::read(state) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.with_context(|| format!("cannot read {}", state.display()))?,
    };
    let saved: State = serde_json::from_slice(&text)
        .with_context(|| format!("{} is no state of `caskctl watch`", state.display()))?;
    let (positions, swapped_ms) = match saved {
        State::Tied { cluster_id, .. } if cluster_id != own => bail!(
            "{} has a position in another cluster ({cluster_id}, this one is {own}); nothing was printed; \
             use a state for each cluster",
            state.display()
        ),
        State::Tied { positions, swapped_ms, .. } => (positions, swapped_ms),
        State::Untied(positions) => (positions, 0),
    };
    ensure!(positions.len() == all_partitions().len(), "{} is damaged", state.display());
    Ok(Some((positions, swapped_ms)))
}

fn write(state: &Path, cluster_id: &str, positions: &[Position], swapped_ms: u64) -> anyhow::Result<()> {
    let folder = state.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = NamedTempFile::new_in(folder)?;
    let tied = State::Tied { cluster_id: cluster_id.to_owned(), positions: positions.to_vec(), swapped_ms };
    file.write_all(&serde_json::to_vec(&tied)?)?;
    file.as_file().sync_data()?;
    file.persist(state).with_context(|| format!("cannot write {}", state.display()))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_read_back_and_another_file_is_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let state = folder.path().join("state");
        assert_eq!(read(&state, "a").unwrap(), None);
        let positions: Vec<Position> = all_partitions()
            .filter_map(|partition| Position::default().after_page(u64::from(partition) << 50, 7))
            .collect();
        write(&state, "a", &positions, 9).unwrap();
        assert!(read(&state, "b").is_err());
        assert_eq!(read(&state, "a").unwrap(), Some((positions.clone(), 9)));
        fs::write(&state, serde_json::to_vec(&positions).unwrap()).unwrap();
        assert_eq!(read(&state, "a").unwrap(), Some((positions, 0)));
        fs::write(&state, "[1]").unwrap();
        assert!(read(&state, "a").is_err());
    }
}
