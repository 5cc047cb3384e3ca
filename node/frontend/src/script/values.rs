//! The arguments of the commands that a script calls, by Redis's rules.

use caskade_commands::double;

use super::number::general;

/// An argument of a command that a script calls.
pub(crate) enum Argument<'a> {
    /// A string of the script; not a copy of it.
    Text(&'a [u8]),
    /// A number, as Redis writes it.
    Number(String),
}

impl AsRef<[u8]> for Argument<'_> {
    fn as_ref(&self) -> &[u8] {
        self.bytes()
    }
}

impl Argument<'_> {
    pub(super) fn of_number(number: f64) -> Self {
        // The sum has no negative zero.
        Self::Number(if number.is_nan() { general(number, 17) } else { double::print(number + 0.0) })
    }

    /// Returns the bytes that the command receives.
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text,
            Self::Number(number) => number.as_bytes(),
        }
    }
}
