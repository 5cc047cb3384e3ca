//! Removes keys and other data of clients from the texts of a node, before they enter a file that is meant
//! for other people.
//!
//! The marks follow the texts of nodes, also of older releases, whose events stay on disk.

/// Stands for the text that is left out.
pub const LEFT_OUT: &str = "(redacted)";

/// The words before the keys in each event and finding that names some.
const BEFORE_KEYS: [&str; 5] = [
    "of the present generation: ",
    "of the surviving branch: ",
    "open at the takeover, so check them: ",
    "these keys lack their writes: ",
    "a page of the collection ",
];
/// Parts of the log lines whose fields have keys, values or other input of clients.
const WITH_DATA: [&str; 7] = [
    "key=",
    "\"key\"",
    "keys=",
    "\"keys\"",
    "a script logs",
    "client input refused",
    "is of another kind than its",
];

/// Cuts an event or a finding before its first key.
pub fn remove_from_message(text: &mut String) {
    cut_after(text, &BEFORE_KEYS);
}

/// Removes the data of clients from a line of the log, which also has the events.
pub fn remove_from_log_line(line: &mut String) {
    if WITH_DATA.iter().any(|part| line.contains(part)) {
        LEFT_OUT.clone_into(line);
    }
    remove_from_message(line);
}

/// Leaves out all that follows the first of the marks, which are in lower case.
pub fn cut_after(text: &mut String, marks: &[&str]) {
    let lower = text.to_ascii_lowercase();
    if let Some(at) = marks.iter().filter_map(|mark| Some(lower.find(mark)? + mark.trim_end().len())).min() {
        text.truncate(at);
        text.extend([" ", LEFT_OUT]);
    }
}
