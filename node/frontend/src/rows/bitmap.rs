//! The rows of the group `bitmap`.

use caskade_commands::row::*;

const GROUP: &str = "bitmap";
const BOTH: &str = "GET only reads the key; SET and INCRBY also write it";

rows! {
    bits::bitcount => spec("bitcount", -2, GROUP, READONLY).on(&[one(1, RO | ACCESS)]).acl(acl::BITMAP)
        .docs("key [start end [BYTE|BIT]]", "Counts the bits that are set."),
    bits::bitfield => spec("bitfield", -2, GROUP, WRITE | DENYOOM)
        .on(&[one(1, RW | ACCESS | UPDATE | VARIABLE).note(BOTH)]).acl(acl::BITMAP)
        .docs("key [GET type offset|SET type offset value|INCRBY type offset increment|OVERFLOW \
               WRAP|SAT|FAIL]...",
              "Reads and writes integers among the bits of a value."),
    bits::bitfield_ro => spec("bitfield_ro", -2, GROUP, READONLY | FAST).on(&[one(1, RO | ACCESS)])
        .acl(acl::BITMAP)
        .docs("key [GET type offset]...", "Reads integers among the bits of a value."),
    bits::bitop => spec("bitop", -4, GROUP, WRITE | DENYOOM)
        .on(&[one(2, OW | UPDATE), many(3, -1, 1, RO | ACCESS)]).acl(acl::BITMAP)
        .docs("AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destination key...",
              "Combines values bit by bit into another key."),
    bits::bitpos => spec("bitpos", -3, GROUP, READONLY).on(&[one(1, RO | ACCESS)]).acl(acl::BITMAP)
        .docs("key bit [start [end [BYTE|BIT]]]", "Finds the first bit that is set, or clear."),
    bits::getbit => spec("getbit", 3, GROUP, READONLY | FAST).on(&[one(1, RO | ACCESS)]).acl(acl::BITMAP)
        .docs("key offset", "Returns a bit of a value."),
    bits::setbit => spec("setbit", 4, GROUP, WRITE | DENYOOM).on(&[one(1, RW | ACCESS | UPDATE)])
        .acl(acl::BITMAP)
        .docs("key offset bit", "Sets or clears a bit."),
}
