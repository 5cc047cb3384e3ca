//! The commands of one patch, with the replies that show its success.

use std::ops::RangeInclusive;

use caskade_kv::Stop;
use redis::Cmd;

use crate::export::encoder::PART_BYTES;

/// Bytes of memory for the commands of a patch, and for the compared elements of each of its two values.
// docs/limits.md#following-and-standby: Push to Redis: memory for the changed elements of one key | the key
// is written whole
pub(super) const PATCH_BYTES_MAX: u64 = 128 << 20;
/// Bytes that a command or an element takes in memory besides its texts.
pub(super) const OVERHEAD_BYTES: u64 = 100;

/// The finding that a key has to be written whole.
#[derive(Debug)]
pub(super) struct Whole;

/// A former page may not have been kept. The whole write reports damage of the present value.
impl From<Stop> for Whole {
    fn from(_: Stop) -> Self {
        Self
    }
}

/// Fails unless a patch is possible.
pub(super) fn require(is_possible: bool) -> Result<(), Whole> {
    if is_possible { Ok(()) } else { Err(Whole) }
}

/// The replies that a command has if the server had the former value.
pub(super) enum Expected {
    /// Every reply but an error.
    Any,
    Number(RangeInclusive<u64>),
    /// An array that has an element.
    Element,
}

impl Expected {
    pub(super) fn fits(&self, reply: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Number(numbers) => reply.parse::<u64>().is_ok_and(|number| numbers.contains(&number)),
            Self::Element => !reply.is_empty(),
        }
    }
}

pub(super) struct Patch<'k> {
    /// The name of its key.
    pub(super) key: &'k [u8],
    /// The encoded commands.
    pub(super) commands: Vec<(Vec<u8>, Expected)>,
    bytes: u64,
}

impl<'k> Patch<'k> {
    pub(super) fn new(key: &'k [u8]) -> Self {
        Self { key, commands: Vec::new(), bytes: 0 }
    }

    pub(super) fn add(&mut self, command: &Cmd) -> Result<(), Whole> {
        self.add_checked(command, Expected::Any)
    }

    pub(super) fn add_checked(&mut self, command: &Cmd, expected: Expected) -> Result<(), Whole> {
        let packed = command.get_packed_command();
        self.bytes += packed.len() as u64 + OVERHEAD_BYTES;
        self.commands.push((packed, expected));
        require(self.bytes <= PATCH_BYTES_MAX)
    }

    /// Adds commands that begin alike, and have all these texts as their further arguments.
    pub(super) fn add_texts<T: AsRef<[u8]>>(
        &mut self,
        begin: &Cmd,
        texts: impl Iterator<Item = Result<T, Stop>>,
    ) -> Result<(), Whole> {
        let mut texts = texts.peekable();
        while texts.peek().is_some() {
            let mut command = begin.clone();
            let mut bytes = 0;
            while let Some(text) = texts.next_if(|_| bytes < PART_BYTES) {
                let text = text?;
                bytes += text.as_ref().len() as u64 + OVERHEAD_BYTES;
                command.arg(text.as_ref());
            }
            self.add(&command)?;
        }
        Ok(())
    }
}
