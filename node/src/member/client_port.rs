//! Recognition of a port for clients that was given as a bootstrap peer.
//!
//! After a failed dial the node sends one line, which each protocol for clients answers in its own way. It
//! sends no secret and no password.

use std::time::Duration;

use caskade_api::Status;
use caskade_cluster::net::socket_addrs;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

/// Time limit for the answer of a port.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum length of that answer, in bytes. After a longer one, the peer address is not named.
const PROBE_BYTES_MAX: u64 = 1 << 20;
/// First line of a dial of libp2p.
const DIAL_LINE: &[u8] = b"\x13/multistream/1.0.0\n";
/// First bytes of an alert of TLS.
const TLS_ALERT: &[u8] = b"\x15\x03";

/// A port for clients that was given as a bootstrap peer.
pub(crate) struct ClientPort {
    addr: String,
    /// The protocol of its clients.
    clients: &'static str,
    /// The peer address of its node, if that node reveals it without a password.
    pub(crate) peer_addr: Option<String>,
}

impl ClientPort {
    pub(crate) fn cause(&self) -> String {
        format!("{} is a port for {} clients, not for peers", self.addr, self.clients)
    }

    pub(crate) fn remedy(&self) -> String {
        match &self.peer_addr {
            Some(peer) => format!("give --bootstrap {peer}, the peer address of that node"),
            None => "give --bootstrap the peer address of that node: its --peer-listen, by default port 7901"
                .to_owned(),
        }
    }
}

/// Returns the port, if the address answers as a port for clients.
pub(crate) async fn recognize(addr: &str) -> Option<ClientPort> {
    let answer = tokio::time::timeout(PROBE_TIMEOUT, probe(addr, b"CASK.STATUS\r\n")).await.ok()??;
    Some(ClientPort { addr: addr.to_owned(), clients: clients_of(&answer)?, peer_addr: peer_addr(&answer) })
}

/// Returns whether the address answers the first line of a dial as a port for clients. A port for peers
/// takes that line for a dial that ended early, so this is safe while a dial is still in progress.
pub(crate) async fn rejects_dial(addr: &str) -> bool {
    let answer = tokio::time::timeout(PROBE_TIMEOUT, probe(addr, DIAL_LINE)).await;
    answer.ok().flatten().is_some_and(|answer| clients_of(&answer).is_some())
}

/// Returns the first line of the answer to `request`, or its value if it is a bulk string.
async fn probe(addr: &str, request: &[u8]) -> Option<Vec<u8>> {
    let mut stream = TcpStream::connect(&socket_addrs(addr).await[..]).await.ok()?;
    stream.write_all(request).await.ok()?;
    let (mut stream, mut line) = (BufReader::new(stream.take(PROBE_BYTES_MAX)), Vec::new());
    stream.read_until(b'\n', &mut line).await.ok()?;
    if line.starts_with(b"$") {
        line.truncate(1);
        stream.read_until(b'\n', &mut line).await.ok()?;
    }
    Some(line)
}

fn clients_of(answer: &[u8]) -> Option<&'static str> {
    let known: [(&[u8], _); 7] = [
        (b"$", "Redis"),
        (b"-", "Redis"),
        (b"ERROR", "memcached"),
        (b"CLIENT_ERROR", "memcached"),
        (b"SERVER_ERROR", "memcached"),
        (b"HTTP/", "HTTP"),
        (TLS_ALERT, "TLS"),
    ];
    known.into_iter().find(|(start, _)| answer.starts_with(start)).map(|(_, clients)| clients)
}

/// Returns the peer address of the node that answered with its status, as `HOST:PORT`.
fn peer_addr(answer: &[u8]) -> Option<String> {
    let status: Status = serde_json::from_slice(answer.strip_prefix(b"$")?).ok()?;
    let itself = status.members.iter().find(|member| member.id == status.node_id)?;
    let multiaddr = itself.peer_addrs.first().filter(|addr| caskade_cluster::net::is_address(addr))?;
    match multiaddr.split('/').collect::<Vec<_>>()[..] {
        ["", "ip6", host, "tcp", port] => Some(format!("[{host}]:{port}")),
        ["", "ip4" | "dns", host, "tcp", port] => Some(format!("{host}:{port}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_answers_of_client_protocols_are_recognized() {
        for (answer, clients) in [
            (&b"-NOAUTH Authentication required.\r\n"[..], Some("Redis")),
            (b"CLIENT_ERROR unauthenticated\r\n", Some("memcached")),
            (b"\x15\x03\x03\x00\x02\x02\x32", Some("TLS")),
            (b"\x13/multistream/1.0.0\n", None),
            (b"SSH-2.0-OpenSSH_9.2\r\n", None),
            (b"", None),
        ] {
            assert_eq!((clients_of(answer), peer_addr(answer)), (clients, None));
        }
    }
}
