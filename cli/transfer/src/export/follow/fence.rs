//! The user as whom a standby is written.
//!
//! Its password is in one directory only, and it is created again only in a server that has restarted empty.
//! So after its deletion no forgotten process can overwrite a promoted standby, whatever login that process
//! was given. Each database that is followed alone has a user of its own.

use anyhow::ensure;
use redis::{Cmd, FromRedisValue, cmd};
use sha2::{Digest as _, Sha256};

use super::view::Scope;
use crate::bugs::TransferBug;
use crate::client::{Addr, Client, ClientError};
use crate::faults::{cause, may_pass, patiently, request_of};
use crate::members;
use crate::output::note;

/// The name of the user for all databases, and the beginning of that for one.
pub(super) const USER: &str = "caskade-standby";

pub(super) fn user(scope: &Scope) -> String {
    scope.only.map_or_else(|| USER.to_owned(), |pair| format!("{USER}-{}", pair.target))
}

/// Fails if a standby with another user writes a database of the scope: each would revert the other's writes.
pub(super) async fn refuse_overlap(target: &Addr, scope: &Scope) -> anyhow::Result<()> {
    let users: Vec<Vec<u8>> = match Client::connect(target).await?.ask(cmd("ACL").arg("USERS")).await {
        Err(error) if error.may_pass() => return Err(error.into()),
        users => users.unwrap_or_default(),
    };
    for name in users.iter().filter_map(|name| str::from_utf8(name).ok()) {
        let database = name.strip_prefix(USER).and_then(|end| end.strip_prefix('-')?.parse().ok());
        let overlaps = match scope.only {
            Some(_) => name == USER,
            None => database.is_some_and(|database| scope.covers(database)),
        };
        ensure!(
            !overlaps,
            "{target} is written by another `export --follow`, as the user {name}; nothing was written; \
             finish that export, or end it and send ACL DELUSER {name}"
        );
    }
    Ok(())
}

/// Sends a command of the creation. The inner error is the target's lasting objection to this very command.
async fn request<T: FromRedisValue>(target: &Addr, command: &Cmd) -> anyhow::Result<Result<T, String>> {
    patiently("cannot create the user of the standby", async || {
        match Client::connect(target).await?.ask(command).await.map_err(anyhow::Error::from) {
            Err(error) if may_pass(&error) => Err(error),
            answer => Ok(answer.map_err(|error| cause(&error))),
        }
    })
    .await
}

/// Creates the user, and returns its password; `None` if the target allows no such user.
pub(super) async fn create(target: &Addr, is_cluster: bool, user: &str) -> anyhow::Result<Option<String>> {
    let password = hex::encode(rand::random::<[u8; 32]>());
    let tried = try_create(target, is_cluster, user, &password).await;
    if TransferBug::NewPasswordAtRetry.is_planted() && tried.is_err() {
        return Box::pin(create(target, is_cluster, user)).await;
    }
    let Some(reason) = tried? else {
        return await_nodes(target, is_cluster, user, true).await.map(|()| Some(password));
    };
    note(&format!(
        "cannot create the user {user} at {target}: {reason}; writing with the login of --to instead; before \
         you promote the target without --finish, revoke that login"
    ));
    Ok(None)
}

/// Returns the reason if the target allows no such user. Repeats each step alone, so that a node which lists
/// the user at the end has this password.
async fn try_create(
    target: &Addr,
    is_cluster: bool,
    user: &str,
    password: &str,
) -> anyhow::Result<Option<String>> {
    if is_cluster {
        match request::<Vec<String>>(target, cmd("CONFIG").arg("GET").arg("aclfile")).await? {
            Ok(file) if file.get(1).is_none_or(String::is_empty) => {}
            Ok(_) => return Ok(Some("its nodes have their users in files".to_owned())),
            Err(reason) => return Ok(Some(reason)),
        }
    }
    // This closes the connections of an earlier process, which a new password would not.
    if let Err(reason) = request::<()>(target, cmd("ACL").arg("DELUSER").arg(user)).await? {
        return Ok(Some(reason));
    }
    let hash = format!("#{}", hex::encode(Sha256::digest(password)));
    let rules = ["SETUSER", user, "on", &hash, "~*", "+@all"];
    if TransferBug::NewPasswordAtRetry.is_planted() {
        return Ok(Client::connect(target).await?.ask::<()>(cmd("ACL").arg(&rules)).await.map(|()| None)?);
    }
    await_nodes(target, is_cluster, user, false).await?;
    Ok(request::<()>(target, cmd("ACL").arg(&rules)).await?.err())
}

/// Deletes the user, which closes its connections.
pub(super) async fn delete(target: &Addr, is_cluster: bool, user: &str) -> anyhow::Result<()> {
    let delete =
        async || Ok(Client::connect(target).await?.ask::<()>(cmd("ACL").arg("DELUSER").arg(user)).await?);
    patiently("cannot delete the user of the standby", delete).await?;
    await_nodes(target, is_cluster, user, false).await
}

/// Waits until all nodes that are up have the user, or none has it.
async fn await_nodes(target: &Addr, is_cluster: bool, user: &str, exists: bool) -> anyhow::Result<()> {
    if !is_cluster {
        return Ok(());
    }
    patiently("waiting for the nodes of the target", async || {
        for node in members::send::<Vec<Vec<u8>>>(target, cmd("ACL").arg("USERS").to_owned()).await? {
            let cause =
                format!("node {} has not confirmed the change of the user {user}", node.member.label());
            let has_applied = node.answer.is_ok_and(|users| users.contains(&user.into()) == exists);
            ensure!(has_applied, ClientError::NoAnswer { addr: target.clone(), cause });
        }
        Ok(())
    })
    .await
}

/// Returns whether a request has failed because the target lacks the user, or its password.
pub(super) fn is_rejected(error: &anyhow::Error, user: &str) -> bool {
    matches!(
        request_of(error),
        Some(ClientError::Refused { addr, answer, .. })
            if answer.contains("WRONGPASS") && addr.login().user() == Some(user)
    )
}
