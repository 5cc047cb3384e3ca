//! Names of nodes in the fields of log lines for people. Lines in JSON keep the ids.

use std::sync::Arc;

use caskade_base::id::NodeId;
use parking_lot::Mutex;

/// A field's `=`, and the characters with which every id begins.
const FIELD_WITH_ID: &str = "=12D3KooW";

type Lookup = dyn Fn(NodeId) -> Option<String> + Send + Sync;

static LOOKUP: Mutex<Option<Arc<Lookup>>> = Mutex::new(None);

/// Sets the function that returns the name of a node. It must neither block nor log.
pub fn name_nodes(lookup: impl Fn(NodeId) -> Option<String> + Send + Sync + 'static) {
    *LOOKUP.lock() = Some(Arc::new(lookup));
}

/// Returns the line with names in place of the ids that are values of fields; `None` if it has no such field.
pub(super) fn with_names(line: &str) -> Option<String> {
    let lookup = line.contains(FIELD_WITH_ID).then(|| LOOKUP.lock().clone())??;
    let named = |word: &str| {
        let (field, id) = word.split_once('=')?;
        Some(format!("{field}={}", lookup(id.parse().ok()?)?))
    };
    let words = line.split(' ').map(|word| named(word).unwrap_or_else(|| word.to_owned()));
    Some(words.collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fields_with_ids_of_known_nodes_get_names() {
        // Only a point of the curve is read back as an id.
        let mut ids = (0..=u8::MAX).map(|n| NodeId::from_bytes([n; 32])).filter(|id| id.peer_id().is_some());
        let (known, other) = (ids.next().unwrap(), ids.next().unwrap());
        name_nodes(move |node| (node == known).then(|| "oak".to_owned()));
        let line = with_names(&format!(" WARN of {known} peer={known} from={other} total=1"));
        assert_eq!(line, Some(format!(" WARN of {known} peer=oak from={other} total=1")));
        assert_eq!(with_names(&format!(r#"{{"fields":{{"peer":"{known}"}}}}"#)), None);
    }
}
