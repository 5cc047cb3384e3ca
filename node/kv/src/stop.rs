//! The reasons why a command on collections ends without an effect.

use std::borrow::Cow;

use bytes::Bytes;

use super::outcome::ActionError;
use crate::refusals::Refused;

/// The error of DUMP and RESTORE beyond their limit.
pub const TOO_LARGE_TO_DUMP: &str = Refused::TOO_LARGE_TO_DUMP.0;

/// Reason why a command has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// An error reply, code first.
    #[error("{0}")]
    Error(Cow<'static, str>),
    /// The view lacks the record of this key.
    #[error("ERR the command needs a key that is not among its arguments; nothing was changed")]
    Missing(Bytes),
    /// A head or a page is absent or is not what its collection names.
    #[error(
        "a page of this collection is lost or damaged; nothing was changed; restore the key from a backup"
    )]
    Damaged,
}

impl From<&'static str> for Stop {
    fn from(text: &'static str) -> Self {
        Self::Error(text.into())
    }
}

impl From<String> for Stop {
    fn from(text: String) -> Self {
        Self::Error(text.into())
    }
}

impl Stop {
    /// Returns Redis's error for a key of another type.
    pub fn wrong_type() -> Self {
        format!("WRONGTYPE {}", ActionError::WrongType).into()
    }

    /// Returns the error of a command that would read, return or write more than one command may.
    pub fn too_large() -> Self {
        Refused::TOO_MANY_ELEMENTS.0.into()
    }
}
