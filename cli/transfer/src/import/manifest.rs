//! The manifest of an `appendonlydir`, which Redis from version 7 on and Valkey write.
//!
//! ```text
//! file NAME seq NUMBER type b|i|h [further pairs of words]
//! ```
//! A server loads the base (`b`), then the increments (`i`) in the order of their lines. `h` is replaced.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use caskade_api::saved;

/// Longest manifest in bytes.
// docs/limits.md#import: Append-only file: the manifest of its directory | error; nothing is written
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// Returns the files that a path stands for, in their order: those of a manifest or its directory, or itself.
///
/// # Errors
/// The manifest is damaged, or the path is only one of the files of a manifest.
pub(super) fn files(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if path.is_dir() {
        return match manifests_in(path)?.as_slice() {
            [manifest] => listed(manifest),
            [] => bail!("the directory has no manifest; name a file, or the `appendonlydir` of a server"),
            _ => bail!("the directory has several manifests; name one of them"),
        };
    }
    if is_manifest(path) {
        return listed(path);
    }
    // A directory that cannot be listed, or another server's manifest, does not concern this file.
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    for manifest in manifests_in(folder).unwrap_or_default() {
        let files = listed(&manifest).unwrap_or_default();
        let (this, others): (Vec<_>, Vec<_>) =
            files.iter().partition(|file| file.file_name() == path.file_name());
        let has_more = others.iter().any(|file| fs::metadata(file).is_ok_and(|found| found.len() > 0));
        ensure!(
            this.is_empty() || !has_more,
            "it is only a part of an append-only file, and lacks writes; import {}",
            manifest.display()
        );
    }
    Ok(vec![path.to_owned()])
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "manifest")
}

fn manifests_in(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut manifests = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if is_manifest(&entry.path()) && !entry.file_name().as_encoded_bytes().starts_with(b"temp-") {
            manifests.push(entry.path());
        }
    }
    Ok(manifests)
}

fn listed(manifest: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut text = String::new();
    saved::reader(File::open(manifest)?).take(MANIFEST_BYTES_MAX + 1).read_to_string(&mut text)?;
    ensure!(text.len() as u64 <= MANIFEST_BYTES_MAX, "the manifest has more than {MANIFEST_BYTES_MAX} bytes");
    let (mut files, mut increments) = (Vec::new(), Vec::new());
    for (at, line) in text.lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        match entry(line).with_context(|| format!("line {} of the manifest is damaged", at + 1))? {
            (name, b'b') => files.push(manifest.with_file_name(name)),
            (name, b'i') => increments.push(manifest.with_file_name(name)),
            _ => {}
        }
    }
    ensure!(files.len() <= 1, "the manifest names several bases");
    files.extend(increments);
    ensure!(!files.is_empty(), "the manifest names no file");
    Ok(files)
}

/// Returns the name and the type of a line's file, which lies beside the manifest.
fn entry(line: &str) -> Option<(OsString, u8)> {
    let words = words(line.as_bytes())?;
    let field = |name: &[u8]| words.as_chunks().0.iter().find(|[key, _]| key == name).map(|[_, value]| value);
    let name = field(b"file").filter(|name| !name.contains(&b'/'))?;
    let [kind @ (b'b' | b'i' | b'h')] = field(b"type")?.as_slice() else { return None };
    Some((OsString::from_vec(name.clone()), *kind))
}

/// Splits a line at blanks. A name with a blank or with bytes outside ASCII is in quotes, with backslashes.
fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut words, mut word, mut is_quoted) = (Vec::new(), Vec::new(), false);
    let mut bytes = line.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b' ' if !is_quoted => words.push(std::mem::take(&mut word)),
            b'\\' if is_quoted => word.push(match bytes.next()? {
                b'x' => u8::from_str_radix(str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16).ok()?,
                b't' => b'\t',
                b'n' => b'\n',
                b'r' => b'\r',
                other => other,
            }),
            _ => word.push(byte),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_name_files_beside_the_manifest() {
        assert_eq!(
            entry("file a.1.incr.aof seq 1 type i startoffset 0"),
            Some(("a.1.incr.aof".into(), b'i'))
        );
        assert_eq!(entry(r#"file "my \xc3\xa4\".rdb" seq 1 type b"#), Some(("my ä\".rdb".into(), b'b')));
        for wrong in ["file ../a seq 1 type b", "file a seq 1", "file a seq 1 type x", "seq 1 type b"] {
            assert_eq!(entry(wrong), None, "{wrong}");
        }
    }
}
