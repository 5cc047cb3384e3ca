//! The numbered databases, as a connection selects them and asks for them.

use caskade_api::capacity::DatabaseLimit;
use caskade_api::databases::Databases;
use caskade_kv::refusals::Refused;

use super::{Addr, Client, ClientError};

impl Addr {
    /// Returns the same nodes, with connections that select this database.
    pub fn in_database(&self, number: u16) -> Self {
        self.with_login(self.login().in_database(number))
    }

    /// Returns the database that the connections select, if one was given.
    pub fn database(&self) -> Option<u16> {
        self.login().database()
    }
}

impl Client {
    /// Returns the spare database of a move. Without the right to ask for it, a tool cannot hide it.
    pub(crate) async fn spare(&mut self) -> Result<Option<u16>, ClientError> {
        match self.databases().await {
            Err(error) if error.is_not_offered() => Ok(None),
            databases => Ok(databases?.moving().map(|moving| moving.spare)),
        }
    }

    /// Returns the limits of the databases; `None` if the node is of a release without limits.
    pub async fn limits(&mut self) -> Result<Option<Vec<DatabaseLimit>>, ClientError> {
        match self.question(redis::cmd("CASK.DATABASES").arg("LIMITS")).await {
            Ok(json) => self.read(&json),
            Err(error) if error.is(Refused::UNKNOWN_COMMAND) || error.is(Refused::SYNTAX) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the stored database of each number. A server that lacks the command has swapped none.
    pub async fn databases(&mut self) -> Result<Databases, ClientError> {
        match self.question(&redis::cmd("CASK.DATABASES")).await {
            Ok(json) => self.read(&json),
            Err(error) if error.is(Refused::UNKNOWN_COMMAND) => Ok(Databases::default()),
            Err(error) => Err(error),
        }
    }
}
