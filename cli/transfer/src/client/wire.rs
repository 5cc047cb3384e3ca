//! A connection without the client library: for replication, and for commands that are encoded already.
//!
//! It speaks RESP2. Every wait is bounded. After an error other than a refusal it must be dropped.

use std::io;
use std::time::Duration;

use caskade_client::stream::{self, Stream};
use redis::{Cmd, cmd};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use super::{Addr, CONNECT_TIMEOUT, ClientError};

/// Silence after which the connection counts as lost: the default of Redis's `repl-timeout`.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Longest line or text of a reply, in bytes.
const REPLY_BYTES_MAX: u64 = 1 << 20;
/// Bytes that are read or written together.
const CHUNK_BYTES: usize = 256 << 10;

pub(crate) struct Wire {
    addr: Addr,
    stream: BufReader<Box<dyn Stream>>,
}

/// Waits for one step of the connection to a server.
async fn step<T>(addr: &Addr, step: impl Future<Output = io::Result<T>>) -> Result<T, ClientError> {
    let outcome = timeout(SILENCE_MAX, step).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    outcome.map_err(|error| ClientError::NoAnswer { addr: addr.clone(), cause: error.to_string() })
}

impl Wire {
    /// Connects to one server, logs in, and selects the database of the address.
    pub(crate) async fn connect(addr: &Addr) -> Result<Self, ClientError> {
        let login = addr.login();
        let stream = timeout(CONNECT_TIMEOUT, stream::open(addr.address(), login))
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .map_err(|error| ClientError::NoConnection { addr: addr.clone(), cause: error.to_string() })?;
        let mut wire = Self { addr: addr.clone(), stream: BufReader::with_capacity(CHUNK_BYTES, stream) };
        let auth = login.password().map(|password| cmd("AUTH").arg(login.user()).arg(password).to_owned());
        for command in auth.into_iter().chain(login.selection()) {
            wire.ask(&command).await?;
        }
        Ok(wire)
    }

    pub(crate) async fn send(&mut self, bytes: &[u8]) -> Result<(), ClientError> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            step(&self.addr, self.stream.write_all(chunk)).await?;
        }
        step(&self.addr, self.stream.flush()).await
    }

    /// Sends a command, and returns its [`Wire::reply`].
    pub(crate) async fn ask(&mut self, command: &Cmd) -> Result<String, ClientError> {
        self.send(&command.get_packed_command()).await?;
        self.reply().await
    }

    /// Reads a reply, and returns its text; for an array, that of its last element.
    pub(crate) async fn reply(&mut self) -> Result<String, ClientError> {
        let (mut left, mut text) = (1_u64, String::new());
        while left > 0 {
            left -= 1;
            let line = self.line().await?;
            let (kind, rest) = line.split_at_checked(1).unwrap_or_default();
            match (kind, rest.parse::<u64>()) {
                ("+" | ":", _) => rest.clone_into(&mut text),
                ("$" | "*", _) if rest == "-1" => {}
                ("*", Ok(count)) => left = left.saturating_add(count),
                ("$", Ok(len @ ..=REPLY_BYTES_MAX)) => {
                    let mut bytes = vec![0; len as usize + 2];
                    step(&self.addr, self.stream.read_exact(&mut bytes)).await?;
                    bytes.truncate(len as usize);
                    text = String::from_utf8_lossy(&bytes).into_owned();
                }
                _ => return Err(self.unreadable("its reply is not of the Redis protocol")),
            }
        }
        Ok(text)
    }

    /// Returns the next line, or the refusal in it. Skips the empty lines by which a primary shows that it
    /// lives while it prepares a dump.
    pub(crate) async fn line(&mut self) -> Result<String, ClientError> {
        let mut line = Vec::new();
        while line.trim_ascii().is_empty() {
            line.clear();
            step(&self.addr, (&mut self.stream).take(REPLY_BYTES_MAX).read_until(b'\n', &mut line)).await?;
            if !line.ends_with(b"\n") {
                return Err(self.lost("the connection was closed"));
            }
        }
        let line = String::from_utf8_lossy(line.trim_ascii_end());
        match line.strip_prefix('-') {
            Some(answer) => {
                Err(ClientError::Refused { addr: self.addr.clone(), answer: answer.into(), hint: "" })
            }
            None => Ok(line.into_owned()),
        }
    }

    /// Returns the next bytes, at least one and at most `len_max`. A cancelled call loses none.
    pub(crate) async fn bytes(&mut self, len_max: u64) -> Result<Vec<u8>, ClientError> {
        let arrived = step(&self.addr, self.stream.fill_buf()).await?;
        let bytes = arrived.get(..len_max as usize).unwrap_or(arrived).to_vec();
        self.stream.consume(bytes.len());
        if bytes.is_empty() { Err(self.lost("the connection was closed")) } else { Ok(bytes) }
    }

    pub(crate) fn lost(&self, cause: &str) -> ClientError {
        ClientError::NoAnswer { addr: self.addr.clone(), cause: cause.to_owned() }
    }

    pub(crate) fn unreadable(&self, cause: &str) -> ClientError {
        ClientError::Unreadable { addr: self.addr.clone(), cause: cause.to_owned() }
    }
}
