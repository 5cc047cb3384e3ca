//! Permission to read the pages that show more than health.

use std::net::IpAddr;

use caskade_api::password::Secret;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, HOST};

use crate::access::{Access, Asked};

/// Reason why a request is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Denied {
    /// The request has no token, or not the right one.
    Token,
    /// The node has no token, and the request comes from another machine.
    OtherMachine,
    /// The request comes from this machine, but names the node by a host name: a web page whose name was
    /// pointed to this machine (DNS rebinding) does that.
    HostName,
    /// The node has no token, and a client without a log-in may not send the page's command.
    Login,
}

impl Denied {
    /// Returns the text of the answer.
    pub(super) const fn text(self) -> &'static str {
        match self {
            Self::Token => {
                "this page needs the token of http_token: send the header \"Authorization: Bearer TOKEN\"\n"
            }
            Self::OtherMachine => {
                "only this machine may read this page: set http_token on the node to read it from others\n"
            }
            Self::HostName => {
                "this URL has a host name: use an IP address or localhost, or set http_token on the node\n"
            }
            Self::Login => {
                "clients must log in for this answer: use caskctl --json, or set http_token on the node\n"
            }
        }
    }
}

/// Checks whether a request may read all pages. `token`: the node's token; empty if it has none.
///
/// # Errors
/// The reason of the rejection.
pub(super) fn check(token: &str, peer: IpAddr, headers: &HeaderMap) -> Result<(), Denied> {
    if !token.is_empty() {
        let given = headers.get(AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        let is_right = given.is_some_and(|given| Secret::sha256(token.as_bytes()).matches(given));
        return if is_right { Ok(()) } else { Err(Denied::Token) };
    }
    if !peer.to_canonical().is_loopback() {
        return Err(Denied::OtherMachine);
    }
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    if names_an_address(host) { Ok(()) } else { Err(Denied::HostName) }
}

/// Returns whether a client that has not logged in may send a command. The answers name users and keys.
pub(super) fn needs_no_login(access: &Access, command: &str, argument: &[u8]) -> bool {
    let session = access.session();
    access.is_admitted(&session)
        && session.user().may(&Asked::new(command, argument), std::iter::empty()).is_ok()
}

/// Returns whether a `Host` header has an IP address or `localhost`, with or without a port; or is absent.
fn names_an_address(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(v6) => v6.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name.is_empty() || name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    fn headers(host: &'static str, authorization: Option<&'static str>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(HOST, HeaderValue::from_static(host));
        authorization.map(|value| headers.insert(AUTHORIZATION, HeaderValue::from_static(value)));
        headers
    }

    #[test]
    fn without_a_token_only_this_machine_reads() {
        let (here, elsewhere) = ([127, 0, 0, 1].into(), [10, 0, 0, 7].into());
        for host in ["127.0.0.1:7908", "[::1]:7908", "localhost", "LOCALHOST:7908"] {
            assert_eq!(check("", here, &headers(host, None)), Ok(()), "{host}");
        }
        assert_eq!(check("", "::ffff:127.0.0.1".parse().unwrap(), &headers("localhost", None)), Ok(()));
        assert_eq!(check("", elsewhere, &headers("10.0.0.1:7908", None)), Err(Denied::OtherMachine));
    }

    #[test]
    fn web_page_that_rebinds_its_name_reads_nothing() {
        let here = [127, 0, 0, 1].into();
        assert_eq!(check("", here, &headers("evil.example:7908", None)), Err(Denied::HostName));
    }

    #[test]
    fn with_a_token_everybody_needs_it() {
        for peer in [[127, 0, 0, 1].into(), [10, 0, 0, 7].into()] {
            assert_eq!(check("s3cret", peer, &headers("node1", Some("Bearer s3cret"))), Ok(()));
            for wrong in [None, Some("Bearer s3cre"), Some("Basic s3cret"), Some("s3cret")] {
                assert_eq!(
                    check("s3cret", peer, &headers("localhost", wrong)),
                    Err(Denied::Token),
                    "{wrong:?}"
                );
            }
        }
    }
}
