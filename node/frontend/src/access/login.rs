//! Log-ins: the throttle, the comparison of passwords, and the reply's delay after a failure.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use caskade_api::password::Secret;
use caskade_base::supervise::contained_call;

use super::account::{Account, Session};
use super::log::Reason;
use super::throttle::Guess;
use super::{Access, DEFAULT};

/// Longest password, in bytes; a longer one counts as wrong.
// docs/limits.md#users: Length of a password | the login fails
const PASSWORD_BYTES_MAX: usize = 64 * 1024;
/// Stands in logs for a name that no user has. No user can have this name, because it has blanks.
const NO_SUCH_USER: &str = "(no such user)";

/// A log-in.
#[derive(Clone)]
pub struct Login {
    /// Name of the user.
    pub user: Vec<u8>,
    /// Password that the client sent.
    pub password: Vec<u8>,
    /// Address of the client.
    pub peer: IpAddr,
    /// Command of the log-in, for the log.
    pub command: &'static str,
    /// Description of the connection, for the log.
    pub client: String,
}

impl Login {
    /// Creates a log-in as the default user.
    pub fn default_user(password: &[u8], peer: IpAddr, command: &'static str, client: String) -> Self {
        Self { user: DEFAULT.as_bytes().to_vec(), password: password.to_vec(), peer, command, client }
    }
}

/// Failed log-in. Its text is the error reply, code first.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The user does not exist or is disabled, or the password is wrong. The reply does not reveal which.
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    Wrong,
    /// Too many log-ins from this address have failed: the password was not checked.
    #[error(
        "WRONGPASS too many log-ins failed from this address; the password was not checked. Try again in \
         {seconds} s"
    )]
    Throttled {
        /// Seconds until the next log-in is checked.
        seconds: u64,
    },
}

impl Access {
    /// Authenticates a client as a user. Delays the reply to a wrong password by up to about two seconds.
    ///
    /// # Errors
    /// The log-in failed or was throttled; the connection keeps its session.
    pub async fn authenticate(self: &Arc<Self>, login: Login) -> Result<Session, LoginError> {
        let guess = self.guess_of(&login);
        let needs_check = self.needs_check(login.peer, guess)?;
        let account = self.account(&login.user);
        // Before the comparison, so that a change of the user meanwhile can end this session, too.
        let session = account.clone().map(|account| Session::new(account, true));
        let slow = match &account {
            Some(account) => account.user().is_slow(),
            None => self.users().iter().any(|user| user.is_slow()),
        };
        let known = match (needs_check, slow) {
            (false, _) => false,
            (true, true) => self.knows_slowly(account.clone(), &login, guess).await?,
            (true, false) => knows(account.as_deref(), &login),
        };
        match session.filter(|_| known) {
            Some(session) => Ok(session),
            None => {
                tokio::time::sleep(self.failed(login, guess)).await;
                Err(LoginError::Wrong)
            }
        }
    }

    pub(super) fn guess_of(&self, login: &Login) -> Guess {
        static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        Guess { hash: KEY.hash_one((&login.user, &login.password)), changes: *self.changes.borrow() }
    }

    /// Returns whether a guess may be right. The throttle does not count repeated failures, so they must
    /// cost no slow hash.
    fn needs_check(&self, peer: IpAddr, guess: Guess) -> Result<bool, LoginError> {
        let throttle = self.throttle.lock();
        let Some(wait) = throttle.wait(peer, Instant::now()) else {
            return Ok(!throttle.is_known_wrong(peer, guess));
        };
        self.counters.throttled.fetch_add(1, Ordering::Relaxed);
        Err(LoginError::Throttled { seconds: wait.as_secs_f64().ceil() as u64 })
    }

    pub(super) fn failed(&self, login: Login, guess: Guess) -> Duration {
        self.counters.auth.fetch_add(1, Ordering::Relaxed);
        // A name that no user has may be a password: clients swap the two.
        let user = self.user(&login.user).map_or_else(|| NO_SUCH_USER.to_owned(), |user| user.name.clone());
        tracing::debug!(peer = %login.peer, %user, "log-in failed");
        let (command, now_ms) = (login.command.as_bytes(), caskade_base::clock::wall_ms());
        self.log.lock().add(Reason::Auth, command, &user, login.client, now_ms);
        self.throttle.lock().failed(login.peer, guess, Instant::now())
    }

    /// Compares a slow hash on a blocking thread. At most `SLOW_MAX` run at one time.
    async fn knows_slowly(
        &self,
        account: Option<Arc<Account>>,
        login: &Login,
        guess: Guess,
    ) -> Result<bool, LoginError> {
        // The semaphore is never closed; without a permit the password counts as wrong.
        let Ok(_permit) = self.slow.acquire().await else { return Ok(false) };
        // Other log-ins from the address may have failed while this one waited.
        if !self.needs_check(login.peer, guess)? {
            return Ok(false);
        }
        let login = login.clone();
        // A panic in the comparison fails this log-in only.
        let knows = tokio::task::spawn_blocking(move || {
            contained_call(|| {
                if account.is_none() {
                    spend_same_time(&login.password);
                }
                knows(account.as_deref(), &login)
            })
        });
        Ok(knows.await.unwrap_or(false))
    }
}

fn knows(account: Option<&Account>, login: &Login) -> bool {
    login.password.len() <= PASSWORD_BYTES_MAX
        && account.is_some_and(|account| account.user().knows(&login.password))
}

/// Computes a slow hash without a use, so that the time does not reveal which users exist.
fn spend_same_time(password: &[u8]) {
    static NOBODY: OnceLock<Option<Secret>> = OnceLock::new();
    if let Some(secret) = NOBODY.get_or_init(|| Secret::argon2(b"").ok()) {
        std::hint::black_box(secret.matches(password.get(..PASSWORD_BYTES_MAX).unwrap_or(password)));
    }
}
