//! The settings of lua-cjson, and the bounds of their values.

/// Upper bound of the depth of nested tables, whatever a script sets: the conversions are recursive.
pub(super) const DEPTH_MAX: i64 = 1000;

/// The values that an argument of a setting may have.
#[derive(Clone, Copy, Debug)]
pub(super) enum Allowed {
    /// Off, on, and these further words; a value is the index of its word.
    Words(&'static [&'static str]),
    /// Whole numbers between two bounds, inclusive.
    Numbers(i64, i64),
}

const SWITCH: Allowed = Allowed::Words(&["off", "on"]);
const POSITIVE: Allowed = Allowed::Numbers(1, i32::MAX as i64);
const NATURAL: Allowed = Allowed::Numbers(0, i32::MAX as i64);

/// The place of an argument's value in the settings.
pub(super) type Place = fn(&mut JsonSettings) -> &mut i64;

/// The function of each setting, with its arguments.
pub(super) const FUNCTIONS: [(&str, &[(Allowed, Place)]); 7] = [
    ("decode_invalid_numbers", &[(SWITCH, |it| &mut it.decodes_invalid)]),
    ("decode_max_depth", &[(POSITIVE, |it| &mut it.decode_depth)]),
    ("encode_invalid_numbers", &[(Allowed::Words(&["off", "on", "null"]), |it| &mut it.encodes_invalid)]),
    ("encode_keep_buffer", &[(SWITCH, |it| &mut it.keeps_buffer)]),
    ("encode_max_depth", &[(POSITIVE, |it| &mut it.encode_depth)]),
    ("encode_number_precision", &[(Allowed::Numbers(1, 14), |it| &mut it.digits)]),
    (
        "encode_sparse_array",
        &[
            (SWITCH, |it| &mut it.converts_sparse),
            (NATURAL, |it| &mut it.sparse_ratio),
            (NATURAL, |it| &mut it.sparse_safe),
        ],
    ),
];

/// The settings of one instance of the library.
#[derive(Clone, Copy, Debug)]
pub(super) struct JsonSettings {
    /// Whether infinities, NaN and hexadecimal numbers are read.
    pub(super) decodes_invalid: i64,
    pub(super) decode_depth: i64,
    /// Infinities and NaN are rejected (0), written (1), or written as null (2).
    pub(super) encodes_invalid: i64,
    /// Without effect.
    keeps_buffer: i64,
    pub(super) encode_depth: i64,
    /// Significant digits of numbers.
    pub(super) digits: i64,
    /// Whether an array with too many gaps is written as an object; otherwise it is rejected.
    pub(super) converts_sparse: i64,
    /// An array may have gaps if its last index is at most this many times its elements, or at most
    /// `sparse_safe`. 0: always.
    pub(super) sparse_ratio: i64,
    pub(super) sparse_safe: i64,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            decodes_invalid: 1,
            decode_depth: DEPTH_MAX,
            encodes_invalid: 0,
            keeps_buffer: 1,
            encode_depth: DEPTH_MAX,
            digits: 14,
            converts_sparse: 0,
            sparse_ratio: 2,
            sparse_safe: 10,
        }
    }
}
