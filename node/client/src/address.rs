//! The address of a node, as users write it.

use std::fmt;
use std::str::FromStr;

use caskade_api::escape;

/// Address of a node for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Host name or IP address, without brackets.
    pub host: String,
    /// Port.
    pub port: u16,
}

impl Address {
    /// Returns the address at which a node listens for clients by default.
    pub(crate) fn usual() -> Self {
        Self { host: "127.0.0.1".to_owned(), port: 7900 }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("'{}' is not HOST:PORT, such as 127.0.0.1:7900 or [::1]:7900", shown(text));
        let (host, port) = text.rsplit_once(':').unwrap_or(("127.0.0.1", text));
        let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(wrong)?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let host = bare.or_else(|| (!host.contains([':', '[', ']', '/', '@'])).then_some(host));
        let host = host.filter(|host| !host.is_empty()).ok_or_else(wrong)?;
        Ok(Self { host: host.to_owned(), port })
    }
}

/// Returns a rejected word of a command line, without the part that may be a login.
pub(crate) fn shown(word: &str) -> String {
    let word = &escape::without_logins(word);
    match word.rsplit_once('@') {
        Some((_, place)) => format!("***@{}", escape::line(place)),
        // A comma in a password cuts the URL before its `@`.
        None if word.starts_with("redis") && word.contains("://") => "***".to_owned(),
        None => escape::line(word).into_owned(),
    }
}
