//! The user as whom a standby is written.
//!
//! Only the first run with a directory creates it, with a password that only this directory has. So after its
//! deletion no forgotten process can overwrite a promoted standby, whatever login that process was given.

use anyhow::ensure;
use redis::cmd;
use sha2::{Digest as _, Sha256};

use crate::client::{Addr, Client, ClientError};
use crate::follow::faults::{patiently, request_of};
use crate::members;
use crate::output::note;

pub(super) const USER: &str = "caskade-standby";

/// Returns whether each node of a cluster has users of its own.
async fn has_own_users(client: &mut Client) -> Result<bool, ClientError> {
    let file: Vec<String> = client.ask(cmd("CONFIG").arg("GET").arg("aclfile")).await?;
    Ok(file.get(1).is_some_and(|file| !file.is_empty()))
}

/// Creates the user, and returns its password; `None` if the target allows no such user.
pub(super) async fn create(target: &Addr, is_cluster: bool) -> anyhow::Result<Option<String>> {
    let (mut client, password) = (Client::connect(target).await?, hex::encode(rand::random::<[u8; 32]>()));
    let creating = async {
        if is_cluster && has_own_users(&mut client).await? {
            return Ok(false);
        }
        // This closes the connections of an earlier process, which a new password would not.
        client.ask::<()>(cmd("ACL").arg("DELUSER").arg(USER)).await?;
        let hash = format!("#{}", hex::encode(Sha256::digest(&password)));
        client.ask::<()>(cmd("ACL").arg(&["SETUSER", USER, "on", &hash, "~*", "+@all"])).await.map(|()| true)
    };
    let reason = match creating.await {
        Ok(true) => return await_nodes(target, is_cluster, true).await.map(|()| Some(password)),
        Ok(false) => "its nodes have their users in files".to_owned(),
        Err(error) if error.may_pass() => return Err(error.into()),
        Err(error) => error.cause(),
    };
    note(&format!(
        "cannot create the user {USER} at {target}: {reason}; writing with the login of --to instead; before \
         you promote the target without --finish, revoke that login"
    ));
    Ok(None)
}

/// Deletes the user, which closes its connections.
pub(super) async fn delete(target: &Addr, is_cluster: bool) -> anyhow::Result<()> {
    let delete =
        async || Ok(Client::connect(target).await?.ask::<()>(cmd("ACL").arg("DELUSER").arg(USER)).await?);
    patiently("cannot delete the user of the standby", delete).await?;
    await_nodes(target, is_cluster, false).await
}

/// Waits until all nodes that are up have the user, or none has it.
async fn await_nodes(target: &Addr, is_cluster: bool, exists: bool) -> anyhow::Result<()> {
    if !is_cluster {
        return Ok(());
    }
    patiently("waiting for the nodes of the target", async || {
        for node in members::send::<Vec<Vec<u8>>>(target, cmd("ACL").arg("USERS").to_owned()).await? {
            let cause =
                format!("node {} has not confirmed the change of the user {USER}", node.member.label());
            let has_applied = node.answer.is_ok_and(|users| users.contains(&USER.into()) == exists);
            ensure!(has_applied, ClientError::NoAnswer { addr: target.clone(), cause });
        }
        Ok(())
    })
    .await
}

/// Returns the error of a push, with the meaning of a rejected login.
pub(super) fn explain(error: anyhow::Error) -> anyhow::Error {
    match request_of(&error) {
        Some(ClientError::Refused { addr, answer, .. })
            if answer.contains("WRONGPASS") && addr.login().user() == Some(USER) =>
        {
            anyhow::anyhow!(
                "{addr} no longer accepts the user {USER}: it was promoted, has restarted without its users, \
                 or is written from another directory; it is not updated; to overwrite it, follow with a new \
                 directory and --replace --delete"
            )
        }
        _ => error,
    }
}
