//! A stream of bytes to a node, with TLS if the login asks for it: for replies that answer no request, such
//! as those of MONITOR, which the client library drops.

use std::io;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::address::Address;
use crate::cluster_id;
use crate::login::{Login, Tls, crypto};
pub use crate::surroundings::{Stream, Surroundings};

/// Connects to a node with the certificates of `login`. Sends no password, and has no time limit.
///
/// # Errors
/// The certificates cannot be used, the connection fails, or the login is only for another cluster.
pub async fn open(address: &Address, login: &Login) -> io::Result<Box<dyn Stream>> {
    let mut stream: Box<dyn Stream> = connect(address, login).await?;
    if let Some(cluster) = login.cluster() {
        cluster_id::confirm(&mut stream, cluster).await?;
    }
    Ok(stream)
}

async fn connect(address: &Address, login: &Login) -> io::Result<Box<dyn Stream>> {
    if let Some(surroundings) = &login.surroundings {
        return surroundings.open(&address.host, address.port);
    }
    let stream = TcpStream::connect((address.host.as_str(), address.port)).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = login.tls() else { return Ok(Box::new(stream)) };
    let config = config(tls).map_err(io::Error::other)?;
    let name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
    Ok(Box::new(TlsConnector::from(Arc::new(config)).connect(name, stream).await?))
}

fn config(tls: &Tls) -> anyhow::Result<ClientConfig> {
    let certificates = |pem: &[u8]| CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match &tls.ca {
        Some(ca) => certificates(ca)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    let config = ClientConfig::builder_with_provider(crypto())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    Ok(match &tls.own {
        Some((own, key)) => {
            config.with_client_auth_cert(certificates(own)?, PrivateKeyDer::from_pem_slice(key)?)?
        }
        None => config.with_no_client_auth(),
    })
}
