//! Syntax of sizes, rates and times on the command line.

use std::path::PathBuf;

use caskade_api::read_size;
use clap::Args as ClapArgs;
use jiff::{Span, SpanRelativeTo};

// Options that several commands have. No doc comments here: clap would take them for those of the commands.

#[derive(Clone, Copy, Debug, PartialEq, Eq, ClapArgs)]
pub struct WatchOption {
    /// Repeat the output every 2 seconds, or at another interval (--watch=5, --watch=500ms), until
    /// interrupted. On a terminal, each output replaces the former one.
    #[arg(
        long = "watch", value_name = "SECONDS", num_args = 0..=1, require_equals = true,
        default_missing_value = "2", value_parser = parse_ttl
    )]
    pub every_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ClapArgs)]
pub struct WaitOption {
    /// Wait until the work is complete; show the progress on standard error.
    #[arg(long)]
    pub wait: bool,
}

/// Bytes per second; `None`: each node's own setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Throttle(pub Option<u64>);

/// Parses `64`, `1K`, `4M`, `2G` (powers of 1024), with an optional suffix `B` or `iB`; at most 512M.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let wrong = || format!("'{text}' is not a size; write 64, 1K, 4M (powers of 1024, at most 512M)");
    // The largest value that a node can be configured to accept.
    read_size(text).filter(|bytes| *bytes <= 512 << 20).ok_or_else(wrong)
}

/// Rejects URLs, which would be names of directories otherwise.
pub fn parse_folder(path: PathBuf) -> Result<PathBuf, String> {
    match path.to_str() {
        Some(url) if url.contains("://") => Err(format!(
            "{url} is no directory; name a directory on this machine; `caskctl backup upload` and `download` \
             copy backups between it and an object store"
        )),
        Some(url) if url.to_ascii_lowercase().starts_with("s3:") => Err(format!(
            "{url} is no place in an object store; write s3://BUCKET/PREFIX, or ./{url} for a directory"
        )),
        _ => Ok(path),
    }
}

// Rate of a backup or restore.
#[derive(Clone, Copy, Debug, ClapArgs)]
pub struct RateOption {
    /// Copy at most this many bytes per second, or at full speed. Each record counts 256 bytes more than it
    /// has. auto: as fast as the latency of clients allows, and at least 4M.
    #[arg(long = "rate", value_name = "BYTES|full|auto", default_value = "auto", value_parser = parse_pace)]
    pub pace: Rate,
}

/// The value of [`RateOption`].
#[derive(Clone, Copy, Debug)]
pub enum Rate {
    /// The rate that the clients leave.
    Auto,
    /// Bytes per second; 0: no limit.
    Fixed(u64),
}

fn parse_pace(text: &str) -> Result<Rate, String> {
    match text {
        "auto" => Ok(Rate::Auto),
        _ => parse_rate(text).map(Rate::Fixed).map_err(|wrong| format!("{wrong} or auto")),
    }
}

/// Parses `64K`, `10M` or `full`, in bytes per second; 0: no limit.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let wrong = || format!("'{text}' is not a rate; write 64K, 10M (bytes per second), or full");
    if text == "full" { Ok(0) } else { read_size(text).filter(|bytes| *bytes > 0).ok_or_else(wrong) }
}

/// Parses `10M` or `default`.
pub fn parse_throttle(text: &str) -> Result<Throttle, String> {
    match text {
        "default" => Ok(Throttle(None)),
        _ => read_size(text)
            .map(|bytes| Throttle(Some(bytes)))
            .ok_or_else(|| format!("'{text}' is not a rate; write 64K, 10M (bytes per second), or default")),
    }
}

/// Parses a time and returns it in milliseconds, never 0. A number without a unit is seconds.
pub fn parse_ttl(text: &str) -> Result<u64, String> {
    let wrong = || format!("'{text}' is not a time; write 30 (seconds), 500ms, 30s, 5m, 2h or 1d");
    let unit = if text.parse::<u64>().is_ok() { "s" } else { "" };
    // `1h30` is ambiguous, and `12:30:00` looks like a time of day.
    let with_unit = Some(format!("{text}{unit}")).filter(|it| it.ends_with(char::is_alphabetic));
    let span: Span = with_unit.and_then(|it| it.parse().ok()).ok_or_else(wrong)?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).map_err(|_| wrong())?;
    u64::try_from(duration.as_millis()).ok().filter(|ms| *ms > 0).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_units_of_1024() {
        let sizes = [("64", 64), ("1K", 1024), ("4M", 4 << 20), ("4mib", 4 << 20), ("2kb", 2048), ("0", 0)];
        for (text, bytes) in sizes {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "K", "1.5", "-1", "1T", "513M", "99999999999G"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_have_units_and_seconds_without_one() {
        for (text, ms) in [
            ("30", 30_000),
            ("500ms", 500),
            ("5m", 300_000),
            ("2h", 7_200_000),
            ("1d", 86_400_000),
            ("1h30m", 5_400_000),
            ("1.5h", 5_400_000),
            ("1w", 604_800_000),
            ("1 s", 1000),
        ] {
            assert_eq!(parse_ttl(text), Ok(ms), "{text}");
        }
        for text in ["", "0", "s", "-1", "1mo", "1h30", "1.5", "12:30:00", "5m ago", "99999999999999999999"] {
            assert!(parse_ttl(text).is_err(), "{text}");
        }
    }
}
