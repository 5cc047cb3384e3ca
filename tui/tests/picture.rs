//! Checks that the README's picture shows this version of the dashboard.

const PICTURE: &str = include_str!("../../docs/images/dashboard.svg");

/// Returns whether a word is three numbers with dots. An address has four.
fn is_version(word: &&str) -> bool {
    word.split('.').count() == 3 && word.split('.').all(|part| part.parse::<u32>().is_ok())
}

#[test]
fn picture_shows_the_present_version() {
    let mut versions: Vec<&str> = PICTURE.split(['<', '>', ' ']).filter(is_version).collect();
    versions.dedup();
    assert_eq!(versions, [env!("CARGO_PKG_VERSION")], "run `bash docs/images/render --readme`");
}
