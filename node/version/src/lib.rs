//! The version of a program, with the commit that was checked out when it was built.
//!
//! A macro for `main.rs`, so that a new commit recompiles only that file. A build script would recompile
//! the package's library, its tests, and all that depends on them.

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// Digits of a commit that are shown.
const COMMIT_DIGITS: usize = 10;

/// Expands to a `&str` such as `0.2.0 (ff1d070c56)`. Outside a clone, or without git, it has no commit.
#[proc_macro]
pub fn with_commit(_: TokenStream) -> TokenStream {
    let (mut commit, mut includes) = (String::new(), String::new());
    if let Some(root) = root_of_clone()
        && let Some(head) = rev_parse(&root, &["--verify", "HEAD"])
    {
        commit = format!(" ({head:.COMMIT_DIGITS$})");
        // Cargo compiles the caller again when an included file changes or disappears.
        includes.extend(
            files_of_head(&root).iter().map(|path| format!("const _: &[u8] = include_bytes!({path:?});")),
        );
    }
    format!("{{ {includes} concat!(env!(\"CARGO_PKG_VERSION\"), {commit:?}) }}").parse().unwrap_or_default()
}

/// Returns the caller's workspace if it is a clone. An unpacked archive may lie in an unrelated repository.
fn root_of_clone() -> Option<PathBuf> {
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR")?);
    let root = package.ancestors().find(|folder| folder.join("Cargo.lock").exists())?;
    root.join(".git").exists().then(|| root.to_owned())
}

/// Returns files of which one changes with each commit or checkout. A packed branch has no file of its own.
fn files_of_head(root: &Path) -> Vec<String> {
    let branch = rev_parse(root, &["--symbolic-full-name", "HEAD"]).unwrap_or_default();
    let find = |name: &str| {
        let path = root.join(rev_parse(root, &["--git-path", name])?);
        path.to_str().filter(|_| path.is_file()).map(str::to_owned)
    };
    ["HEAD", "logs/HEAD", &branch, "reftable/tables.list"].into_iter().filter_map(find).collect()
}

fn rev_parse(root: &Path, args: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    // A hook of another repository may have started the build.
    let output = git.env_remove("GIT_DIR").current_dir(root).arg("rev-parse").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}
