//! A Python virtual environment with packages.

use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::binaries::profile_folder;
use crate::program::run_for;
use crate::tools;

const INSTALL_MAX: Duration = Duration::from_secs(120);
const SCRIPT_MAX: Duration = Duration::from_secs(120);

/// The folder of the environments, in the directory of the profile; `.ci/run` removes it at its start.
const FOLDER: &str = "caskade-tests-python";
const RUN_PIP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/run_pip.py");

/// A virtual environment. All tests that name the same packages share it, also in later runs.
#[derive(Debug)]
pub struct Python {
    program: PathBuf,
}

impl Python {
    /// Returns an environment with these packages. If it cannot be created, prints `SKIPPED` and returns
    /// `None`.
    ///
    /// # Errors
    /// It cannot be created and `CASKADE_REQUIRE_TOOLS` is set.
    pub async fn with(packages: &[&str]) -> Result<Option<Self>> {
        let Some(python) = tools::optional(tools::command("python3"))? else { return Ok(None) };
        tools::optional(Self::find_or_make(python, packages).await.map_err(tools::missing))
    }

    async fn find_or_make(mut make: Command, packages: &[&str]) -> Result<Self> {
        let folder = profile_folder()?.join(FOLDER);
        let mut hasher = DefaultHasher::new();
        (make.get_program(), packages).hash(&mut hasher);
        let place = folder.join(format!("{:016x}", hasher.finish()));
        let program = place.join("bin/python");
        let marker = place.join("complete");
        let is_complete = || marker.exists() && program.exists();
        if is_complete() {
            return Ok(Self { program });
        }
        std::fs::create_dir_all(&folder)?;
        let _lock = lock(&place.with_extension("lock")).await?;
        if is_complete() {
            return Ok(Self { program });
        }
        make.args(["-m", "venv", "--without-pip", "--clear"]).arg(&place);
        let made = run_for(make, INSTALL_MAX).await.and_then(|finished| finished.success());
        made.context("python3 cannot create an environment (Debian: python3-venv)")?;
        let mut install = interpreter(&program);
        install.arg(RUN_PIP).arg(&folder);
        install.args(["install", "--quiet", "--disable-pip-version-check", "--no-compile"]).args(packages);
        let installed = run_for(install, INSTALL_MAX).await.and_then(|finished| finished.success());
        installed.with_context(|| format!("pip cannot install {}", packages.join(" ")))?;
        File::create(&marker)?;
        Ok(Self { program })
    }

    /// Returns a command that runs a script.
    pub fn command(&self, script: &Path) -> Command {
        let mut command = interpreter(&self.program);
        command.arg(script);
        command
    }

    /// Runs a script and returns its standard output.
    ///
    /// # Errors
    /// The script fails.
    pub async fn run(&self, script: &Path, args: impl IntoIterator<Item = String>) -> Result<String> {
        let mut command = self.command(script);
        command.args(args);
        run_for(command, SCRIPT_MAX).await?.success().with_context(|| script.display().to_string())
    }
}

/// Returns a command for an environment's Python that keeps the modules it compiles, also where the user has
/// turned that off. Compiling them takes most of the time of a short script.
fn interpreter(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_remove("PYTHONDONTWRITEBYTECODE");
    command
}

/// Waits until no other test holds the lock of this file. Dropping the file releases it.
async fn lock(path: &Path) -> Result<File> {
    let file = File::create(path).with_context(|| format!("creating {}", path.display()))?;
    let locking = tokio::task::spawn_blocking(move || file.lock().map(|()| file));
    locking.await?.with_context(|| format!("locking {}", path.display()))
}
