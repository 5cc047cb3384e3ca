//! Login of `caskctl` and `casktop`: user, password and TLS certificates.

use std::fmt;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use caskade_api::saved;
use clap::Args;
use crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use redis::aio::MultiplexedConnection;
use redis::{
    AsyncConnectionConfig, ClientTlsConfig, ConnectionAddr, IntoConnectionInfo as _, RedisConnectionInfo,
    RedisResult, TlsCertificates,
};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::address::Address;
use crate::stream;
use crate::surroundings::Surroundings;

/// Heading of the flags that name a cluster, in the help.
pub const CONNECTION: &str = "Connection";

impl fmt::Debug for LoginArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoginArgs").field("user", &self.user).field("tls", &self.tls).finish_non_exhaustive()
    }
}

/// Time after which a log-in asks whether its node is starting.
const SLOW_LOGIN: std::time::Duration = std::time::Duration::from_millis(400);

/// Login flags of the command line.
#[derive(Args, Clone, Default, PartialEq, Eq)]
pub struct LoginArgs {
    /// User to log in as [env: CASKADE_USER] [default: the default user].
    #[arg(long, global = true, help_heading = CONNECTION, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// Password of the user [env: CASKADE_PASSWORD]. Your shell's history keeps a command line: prefer the
    /// variable, a profile, or --askpass.
    #[arg(long, global = true, help_heading = CONNECTION, value_name = "PASSWORD", hide_short_help = true)]
    pub(crate) pass: Option<String>,
    /// Command of the shell whose first line of output is the password.
    #[arg(skip)]
    pub(crate) password_command: Option<String>,
    /// Prompt for the password on the terminal.
    #[arg(long, global = true, help_heading = CONNECTION)]
    pub(crate) askpass: bool,
    /// Connect with TLS.
    #[arg(long, global = true, help_heading = CONNECTION)]
    pub(crate) tls: bool,
    /// File with the CA that signed the node's certificate [default: the CAs that the system trusts].
    #[arg(long = "cacert", global = true, help_heading = CONNECTION, value_name = "FILE")]
    #[arg(hide_short_help = true)]
    pub(crate) tls_ca: Option<PathBuf>,
    /// File with a client certificate to present to the node.
    #[arg(long = "cert", global = true, help_heading = CONNECTION, value_name = "FILE")]
    #[arg(hide_short_help = true)]
    pub(crate) tls_cert: Option<PathBuf>,
    /// File with the private key of --cert.
    #[arg(long = "key", global = true, help_heading = CONNECTION, value_name = "FILE")]
    #[arg(hide_short_help = true)]
    pub(crate) tls_key: Option<PathBuf>,
    /// Number of the database; also the path of a URL, as in redis://db1:7900/1 [default: 0].
    #[arg(long, global = true, help_heading = CONNECTION, value_name = "NUMBER")]
    pub(crate) db: Option<u16>,
}

/// Login with the contents of the certificate files.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Login {
    user: Option<String>,
    password: Option<String>,
    tls: Option<Tls>,
    database: Option<u16>,
    /// The name of the library in CLIENT LIST; `None`: that of `caskctl`.
    program: Option<&'static str>,
    /// Whether connections declare their requests as background work.
    is_background: bool,
    /// Whether the records that connections read show which expiries are relative.
    marks_relative: bool,
    /// The id of the only cluster to which it connects; `None`: the user has chosen the addresses.
    cluster: Option<String>,
    #[doc(hidden)]
    pub surroundings: Option<Arc<dyn Surroundings>>,
}

#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Tls {
    pub(crate) ca: Option<Vec<u8>>,
    /// Certificate and key.
    pub(crate) own: Option<(Vec<u8>, Vec<u8>)>,
}

impl Tls {
    /// Reads and checks the PEM files of a CA, and of a certificate and its key. No error repeats their text.
    fn read(ca: Option<&Path>, own: Option<(&Path, &Path)>) -> anyhow::Result<Self> {
        let ca = ca.map(read_certificates).transpose()?.map(|(pem, _)| pem);
        let Some((chain_path, key_path)) = own else { return Ok(Self { ca, own: None }) };
        let (chain_pem, chain) = read_certificates(chain_path)?;
        let key_pem = read_pem(key_path)?;
        let key = PrivateKeyDer::from_pem_slice(&key_pem).ok().with_context(|| {
            format!(
                "{} has no private key in PEM, or an encrypted one; name the key's file; `openssl pkey` \
                 converts and decrypts a key",
                key_path.display()
            )
        })?;
        CertifiedKey::from_der(chain, key, &crypto()).with_context(|| {
            format!("cannot use the certificate {} with the key {}", chain_path.display(), key_path.display())
        })?;
        Ok(Self { ca, own: Some((chain_pem, key_pem)) })
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login")
            .field("user", &self.user)
            .field("tls", &self.tls.is_some())
            .finish_non_exhaustive()
    }
}

impl LoginArgs {
    /// Returns a login without certificates.
    pub(crate) fn of(user: Option<&str>, password: Option<&str>, tls: bool) -> Self {
        Self { user: user.map(str::to_owned), pass: password.map(str::to_owned), tls, ..Self::default() }
    }

    /// Returns this login, with the parts of another one that it lacks.
    pub(crate) fn or(self, other: Self) -> Self {
        let has_password = self.askpass || self.pass.is_some() || self.password_command.is_some();
        let (pass, password_command) = if has_password {
            (self.pass, self.password_command)
        } else {
            (other.pass, other.password_command)
        };
        Self {
            user: self.user.or(other.user),
            pass,
            password_command,
            askpass: self.askpass || other.askpass,
            tls: self.tls || other.tls,
            tls_ca: self.tls_ca.or(other.tls_ca),
            tls_cert: self.tls_cert.or(other.tls_cert),
            tls_key: self.tls_key.or(other.tls_key),
            db: self.db.or(other.db),
        }
    }

    /// Reads the files, and prompts for the password if `--askpass` was given.
    ///
    /// # Errors
    /// A file cannot be read, or flags contradict each other.
    pub fn read(&self) -> anyhow::Result<Login> {
        let password = match (&self.pass, &self.password_command) {
            _ if self.askpass => Some(ask_password()?),
            (Some(password), _) => Some(password.clone()),
            (None, Some(command)) => Some(password_of(command)?),
            (None, None) => None,
        };
        ensure!(
            self.user.is_none() || password.is_some(),
            "--user needs a password; use --askpass or CASKADE_PASSWORD"
        );
        let own = match (&self.tls_cert, &self.tls_key) {
            (Some(cert), Some(key)) => Some((cert.as_path(), key.as_path())),
            (None, None) => None,
            _ => bail!("--cert and --key must be given together"),
        };
        let ca = self.tls_ca.as_deref();
        ensure!(self.tls || (own.is_none() && ca.is_none()), "--cacert, --cert and --key need --tls");
        let tls = self.tls.then(|| Tls::read(ca, own)).transpose()?;
        Ok(Login { user: self.user.clone(), password, tls, database: self.db, ..Login::default() })
    }
}

impl Login {
    /// Returns a login without a user, in other surroundings.
    pub fn within(surroundings: impl Surroundings + 'static) -> Self {
        Self { surroundings: Some(Arc::new(surroundings)), ..Self::default() }
    }

    /// Returns the user, if one was given.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// Returns the password, if one was given.
    pub fn password(&self) -> Option<&str> {
        self.password.as_deref()
    }

    /// Returns the login of another user with the same certificates; without a password, of no user.
    #[must_use]
    pub fn as_user(&self, user: Option<String>, password: Option<String>) -> Self {
        Self { user, password, ..self.clone() }
    }

    /// Returns the same login with TLS, and with the PEM files of a CA, and of a certificate and its key.
    ///
    /// # Errors
    /// A file cannot be read or has another content, or the key is not that of the certificate.
    pub fn with_tls(&self, ca: Option<&Path>, own: Option<(&Path, &Path)>) -> anyhow::Result<Self> {
        Ok(Self { tls: Some(Tls::read(ca, own)?), ..self.clone() })
    }

    /// Returns the database that connections select, if one was given.
    pub fn database(&self) -> Option<u16> {
        self.database
    }

    /// Returns the same login for work whose latency is not that of clients.
    #[must_use]
    pub fn in_background(&self) -> Self {
        Self { is_background: true, ..self.clone() }
    }

    /// Returns the same login for work that copies records within a cluster, with the kind of each expiry.
    #[must_use]
    pub fn marking_relative(&self) -> Self {
        Self { marks_relative: true, ..self.clone() }
    }

    /// Returns the same login, which connects only to nodes of this cluster.
    pub(crate) fn only_for(&self, cluster: &str) -> Self {
        Self { cluster: Some(cluster.to_owned()), ..self.clone() }
    }

    /// Returns the id of the only cluster to which it connects, if it is meant for remembered addresses.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Returns the same login for another program than `caskctl`.
    pub fn of_program(&self, name: &'static str) -> Self {
        Self { program: Some(name), ..self.clone() }
    }

    /// Returns the same login for another database.
    #[must_use]
    pub fn in_database(&self, number: u16) -> Self {
        Self { database: Some(number), ..self.clone() }
    }

    /// Returns the command that selects the database; `None` for database 0, where a connection begins.
    pub fn selection(&self) -> Option<redis::Cmd> {
        self.database.filter(|number| *number != 0).map(|number| redis::cmd("SELECT").arg(number).to_owned())
    }

    pub(crate) fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// Connects to the node at `host` and `port`, logs in with AUTH, and selects the database. The client
    /// library does not get the password, because it would hide the node's error text.
    ///
    /// # Errors
    /// The certificates cannot be used, no node answers, or the node rejects the login or the database.
    pub async fn connect(
        &self,
        host: &str,
        port: u16,
        config: &AsyncConnectionConfig,
    ) -> RedisResult<MultiplexedConnection> {
        if self.surroundings.is_some() || self.cluster.is_some() {
            let stream = stream::open(&Address { host: host.to_owned(), port }, self).await?;
            let (connection, driver) =
                MultiplexedConnection::new_with_config(&self.library_name(), stream, config.clone()).await?;
            tokio::spawn(driver);
            return self.log_in(connection).await;
        }
        let client = self.client(host, port)?;
        let connection = client.get_multiplexed_async_connection_with_config(config).await?;
        // A node that starts holds a log-in, and gives the cause only to other commands.
        let cause = async {
            tokio::time::sleep(SLOW_LOGIN).await;
            let mut second = client.get_multiplexed_async_connection_with_config(config).await.ok()?;
            let error = redis::cmd("PING").exec_async(&mut second).await.err()?;
            error.to_string().contains(caskade_api::advice::STILL_STARTING).then_some(error)
        };
        tokio::select! {
            biased;
            connection = self.log_in(connection) => connection,
            Some(error) = cause => Err(error),
        }
    }

    async fn log_in(&self, mut connection: MultiplexedConnection) -> RedisResult<MultiplexedConnection> {
        if let Some(password) = &self.password {
            let mut auth = redis::cmd("AUTH");
            auth.arg(self.user.as_slice()).arg(password);
            auth.exec_async(&mut connection).await?;
        }
        if let Some(select) = self.selection() {
            select.exec_async(&mut connection).await?;
        }
        if self.is_background {
            // A user without that right only gets a slower pace.
            let name =
                redis::cmd("CLIENT").arg("SETNAME").arg(caskade_api::pacer::BACKGROUND_CLIENT).to_owned();
            connection.send_packed_command(&name).await?;
        }
        if self.marks_relative {
            // A node that lacks the command stores only one kind.
            connection.send_packed_command(redis::cmd("CASK.EXPIRIES").arg("MARKED")).await?;
        }
        Ok(connection)
    }

    fn library_name(&self) -> RedisConnectionInfo {
        RedisConnectionInfo::default()
            .set_lib_name(self.program.unwrap_or("caskctl"), env!("CARGO_PKG_VERSION"))
    }

    fn client(&self, host: &str, port: u16) -> RedisResult<redis::Client> {
        let host = host.to_owned();
        let info_of = |addr: ConnectionAddr| {
            addr.into_connection_info().map(|it| it.set_redis_settings(self.library_name()))
        };
        let Some(tls) = &self.tls else {
            return redis::Client::open(info_of(ConnectionAddr::Tcp(host, port))?);
        };
        let addr = ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None };
        let info = info_of(addr)?;
        let client_tls =
            tls.own.clone().map(|(client_cert, client_key)| ClientTlsConfig { client_cert, client_key });
        redis::Client::build_with_tls(info, TlsCertificates { client_tls, root_cert: tls.ca.clone() })
    }
}

/// Returns a PEM file without the blanks around its lines, which text that was copied from YAML has.
fn read_pem(path: &Path) -> anyhow::Result<Vec<u8>> {
    let text = std::fs::read(path).and_then(saved::decode);
    let text = text.with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).collect::<Vec<_>>().join(&b'\n'))
}

/// Returns the text of a PEM file, and its certificates, of which there is at least one.
fn read_certificates(path: &Path) -> anyhow::Result<(Vec<u8>, Vec<CertificateDer<'static>>)> {
    let pem = read_pem(path)?;
    let found = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    ensure!(
        !found.is_empty(),
        "{} has no certificate in PEM, or a damaged one; `openssl x509` converts other formats",
        path.display()
    );
    Ok((pem, found))
}

/// Runs a command of the shell, and returns the first line that it prints.
fn password_of(command: &str) -> anyhow::Result<String> {
    // The path that system(3) uses: a service or a cron job may have no shell on its PATH.
    let mut shell = std::process::Command::new("/bin/sh");
    let output = shell
        .args(["-c", command])
        .stderr(std::process::Stdio::inherit())
        .output()
        .context("cannot start sh for password_command")?;
    ensure!(output.status.success(), "password_command failed ({})", output.status);
    let text = std::io::read_to_string(saved::reader(output.stdout.as_slice()))
        .context("password_command printed a password that is no text")?;
    text.lines().next().map(str::to_owned).context("password_command printed nothing")
}

/// Prompts on the terminal without echo.
fn ask_password() -> anyhow::Result<String> {
    let mut terminal = std::io::stderr();
    write!(terminal, "Password: ")
        .and_then(|()| terminal.flush())
        .context("no terminal for the password prompt; use CASKADE_PASSWORD")?;
    crossterm::terminal::enable_raw_mode()
        .context("no terminal for the password prompt; use CASKADE_PASSWORD")?;
    let typed = read_line();
    let restored = crossterm::terminal::disable_raw_mode();
    writeln!(terminal).ok();
    restored.context("cannot restore the terminal mode; run `reset`")?;
    typed
}

fn read_line() -> anyhow::Result<String> {
    let mut line = String::new();
    loop {
        let Event::Key(key) = event::read().context("cannot read the terminal")? else { continue };
        if key.kind == KeyEventKind::Release {
            continue;
        }
        match key.code {
            KeyCode::Enter => return Ok(line),
            KeyCode::Char('c' | 'd') if key.modifiers.contains(KeyModifiers::CONTROL) => {
                bail!("no password was given")
            }
            KeyCode::Char(c) => line.push(c),
            KeyCode::Backspace => drop(line.pop()),
            _ => {}
        }
    }
}

/// Returns the cryptography of TLS connections.
#[expect(deprecated, reason = "ring builds everywhere with only a C compiler: see deny.toml")]
pub fn crypto() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_that_do_not_fit_together_are_refused() {
        let file = || Some(PathBuf::from("/nonexistent"));
        let user = LoginArgs { user: Some("u".to_owned()), ..LoginArgs::default() };
        let key_alone = LoginArgs { tls: true, tls_key: file(), ..LoginArgs::default() };
        for (args, expected) in [(user, "--askpass"), (key_alone, "together")] {
            let refused = args.read().unwrap_err().to_string();
            assert!(refused.contains(expected), "{refused}");
        }
        assert_eq!(LoginArgs::default().read().unwrap(), Login::default());
    }
}
