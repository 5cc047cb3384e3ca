//! Reads what a node keeps for its partitions as a metadata entry of its store.

use caskade_engine::replicated::Store;

/// Reads and decodes a metadata entry of the store; `None` if the store has no such entry. Blocks.
///
/// # Errors
/// The disk failed, or `decode` rejects the bytes.
pub(crate) fn read_metadata<T>(
    engine: &Store,
    name: &str,
    decode: impl FnOnce(&[u8]) -> Option<T>,
) -> Result<Option<T>, String> {
    let bytes = engine.read_metadata(name).map_err(|error| error.to_string())?;
    bytes.map(|bytes| decode(&bytes).ok_or_else(|| format!("`{name}.kept` is not valid"))).transpose()
}
