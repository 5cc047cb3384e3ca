//! The origin of the default user. The first of these applies: the ACL file or the shared users,
//! `requirepass`, the default user of a node that asks for a password, no password.
//!
//! Invariant: a node whose operator defined no default user is never more open than its cluster. Every node
//! serves all keys, so one open node would undo the passwords of the others.

use caskade_api::password::Secret;

use super::user::{DEFAULT, User};
use super::{Access, Options, shared_users};

/// The facts that decide which default user a node has.
#[derive(Clone, Debug, Default)]
pub(super) struct Origins {
    /// Whether the ACL file, the shared users or a command define it.
    pub(super) is_defined: bool,
    /// The default user of the cluster's other nodes, if they ask for a password.
    of_others: Option<User>,
    /// Epoch of `of_others`.
    epoch: u64,
}

impl Origins {
    /// Returns the default user that applies unless it is defined.
    pub(super) fn usual(&self, options: &Options) -> User {
        by_requirepass(options).or_else(|| self.of_others.clone()).unwrap_or_else(User::everybody)
    }
}

fn by_requirepass(options: &Options) -> Option<User> {
    let secrets = vec![Secret::sha256(options.requirepass.as_bytes())];
    (!options.requirepass.is_empty()).then(|| User { nopass: false, secrets, ..User::everybody() })
}

/// Returns the default user of an ACL text, if it asks for a password. A text that this version cannot read
/// yields a user that cannot log in.
fn protected_default(text: &[u8]) -> Option<User> {
    let Ok(users) = shared_users(text) else { return Some(User::new(DEFAULT)) };
    users.into_iter().find(|user| user.name == DEFAULT && !user.is_open())
}

impl Access {
    /// Takes the protection of the cluster as of `epoch`, unless a newer one is known. `shared`: the users
    /// that the nodes share. `of_other`: the [own default user](Access::own_default_user) of another node.
    pub fn follow_cluster(&self, epoch: u64, shared: &[u8], of_other: Option<&str>) {
        if epoch <= self.origins.lock().epoch {
            return;
        }
        // A node without a file has the shared users themselves, if it can read them.
        let lacks_shared = self.has_file() || *self.adopted.lock() == 0;
        let shared = lacks_shared.then(|| protected_default(shared)).flatten();
        let of_others = shared.or_else(|| protected_default(of_other?.as_bytes()));
        let _accounts = self.accounts.write();
        let mut origins = self.origins.lock();
        if epoch > origins.epoch {
            (origins.of_others, origins.epoch) = (of_others, epoch);
            if !origins.is_defined {
                self.default.set(origins.usual(&self.options));
                self.changes.send_modify(|changes| *changes += 1);
            }
        }
    }

    /// Returns the default user that this node's own ACL file or `requirepass` defines, as a line of an ACL
    /// file; `None` unless it asks for a password.
    pub fn own_default_user(&self) -> Option<String> {
        let is_of_file = self.has_file() && self.origins.lock().is_defined;
        let user =
            if is_of_file { User::clone(&self.default.user()) } else { by_requirepass(&self.options)? };
        (!user.is_open()).then(|| String::from_utf8_lossy(&user.line()).into_owned())
    }

    /// Returns the users that this node's own settings do not define, in the form of an ACL file.
    pub fn users_of_cluster(&self) -> Vec<u8> {
        let own = Origins::default().usual(&self.options);
        let is_own = |user: &User| {
            *user == own || self.has_file() && (user.name != DEFAULT || self.origins.lock().is_defined)
        };
        super::file::text(self.users().iter().map(AsRef::as_ref).filter(|user| !is_own(user)))
    }

    /// Returns whether `requirepass` is set, and the default user lacks that password. May compute a slow
    /// hash.
    pub fn ignores_requirepass(&self) -> bool {
        let password = self.options.requirepass.as_bytes();
        let user = self.default.user();
        !password.is_empty() && !user.secrets.iter().any(|secret| secret.matches(password))
    }

    /// Returns a warning with its remedy, if the default user is not the one that the settings suggest.
    pub fn default_user_warning(&self) -> Option<&'static str> {
        let (origins, user) = (self.origins.lock().clone(), self.default.user());
        let accepts = |own: &User| user.enabled && own.secrets.iter().all(|it| user.secrets.contains(it));
        match by_requirepass(&self.options) {
            Some(own) if accepts(&own) => None,
            Some(_) if self.has_file() => Some(
                "requirepass is ignored, because the ACL file defines the default user: remove one of the \
                 two",
            ),
            Some(_) => Some(
                "requirepass is ignored, because the users of the cluster define the default user: remove \
                 requirepass, or give that user the password with ACL SETUSER",
            ),
            None if origins.of_others.is_none() => None,
            None if !origins.is_defined => Some(
                "this node has no password of its own, and takes the default user of its protected cluster: \
                 clients must log in here, too; give this node the requirepass or aclfile of the others",
            ),
            None => user.is_open().then_some(
                "the default user of this node is defined with nopass, although other nodes ask for a \
                 password: clients reach all keys here without one; give that user a password",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_password(password: &str) -> Access {
        Access::with(Options { requirepass: password.to_owned(), ..Options::default() })
    }

    #[test]
    fn node_without_a_password_takes_that_of_another_and_never_passes_it_on() {
        let (protected, joiner) = (with_password("p"), with_password(""));
        joiner.follow_cluster(5, b"", protected.own_default_user().as_deref());
        joiner.follow_cluster(4, b"", None);
        assert!(joiner.default.user().knows(b"p") && !joiner.is_admitted(&joiner.session()));
        assert!(joiner.default_user_warning().is_some_and(|text| text.contains("must log in")));
        assert_eq!((joiner.own_default_user(), joiner.draft(b"").unwrap().text()), (None, Vec::new()));
        joiner.follow_cluster(6, b"", None);
        assert!(joiner.is_admitted(&joiner.session()) && joiner.default_user_warning().is_none());
    }

    #[test]
    fn users_that_this_version_cannot_read_close_the_node() {
        for (shared, of_other) in [("user default on future", None), ("", Some("user default on future"))] {
            let joiner = with_password("");
            joiner.follow_cluster(1, shared.as_bytes(), of_other);
            assert!(!joiner.is_admitted(&joiner.session()));
        }
    }

    #[test]
    fn requirepass_gets_a_warning_only_if_it_no_longer_logs_in() {
        let access = with_password("p");
        access.adopt(1, b"user default on >p >q ~* +get").unwrap();
        assert_eq!(access.default_user_warning(), None);
        access.adopt(2, b"user default on >q ~* +get").unwrap();
        assert!(access.default_user_warning().is_some_and(|text| text.contains("is ignored")));
    }
}
