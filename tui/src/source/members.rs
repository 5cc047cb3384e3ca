//! Questions to all members of the cluster at one time.

use std::collections::BTreeMap;

use caskade_api::doctor;
use caskade_api::sorting::IndexSort;
use caskade_api::{LoadHistory, MemberStatus, StoreFile};
use redis::aio::MultiplexedConnection;
use redis::{FromRedisValue, RedisResult, cmd};
use tokio::task::JoinSet;

use super::{ANSWER_MS, connect, words};
use crate::details::{ClientRow, MEMBERS_MAX, PartitionStats, SlowRow, by_partition};
use crate::login::Login;

/// Number of slow commands requested from each node.
const SLOW_MAX: u32 = 64;

/// Connections to the members.
#[derive(Default)]
pub(super) struct Members {
    connections: BTreeMap<String, MultiplexedConnection>,
}

impl Members {
    /// Returns a connection to this address: a new one, unless one is open.
    pub(super) async fn connection(
        &mut self,
        addr: &str,
        login: &Login,
    ) -> Result<MultiplexedConnection, String> {
        if let Some(connection) = self.connections.get(addr) {
            return Ok(connection.clone());
        }
        let connection = connect(addr, login, ANSWER_MS).await?;
        self.connections.insert(addr.to_owned(), connection.clone());
        Ok(connection)
    }

    /// Closes the connection to this address.
    pub(super) fn forget(&mut self, addr: &str) {
        self.connections.remove(addr);
    }

    /// Closes all connections.
    pub(super) fn close(&mut self) {
        self.connections.clear();
    }

    /// Asks the members that are up, all at one time. Returns the answers by id.
    async fn ask<T, F>(
        &mut self,
        members: &[MemberStatus],
        login: &Login,
        question: impl Fn(MultiplexedConnection) -> F + Copy + Send + 'static,
    ) -> BTreeMap<String, Result<T, String>>
    where
        T: Send + 'static,
        F: Future<Output = RedisResult<T>> + Send,
    {
        let mut asking = JoinSet::new();
        for member in members.iter().filter(|member| member.state == "up").take(MEMBERS_MAX) {
            let (id, addr, login) = (member.id.clone(), member.client_addr.clone(), login.clone());
            let open = self.connections.remove(&addr);
            asking.spawn(async move {
                let connection = match open {
                    Some(connection) => Ok(connection),
                    None => connect(&addr, &login, ANSWER_MS).await,
                };
                let answer = match &connection {
                    Ok(connection) => question(connection.clone()).await.map_err(|error| words(&error)),
                    Err(error) => Err(error.clone()),
                };
                (id, addr, connection.ok().filter(|_| answer.is_ok()), answer)
            });
        }
        let answers = asking.join_all().await.into_iter().map(|(id, addr, connection, answer)| {
            self.connections.extend(connection.map(|connection| (addr, connection)));
            (id, answer)
        });
        answers.collect()
    }

    /// Returns the clients of all members. A member that does not answer has none.
    pub(super) async fn clients(&mut self, members: &[MemberStatus], login: &Login) -> Vec<ClientRow> {
        let question = |connection: MultiplexedConnection| ask::<String>(connection, &["CLIENT", "LIST"]);
        let answers = self.ask(members, login, question).await;
        let rows = answers.iter().flat_map(|(node, answer)| {
            let lines = answer.iter().flat_map(|list| list.lines());
            lines.map(|line| ClientRow::parse(node, line))
        });
        rows.collect()
    }

    /// Returns the slow commands of all members, the newest first.
    pub(super) async fn slow(&mut self, members: &[MemberStatus], login: &Login) -> Vec<SlowRow> {
        type Entry = (u64, u64, u64, Vec<String>, String, String);
        let question = |mut connection: MultiplexedConnection| async move {
            cmd("SLOWLOG").arg("GET").arg(SLOW_MAX).query_async::<Vec<Entry>>(&mut connection).await
        };
        let answers = self.ask(members, login, question).await;
        let row = |node: &String, (id, time_s, took_us, command, addr, name): Entry| SlowRow {
            node: node.clone(),
            id,
            time_s,
            took_us,
            command: command.join(" "),
            addr,
            name,
        };
        let rows = answers.into_iter().flat_map(|(node, answer)| {
            answer.unwrap_or_default().into_iter().map(move |entry| row(&node, entry))
        });
        let mut rows: Vec<SlowRow> = rows.collect();
        rows.index_sort_by_key(|row| std::cmp::Reverse(row.time_s));
        rows
    }

    /// Returns load and size of all partitions. Those of a member that does not answer have none.
    pub(super) async fn partitions(
        &mut self,
        members: &[MemberStatus],
        login: &Login,
    ) -> Vec<PartitionStats> {
        let question = |connection: MultiplexedConnection| ask::<String>(connection, &["CASK.PARTITIONS"]);
        let answers = self.ask(members, login, question).await;
        by_partition(
            answers.into_values().filter_map(|answer| serde_json::from_slice(answer.ok()?.as_bytes()).ok()),
        )
    }

    /// Returns the data files of a member, or the reason why it did not answer.
    pub(super) async fn files(
        &mut self,
        members: &[MemberStatus],
        node: &str,
        login: &Login,
    ) -> Result<Vec<StoreFile>, String> {
        let asked: Vec<MemberStatus> = members.iter().filter(|member| member.id == node).cloned().collect();
        let question = |connection: MultiplexedConnection| ask::<String>(connection, &["CASK.FILES"]);
        let answer = self.ask(&asked, login, question).await.remove(node);
        let text = answer.unwrap_or_else(|| Err("the node is down".to_owned()))?;
        serde_json::from_slice(text.as_bytes()).map_err(|error| format!("cannot read its answer: {error}"))
    }

    /// Returns the load that each member keeps. A member that does not answer has none.
    pub(super) async fn load(
        &mut self,
        members: &[MemberStatus],
        login: &Login,
        by_minute: bool,
    ) -> BTreeMap<String, LoadHistory> {
        let unit = if by_minute { "MINUTES" } else { "SECONDS" };
        let question = move |connection: MultiplexedConnection| async move {
            ask::<String>(connection, &["CASK.FIGURES", unit]).await
        };
        let answers = self.ask(members, login, question).await;
        let read = |(node, answer): (String, Result<String, String>)| {
            Some((node, serde_json::from_slice(answer.ok()?.as_bytes()).ok()?))
        };
        answers.into_iter().filter_map(read).collect()
    }

    /// Returns the settings and statistics of all members, for the checks.
    pub(super) async fn examine(
        &mut self,
        members: &[MemberStatus],
        login: &Login,
    ) -> BTreeMap<String, doctor::Member> {
        let question = |connection: MultiplexedConnection| async move {
            let settings = ask(connection.clone(), &["CONFIG", "GET", "*"]).await?;
            let info: String = ask(connection.clone(), &["INFO", "everything"]).await?;
            let users: Vec<String> = ask(connection.clone(), &["ACL", "LIST"]).await?;
            let clients: String = ask(connection.clone(), &["CLIENT", "LIST"]).await.unwrap_or_default();
            let status: String = ask(connection, &["CASK.STATUS"]).await?;
            let pairs = info.lines().filter_map(|line| line.split_once(':'));
            let mut member = doctor::Member {
                unreachable: None,
                settings,
                info: pairs.map(|(name, value)| (name.to_owned(), value.trim_end().to_owned())).collect(),
                needs_no_password: users.iter().any(|user| user.starts_with("user default on nopass ")),
            };
            member.note_status(&serde_json::from_slice(status.as_bytes()).unwrap_or_default());
            member.note_clients(&clients);
            Ok(member)
        };
        let answers = self.ask(members, login, question).await;
        let unreachable = |why| doctor::Member { unreachable: Some(why), ..doctor::Member::default() };
        answers.into_iter().map(|(id, answer)| (id, answer.unwrap_or_else(unreachable))).collect()
    }
}

async fn ask<T: FromRedisValue>(mut connection: MultiplexedConnection, command: &[&str]) -> RedisResult<T> {
    let mut words = redis::Cmd::new();
    words.arg(command).query_async(&mut connection).await
}
