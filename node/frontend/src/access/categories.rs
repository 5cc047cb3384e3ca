//! Redis's categories of commands, as a set of bits.

pub use caskade_commands::spec::acl::NAMES;

/// A set of categories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Categories(pub(super) u32);

impl Categories {
    /// Returns the set with only the category of this name; `None` if it is unknown.
    pub fn named(name: &str) -> Option<Self> {
        let place = NAMES.iter().position(|known| known.eq_ignore_ascii_case(name))?;
        Some(Self(1 << place))
    }

    /// Returns whether the two sets have a category in common.
    pub fn meets(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns the names of the categories in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES
            .into_iter()
            .enumerate()
            .filter(move |(place, _)| self.0 & (1 << place) != 0)
            .map(|(_, name)| name)
    }
}

#[cfg(test)]
mod tests {
    use caskade_commands::spec::acl;

    use super::*;

    #[test]
    fn every_bit_has_the_place_of_its_name() {
        let named = [
            (acl::KEYSPACE, "keyspace"),
            (acl::READ, "read"),
            (acl::WRITE, "write"),
            (acl::STRING, "string"),
            (acl::BITMAP, "bitmap"),
            (acl::PUBSUB, "pubsub"),
            (acl::ADMIN, "admin"),
            (acl::FAST, "fast"),
            (acl::SLOW, "slow"),
            (acl::DANGEROUS, "dangerous"),
            (acl::CONNECTION, "connection"),
            (acl::TRANSACTION, "transaction"),
            (acl::SCRIPTING, "scripting"),
        ];
        for (bit, name) in named {
            assert_eq!(Categories(bit).names().collect::<Vec<_>>(), [name]);
            assert_eq!(Categories::named(name), Some(Categories(bit)));
        }
        assert_eq!(Categories::named("nothing"), None);
    }
}
