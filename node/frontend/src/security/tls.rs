//! TLS 1.2 and 1.3 on the ports for clients (rustls with ring).
//!
//! Reads the certificate, its key and the CA for client certificates from PEM files, and checks the files
//! every `CHECK_EVERY`. New contents apply to the connections after that. If the new files cannot be used,
//! the node logs the error and continues with the old ones. Handshakes are bounded in time and number; a
//! failed one is counted, is logged at a limited rate, and closes its connection.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use caskade_config::ClientCertificates;
use parking_lot::Mutex;
use rustls::RootCertStore;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ServerConfig, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use sha2::{Digest as _, Sha256};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::certificate;
use super::verifier::Verifier;

/// Interval at which the files are checked.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// Longest time of a handshake.
// docs/limits.md#connections: Time of a TLS handshake | the connection is closed
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Maximum handshakes at one time.
// docs/limits.md#connections: TLS handshakes at one time | the connection is closed
const HANDSHAKES_MAX: usize = 1024;
/// Longest accepted file.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Interval at which failed handshakes are logged.
const FAILURE_LOGGED_EVERY: Duration = Duration::from_secs(10);

const OTHER_KEY: &str = "keys must be of P-256, P-384, Ed25519, or RSA with 2048 to 4096 bits, and P-521 \
    is not supported; make one with `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out \
    new.key`, and have a certificate issued for it";
/// A part of the error of a handshake, and its remedy. rustls has no type for most of these causes.
const REMEDIES: [(&str, &str); 6] = [
    ("InvalidContentType", "the client does not use TLS; enable it there, or set plain_listen"),
    ("no certificates", "give the client a certificate of tls_ca, or set tls_auth_clients = \"optional\""),
    (
        "UnsupportedCertVersion",
        "the client's certificate is of version 1; sign it again with `openssl x509 -req -extfile <(echo \
         extendedKeyUsage=clientAuth)`",
    ),
    ("CaUsedAsEndEntity", "the client sends the certificate of an authority; add that one to tls_ca"),
    ("UnsupportedSignatureAlgorithm", OTHER_KEY),
    ("UnknownIssuer", "give the client a certificate of tls_ca, or add its authority to that file"),
];

/// Paths of the TLS files, and the policy for client certificates.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    /// The node's certificate, and those up to its CA.
    pub cert: PathBuf,
    /// Private key of the node's certificate.
    pub key: PathBuf,
    /// Certificates of the CAs that sign client certificates.
    pub ca: Option<PathBuf>,
    /// Policy for client certificates.
    pub clients: ClientCertificates,
}

/// Unusable TLS files.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read or parsed.
    #[error("cannot read the TLS file {path}: {cause}")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// The error.
        cause: String,
    },
    /// Certificate and key do not match, or cannot be used.
    #[error("cannot use the certificate {cert} with its key: {cause}")]
    Unusable {
        /// Path of the certificate.
        cert: PathBuf,
        /// The error.
        cause: String,
    },
    /// Client certificates are requested, but no CA is set.
    #[error("client certificates cannot be verified without the CA that signs them; set tls_ca")]
    NoCa,
}

/// The TLS of a node's ports for clients.
#[derive(Debug)]
pub struct Tls {
    files: TlsFiles,
    configs: ArcSwap<Configs>,
    /// Second since 1970 at which the first certificate of the chain ends.
    end_s: AtomicU64,
    /// Digest of the files' contents, or of the read error, at the last check.
    seen: Mutex<[u8; 32]>,
    handshakes: Semaphore,
    /// Time of the last log line about a failed handshake.
    failure_logged: Mutex<Option<Instant>>,
}

/// The configurations of the handshakes, from one reading of the files.
#[derive(Debug)]
struct Configs {
    for_clients: Arc<ServerConfig>,
    /// Also completes a handshake without a certificate, because the probes of service managers have none.
    for_http: Arc<ServerConfig>,
}

impl Tls {
    /// Reads the files and creates the TLS configuration.
    ///
    /// # Errors
    /// The files cannot be used.
    pub fn load(files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        let contents = Contents::read(&files)?;
        let configs = contents.configs(&files)?;
        Ok(Arc::new(Self {
            end_s: AtomicU64::new(contents.end_s(&files)?),
            files,
            configs: ArcSwap::from_pointee(configs),
            seen: Mutex::new(contents.digest()),
            handshakes: Semaphore::new(HANDSHAKES_MAX),
            failure_logged: Mutex::default(),
        }))
    }

    /// Returns whether a client needs a certificate signed by the CA.
    pub fn demands_certificates(&self) -> bool {
        self.files.clients == ClientCertificates::Yes
    }

    /// Returns the second since 1970 at which the node's certificate, or one up to its CA, ends.
    pub fn end_s(&self) -> u64 {
        self.end_s.load(Ordering::Relaxed)
    }

    /// Performs the TLS handshake with a connected client.
    ///
    /// # Errors
    /// The client sent no acceptable handshake, the handshake took longer than `HANDSHAKE_MAX`, or
    /// `HANDSHAKES_MAX` others are running.
    pub async fn accept(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let config = Arc::clone(&self.configs.load().for_clients);
        self.handshake(config, stream).await
    }

    /// Performs the handshake like [`Tls::accept`], also with a client that lacks a demanded certificate.
    /// Returns whether it does.
    pub(crate) async fn accept_http(&self, stream: TcpStream) -> io::Result<(TlsStream<TcpStream>, bool)> {
        let config = Arc::clone(&self.configs.load().for_http);
        let stream = self.handshake(config, stream).await?;
        let lacks_certificate =
            self.demands_certificates() && stream.get_ref().1.peer_certificates().is_none();
        Ok((stream, lacks_certificate))
    }

    async fn handshake(
        &self,
        config: Arc<ServerConfig>,
        stream: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        let Ok(_permit) = self.handshakes.try_acquire() else {
            return Err(io::Error::other("too many TLS handshakes at one time"));
        };
        let peer = stream.peer_addr()?;
        let handshake = TlsAcceptor::from(config).accept(stream);
        match tokio::time::timeout(HANDSHAKE_MAX, handshake).await {
            Ok(accepted) => accepted.inspect_err(|error| self.log_failure(peer, error)),
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake took too long")),
        }
    }

    /// Logs a failed handshake with its remedy, at most once in `FAILURE_LOGGED_EVERY`.
    fn log_failure(&self, peer: SocketAddr, error: &io::Error) {
        // Only these are errors of TLS. The probes of load balancers close their connections without a byte.
        if error.kind() != io::ErrorKind::InvalidData {
            return;
        }
        let mut logged = self.failure_logged.lock();
        if logged.is_some_and(|logged| logged.elapsed() < FAILURE_LOGGED_EVERY) {
            return;
        }
        *logged = Some(Instant::now());
        let text = error.to_string();
        let remedy = REMEDIES.iter().find(|(cause, _)| text.contains(cause));
        let remedy = remedy.map_or("compare the TLS settings of the client and the node", |(_, it)| it);
        tracing::warn!(%peer, %error, "a TLS handshake failed, and the connection is closed; {remedy}");
    }

    /// Checks the files every `CHECK_EVERY` and applies new contents, until `stopping` is `true`.
    pub async fn keep_fresh(self: Arc<Self>, mut stopping: watch::Receiver<bool>) -> Result<(), String> {
        loop {
            tokio::select! {
                _ = stopping.wait_for(|stopping| *stopping) => return Ok(()),
                () = tokio::time::sleep(CHECK_EVERY) => {}
            }
            let tls = Arc::clone(&self);
            let looked = tokio::task::spawn_blocking(move || tls.check_files()).await;
            match looked {
                Ok(Ok(false)) | Err(_) => {}
                Ok(Ok(true)) => {
                    tracing::info!(cert = %self.files.cert.display(), "TLS: new certificates are used")
                }
                Ok(Err(error)) => {
                    tracing::error!(
                        %error,
                        "TLS: the new certificates cannot be used; the node continues with the old ones"
                    );
                }
            }
        }
    }

    /// Reads the files again and applies their contents. Returns whether the contents have changed.
    ///
    /// # Errors
    /// The files cannot be used; the old certificates stay in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let contents = Contents::read(&self.files)?;
        self.adopt(&contents)?;
        let digest = contents.digest();
        Ok(std::mem::replace(&mut *self.seen.lock(), digest) != digest)
    }

    /// Uses these contents for the connections after this.
    fn adopt(&self, contents: &Contents) -> Result<(), TlsError> {
        let (configs, end_s) = (contents.configs(&self.files)?, contents.end_s(&self.files)?);
        self.configs.store(Arc::new(configs));
        self.end_s.store(end_s, Ordering::Relaxed);
        Ok(())
    }

    /// Applies the files' contents if they have changed. Returns whether they had. Reports each change, and
    /// each read error, once.
    fn check_files(&self) -> Result<bool, TlsError> {
        let contents = match Contents::read(&self.files) {
            Ok(contents) => contents,
            Err(error) => {
                let unreadable = Sha256::digest(error.to_string()).into();
                let is_reported = std::mem::replace(&mut *self.seen.lock(), unreadable) == unreadable;
                return if is_reported { Ok(false) } else { Err(error) };
            }
        };
        let digest = contents.digest();
        if std::mem::replace(&mut *self.seen.lock(), digest) == digest {
            return Ok(false);
        }
        self.adopt(&contents)?;
        Ok(true)
    }
}

/// Contents of the files.
struct Contents {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Option<Vec<u8>>,
}

impl Contents {
    fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        let ca = files.ca.as_deref().map(read).transpose()?;
        Ok(Self { cert: read(&files.cert)?, key: read(&files.key)?, ca })
    }

    fn digest(&self) -> [u8; 32] {
        let mut digest = Sha256::new();
        for part in [&self.cert, &self.key, self.ca.as_ref().unwrap_or(&Vec::new())] {
            digest.update(part.len().to_le_bytes());
            digest.update(part);
        }
        digest.finalize().into()
    }

    /// Returns the second since 1970 at which the first certificate of the chain ends.
    fn end_s(&self, files: &TlsFiles) -> Result<u64, TlsError> {
        let chain = certificates(&self.cert, &files.cert)?;
        let ends = chain.iter().map(|certificate| certificate::end_s(certificate));
        let first = ends.min().flatten();
        first.ok_or_else(|| TlsError::Unusable {
            cert: files.cert.clone(),
            cause: "the end of its validity cannot be read".to_owned(),
        })
    }

    fn configs(&self, files: &TlsFiles) -> Result<Configs, TlsError> {
        let for_clients = Arc::new(self.config(files, files.clients)?);
        let for_http = match files.clients {
            ClientCertificates::Yes => Arc::new(self.config(files, ClientCertificates::Optional)?),
            _ => Arc::clone(&for_clients),
        };
        Ok(Configs { for_clients, for_http })
    }

    fn config(&self, files: &TlsFiles, clients: ClientCertificates) -> Result<ServerConfig, TlsError> {
        let unusable = |cause: String| TlsError::Unusable { cert: files.cert.clone(), cause };
        let provider = crypto();
        let own = self.certified_key(files, &provider)?;
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| unusable(error.to_string()))?;
        let builder = match clients {
            ClientCertificates::No => builder.with_no_client_auth(),
            asked => {
                let (roots, authorities) = self.roots(files)?;
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                let verifier = if asked == ClientCertificates::Optional {
                    verifier.allow_unauthenticated()
                } else {
                    verifier
                };
                let by_chain = verifier.build().map_err(|error| unusable(error.to_string()))?;
                builder.with_client_cert_verifier(Arc::new(Verifier { by_chain, authorities }))
            }
        };
        Ok(builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own))))
    }

    /// Returns the node's certificates with their key. Compares the two itself, because the check of rustls
    /// rejects a certificate of version 1.
    fn certified_key(&self, files: &TlsFiles, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
        let unreadable = |cause: String| TlsError::Read { path: files.key.clone(), cause };
        let unusable = |cause: String| TlsError::Unusable { cert: files.cert.clone(), cause };
        let chain = certificates(&self.cert, &files.cert)?;
        let text = String::from_utf8_lossy(&self.key);
        if ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"].iter().any(|mark| text.contains(mark)) {
            return Err(unreadable(format!(
                "the key has a passphrase; store it without one, by `openssl pkey -in {} -out new.key`",
                caskade_api::advice::quoted(&files.key.to_string_lossy())
            )));
        }
        let key = PrivateKeyDer::from_pem_slice(&self.key).map_err(|error| unreadable(error.to_string()))?;
        let key = provider.key_provider.load_private_key(key).map_err(|_| unusable(OTHER_KEY.to_owned()))?;
        let certified = chain.first().and_then(|own| certificate::public_key(own));
        if key.public_key().is_some_and(|public| certified.as_deref() != Some(&public[..])) {
            let cause = "it is issued for another key; set tls_key to its own, and put it first in its file";
            return Err(unusable(cause.to_owned()));
        }
        Ok(CertifiedKey::new(chain, key))
    }

    /// Returns the authorities of clients, as rustls needs them and as certificates.
    fn roots(&self, files: &TlsFiles) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), TlsError> {
        let (Some(text), Some(path)) = (&self.ca, &files.ca) else { return Err(TlsError::NoCa) };
        let mut roots = RootCertStore::empty();
        let authorities = certificates(text, path)?;
        for certificate in &authorities {
            roots
                .add(certificate.clone())
                .map_err(|error| TlsError::Read { path: path.clone(), cause: error.to_string() })?;
        }
        Ok((roots, authorities))
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    use std::io::Read as _;
    let wrong = |cause: String| TlsError::Read { path: path.to_owned(), cause };
    let file = std::fs::File::open(path).map_err(|error| wrong(error.to_string()))?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| wrong(error.to_string()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(wrong("it is longer than 1 MiB".to_owned()));
    }
    caskade_api::saved::decode(bytes).map_err(|error| wrong(error.to_string()))
}

/// Returns the cryptography of TLS connections.
#[expect(deprecated, reason = "ring builds everywhere with only a C compiler: see deny.toml")]
pub(crate) fn crypto() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn certificates(text: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wrong = |cause: String| TlsError::Read { path: path.to_owned(), cause };
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
    let read = read.map_err(|error| wrong(error.to_string()))?;
    if read.is_empty() { Err(wrong("it has no certificate".to_owned())) } else { Ok(read) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_pair(folder: &Path, name: &str) -> TlsFiles {
        let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        let files = TlsFiles {
            cert: folder.join("cert.pem"),
            key: folder.join("key.pem"),
            ca: None,
            clients: ClientCertificates::No,
        };
        std::fs::write(&files.cert, made.cert.pem()).unwrap();
        std::fs::write(&files.key, made.signing_key.serialize_pem()).unwrap();
        files
    }

    #[test]
    fn new_files_are_applied_and_bad_ones_are_reported_once() {
        let folder = tempfile::tempdir().unwrap();
        let files = write_pair(folder.path(), "one");
        let tls = Tls::load(files.clone()).unwrap();
        assert!(!tls.check_files().unwrap());
        write_pair(folder.path(), "two");
        let before = tls.configs.load_full();
        assert!(tls.check_files().unwrap() && !tls.check_files().unwrap());
        assert!(!Arc::ptr_eq(&before, &tls.configs.load()));
        let good = tls.configs.load_full();
        let key = std::fs::read(&files.key).unwrap();
        for bad in ["no key", ""] {
            std::fs::write(&files.key, bad).unwrap();
            assert!(tls.check_files().is_err() && !tls.check_files().unwrap());
        }
        std::fs::remove_file(&files.key).unwrap();
        assert!(tls.check_files().is_err() && !tls.check_files().unwrap());
        assert!(Arc::ptr_eq(&good, &tls.configs.load()), "the old certificates must stay in use");
        std::fs::write(&files.key, key).unwrap();
        assert!(tls.check_files().unwrap());
    }

    #[test]
    fn a_key_that_does_not_match_the_certificate_is_rejected() {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let files = write_pair(one.path(), "one");
        let other = write_pair(two.path(), "two");
        assert!(matches!(
            Tls::load(TlsFiles { key: other.key, ..files.clone() }),
            Err(TlsError::Unusable { .. })
        ));
        let asked = TlsFiles { clients: ClientCertificates::Yes, ..files };
        assert!(matches!(Tls::load(asked), Err(TlsError::NoCa)));
    }
}
