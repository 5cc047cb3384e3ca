//! Asks a server for the id of its cluster, before it gets a password.

use std::io;

use caskade_api::advice::STILL_STARTING;
use caskade_api::escape;
use redis::cmd;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::slots::OF_STANDALONE;
use crate::surroundings::Stream;

/// Bytes of a reply that are read for the cluster id.
const LINE_BYTES_MAX: usize = 512;

/// Checks that a new connection leads to a node of this cluster.
///
/// # Errors
/// It leads to another server, or to a node that is still starting.
pub(crate) async fn confirm(stream: &mut Box<dyn Stream>, cluster: &str) -> io::Result<()> {
    match ask_id(stream).await? {
        reply if is_id(&reply, cluster) => Ok(()),
        reply if reply.contains(STILL_STARTING) => {
            Err(io::Error::other(escape::line(reply.trim_start_matches('-')).into_owned()))
        }
        _ => Err(io::Error::other("the server there is not of the remembered cluster")),
    }
}

pub(crate) fn is_id(reply: &str, cluster: &str) -> bool {
    reply.strip_prefix('+') == Some(cluster)
}

/// Asks a server for its cluster, which needs no login. Returns the first line of the reply.
pub(crate) async fn ask_id(stream: &mut Box<dyn Stream>) -> io::Result<String> {
    stream.write_all(&cmd(OF_STANDALONE).arg("ID").get_packed_command()).await?;
    stream.flush().await?;
    // Without a buffer, because the caller continues on the same stream.
    let mut line: Vec<u8> = Vec::new();
    while !line.ends_with(b"\n") && line.len() < LINE_BYTES_MAX {
        line.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
}
