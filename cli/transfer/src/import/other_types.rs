//! The commands of an append-only file that write types which no node holds. Their values are not computed.

/// Commands that write their first argument: type, whether the key vanishes with its last element, names.
const COMMANDS: [(&str, bool, &str); 4] = [
    ("array", false, "arinsert armset arring arseek arset"),
    ("array", true, "ardel ardelrange"),
    ("module", false, "vadd vsetattr"),
    ("module", true, "vrem"),
];

/// Returns the type that a command writes, and whether it may empty its key; `None` for any other command.
pub(super) fn written_by(name: &str) -> Option<(&'static str, bool)> {
    let found = COMMANDS.iter().find(|(.., names)| names.split(' ').any(|one| one == name));
    found.map(|(kind, may_empty, _)| (*kind, *may_empty))
}
