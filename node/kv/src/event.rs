//! Keyspace events: the names of changes to keys, as Redis's keyspace notifications have them, and the
//! classes by which `notify-keyspace-events` selects them.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Defines [`Event`] by one row for each: its name in Redis, and the letter of its class. Nodes exchange the
/// position of a row, so new ones are added at the end.
macro_rules! events {
    ($($(#[$doc:meta])* $event:ident = ($name:literal, $class:literal),)*) => {
        /// A change to a key.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Event {
            $(#[doc = concat!("`", $name, "`.")] $(#[$doc])* $event,)*
        }

        impl Event {
            /// Returns Redis's name of the event.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$event => $name,)*
                }
            }

            fn class(self) -> u8 {
                match self {
                    $(Self::$event => $class,)*
                }
            }
        }
    };
}

events! {
    /// Bytes were added to its value.
    Append = ("append", b'$'),
    /// It is the target of COPY.
    CopyTo = ("copy_to", b'g'),
    /// It was removed.
    Delete = ("del", b'g'),
    /// Its expiry was set.
    Expire = ("expire", b'g'),
    /// It was removed because it had expired.
    Expired = ("expired", b'x'),
    /// A whole number was added to its value, or subtracted.
    IncrementBy = ("incrby", b'$'),
    /// A decimal number was added to its value.
    IncrementByFloat = ("incrbyfloat", b'$'),
    /// It was absent before.
    New = ("new", b'n'),
    /// Its expiry was removed.
    Persist = ("persist", b'g'),
    /// It is the former name of a renamed key.
    RenameFrom = ("rename_from", b'g'),
    /// It is the new name of a renamed key.
    RenameTo = ("rename_to", b'g'),
    /// A value was written.
    Set = ("set", b'$'),
    /// Bits of its value were changed.
    SetBit = ("setbit", b'$'),
    /// A part of its value was overwritten.
    SetRange = ("setrange", b'$'),
    // Protocol 2.
    MoveFrom = ("move_from", b'g'),
    MoveTo = ("move_to", b'g'),
    Restore = ("restore", b'g'),
    PfAdd = ("pfadd", b'$'),
    LPush = ("lpush", b'l'),
    RPush = ("rpush", b'l'),
    LPop = ("lpop", b'l'),
    RPop = ("rpop", b'l'),
    LInsert = ("linsert", b'l'),
    LSet = ("lset", b'l'),
    LRem = ("lrem", b'l'),
    LTrim = ("ltrim", b'l'),
    SortStore = ("sortstore", b'l'),
    HSet = ("hset", b'h'),
    HDel = ("hdel", b'h'),
    HIncrBy = ("hincrby", b'h'),
    HIncrByFloat = ("hincrbyfloat", b'h'),
    HExpire = ("hexpire", b'h'),
    HExpired = ("hexpired", b'h'),
    HPersist = ("hpersist", b'h'),
    SAdd = ("sadd", b's'),
    SRem = ("srem", b's'),
    SPop = ("spop", b's'),
    SInterStore = ("sinterstore", b's'),
    SUnionStore = ("sunionstore", b's'),
    SDiffStore = ("sdiffstore", b's'),
    ZAdd = ("zadd", b'z'),
    ZIncr = ("zincr", b'z'),
    ZRem = ("zrem", b'z'),
    ZRemRangeByScore = ("zremrangebyscore", b'z'),
    ZRemRangeByRank = ("zremrangebyrank", b'z'),
    ZRemRangeByLex = ("zremrangebylex", b'z'),
    ZInterStore = ("zinterstore", b'z'),
    ZUnionStore = ("zunionstore", b'z'),
    ZDiffStore = ("zdiffstore", b'z'),
    ZRangeStore = ("zrangestore", b'z'),
    ZPopMin = ("zpopmin", b'z'),
    ZPopMax = ("zpopmax", b'z'),
    GeoSearchStore = ("geosearchstore", b'z'),
    GeoRadiusStore = ("georadiusstore", b'z'),
    XAdd = ("xadd", b't'),
    XTrim = ("xtrim", b't'),
    XDel = ("xdel", b't'),
    XSetId = ("xsetid", b't'),
    XGroupCreate = ("xgroup-create", b't'),
    XGroupCreateConsumer = ("xgroup-createconsumer", b't'),
    XGroupDelConsumer = ("xgroup-delconsumer", b't'),
    XGroupDestroy = ("xgroup-destroy", b't'),
    XGroupSetId = ("xgroup-setid", b't'),
    /// The limit of its database has removed it. Protocol 3.
    Evicted = ("evicted", b'e'),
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
            letter => LETTERS.contains(letter).then(|| bits | bit(*letter)),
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
