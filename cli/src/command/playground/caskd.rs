//! Finds the program that a playground starts.

use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};

/// Returns `$CASKD`, else the `caskd` in the directory of this program, else the first on `PATH`.
pub(super) fn find() -> anyhow::Result<PathBuf> {
    let path = match std::env::var_os("CASKD").filter(|named| !named.is_empty()).map(PathBuf::from) {
        Some(path) if path.is_file() => path,
        Some(path) => bail!("CASKD is {}, which is not a file; nothing was started", path.display()),
        None => {
            // The path has no symbolic links, so a link to caskctl alone finds caskd too.
            let own = std::env::current_exe()
                .context("cannot find the path of caskctl itself; set CASKD to the path of caskd")?;
            search(&own, &std::env::var_os("PATH").unwrap_or_default())?
        }
    };
    std::path::absolute(&path).context("caskd has no usable path; nothing was started")
}

fn search(own: &Path, folders: &OsStr) -> anyhow::Result<PathBuf> {
    let runs = |path: &PathBuf| {
        path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    };
    let folders = own.parent().map(Path::to_owned).into_iter().chain(std::env::split_paths(folders));
    folders.map(|folder| folder.join("caskd")).find(runs).with_context(|| {
        format!(
            "no caskd in the directory of {} or on the PATH; nothing was started; install it too (the \
             package caskade-node), build it (cargo build --bin caskd), or set CASKD to its path",
            own.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caskd_beside_caskctl_comes_before_the_path_and_must_be_executable() {
        let root = tempfile::tempdir().unwrap();
        let [plain, on_path, beside] = [("a", 0o644), ("b", 0o755), ("c", 0o755)].map(|(name, mode)| {
            let folder = root.path().join(name);
            std::fs::create_dir(&folder).unwrap();
            std::fs::write(folder.join("caskd"), "").unwrap();
            std::fs::set_permissions(folder.join("caskd"), std::fs::Permissions::from_mode(mode)).unwrap();
            folder
        });
        let folders = std::env::join_paths([&plain, &on_path]).unwrap();
        assert_eq!(search(&beside.join("caskctl"), &folders).unwrap(), beside.join("caskd"));
        assert_eq!(search(&plain.join("caskctl"), &folders).unwrap(), on_path.join("caskd"));
        let error = search(&plain.join("caskctl"), plain.as_os_str()).unwrap_err().to_string();
        assert!(error.contains("caskade-node"), "{error}");
    }
}
