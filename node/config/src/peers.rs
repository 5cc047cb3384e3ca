//! The kind of the setting that holds the addresses of other nodes.

use libp2p::Multiaddr;
use toml::Value;

use super::kind::{Describe, Kind, Shape};

/// Addresses of peers: HOST:PORT or a multiaddr.
pub(super) struct Peers;

impl Peers {
    fn is_peer(text: &str) -> bool {
        if text.starts_with('/') {
            return text.parse::<Multiaddr>().is_ok();
        }
        let Some((host, port)) = text.rsplit_once(':') else {
            return false;
        };
        let host_is_plain = host.starts_with('[') == host.contains(':');
        let port_is_known = port.parse::<u16>().is_ok_and(|port| port != 0);
        !host.is_empty() && host_is_plain && port_is_known
    }
}

impl Describe for Peers {
    fn value_name(&self) -> &'static str {
        "HOST:PORT"
    }

    fn allowed(&self) -> String {
        "HOST:PORT, a local PORT or a multiaddr such as /dns4/db1/tcp/7901, several separated by commas"
            .into()
    }

    fn shape(&self) -> Shape {
        Shape::List
    }
}

impl Kind<Vec<String>> for Peers {
    fn read(&self, text: &str) -> Option<Vec<String>> {
        let peers = text.split(',').map(str::trim).filter(|peer| !peer.is_empty());
        let whole =
            |peer: &str| peer.parse::<u16>().map_or_else(|_| peer.to_owned(), |it| format!("127.0.0.1:{it}"));
        peers.map(whole).map(|peer| Self::is_peer(&peer).then_some(peer)).collect()
    }

    fn show(&self, value: &Vec<String>) -> Option<Value> {
        Some(Value::Array(value.iter().cloned().map(Value::String).collect()))
    }

    fn read_all(&self, texts: &[String]) -> Option<Vec<String>> {
        let lists: Option<Vec<_>> = texts.iter().map(|text| self.read(text)).collect();
        Some(lists?.concat())
    }
}
