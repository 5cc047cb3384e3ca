//! The cluster that `caskctl` and `casktop` ask: addresses and login.
//!
//! They come from the command line, a profile, variables, or the default profile. What is nearer to the
//! command line counts more. A default profile counts only if nothing else gives an address, so that no login
//! reaches another cluster than its own.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context as _, bail, ensure};
use caskade_api::{escape, saved};
use clap::Args;
use clap::error::{ContextKind, ContextValue};
use redis::{ConnectionAddr, IntoConnectionInfo as _};
use serde::Deserialize;

pub use crate::address::Address;
use crate::address::shown;
use crate::collected::Collected;
pub use crate::login::CONNECTION;
use crate::login::{Login, LoginArgs};
use crate::members;

/// Prints an error of the command line without logins and control characters, or the help. Ends the program.
pub fn exit_with(mut error: clap::Error) -> ! {
    for kind in [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand] {
        if let Some(ContextValue::String(word)) = error.get(kind) {
            error.insert(kind, ContextValue::String(shown(word)));
        }
    }
    error.exit()
}

/// Returns an error of a program with its causes, without logins and control characters.
pub fn error_text(error: &anyhow::Error) -> String {
    escape::lines(&escape::without_logins(&format!("{error:#}"))).into_owned()
}

/// An address as a user gives it: `HOST:PORT`, or a URL, which may contain a login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    address: Address,
    login: LoginArgs,
}

impl FromStr for Place {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.contains("://") {
            return Ok(Self { address: text.parse()?, login: LoginArgs::default() });
        }
        // A URL may contain a password: no error repeats it.
        let info = text.into_connection_info().map_err(|error| {
            format!(
                "not a URL of a node, such as redis://db1:7900 or rediss://user:password@db1:7900 ({error})"
            )
        })?;
        let (host, port, tls) = match info.addr() {
            ConnectionAddr::Tcp(host, port) => (host.clone(), *port, false),
            ConnectionAddr::TcpTls { host, port, .. } => (host.clone(), *port, true),
            _ => return Err("nodes listen on no Unix sockets; write redis://HOST:PORT".to_owned()),
        };
        let settings = info.redis_settings();
        let number = settings.db();
        let number = u16::try_from(number).map_err(|_| format!("a node has no database {number}"))?;
        // The library does not tell `/0` from no path.
        let path = text.rsplit_once('/').filter(|(before, _)| !before.ends_with('/'));
        let db = path.is_some_and(|(_, path)| path.starts_with(|first: char| first.is_ascii_digit()));
        let db = (db || number != 0).then_some(number);
        let login = LoginArgs { db, ..LoginArgs::of(settings.username(), settings.password(), tls) };
        Ok(Self { address: Address { host, port }, login })
    }
}

/// Options of a command line that name a cluster.
#[derive(Args, Clone, Debug, Default)]
pub struct TargetArgs {
    /// Client addresses of nodes, separated by commas: HOST:PORT, or URLs such as
    /// rediss://user@db1:7900. The first node that answers is asked; any node works [env: CASKADE_ADDR]
    /// [default: 127.0.0.1:7900, or another member of its cluster while that node is down].
    #[arg(long, global = true, help_heading = CONNECTION, value_delimiter = ',', value_name = "HOST:PORT")]
    addr: Vec<Place>,
    /// Profile with addresses and login, from ~/.config/caskade/config.toml.
    #[arg(long, global = true, help_heading = CONNECTION, env = "CASKADE_PROFILE", value_name = "NAME")]
    profile: Option<String>,
    /// The same as --db, before the command.
    #[arg(short = 'n', help_heading = CONNECTION, value_name = "NUMBER", conflicts_with = "db")]
    #[arg(hide_short_help = true)]
    db_number: Option<u16>,
    #[command(flatten)]
    login: LoginArgs,
    /// A cluster that a program names instead of a command line.
    #[arg(skip)]
    given: Option<Box<Target>>,
}

impl From<Target> for TargetArgs {
    fn from(target: Target) -> Self {
        Self { given: Some(Box::new(target)), ..Self::default() }
    }
}

/// A cluster to ask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Address of the node to ask first.
    pub first: Address,
    /// Addresses of other nodes, for the case that the first one does not answer.
    pub others: Vec<Address>,
    /// The login to use.
    pub login: Login,
}

impl Target {
    /// Returns the server of a URL, with the login in the URL and no other.
    ///
    /// # Errors
    /// The text is no address; the error does not repeat it, since it may contain a password.
    pub fn of_url(url: &str) -> anyhow::Result<Self> {
        let place: Place = url.parse().map_err(anyhow::Error::msg)?;
        Ok(Self { first: place.address, others: Vec::new(), login: place.login.read()? })
    }
}

impl TryFrom<Collected> for Target {
    type Error = anyhow::Error;

    /// Returns the collected nodes that answered, as a cluster to ask.
    fn try_from(collected: Collected) -> anyhow::Result<Self> {
        let answered = collected.nodes.iter().find(|node| node.error.is_none());
        let first = answered.context("no node answered when the file was written")?.address.parse();
        Ok(Self {
            first: first.map_err(anyhow::Error::msg)?,
            others: Vec::new(),
            login: Login::within(collected),
        })
    }
}

/// Addresses and login from one source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Layer {
    places: Vec<Place>,
    login: LoginArgs,
}

impl TargetArgs {
    /// Returns the cluster, after reading profiles and certificates and asking for the password if necessary.
    ///
    /// # Errors
    /// There is no such profile, a file cannot be read, or the options contradict each other.
    pub fn read(&self) -> anyhow::Result<Target> {
        self.read_named().map(|(target, _)| target)
    }

    /// Returns the cluster as [`Self::read`] does. If the user has named no address and the usual one does
    /// not answer, the cluster has the remembered [`members`], too.
    ///
    /// # Errors
    /// As [`Self::read`], or the password may be meant for either of two servers.
    pub async fn find(&self) -> anyhow::Result<Target> {
        match self.read_named()? {
            (target, true) => Ok(target),
            (target, false) => members::recall(target).await,
        }
    }

    /// Returns the cluster, and whether the user has named its addresses.
    fn read_named(&self) -> anyhow::Result<(Target, bool)> {
        if let Some(given) = &self.given {
            return Ok((Target::clone(given), true));
        }
        let file = profile_file(&variable);
        let chosen = self.choose(&variable, file.as_deref())?;
        let is_named: bool = !chosen.places.is_empty();
        let mut addresses = chosen.places.into_iter().map(|place| place.address);
        let first = addresses.next().unwrap_or_else(Address::usual);
        Ok((Target { first, others: addresses.collect(), login: chosen.login.read()? }, is_named))
    }

    /// Returns the target for each profile of the user, by name, and the one in use first. Empty without
    /// profiles, or if their file cannot be read.
    pub fn profiles(&self) -> Vec<(String, Self)> {
        let Ok(profiles) = Profiles::read(profile_file(&variable).as_deref()) else { return Vec::new() };
        let target = |name: &String| (name.clone(), Self { profile: Some(name.clone()), ..Self::default() });
        let mut all: Vec<(String, Self)> = profiles.profile.keys().map(target).collect();
        let used = self.profile.as_ref().or(profiles.default.as_ref());
        let place = all.iter().position(|(name, _)| Some(name) == used).unwrap_or(0);
        all.rotate_left(place);
        all
    }

    /// Returns the login of the command line and of variables, for programs that connect to no node.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_login(&self) -> anyhow::Result<Login> {
        self.login.clone().or(login_of(&variable)).read()
    }

    /// Returns the flags by which another process uses TLS as this one does.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn tls_flags(&self) -> anyhow::Result<Vec<OsString>> {
        let login = self.choose(&variable, profile_file(&variable).as_deref())?.login;
        let files = [("--cacert", login.tls_ca), ("--cert", login.tls_cert), ("--key", login.tls_key)];
        let files = files.into_iter().filter_map(|(flag, file)| Some([flag.into(), file?.into()]));
        Ok(login.tls.then(|| "--tls".into()).into_iter().chain(files.flatten()).collect())
    }

    /// Returns addresses and login, which the module's description orders.
    fn choose(
        &self,
        variable: &dyn Fn(&str) -> Option<String>,
        file: Option<&Path>,
    ) -> anyhow::Result<Layer> {
        let login = LoginArgs { db: self.login.db.or(self.db_number), ..self.login.clone() };
        let mut layers = vec![Layer { places: self.addr.clone(), login }];
        if let Some(name) = &self.profile {
            layers.push(Profiles::read(file)?.named(name, file)?);
        }
        let places = variable("CASKADE_ADDR").map(|text| places(text.split(',')).context("CASKADE_ADDR"));
        layers.push(Layer { places: places.transpose()?.unwrap_or_default(), login: login_of(variable) });
        if layers.iter().all(|layer| layer.places.is_empty()) {
            let profiles = Profiles::read(file)?;
            if let Some(name) = &profiles.default {
                layers.push(profiles.named(name, file)?);
            }
        }
        let places = layers.iter().map(|layer| &layer.places).find(|places| !places.is_empty());
        let places = places.cloned().unwrap_or_default();
        let url = places.first().map(|place| place.login.clone()).unwrap_or_default();
        ensure!(
            places.iter().all(|place| place.login == url),
            "the addresses have different logins or databases"
        );
        let mut logins = layers.into_iter().map(|layer| layer.login);
        let flags = logins.next().unwrap_or_default();
        Ok(Layer { places, login: logins.fold(flags.or(url), LoginArgs::or) })
    }
}

fn places<'a>(texts: impl IntoIterator<Item = &'a str>) -> anyhow::Result<Vec<Place>> {
    texts.into_iter().map(|text| text.trim().parse().map_err(anyhow::Error::msg)).collect()
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

fn login_of(variable: &dyn Fn(&str) -> Option<String>) -> LoginArgs {
    LoginArgs::of(variable("CASKADE_USER").as_deref(), variable("CASKADE_PASSWORD").as_deref(), false)
}

/// The user's file with profiles.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Profiles {
    /// Name of the profile that counts if nothing else gives an address.
    default: Option<String>,
    #[serde(default)]
    profile: BTreeMap<String, Profile>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Profile {
    addr: Vec<String>,
    user: Option<String>,
    /// Command of the shell that prints the password.
    password_command: Option<String>,
    #[serde(default)]
    tls: bool,
    cacert: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
}

impl Profiles {
    /// Reads the file; an absent one has no profiles.
    fn read(file: Option<&Path>) -> anyhow::Result<Self> {
        let Some(file) = file.filter(|file| file.exists()) else { return Ok(Self::default()) };
        let text = std::fs::read(file).and_then(saved::decode_text);
        let text = text.with_context(|| format!("cannot read {}", file.display()))?;
        // The parser's own text repeats the line, which may have a password.
        toml::from_str(&text).map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            anyhow::anyhow!(
                "{} is not a file of profiles (a password belongs into no file: use password_command): line \
                 {}: {}",
                file.display(),
                1 + before.filter(|byte| *byte == b'\n').count(),
                error.message()
            )
        })
    }

    fn named(&self, name: &str, file: Option<&Path>) -> anyhow::Result<Layer> {
        let Some(profile) = self.profile.get(name).cloned() else {
            let file = file.map_or_else(|| "the profiles".to_owned(), |file| file.display().to_string());
            let known: Vec<&str> = self.profile.keys().map(String::as_str).collect();
            bail!("no profile '{name}' in {file}; it has: {}", known.join(", "));
        };
        let places = places(profile.addr.iter().map(String::as_str));
        let places = places.with_context(|| format!("profile '{name}', addr"))?;
        let login = LoginArgs {
            user: profile.user,
            password_command: profile.password_command,
            tls: profile.tls,
            tls_ca: profile.cacert,
            tls_cert: profile.cert,
            tls_key: profile.key,
            ..LoginArgs::default()
        };
        Ok(Layer { places, login })
    }
}

fn profile_file(variable: &dyn Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let folder = variable("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .or_else(|| variable("HOME").map(|home| Path::new(&home).join(".config")))?;
    Some(folder.join("caskade").join("config.toml"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        target: TargetArgs,
    }

    const PROFILES: &str = "\
default = 'test'
[profile.test]
addr = ['test1:1', 'test2:1']
[profile.prod]
addr = ['rediss://prod1:2']
user = 'ops'
password_command = 'echo secret; echo more'";

    /// Returns the addresses, and the user and password, for these flags and variables.
    fn chosen(flags: &[&str], variables: &[(&str, &str)]) -> anyhow::Result<(String, String)> {
        let folder = tempfile::tempdir()?;
        let file = folder.path().join("config.toml");
        std::fs::write(&file, PROFILES)?;
        let variable = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, text)| (*text).to_owned())
        };
        let target = Program::try_parse_from([&["casktop"], flags].concat())?.target;
        let layer = target.choose(&variable, Some(&file))?;
        let addresses: Vec<String> = layer.places.iter().map(|place| place.address.to_string()).collect();
        let login = layer.login.read()?;
        let user = format!("{} {}", login.user().unwrap_or("-"), login.password().unwrap_or("-"));
        Ok((addresses.join(","), user))
    }

    /// Flags and variables, and the expected addresses and login.
    type Case<'a> = (&'a [&'a str], &'a [(&'a str, &'a str)], (&'a str, &'a str));

    #[test]
    fn what_is_nearer_to_the_command_line_counts_more() {
        let variables = [("CASKADE_ADDR", "db9:9"), ("CASKADE_PASSWORD", "old")];
        let cases: [Case<'_>; 7] = [
            (&[], &[], ("test1:1,test2:1", "- -")),
            (&[], &variables, ("db9:9", "- old")),
            (&["--profile", "prod"], &variables, ("prod1:2", "ops secret")),
            (&["--profile", "prod", "--addr", "db1:1,[::1]:2"], &[], ("db1:1,[::1]:2", "ops secret")),
            (&["--addr", "redis://a:p%40ss@db1:1"], &variables, ("db1:1", "a p@ss")),
            (&["--addr", "redis://a:b@db1", "--pass", "c"], &[], ("db1:6379", "a c")),
            (&["--addr", "db1:1"], &[], ("db1:1", "- -")),
        ];
        for (flags, variables, (addresses, login)) in cases {
            let found = chosen(flags, variables).unwrap();
            assert_eq!(found, (addresses.to_owned(), login.to_owned()), "{flags:?} {variables:?}");
        }
    }

    #[test]
    fn path_of_a_url_names_the_database() {
        for (url, expected) in [
            ("redis://10.0.0.1:1", None),
            ("redis://db1:1/", None),
            ("redis://db1:1/0", Some(0)),
            ("rediss://a:b@db1:1/15", Some(15)),
        ] {
            assert_eq!(Target::of_url(url).unwrap().login.database(), expected, "{url}");
        }
    }

    #[test]
    fn wrong_addresses_and_profiles_are_errors_that_show_no_password() {
        for text in
            ["0", "host", ":7900", "host:0", "::1:7900", "u@h:1", "[]:1", "h:99999", "redis+unix:///s"]
        {
            assert!(text.parse::<Place>().is_err(), "{text}");
        }
        let wrong = "redis://a:hidden@db1:1/70000".parse::<Place>().unwrap_err();
        assert!(wrong.contains("no database 70000") && !wrong.contains("hidden"), "{wrong}");
        let absent = chosen(&["--profile", "x"], &[]).unwrap_err().to_string();
        assert!(absent.contains("no profile 'x'") && absent.contains("prod, test"), "{absent}");
        let two = chosen(&["--addr", "redis://a:b@db1:1,db2:1"], &[]).unwrap_err().to_string();
        assert!(two.contains("different logins"), "{two}");
    }
}
