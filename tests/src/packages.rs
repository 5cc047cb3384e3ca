//! Folders with packages of PyPI and npm, which all tests share, also in later runs.
//!
//! The files in `tests/clients/pins` fix the version of each package. `CASKADE_FRESH` selects the newest
//! versions instead, and `CASKADE_BLESS` then writes them into these files.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::binaries::profile_folder;
use crate::program::run_for;
use crate::tools;

pub(crate) const INSTALL_MAX: Duration = Duration::from_secs(120);
const NPM_MANIFEST: &str = "package.json";
const NPM_LOCK: &str = "package-lock.json";

/// Returns the path of a file with versions.
pub(crate) fn pins(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/pins").join(name)
}

/// Returns whether the tests install the newest versions.
pub(crate) fn is_fresh() -> bool {
    std::env::var_os("CASKADE_FRESH").is_some()
}

/// Returns whether they also record these versions.
pub(crate) fn rewrites_pins() -> bool {
    is_fresh() && std::env::var_os("CASKADE_BLESS").is_some()
}

/// Returns the folder that contains all others.
pub(crate) fn root() -> Result<PathBuf> {
    Ok(profile_folder()?.join("caskade-tests-packages"))
}

/// Returns the folder for `wanted` with the versions of the file `pins`. The first caller fills it by
/// `install`, and the others wait for that.
pub(crate) async fn shared_folder(
    wanted: impl Hash,
    pins: &Path,
    install: impl AsyncFnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    wanted.hash(&mut hasher);
    if is_fresh() {
        // The newest versions hold for one run, whose test programs are children of one cargo.
        std::os::unix::process::parent_id().hash(&mut hasher);
    } else {
        let missing =
            || format!("{} is missing; write it with CASKADE_FRESH=1 CASKADE_BLESS=1", pins.display());
        fs::read(pins).with_context(missing)?.hash(&mut hasher);
    }
    let folder = root()?.join(format!("{:016x}", hasher.finish()));
    fs::create_dir_all(&folder)?;
    let lock = File::create(folder.with_extension("lock"))?;
    let _lock = tokio::task::spawn_blocking(move || lock.lock().map(|()| lock)).await??;
    let marker = folder.join("complete");
    if !marker.exists() {
        install(&folder).await?;
        File::create(&marker)?;
    }
    Ok(folder)
}

/// Node.js with the packages of `tests/clients/pins/package.json`.
#[derive(Debug)]
pub struct NodeJs {
    program: tools::Tool,
    modules: PathBuf,
}

impl NodeJs {
    /// Installs the packages, unless a test has done so.
    ///
    /// # Errors
    /// Node.js or npm is missing, or the installation fails: the test is skipped.
    pub async fn install() -> Result<Self> {
        let program = tools::Tool::find("node")?;
        let mut npm = tools::command("npm")?;
        let manifest = fs::read(pins(NPM_MANIFEST))?;
        let install = async |folder: &Path| {
            fs::write(folder.join(NPM_MANIFEST), &manifest)?;
            if !is_fresh() {
                fs::copy(pins(NPM_LOCK), folder.join(NPM_LOCK))?;
            }
            npm.current_dir(folder).arg(if is_fresh() { "install" } else { "ci" });
            npm.args(["--no-audit", "--no-fund", "--omit-lockfile-registry-resolved"]);
            run_for(npm, INSTALL_MAX).await?.success().context("npm cannot install the packages")?;
            if rewrites_pins() {
                fs::copy(folder.join(NPM_LOCK), pins(NPM_LOCK))?;
            }
            Ok(())
        };
        let folder = shared_folder(&manifest, &pins(NPM_LOCK), install).await.map_err(tools::missing)?;
        Ok(Self { program, modules: folder.join("node_modules") })
    }

    /// Returns a command that runs a script.
    pub fn command(&self, script: &Path) -> Command {
        let mut command = self.program.command();
        command.env("NODE_PATH", &self.modules).arg(script);
        command
    }
}
