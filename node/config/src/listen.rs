//! The kinds of settings that hold an address to listen on: `IP:PORT`, `localhost:PORT` or `PORT`.
//!
//! Only an IP address opens a port to other machines. Rejects other names, and `:PORT`, which many programs
//! take for all addresses.

use std::net::{Ipv4Addr, SocketAddr};

use toml::Value;

use super::kind::{Describe, Kind, Shape};

/// Returns port `port` of the loopback address, the host of every default: only this machine can reach it.
pub(super) fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// An address to listen on; port 0 lets the system choose.
pub(super) struct Listen;

impl Describe for Listen {
    fn value_name(&self) -> &'static str {
        "[IP:]PORT"
    }

    fn allowed(&self) -> String {
        "IP:PORT such as 10.0.0.1:7900 or [::1]:7900, localhost:PORT, or PORT alone for 127.0.0.1".into()
    }
}

impl Kind<SocketAddr> for Listen {
    fn read(&self, text: &str) -> Option<SocketAddr> {
        let text = text.trim();
        let port = match text.split_once(':') {
            None => text,
            // The resolver is not asked: it may prefer ::1, where caskctl does not look by default.
            Some((host, port)) if host.eq_ignore_ascii_case("localhost") => port,
            Some(_) => return text.parse().ok(),
        };
        port.parse().ok().map(loopback)
    }

    fn show(&self, value: &SocketAddr) -> Option<Value> {
        Some(Value::String(value.to_string()))
    }
}

/// An address to listen on. An empty text: do not listen.
pub(super) struct OptionalListen;

impl Describe for OptionalListen {
    fn value_name(&self) -> &'static str {
        Listen.value_name()
    }

    fn allowed(&self) -> String {
        "IP:PORT of this machine, localhost:PORT, PORT alone for 127.0.0.1, or empty".into()
    }
}

impl Kind<Option<SocketAddr>> for OptionalListen {
    fn read(&self, text: &str) -> Option<Option<SocketAddr>> {
        if text.trim().is_empty() { Some(None) } else { Listen.read(text).map(Some) }
    }

    fn show(&self, value: &Option<SocketAddr>) -> Option<Value> {
        Listen.show(value.as_ref()?)
    }
}

/// Any number of addresses to listen on.
pub(super) struct Listens;

impl Describe for Listens {
    fn value_name(&self) -> &'static str {
        Listen.value_name()
    }

    fn allowed(&self) -> String {
        "IP:PORT, localhost:PORT or PORT alone for 127.0.0.1, several separated by commas".into()
    }

    fn shape(&self) -> Shape {
        Shape::List
    }
}

impl Kind<Vec<SocketAddr>> for Listens {
    fn read(&self, text: &str) -> Option<Vec<SocketAddr>> {
        text.split(',').filter(|text| !text.trim().is_empty()).map(|text| Listen.read(text)).collect()
    }

    fn show(&self, value: &Vec<SocketAddr>) -> Option<Value> {
        Some(Value::Array(value.iter().filter_map(|address| Listen.show(address)).collect()))
    }

    fn read_all(&self, texts: &[String]) -> Option<Vec<SocketAddr>> {
        self.read(&texts.join(","))
    }
}

/// The permissions of a socket's file.
pub(super) struct Permissions;

impl Describe for Permissions {
    fn value_name(&self) -> &'static str {
        "OCTAL"
    }

    fn allowed(&self) -> String {
        "three octal digits as for chmod, such as 600, 660 or 777".into()
    }
}

impl Kind<u32> for Permissions {
    fn read(&self, text: &str) -> Option<u32> {
        u32::from_str_radix(text.trim(), 8).ok().filter(|mode| *mode <= 0o777)
    }

    fn show(&self, value: &u32) -> Option<Value> {
        Some(Value::String(format!("{value:03o}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ip_address_opens_a_port_to_other_machines() {
        for (text, address) in [
            (" 7910 ", "127.0.0.1:7910"),
            ("0", "127.0.0.1:0"),
            ("LocalHost:7910", "127.0.0.1:7910"),
            ("0.0.0.0:7910", "0.0.0.0:7910"),
            ("[::1]:7910", "[::1]:7910"),
        ] {
            assert_eq!(Listen.read(text), Some(address.parse().unwrap()), "{text}");
        }
        for text in ["", ":7910", "*:7910", "db1:7910", "localhost", "localhost:", "10.0.0.1", "65536", "-1"]
        {
            assert_eq!(Listen.read(text), None, "{text}");
        }
    }
}
