//! Keyspace events: the names of changes to keys, as Redis's keyspace notifications have them, and the
//! classes by which `notify-keyspace-events` selects them.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// Bytes were added to its value.
    Append,
    /// It is the target of COPY.
    CopyTo,
    /// It was removed.
    Delete,
    /// Its expiry was set.
    Expire,
    /// It was removed because it had expired.
    Expired,
    /// A whole number was added to its value, or subtracted.
    IncrementBy,
    /// A decimal number was added to its value.
    IncrementByFloat,
    /// It was absent before.
    New,
    /// Its expiry was removed.
    Persist,
    /// It is the former name of a renamed key.
    RenameFrom,
    /// It is the new name of a renamed key.
    RenameTo,
    /// A value was written.
    Set,
    /// Bits of its value were changed.
    SetBit,
    /// A part of its value was overwritten.
    SetRange,
}

impl Event {
    /// Returns Redis's name of the event.
    pub fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::CopyTo => "copy_to",
            Self::Delete => "del",
            Self::Expire => "expire",
            Self::Expired => "expired",
            Self::IncrementBy => "incrby",
            Self::IncrementByFloat => "incrbyfloat",
            Self::New => "new",
            Self::Persist => "persist",
            Self::RenameFrom => "rename_from",
            Self::RenameTo => "rename_to",
            Self::Set => "set",
            Self::SetBit => "setbit",
            Self::SetRange => "setrange",
        }
    }

    fn class(self) -> u8 {
        match self {
            Self::CopyTo
            | Self::Delete
            | Self::Expire
            | Self::Persist
            | Self::RenameFrom
            | Self::RenameTo => b'g',
            Self::Append
            | Self::IncrementBy
            | Self::IncrementByFloat
            | Self::Set
            | Self::SetBit
            | Self::SetRange => b'$',
            Self::Expired => b'x',
            Self::New => b'n',
        }
    }
}

/// An event and its key.
pub type KeyEvent = (Bytes, Event);

/// Letters of `notify-keyspace-events` in the order in which Redis shows them. The bit of a letter in
/// [`EventClasses`] is its index here.
const LETTERS: &[u8; 13] = b"g$lshzxetdnKE";
/// Letters that `A` stands for.
const ALL: &[u8] = b"g$lshzxetd";

/// The events that clients are notified of, as the letters of `notify-keyspace-events` select them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventClasses(u16);

impl EventClasses {
    /// The letters that [`EventClasses::parse`] accepts.
    pub const ALLOWED: &str = "Ag$lshzxeKEtdn";

    /// Returns the classes that these letters select; `None` if one is not allowed.
    pub fn parse(letters: &[u8]) -> Option<Self> {
        let bits = letters.iter().try_fold(0, |bits, letter| match letter {
            b'A' => Some(ALL.iter().fold(bits, |bits, letter| bits | bit(*letter))),
            letter => Some(bits | bit(*letter)).filter(|_| LETTERS.contains(letter)),
        });
        bits.map(Self)
    }

    /// Returns the bits of a former [`EventClasses::bits`].
    #[inline]
    pub fn from_bits(bits: u16) -> Self {
        Self(bits)
    }

    /// Returns the classes as bits.
    #[inline]
    pub fn bits(self) -> u16 {
        self.0
    }

    /// Returns whether events go to the channels of their keys, `__keyspace@0__:key`.
    #[inline]
    pub fn by_key(self) -> bool {
        self.has(b'K')
    }

    /// Returns whether events go to the channels of their names, `__keyevent@0__:event`.
    #[inline]
    pub fn by_event(self) -> bool {
        self.has(b'E')
    }

    /// Returns whether clients are notified of this event.
    #[inline]
    pub fn select(self, event: Event) -> bool {
        self.has(event.class()) && (self.by_key() || self.by_event())
    }

    /// Returns whether clients are notified of any event.
    #[inline]
    pub fn select_any(self) -> bool {
        self.by_key() || self.by_event()
    }

    fn has(self, letter: u8) -> bool {
        self.0 & bit(letter) != 0
    }
}

fn bit(letter: u8) -> u16 {
    LETTERS.iter().position(|known| *known == letter).map_or(0, |place| 1 << place)
}

impl fmt::Display for EventClasses {
    /// Writes the letters as Redis's CONFIG GET does.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_all = ALL.iter().all(|letter| self.has(*letter));
        if is_all {
            f.write_str("A")?;
        }
        let shown = LETTERS.iter().filter(|letter| self.has(**letter) && !(is_all && ALL.contains(letter)));
        shown.into_iter().try_for_each(|letter| write!(f, "{}", char::from(*letter)))
    }
}
