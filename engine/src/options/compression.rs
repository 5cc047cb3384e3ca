//! The option that decides whether merges compress values.

use std::fmt;
use std::str::FromStr;

/// The condition on which merges compress the values that they copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// While the live records exceed half of the machine's memory, or
    /// [`Store::set_cacheable_bytes`](crate::replicated::Store::set_cacheable_bytes). So small stores keep
    /// their speed.
    #[default]
    Auto,
    /// Always.
    On,
    /// Never. Only while space is low do values stay compressed that are so already.
    Off,
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Auto => "auto",
            Self::On => "on",
            Self::Off => "off",
        })
    }
}

/// Error of a text that names no condition of compression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not a setting of compression; give auto, on or off")]
pub struct BadCompression(String);

impl FromStr for Compression {
    type Err = BadCompression;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let known = [Self::Auto, Self::On, Self::Off].into_iter().find(|it| it.to_string() == text);
        known.ok_or_else(|| BadCompression(text.to_owned()))
    }
}
