//! A Python virtual environment with packages.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::packages::{self, INSTALL_MAX};
use crate::program::run_for;
use crate::tools;

const SCRIPT_MAX: Duration = Duration::from_secs(120);

const PROGRAM: &str = "bin/python";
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

    async fn find_or_make(mut make: Command, wanted: &[&str]) -> Result<Self> {
        // The first package names the file: `redis~=6.4` has `redis-6.4.txt`.
        let first = wanted.first().context("no package is named")?;
        let pins = packages::pins(&format!("{}.txt", first.replace(['[', '~'], "-").replace([']', '='], "")));
        let python = make.get_program().to_owned();
        let install = async |folder: &Path| {
            make.args(["-m", "venv", "--without-pip", "--clear"]).arg(folder);
            let made = run_for(make, INSTALL_MAX).await.and_then(|finished| finished.success());
            made.context("python3 cannot create an environment (Debian: python3-venv)")?;
            let mut install = pip(folder)?;
            install.args(["install", "--quiet", "--no-compile"]).args(wanted);
            if !packages::is_fresh() {
                install.arg("--constraint").arg(&pins);
            }
            let installed = run_for(install, INSTALL_MAX).await.and_then(|finished| finished.success());
            installed.with_context(|| format!("pip cannot install {}", wanted.join(" ")))?;
            if packages::rewrites_pins() {
                let mut freeze = pip(folder)?;
                freeze.arg("freeze");
                std::fs::write(&pins, run_for(freeze, INSTALL_MAX).await?.success()?)?;
            }
            Ok(())
        };
        Ok(Self { program: packages::shared_folder((python, wanted), &pins, install).await?.join(PROGRAM) })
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

/// Returns a command that runs pip in the environment of this folder.
fn pip(folder: &Path) -> Result<Command> {
    let mut command = interpreter(&folder.join(PROGRAM));
    command.arg(RUN_PIP).arg(packages::root()?).arg("--disable-pip-version-check");
    Ok(command)
}
