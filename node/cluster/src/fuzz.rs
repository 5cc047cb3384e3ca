//! Helpers of the fuzz targets of all crates of the node. `node/src/fuzz.rs` states their promises.
#![allow(clippy::expect_used, reason = "a promise that does not hold is to panic")]

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::net::wire;

/// Upper bound of the bytes of one message.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Cuts the input into pieces, all of one size (`cut` below 128) or of changing sizes.
pub fn pieces(cut: u8, mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut size = usize::from(cut % 128) + 1;
    std::iter::from_fn(move || {
        let (piece, rest) = bytes.split_at_checked(size).unwrap_or((bytes, &[]));
        bytes = rest;
        if cut >= 128 {
            size = size * 7 % 61 + 1;
        }
        (!piece.is_empty()).then_some(piece)
    })
}

/// Decodes a message and asserts that its encoding decodes to the same message. Returns `None` if the input
/// does not decode.
pub fn same_again<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let message = wire::decode::<T, MESSAGE_BYTES_MAX>(bytes).ok()?;
    let encoded = wire::encode(&message);
    let again = wire::decode::<T, MESSAGE_BYTES_MAX>(&encoded).expect("an encoded message decodes");
    assert_eq!(wire::encode(&again), encoded);
    Some(message)
}
