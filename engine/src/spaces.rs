//! The layout of the reserved keys, which divides the records of a partition into spaces. Pure.
//!
//! ```text
//! key of database 0   the client's key
//! key of another      \0caskade:d{TAG} | database 2 | the client's key     in the partition of that key
//!   if kept together  \0caskade:k{TAG} | database 2 | the client's key     in the partition of the database
//! page                \0caskade:p{TAG} | tree id 16 | page number 1 to 8
//! anchor              \0caskade:r{TAG} | tree id 16
//! scrap               \0caskade:r{TAG} | tree id 16 | page number 1 to 8
//! alarm               \0caskade:a{TAG} | hash of the collection's key 16
//! receipt             \0caskade:o{TAG} | name of its lane
//! origin              \0caskade:m{TAG} | position of a merged key 8, or nothing
//! ```
//!
//! Numbers are big-endian, and page numbers have no leading zero bytes. `TAG` is a hash tag of the record's
//! partition. Every other reserved key is of [`Space::Other`].

use xxhash_rust::xxh3::xxh3_128;

use crate::slots::{Partition, RESERVED, all_partitions, partition_of, tag_of};

/// The number of a database.
pub type Database = u16;

/// The name that all pages of one collection share. No two collections of a partition have the same.
pub type TreeId = u128;

/// Upper bound of the bytes before a client's key in its stored key.
pub const DATABASE_PREFIX_BYTES_MAX: usize = 24;

/// The kind of records that a key belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    /// The keys of clients in this database.
    Keys(Database),
    /// Pages of collections.
    Pages,
    /// Anchors and scraps, by which a primary finds the pages that no key needs.
    Roots,
    /// Other records of the nodes.
    Other,
}

/// The partitions of a database's keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Placement {
    /// Each key is in the partition of the same key in database 0.
    #[default]
    Spread,
    /// All keys are in one partition.
    Together,
}

/// Returns the letter of a reserved key of this module, and its bytes after the tag.
#[inline]
fn split(key: &[u8]) -> Option<(u8, &[u8])> {
    let [letter, b'{', rest @ ..] = key.strip_prefix(RESERVED)? else { return None };
    let close = rest.iter().position(|byte| *byte == b'}')?;
    Some((*letter, rest.get(close + 1..)?))
}

/// Returns the beginning of a key, with exactly this room behind it: such a key becomes `Bytes` without a
/// further allocation.
fn prefix(letter: u8, partition: Partition, room: usize) -> Vec<u8> {
    let mut key = Vec::new();
    push_prefix(&mut key, letter, partition, room);
    key
}

fn push_prefix(key: &mut Vec<u8>, letter: u8, partition: Partition, room: usize) {
    let (mut tag, mut text, mut at) =
        (tag_of(partition), [b'}'; DATABASE_PREFIX_BYTES_MAX], DATABASE_PREFIX_BYTES_MAX - 1);
    loop {
        at -= 1;
        (text[at], tag) = (b'0' + (tag % 10) as u8, tag / 10);
        if tag == 0 {
            break;
        }
    }
    let first = at - 2 - RESERVED.len();
    text[first..at - 2].copy_from_slice(RESERVED);
    (text[at - 2], text[at - 1]) = (letter, b'{');
    key.reserve_exact(text.len() - first + room);
    key.extend_from_slice(&text[first..]);
}

/// Returns the space of a stored key.
#[inline]
pub fn space_of(key: &[u8]) -> Space {
    if !key.starts_with(RESERVED) {
        return Space::Keys(0);
    }
    match split(key) {
        Some((b'd' | b'k', [high, low, ..])) if (*high, *low) != (0, 0) => {
            Space::Keys(Database::from_be_bytes([*high, *low]))
        }
        Some((b'p', _)) => Space::Pages,
        Some((b'r', _)) => Space::Roots,
        _ => Space::Other,
    }
}

/// Returns whether a stored key is no key of a client, in any database.
#[inline]
pub fn is_internal(key: &[u8]) -> bool {
    !matches!(space_of(key), Space::Keys(_))
}

/// Returns whether a stored key is of a page, an anchor, a scrap or an alarm.
#[inline]
pub fn is_part_of_collection(key: &[u8]) -> bool {
    matches!(split(key), Some((b'p' | b'r' | b'a', _)))
}

/// Returns the bytes before the clients' keys of a database other than 0, in one partition.
pub(crate) fn database_prefix(database: Database, placement: Placement, partition: Partition) -> Vec<u8> {
    let mut key =
        prefix(if placement == Placement::Spread { b'd' } else { b'k' }, partition, size_of::<Database>());
    key.extend_from_slice(&database.to_be_bytes());
    key
}

/// Returns the partition that holds a database that is kept together.
pub fn home_of(database: Database) -> Partition {
    // An odd factor gives each of the first 1024 databases a partition of its own.
    database.wrapping_mul(397) % all_partitions().end
}

/// Returns the stored key of a client's key. Database 0 is always spread.
pub fn stored_key(database: Database, placement: Placement, name: &[u8]) -> Vec<u8> {
    if database == 0 {
        return name.to_vec();
    }
    let mut key = Vec::new();
    push_stored_key(&mut key, database, placement, name);
    key
}

/// Appends the same to a buffer.
pub fn push_stored_key(to: &mut Vec<u8>, database: Database, placement: Placement, name: &[u8]) {
    if database != 0 {
        let room = size_of::<Database>() + name.len();
        match placement {
            Placement::Spread => push_prefix(to, b'd', partition_of(name), room),
            Placement::Together => push_prefix(to, b'k', home_of(database), room),
        }
        to.extend_from_slice(&database.to_be_bytes());
    }
    to.extend_from_slice(name);
}

/// Returns database, placement and the client's key of a stored key; `None` if it is internal.
#[inline]
pub fn client_key(key: &[u8]) -> Option<(Database, Placement, &[u8])> {
    let Space::Keys(database) = space_of(key) else { return None };
    match split(key) {
        Some((b'k', [_, _, name @ ..])) => Some((database, Placement::Together, name)),
        Some((_, [_, _, name @ ..])) => Some((database, Placement::Spread, name)),
        _ => Some((0, Placement::Spread, key)),
    }
}

fn of_tree(letter: u8, partition: Partition, id: TreeId, number: Option<u64>) -> Vec<u8> {
    let number = &number.unwrap_or(0).to_be_bytes()[number.map_or(size_of::<u64>(), leading_zero_bytes)..];
    let mut key = prefix(letter, partition, size_of::<TreeId>() + number.len());
    key.extend_from_slice(&id.to_be_bytes());
    key.extend_from_slice(number);
    key
}

fn leading_zero_bytes(number: u64) -> usize {
    ((number | 1).leading_zeros() / u8::BITS) as usize
}

/// Returns the keys of pages of one tree. Several of them share one allocation.
#[doc(hidden)]
pub fn page_keys(
    partition: Partition,
    id: TreeId,
    mut numbers: impl ExactSizeIterator<Item = u64>,
) -> Vec<bytes::Bytes> {
    const SHARING_MAX: usize = 32;
    let (tree, mut keys) = (of_tree(b'p', partition, id, None), Vec::with_capacity(numbers.len()));
    while let count @ 1.. = numbers.len().min(SHARING_MAX) {
        let mut shared = bytes::BytesMut::with_capacity(count * (tree.len() + size_of::<u64>()));
        for number in numbers.by_ref().take(count) {
            shared.extend_from_slice(&tree);
            shared.extend_from_slice(&number.to_be_bytes()[leading_zero_bytes(number)..]);
            keys.push(shared.split().freeze());
        }
    }
    keys
}

/// Returns the key of a page.
pub fn page_key(partition: Partition, id: TreeId, number: u64) -> Vec<u8> {
    of_tree(b'p', partition, id, Some(number))
}

/// Returns the key of the record that names the owner of a collection's pages.
pub fn anchor_key(partition: Partition, id: TreeId) -> Vec<u8> {
    of_tree(b'r', partition, id, None)
}

/// Returns the key of the record that condemns this page and all below it.
pub fn scrap_key(partition: Partition, id: TreeId, number: u64) -> Vec<u8> {
    of_tree(b'r', partition, id, Some(number))
}

/// Returns the tree id of a page, an anchor or a scrap, and the page number of those that have one.
pub fn tree_of(key: &[u8]) -> Option<(TreeId, Option<u64>)> {
    let (b'p' | b'r', rest) = split(key)? else { return None };
    let (id, number) = rest.split_first_chunk().filter(|(_, number)| number.len() <= size_of::<u64>())?;
    let value = number.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
    Some((TreeId::from_be_bytes(*id), (!number.is_empty()).then_some(value)))
}

/// Returns the key of the record that expires when the first element of this collection does.
pub fn alarm_key(collection: &[u8]) -> Vec<u8> {
    let mut key = prefix(b'a', partition_of(collection), size_of::<u128>());
    key.extend_from_slice(&xxh3_128(collection).to_be_bytes());
    key
}

/// Returns whether this is the key of an alarm.
pub fn is_alarm(key: &[u8]) -> bool {
    matches!(split(key), Some((b'a', _)))
}

/// Returns the key of the record by which a repeated request takes effect once.
pub fn receipt_key(partition: Partition, lane: &[u8]) -> Vec<u8> {
    let mut key = prefix(b'o', partition, lane.len());
    key.extend_from_slice(lane);
    key
}

/// Returns whether this is the key of a receipt.
#[inline]
pub fn is_receipt(key: &[u8]) -> bool {
    matches!(split(key), Some((b'o', _)))
}

/// Returns the key of the record that says where a merge by value has found the key at a position. Without a
/// position, it is that of the whole partition.
#[doc(hidden)]
pub fn origin_key(partition: Partition, position: Option<u64>) -> Vec<u8> {
    let mut key = prefix(b'm', partition, size_of::<u64>());
    key.extend(position.into_iter().flat_map(u64::to_be_bytes));
    key
}

/// Returns whether this is the key of an origin.
#[doc(hidden)]
pub fn is_origin(key: &[u8]) -> bool {
    matches!(split(key), Some((b'm', _)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slots::reserved_key;

    #[test]
    fn each_key_is_in_its_partition_and_space_and_is_read_back() {
        // Braces in an id must not become the hash tag.
        let id = TreeId::from_be_bytes(*b"{a}{b}{c}{d}{e}!");
        for partition in all_partitions() {
            let number = (u64::from(partition) << (partition % 55)).saturating_sub(1);
            for (key, space, number) in [
                (page_key(partition, id, number), Space::Pages, Some(number)),
                (scrap_key(partition, id, number), Space::Roots, Some(number)),
                (anchor_key(partition, id), Space::Roots, None),
            ] {
                assert_eq!((partition_of(&key), space_of(&key)), (partition, space));
                assert_eq!((tree_of(&key), client_key(&key)), (Some((id, number)), None));
            }
            assert_eq!(space_of(&reserved_key(partition, "transactions")), Space::Other);
        }
        assert_eq!(partition_of(&alarm_key(b"{a}b")), partition_of(b"a"));
    }

    #[test]
    fn key_of_a_database_is_in_the_partition_that_its_placement_names() {
        for name in [&b""[..], b"a", b"{x}y", b"}{"] {
            assert_eq!(client_key(name), Some((0, Placement::Spread, name)));
            for database in [1, 15, 0x7b7d] {
                for (placement, partition) in
                    [(Placement::Spread, partition_of(name)), (Placement::Together, home_of(database))]
                {
                    let key = stored_key(database, placement, name);
                    assert_eq!((partition_of(&key), space_of(&key)), (partition, Space::Keys(database)));
                    assert_eq!(client_key(&key), Some((database, placement, name)));
                    assert!(key.len() <= name.len() + DATABASE_PREFIX_BYTES_MAX);
                }
            }
        }
    }
}
