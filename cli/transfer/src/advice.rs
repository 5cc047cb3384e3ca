//! Prints remedies so that their commands reach the same cluster as the command that printed them.
//!
//! Invariant: no password is printed.

use caskade_api::advice::quoted;
use caskade_api::escape;

/// The flags of the connection that have a value. `--pass` is missing on purpose.
const WITH_VALUE: [&str; 6] = ["--addr", "--profile", "--user", "--cacert", "--cert", "--key"];

/// Returns a remedy whose commands of `caskctl` have the connection flags of this process.
pub fn for_this_cluster(remedy: &str) -> String {
    remedy.replace("`caskctl ", &format!("`{}", caskctl()))
}

/// Returns the name of this program and the connection flags of this process, each followed by a blank.
pub(crate) fn caskctl() -> String {
    let line = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    format!("caskctl {}", connection_flags(line))
}

/// Returns the steps of a remedy as indented lines.
pub fn indented(remedy: &str) -> String {
    format!("  {}", remedy.replace('\n', "\n  "))
}

/// Returns the flags of a command line that select the cluster and the login, each followed by a blank.
fn connection_flags(mut line: impl Iterator<Item = String>) -> String {
    let mut flags = String::new();
    while let Some(word) = line.next() {
        let (flag, attached) =
            word.split_once('=').map_or((&*word, None), |(flag, value)| (flag, Some(value)));
        let mut value = || attached.map(str::to_owned).or_else(|| line.next()).unwrap_or_default();
        if WITH_VALUE.contains(&flag) {
            flags.push_str(&format!("{flag} {} ", quoted(&escape::without_logins(&value()))));
        } else if flag == "--pass" {
            // The password may look like a flag.
            value();
            flags.push_str("--askpass ");
        } else if ["--tls", "--askpass"].contains(&flag) {
            flags.push_str(&format!("{flag} "));
        }
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_of_the_connection_are_repeated_without_passwords() {
        for (line, flags) in [
            ("caskctl doctor --json", ""),
            ("caskctl --addr db1:1,db2:1 wait healthy --timeout 5 --tls", "--addr 'db1:1,db2:1' --tls "),
            ("caskctl health --profile=prod --pass secret", "--profile prod --askpass "),
            ("caskctl --addr redis://ops:secret@db1 health", "--addr 'redis://***@db1' "),
        ] {
            assert_eq!(connection_flags(line.split(' ').map(str::to_owned)), flags);
        }
    }
}
