//! The URL of a source or a standby, which has a login and certificates of its own.
//!
//! ```text
//! redis[s]://[USER:PASSWORD@]HOST[:PORT][/DATABASE][?PARAMETERS]
//! redis[s]+sentinel://[USER:PASSWORD@]HOST[:PORT],.../NAME[/DATABASE][?PARAMETERS]
//! ```
//! The parameters of TLS are those of redis-py. Other programs' parameters have no effect, so that an
//! application's URL can be used as it is. No error repeats a part of the URL that may be a password.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};
use caskade_client::login::Login;
use caskade_client::stream;
use caskade_client::target::{Address, Target};
use percent_encoding::percent_decode_str;
use rustls::AlertDescription as Alert;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::sentinels::Sentinels;
use super::{Addr, CONNECT_TIMEOUT, ClientError};

/// The port of a sentinel that is named without one.
const SENTINEL_PORT: u16 = 26379;
/// The alerts by which a server rejects a client's certificate, or its absence. TLS 1.2 has only the first
/// one for an absence.
const CERTIFICATE_ALERTS: [Alert; 9] = [
    Alert::HandshakeFailure,
    Alert::CertificateRequired,
    Alert::BadCertificate,
    Alert::UnsupportedCertificate,
    Alert::CertificateRevoked,
    Alert::CertificateExpired,
    Alert::CertificateUnknown,
    Alert::UnknownCA,
    Alert::DecryptError,
];
const NAME_CERTIFICATE: &str =
    "; name one that its CA has signed at the end of the URL: ?ssl_certfile=FILE&ssl_keyfile=FILE";

/// The parameters that have an effect.
#[derive(Default)]
struct Parameters {
    ca: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
    sentinel_user: Option<String>,
    sentinel_password: Option<String>,
}

impl Parameters {
    fn parse(query: &str) -> Option<Self> {
        let mut parameters = Self::default();
        for (name, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            let parameter = match name {
                "ssl_ca_certs" => &mut parameters.ca,
                "ssl_certfile" => &mut parameters.certificate,
                "ssl_keyfile" => &mut parameters.key,
                "sentinel_username" => &mut parameters.sentinel_user,
                "sentinel_password" => &mut parameters.sentinel_password,
                _ => continue,
            };
            *parameter = Some(decoded(value)?).filter(|value| !value.is_empty());
        }
        Some(parameters)
    }

    /// Returns a login with the certificates of these parameters.
    fn secure(&self, login: Login, has_tls: bool) -> anyhow::Result<Login> {
        if !has_tls {
            let has_files = self.ca.is_some() || self.certificate.is_some() || self.key.is_some();
            ensure!(!has_files, "certificates need TLS; begin the URL with rediss");
            return Ok(login);
        }
        let own = match (&self.certificate, &self.key) {
            (Some(certificate), key) => {
                Some((Path::new(certificate), Path::new(key.as_ref().unwrap_or(certificate))))
            }
            (None, Some(_)) => bail!("ssl_keyfile needs ssl_certfile"),
            (None, None) => None,
        };
        login.with_tls(self.ca.as_deref().map(Path::new), own).map_err(|error| {
            match format!("{error:#}").contains("UnsupportedCertVersion") {
                true => anyhow!("{error}: it is not of X.509 version 3; sign it again, with an extension"),
                false => error,
            }
        })
    }
}

struct Url {
    /// The server with its login; with sentinels, only the login counts.
    target: Target,
    has_tls: bool,
    /// The name under which sentinels know the primary, and their addresses.
    sentinels: Option<(String, Vec<Address>)>,
    database: Option<u64>,
    parameters: Parameters,
}

impl Url {
    fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, mut path) = rest.split_once('/').unwrap_or((rest, ""));
        let mut scheme = scheme.to_ascii_lowercase().replace("valkey", "redis");
        // An `&` in place of the `?` would make the parameters a part of a name, which messages show.
        let shown = rest.rsplit_once('@').map_or(rest, |(_, after_login)| after_login);
        if shown.contains("password=") {
            return None;
        }
        let mut server = authority.to_owned();
        let mut sentinels = None;
        if let Some(plain) = scheme.strip_suffix("+sentinel") {
            scheme = plain.to_owned();
            let (login, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
            let address = |host: &str| host.parse().or_else(|_| format!("{host}:{SENTINEL_PORT}").parse());
            let addresses: Vec<Address> = hosts.split(',').map(address).collect::<Result<_, _>>().ok()?;
            let (name, database) = path.split_once('/').unwrap_or((path, ""));
            // An `@` shows that a password has an unescaped slash.
            let name = Some(name).filter(|name| !name.is_empty() && !name.contains('@'))?;
            server = format!("{login}{}", addresses.first()?);
            sentinels = Some((decoded(name)?, addresses));
            path = database;
        }
        Some(Self {
            target: Target::of_url(&format!("{scheme}://{server}")).ok()?,
            has_tls: scheme == "rediss",
            sentinels,
            database: Some(path).filter(|path| !path.is_empty()).map(str::parse).transpose().ok()?,
            parameters: Parameters::parse(query)?,
        })
    }
}

fn decoded(text: &str) -> Option<String> {
    percent_decode_str(text).decode_utf8().ok().map(Into::into)
}

impl Addr {
    /// Returns the Redis server or node of a URL, with the login in it, and the database that its path names.
    /// `role` names the server in the error.
    pub async fn of_url(url: &str, role: &str) -> anyhow::Result<(Self, Option<u64>)> {
        let (addr, database) = Self::of_url_or_sentinels(url, role).await?;
        ensure!(
            addr.sentinels.is_none(),
            "the {role} is one server, so sentinels cannot name it; nothing was written; name their primary"
        );
        Ok((addr, database))
    }

    /// Returns as [`Self::of_url`] does, also for a URL of sentinels. Connect to [`Self::primary`] of it.
    pub async fn of_url_or_sentinels(url: &str, role: &str) -> anyhow::Result<(Self, Option<u64>)> {
        let Url { target, has_tls, sentinels, database, parameters } = Url::parse(url).with_context(|| {
            let forms = match url.contains("+sentinel:") {
                true => "redis+sentinel://HOST:PORT,HOST:PORT/NAME",
                false => "redis://HOST:PORT or rediss://HOST:PORT/DATABASE",
            };
            format!(
                "the {role} is no URL such as {forms}; nothing was written; write characters such as / and @ \
                 of a password as %2F and %40, and begin the parameters with ?"
            )
        })?;
        let login = parameters.secure(target.login, has_tls);
        let login =
            login.with_context(|| format!("cannot use the URL of the {role}; nothing was written"))?;
        let mut addr = Self { has_tls_of_url: has_tls, ..Self::of(Target { login, ..target }).await };
        if let Some((name, addresses)) = sentinels {
            let login = addr.login.as_user(parameters.sentinel_user, parameters.sentinel_password);
            let any = addr.with_login(login);
            let members = addresses.into_iter().map(|address| any.at(address)).collect();
            addr.sentinels = Some(Arc::new(Sentinels::new(name, members)));
        }
        Ok((addr, database))
    }

    /// Returns what to change in the URL after a connection has failed with this cause, if that is known.
    pub fn remedy_in_url(&self, cause: &str) -> Option<&'static str> {
        if self.has_tls_of_url && cause.contains("invalid peer certificate") {
            Some(
                "the certificate must be valid for that host; name a private CA at the end of the URL: \
                 ?ssl_ca_certs=FILE",
            )
        } else {
            self.has_sentinels().then_some(
                "check that the sentinels run there, and that the URL begins with rediss+sentinel:// if they \
                 need TLS",
            )
        }
    }

    /// Returns the refusal of a URL's server that demands another certificate. It uses a new connection that
    /// sends nothing: with TLS 1.3 the alert follows the handshake, and a failed write would hide it.
    pub(super) async fn demand_of_certificate(&self) -> Option<ClientError> {
        if !self.has_tls_of_url {
            return None;
        }
        let listening = async { stream::open(&self.address, &self.login).await?.read_u8().await };
        let error = timeout(CONNECT_TIMEOUT, listening).await.ok()?.err()?;
        let rustls::Error::AlertReceived(alert) = error.get_ref()?.downcast_ref()? else { return None };
        CERTIFICATE_ALERTS.contains(alert).then(|| ClientError::Refused {
            addr: self.clone(),
            answer: format!("it demands a client certificate that it trusts (TLS alert {alert:?})"),
            hint: NAME_CERTIFICATE,
        })
    }
}

impl ClientError {
    /// Returns whether its own text has the advice for a URL, which no other advice may replace.
    pub fn concerns_url(&self) -> bool {
        match self {
            Self::NoConnection { addr, cause } => addr.remedy_in_url(cause).is_some(),
            Self::Refused { addr, hint, .. } => addr.has_sentinels() || *hint == NAME_CERTIFICATE,
            Self::NoAnswer { .. } | Self::Unreadable { .. } => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_behind_a_misplaced_ampersand_becomes_part_of_no_name() {
        for rest in
            ["h/main&sentinel_password=x", ":p@h/main/0&sentinel_password=x", "h&sentinel_password=x/main"]
        {
            assert!(Url::parse(&format!("redis+sentinel://{rest}")).is_none(), "{rest}");
        }
        assert!(Url::parse("redis+sentinel://:password=1@h/main?sentinel_password=x").is_some());
    }
}
