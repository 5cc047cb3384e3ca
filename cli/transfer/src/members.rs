//! The nodes of a cluster: one question to all of them, and the copies that they hold.

use std::future::Future;

use anyhow::bail;
use caskade_api::sorting::IndexSort;
use caskade_api::{MemberStatus, PartitionView, RingView, Status};
use caskade_client::ring::role_name;
use redis::{Cmd, FromRedisValue, cmd};
use tokio::task::JoinSet;

use crate::client::{Addr, Client, ClientError};

/// Nodes that are asked at one time.
const ASKED_MAX: usize = 32;

/// The answer of a member of the cluster, or the error of the request.
pub struct Answer<T> {
    pub member: MemberStatus,
    pub answer: Result<T, String>,
}

/// A copy of a partition: role, number of keys, digest, newest version.
pub type Copy = (String, u64, String, u64);

/// A copy of one partition.
pub struct Place {
    pub node: String,
    pub addr: String,
    pub role: String,
    /// The role for people, which tells stand-ins from other copies.
    pub role_name: String,
}

/// Returns the copies of a partition, the primary first.
pub fn copies_of(partition: &PartitionView, ring: &RingView, status: &Status) -> Vec<Place> {
    let place = |(at, replica): (usize, &(usize, String))| {
        let node = ring.shares.get(replica.0)?.id.clone();
        let member = status.members.iter().find(|member| member.id == node);
        let addr = member.map(|member| member.client_addr.clone()).unwrap_or_default();
        let named = |role: &str| if at == 0 { "primary" } else { role }.to_owned();
        Some(Place { node, addr, role: named(&replica.1), role_name: named(role_name(partition, replica)) })
    };
    partition.replicas.iter().enumerate().filter_map(place).collect()
}

/// Returns the status of the cluster.
pub async fn status(client: &mut Client) -> Result<Status, ClientError> {
    let status = client.question(&cmd("CASK.STATUS")).await?;
    client.read(&status)
}

/// Returns the status for the names in it. Returns one without members if the node does not give it, because
/// the user may lack that permission alone: the ends of the ids stand in for the names then.
pub async fn names(client: &mut Client) -> Status {
    status(client).await.unwrap_or_default()
}

/// Returns the members of the cluster that are up.
pub async fn up(addr: &Addr) -> anyhow::Result<Vec<MemberStatus>> {
    let status = status(&mut Client::connect(addr).await?).await?;
    Ok(status.members.into_iter().filter(|member| member.state == "up").collect())
}

/// Returns the address of the member that `name` means.
///
/// # Errors
/// No member, several, or one that is down is named so.
pub async fn named(addr: &Addr, name: &str) -> anyhow::Result<Addr> {
    let status = status(&mut Client::connect(addr).await?).await?;
    match status.member_named(name).map_err(anyhow::Error::msg)? {
        Some(member) if member.state == "up" => {
            Ok(addr.at(member.client_addr.parse().map_err(anyhow::Error::msg)?))
        }
        Some(member) => bail!("node {} is down; nothing was changed; start it first", member.label()),
        None => bail!("no node has the name, address or id '{name}': see `caskctl nodes`"),
    }
}

/// Replaces the name or address of a member by its id, which nodes of every release understand. Leaves other
/// texts to the node, which also knows former members.
///
/// # Errors
/// Several members are named so, or none has this address.
pub fn replace_by_id(status: &Status, name: &mut String) -> anyhow::Result<()> {
    match status.member_named(name).map_err(anyhow::Error::msg)? {
        Some(member) => name.clone_from(&member.id),
        None if name.contains(':') && !name.contains('@') && !status.members.is_empty() => {
            bail!("no node has the address '{name}' for clients; nothing was changed; see `caskctl nodes`")
        }
        None => {}
    }
    Ok(())
}

/// Sends a command to all members that are up.
pub async fn send<T: FromRedisValue + Send + 'static>(
    addr: &Addr,
    command: Cmd,
) -> anyhow::Result<Vec<Answer<T>>> {
    let question = move |mut client: Client| {
        let command = command.clone();
        async move { client.ask(&command).await }
    };
    Ok(ask(addr, up(addr).await?, question).await)
}

/// Asks these members. The answers are in the order of the members.
pub async fn ask<T, F>(
    addr: &Addr,
    members: Vec<MemberStatus>,
    question: impl Fn(Client) -> F + Clone + Send + 'static,
) -> Vec<Answer<T>>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ClientError>> + Send,
{
    let mut answers = Vec::with_capacity(members.len());
    for some in members.chunks(ASKED_MAX) {
        let mut asking = JoinSet::new();
        for (place, member) in some.iter().enumerate() {
            let (member, question) = (member.clone(), question.clone());
            let at = member.client_addr.parse().map(|address| addr.at(address));
            asking.spawn(async move {
                let answer = match at {
                    Ok(at) => connect_and_ask(&at, question).await.map_err(|error| error.cause()),
                    Err(wrong) => Err(wrong),
                };
                (place, Answer { member, answer })
            });
        }
        let mut of_some = asking.join_all().await;
        of_some.index_sort_by_key(|(place, _)| *place);
        answers.extend(of_some.into_iter().map(|(_, answer)| answer));
    }
    answers
}

async fn connect_and_ask<T, F: Future<Output = Result<T, ClientError>>>(
    addr: &Addr,
    question: impl FnOnce(Client) -> F,
) -> Result<T, ClientError> {
    question(Client::connect(addr).await?).await
}
