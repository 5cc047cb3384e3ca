//! Compares a generated page of the manual with its file, or rewrites the file if `CASKADE_BLESS` is set.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

/// Checks that a page, such as `docs/limits.md`, has the text `made`.
///
/// # Errors
/// The file has another text, or cannot be read or written.
pub fn check(page: &str, made: &str) -> Result<()> {
    if std::env::var_os("CASKADE_BLESS").is_some() {
        return std::fs::write(path_of(page), made).with_context(|| format!("cannot write {page}"));
    }
    let committed: String = read(page)?;
    let differs: Option<(&str, &str)> = made.lines().zip(committed.lines()).find(|(new, old)| new != old);
    ensure!(
        made == committed,
        "{page} is out of date ({differs:?}); rewrite it with CASKADE_BLESS=1, and read the diff"
    );
    Ok(())
}

/// Checks that a page has the text `made` between `<!-- PART: begin -->` and `<!-- PART: end -->`.
///
/// # Errors
/// Those of [`check`], and a missing marker.
pub fn check_part(page: &str, part: &str, made: &str) -> Result<()> {
    let begin: String = format!("<!-- {part}: begin -->\n");
    let end: String = format!("<!-- {part}: end -->\n");
    let committed: String = read(page)?;
    let (head, rest): (&str, &str) =
        committed.split_once(&begin).with_context(|| format!("{page} lacks {begin}"))?;
    let (_, tail): (&str, &str) = rest.split_once(&end).with_context(|| format!("{page} lacks {end}"))?;
    check(page, &format!("{head}{begin}{made}{end}{tail}"))
}

fn read(page: &str) -> Result<String> {
    std::fs::read_to_string(path_of(page)).with_context(|| format!("cannot read {page}"))
}

fn path_of(page: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page)
}
