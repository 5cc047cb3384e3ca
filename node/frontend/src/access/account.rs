//! Accounts, which connections share, and the session of a connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;

use super::catalogue::Asked;
use super::user::{Refused, User};

/// The present state of a user, shared by the user's connections.
#[derive(Debug)]
pub struct Account {
    user: ArcSwap<User>,
    ended: AtomicBool,
    /// Counts the times at which its sessions have ended, although the user stays.
    era: AtomicU64,
}

impl Account {
    pub(super) fn new(user: User) -> Self {
        Self { user: ArcSwap::from_pointee(user), ended: AtomicBool::new(false), era: AtomicU64::new(0) }
    }

    /// Returns the present state of the user.
    pub fn user(&self) -> Arc<User> {
        self.user.load_full()
    }

    pub(super) fn set(&self, user: User) {
        self.user.store(Arc::new(user));
    }

    pub(super) fn end_sessions(&self) {
        self.era.fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }
}

/// The user of a connection.
#[derive(Clone, Debug)]
pub struct Session {
    account: Arc<Account>,
    era: u64,
    /// Whether the client logged in, or connected while the default user had no password.
    pub(super) authenticated: bool,
}

impl Session {
    pub(super) fn new(account: Arc<Account>, authenticated: bool) -> Self {
        Self { era: account.era.load(Ordering::Acquire), account, authenticated }
    }

    /// Returns the present state of the user.
    pub fn user(&self) -> arc_swap::Guard<Arc<User>> {
        self.account.user.load()
    }

    /// Returns a session that keeps the present rights of the user, whatever changes them later.
    pub(crate) fn frozen(&self) -> Self {
        let account = Account {
            user: ArcSwap::new(self.account.user()),
            ended: AtomicBool::new(false),
            era: AtomicU64::new(0),
        };
        Self::new(Arc::new(account), self.authenticated)
    }

    /// Returns whether the user was deleted or replaced: the connection must close.
    pub fn has_ended(&self) -> bool {
        self.account.ended.load(Ordering::Acquire) || self.account.era.load(Ordering::Acquire) != self.era
    }
}

/// Reason why a command is denied. Its text is Redis's error, code first.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The client has not logged in.
    #[error("NOAUTH Authentication required.")]
    NoAuth,
    /// The user may not run the command.
    #[error("NOPERM User {user} has no permissions to run the '{command}' command")]
    Command {
        /// Name of the user.
        user: String,
        /// Name of the command, with its subcommand.
        command: String,
    },
    /// The user may not access a key in this way.
    #[error("NOPERM No permissions to access a key")]
    Key {
        /// Name of the user.
        user: String,
        /// The key.
        key: Vec<u8>,
    },
    /// The user may not use a channel.
    #[error("NOPERM No permissions to access a channel")]
    Channel {
        /// Name of the user.
        user: String,
        /// The channel, or the pattern.
        channel: Vec<u8>,
    },
}

impl Denied {
    pub(super) fn of(refused: Refused, user: &str, asked: &Asked<'_>) -> Self {
        let user = user.to_owned();
        match refused {
            Refused::Command => Self::Command { user, command: asked.full_name().to_owned() },
            Refused::Key(key) => Self::Key { user, key },
            Refused::Channel(channel) => Self::Channel { user, channel },
        }
    }
}
