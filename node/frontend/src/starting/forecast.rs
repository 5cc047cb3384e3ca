//! Tells which handshakes will get `OK` when the start has ended, by the node's last known users.
//!
//! Invariant: a forecast admits nobody. The front end executes these commands first, and closes the
//! connection if one of them fails.

use std::net::IpAddr;
use std::sync::Arc;

use crate::access::{Access, DEFAULT, Login};

/// The users and settings that a starting node expects to have.
#[derive(Debug)]
pub(super) struct Forecast {
    /// A copy, so that its outdated users throttle no client of the front end.
    pub(super) users: Arc<Access>,
    pub(super) databases: u32,
}

impl Forecast {
    /// Returns whether this command is expected to succeed. `has_succeeded`: an earlier one of its connection
    /// is, so that the client needs no further log-in.
    pub(super) async fn succeeds(&self, words: &[Vec<u8>], peer: IpAddr, has_succeeded: bool) -> bool {
        let Some((name, args)) = words.split_first() else { return false };
        match (&name.to_ascii_lowercase()[..], args) {
            (b"auth", [password]) => {
                !self.users.default_is_nopass() && self.knows(DEFAULT.as_bytes(), password, peer).await
            }
            (b"auth", [user, password]) => self.knows(user, password, peer).await,
            _ if !has_succeeded && !self.users.is_admitted(&self.users.session()) => false,
            (b"select", [number]) => (0..self.databases).any(|it| it.to_string().as_bytes() == number),
            (b"client", [verb, name]) => {
                verb.eq_ignore_ascii_case(b"setname") && name.iter().all(u8::is_ascii_graphic)
            }
            _ => false,
        }
    }

    async fn knows(&self, user: &[u8], password: &[u8], peer: IpAddr) -> bool {
        let login =
            Login { user: user.to_vec(), ..Login::default_user(password, peer, "AUTH", String::new()) };
        self.users.authenticate(login).await.is_ok()
    }
}
