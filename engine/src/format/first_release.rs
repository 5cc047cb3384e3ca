//! The files of release 13ac6ed, which this build reads in place and never creates.
//!
//! ```text
//! data file        | "CASKDATA" | format version 4 = 2 | the rest as in `format` |
//! eras file        | "CASKERAS" | format version 4 = 2 | the rest as in `format` |
//! snapshot marker  | "CASKSNAP" | format version 4 = 2 | the rest as in `marker` |
//! ```
//!
//! Every record of that release is a valid record of the present layout, with the same meaning. Its hint
//! files are not read: they lack the expiry of their keys, so the first start scans each data file and
//! replaces its hint. Data files are not rewritten, because snapshots share them. Rejects the same magics
//! with any other version: no release wrote such files.

/// Format version in the files of that release.
const VERSION: u32 = 2;

pub(super) const FILE_MAGIC: [u8; 8] = *b"CASKDATA";
pub(super) const ERAS_MAGIC: [u8; 8] = *b"CASKERAS";
const HINT_MAGIC: [u8; 8] = *b"CASKHINT";
pub(super) const MARKER_MAGIC: [u8; 8] = *b"CASKSNAP";

/// Returns whether the bytes begin with this magic and the version of that release.
pub(super) fn begins(bytes: &[u8], magic: [u8; 8]) -> bool {
    bytes.strip_prefix(&magic).is_some_and(|rest| rest.starts_with(&VERSION.to_le_bytes()))
}

/// Returns whether the bytes begin like a data file, an eras file or a marker of that release.
pub(crate) fn wrote(bytes: &[u8]) -> bool {
    [FILE_MAGIC, ERAS_MAGIC, MARKER_MAGIC].into_iter().any(|magic| begins(bytes, magic))
}

/// Returns whether the bytes begin like a hint file of that release.
pub(crate) fn wrote_hint(bytes: &[u8]) -> bool {
    begins(bytes, HINT_MAGIC)
}
