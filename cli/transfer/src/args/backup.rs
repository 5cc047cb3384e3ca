//! Arguments of `backup`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::str::FromStr;

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::{Args as ClapArgs, Subcommand};

use super::values::{RateOption, parse_folder, parse_rate};

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Copy all keys of the running cluster into a directory on this machine. The next backup into the same
    /// directory copies only what has changed since.
    #[command(after_help = examples!("backup create /backup/shop", "backup create /backup/shop --keep 14"))]
    Create(CreateArgs),
    /// List the backups in a directory or an object store. Connects to no node.
    #[command(after_help = examples!("backup list /backup/shop", "backup list s3://backups/shop"))]
    List {
        /// Directory with backups, or a place in an object store.
        #[arg(value_name = "DIR|URL", value_parser = PathBufValueParser::new().try_map(parse_place))]
        place: Place,
    },
    /// Read all files of a backup and compare every checksum. Connects to no node.
    ///
    /// Exit codes: 0 the backup is intact, 1 it is damaged.
    #[command(after_help = examples!("backup verify /backup/shop", "backup verify s3://backups/shop 7"))]
    Verify {
        /// Directory with backups, or a place in an object store.
        #[arg(value_name = "DIR|URL", value_parser = PathBufValueParser::new().try_map(parse_place))]
        place: Place,
        /// Number of the backup; by default the newest.
        #[arg(value_name = "NUMBER")]
        number: Option<u32>,
        /// Read only this share of the files, at least one, chosen at random. Missing files are still found.
        #[arg(long, value_name = "PERCENT", default_value = "100%", value_parser = parse_percent)]
        sample: u8,
    },
    /// Write the keys of a backup into a running cluster, which may have other nodes and other keys; then
    /// compare them with the backup. With --db, only the keys of that database.
    ///
    /// A new cluster also gets the users, functions, shared settings and limits of a whole backup. A cluster
    /// that is in use keeps its own, and is compared with them.
    ///
    /// Exit codes: 0 the cluster has all of the backup with the same contents, 1 some parts differ, or are
    /// missing from the backup. With --dry-run, parts that differ are no failure.
    #[command(after_help = examples!(
        "backup restore /backup/shop",
        "backup restore /backup/shop 7 --prefix cart: --replace"
    ))]
    Restore(RestoreArgs),
    /// Remove all backups but the newest intact ones. Removes nothing else. Connects to no node.
    #[command(after_help = examples!(
        "backup purge /backup/shop --keep 7",
        "backup purge s3://backups/shop --keep 30"
    ))]
    Purge {
        /// Directory with backups, or a place in an object store.
        #[arg(value_name = "DIR|URL", value_parser = PathBufValueParser::new().try_map(parse_place))]
        place: Place,
        /// Number of backups to keep.
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        keep: u32,
    },
    /// Copy a backup from a directory into an S3-compatible object store. Connects to no node.
    ///
    /// Only files are sent that the store lacks or has damaged; an interrupted upload continues when it is
    /// repeated. Credentials and region are found as by AWS's tools: in variables, a profile or the role of
    /// the machine. AWS_ENDPOINT_URL names a store that is not Amazon's.
    #[command(after_help = examples!(
        "backup upload /backup/shop s3://backups/shop",
        "backup upload /backup/shop s3://backups/shop 7 --rate 10M"
    ))]
    Upload {
        /// Directory with backups.
        #[arg(value_name = "DIR", value_parser = PathBufValueParser::new().try_map(parse_folder))]
        directory: PathBuf,
        #[command(flatten)]
        transfer: TransferArgs,
        /// Do not read the files that the store has already. The backup then inherits any damage of them.
        #[arg(long)]
        trust: bool,
    },
    /// Copy a backup from an object store into a directory. Connects to no node. A restore needs no copy.
    #[command(after_help = examples!(
        "backup download /backup/shop s3://backups/shop",
        "backup download /backup/shop s3://backups/shop 7"
    ))]
    Download {
        /// Directory for the backup; created if it does not exist.
        #[arg(value_name = "DIR", value_parser = PathBufValueParser::new().try_map(parse_folder))]
        directory: PathBuf,
        #[command(flatten)]
        transfer: TransferArgs,
    },
}

impl BackupCommand {
    /// Returns the place that the command works on; of a transfer, that in the object store.
    pub fn place(&self) -> Place {
        match self {
            Self::Create(CreateArgs { place, .. })
            | Self::Restore(RestoreArgs { place, .. })
            | Self::List { place }
            | Self::Verify { place, .. }
            | Self::Purge { place, .. } => place.clone(),
            Self::Upload { transfer, .. } | Self::Download { transfer, .. } => {
                Place::Bucket(transfer.url.clone())
            }
        }
    }
}

/// A place with backups.
#[derive(Clone, Debug)]
pub enum Place {
    Directory(PathBuf),
    Bucket(BucketUrl),
}

/// A place in an object store: `s3://BUCKET/PREFIX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketUrl {
    pub bucket: String,
    /// Begin of the names of all objects: empty, or with `/` at its end.
    pub prefix: String,
}

impl FromStr for BucketUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let place = text.strip_prefix("s3://").map(|place| place.split_once('/').unwrap_or((place, "")));
        let (bucket, path) = place
            .filter(|(bucket, _)| !bucket.is_empty())
            .ok_or_else(|| format!("{text} is no place in an object store; write s3://BUCKET/PREFIX"))?;
        let path = path.trim_matches('/');
        let prefix = if path.is_empty() { String::new() } else { format!("{path}/") };
        Ok(Self { bucket: bucket.to_owned(), prefix })
    }
}

fn parse_percent(text: &str) -> Result<u8, &'static str> {
    let percent = text.trim_end_matches('%').parse().ok().filter(|percent| (1..=100).contains(percent));
    percent.ok_or("a share is a whole number from 1% to 100%")
}

fn parse_place(path: PathBuf) -> Result<Place, String> {
    match path.to_str() {
        Some(url) if url.contains("://") => url.parse().map(Place::Bucket),
        _ => parse_folder(path).map(Place::Directory),
    }
}

#[derive(Debug, ClapArgs)]
pub struct TransferArgs {
    /// Place in the object store.
    #[arg(value_name = "URL")]
    pub url: BucketUrl,
    /// Number of the backup; by default the newest.
    #[arg(value_name = "NUMBER")]
    pub number: Option<u32>,
    /// Copy at most this many bytes per second.
    #[arg(long = "rate", value_name = "BYTES|full", default_value = "full", value_parser = parse_rate)]
    pub bytes_per_s: u64,
}

#[derive(Debug, ClapArgs)]
pub struct CreateArgs {
    /// Directory for the backups of this cluster, created if it does not exist; or a place in an object
    /// store.
    #[arg(value_name = "DIR|URL", value_parser = PathBufValueParser::new().try_map(parse_place))]
    pub place: Place,
    /// Remove older backups afterwards, so that this many remain.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub keep: Option<u32>,
    /// Accept that the backup lacks the users, functions and settings that its user may not read. Without
    /// this, the exit code is then 1.
    #[arg(long)]
    pub keys_only: bool,
    #[command(flatten)]
    pub rate: RateOption,
}

#[derive(Debug, ClapArgs)]
pub struct RestoreArgs {
    /// Directory with backups, or a place in an object store.
    #[arg(value_name = "DIR|URL", value_parser = PathBufValueParser::new().try_map(parse_place))]
    pub place: Place,
    /// Number of the backup; by default the newest.
    #[arg(value_name = "NUMBER")]
    pub number: Option<u32>,
    /// Restore only keys that begin with this text.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub prefix: OsString,
    /// Restore only keys that match this pattern, as in SCAN.
    #[arg(long = "match", value_name = "PATTERN", default_value = "*")]
    pub pattern: OsString,
    /// Write the keys under other names: with this text before them.
    #[arg(long, value_name = "TEXT", default_value = "")]
    pub under: OsString,
    /// Restore those keys of a damaged backup that provably have their newest value. Without this, it is
    /// refused.
    #[arg(long)]
    pub damaged: bool,
    /// Restore the users, after everything else: also into a cluster that is in use, and with a selection of
    /// keys. Users that the backup lacks stay.
    #[arg(long)]
    pub users: bool,
    /// Restore the libraries of functions in the same cases.
    #[arg(long)]
    pub functions: bool,
    /// Restore the settings that all nodes share, and the limits of databases, in the same cases.
    #[arg(long)]
    pub settings: bool,
    /// Neither restore nor compare users, functions and settings, except those that a flag names.
    #[arg(long)]
    pub keys_only: bool,
    /// Overwrite keys that exist, and the users, libraries and settings that a flag names. Without this, they
    /// stay as they are.
    #[arg(long)]
    pub replace: bool,
    /// Only compare: print how many keys would be written.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub rate: RateOption,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_that_lacks_a_slash_is_no_directory() {
        for wrong in ["s3:/backups/shop", "s3:backups", "S3:/backups"] {
            assert!(parse_place(wrong.into()).is_err(), "{wrong}");
        }
        assert!(matches!(parse_place("./s3:/backups".into()), Ok(Place::Directory(_))));
    }

    #[test]
    fn place_in_an_object_store_is_a_bucket_and_the_begin_of_names() {
        for (url, bucket, prefix) in [
            ("s3://backups", "backups", ""),
            ("s3://backups/", "backups", ""),
            ("s3://backups/shop/eu/", "backups", "shop/eu/"),
        ] {
            let expected = BucketUrl { bucket: bucket.to_owned(), prefix: prefix.to_owned() };
            assert_eq!(url.parse(), Ok(expected), "{url}");
        }
        for wrong in ["s3:///shop", "https://backups/shop", "/backup"] {
            assert!(wrong.parse::<BucketUrl>().is_err(), "{wrong}");
        }
    }
}
