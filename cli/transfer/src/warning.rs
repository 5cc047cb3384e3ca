//! Reports what a command has left undone, beside its result.

use std::io::{self, Write as _};

/// Prints a warning on standard error.
pub(crate) fn warn(text: &str) {
    // A closed standard error does not change the result.
    let _ = writeln!(io::stderr(), "caskctl: {text}");
}
