//! Wrong wall clocks: libfaketime, preloaded before the C library of a node, shifts the time of day that the
//! node reads. The monotonic clocks of the node stay correct.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow};

use crate::tools::{self, Tool};

/// Directories in which Debian installs libfaketime; they depend on the architecture.
const FOLDERS: [&str; 3] =
    ["/usr/lib/x86_64-linux-gnu/faketime", "/usr/lib/aarch64-linux-gnu/faketime", "/usr/lib/faketime"];
const LIBRARY: &str = "libfaketimeMT.so.1";

/// The path of libfaketime.
#[derive(Clone, Debug)]
pub struct Faketime(PathBuf);

impl Faketime {
    /// Finds the library. If it is not installed, prints `SKIPPED` and returns `None`.
    ///
    /// # Errors
    /// It is not installed and `CASKADE_REQUIRE_TOOLS` is set.
    pub fn find() -> Result<Option<Self>> {
        // The program of the package stands for its library, so that `PATH` decides as for other tools.
        let found = Tool::find("faketime").and_then(|_| {
            let mut paths = FOLDERS.iter().map(|folder| Path::new(folder).join(LIBRARY));
            let absent = || tools::missing(anyhow!("{LIBRARY} is not installed (Debian: faketime)"));
            paths.find(|path| path.exists()).ok_or_else(absent)
        });
        tools::optional(found.map(Self))
    }

    /// Returns the environment of a program whose wall clock is `ahead_s` seconds ahead.
    pub fn variables(&self, ahead_s: i64) -> Vec<(&'static str, String)> {
        self.with(("FAKETIME", format!("{ahead_s:+}s")))
    }

    /// Returns the environment of a program whose wall clock follows a file with a text such as `+3s`.
    pub fn variables_of_file(&self, file: &Path) -> Vec<(&'static str, String)> {
        let mut variables = self.with(("FAKETIME_TIMESTAMP_FILE", file.display().to_string()));
        variables.push(("FAKETIME_CACHE_DURATION", "1".to_owned()));
        variables
    }

    fn with(&self, source: (&'static str, String)) -> Vec<(&'static str, String)> {
        vec![
            ("LD_PRELOAD", self.0.display().to_string()),
            source,
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            // Do not change file times.
            ("NO_FAKE_STAT", "1".to_owned()),
            ("FAKETIME_DISABLE_SHM", "1".to_owned()),
        ]
    }
}
