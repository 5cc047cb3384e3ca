//! TLS 1.3 with AES-GCM between nodes, for processors on which that is faster than the ChaCha20 of Noise.
//!
//! Both sides present their node keys as raw public keys (RFC 7250), so no certificate and no clock is
//! involved. Invariant: as with Noise, the result names a peer only after it has signed the handshake with
//! that peer's key. Any ed25519 key passes; the admission decides who stays.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use futures::{AsyncRead, AsyncWrite};
use futures_rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use futures_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use futures_rustls::rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use futures_rustls::rustls::crypto::{CryptoProvider, ring};
use futures_rustls::rustls::server::AlwaysResolvesServerRawPublicKeys;
use futures_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use futures_rustls::rustls::sign::CertifiedKey;
use futures_rustls::rustls::version::TLS13;
use futures_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible,
    ServerConfig, SignatureScheme,
};
use futures_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use libp2p::PeerId;
use libp2p::identity::{Keypair, PublicKey, ed25519};

use super::gathered::Gathered;

/// The DER before the 32 bytes of an ed25519 key, public and private (RFC 8410).
const PUBLIC_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
const PRIVATE_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// An encrypted connection. It gathers its writes, because each one to TLS is a system call.
pub(super) type Channel<T> = Box<Gathered<TlsStream<T>>>;

/// Returns whether this processor has instructions for AES.
pub(super) fn is_fast() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    return false;
}

/// Both sides of the handshake, with one node's key.
#[derive(Clone)]
pub(super) struct Tls {
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

impl Tls {
    pub(super) fn new(keypair: &Keypair) -> io::Result<Self> {
        let keypair = keypair.clone().try_into_ed25519().map_err(io::Error::other)?;
        Self::of(&keypair.public(), &keypair.secret()).map_err(io::Error::other)
    }

    fn of(public: &ed25519::PublicKey, secret: &ed25519::SecretKey) -> Result<Self, Error> {
        let cipher_suites = vec![ring::cipher_suite::TLS13_AES_128_GCM_SHA256];
        // Given the choice, a server asks for P-384, which is slower and takes another round trip.
        let kx_groups = vec![ring::kx_group::X25519];
        #[expect(deprecated, reason = "ring builds everywhere with only a C compiler: see deny.toml")]
        let provider = Arc::new(CryptoProvider { cipher_suites, kx_groups, ..ring::default_provider() });
        let secret = PrivatePkcs8KeyDer::from([PRIVATE_PREFIX, secret.as_ref()].concat());
        let public = CertificateDer::from([PUBLIC_PREFIX, &public.to_bytes()].concat());
        let key = Arc::new(CertifiedKey::new(vec![public], ring::sign::any_eddsa_type(&secret)?));
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyNodeKey))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&key))));
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(AnyNodeKey))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        // Each connection proves the keys again.
        (client.resumption, server.send_tls13_tickets) = (Resumption::disabled(), 0);
        Ok(Self { connector: Arc::new(client).into(), acceptor: Arc::new(server).into() })
    }

    /// Performs the handshake of the dialing side.
    pub(super) async fn dial<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: T,
    ) -> io::Result<(PeerId, Channel<T>)> {
        // An address in place of a name: the handshake then names no server.
        identify(self.connector.connect(ServerName::from(Ipv4Addr::UNSPECIFIED), socket).await?.into())
    }

    /// Performs the handshake of the accepting side.
    pub(super) async fn accept<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: T,
    ) -> io::Result<(PeerId, Channel<T>)> {
        identify(self.acceptor.accept(socket).await?.into())
    }
}

fn identify<T: AsyncRead + AsyncWrite + Unpin>(stream: TlsStream<T>) -> io::Result<(PeerId, Channel<T>)> {
    let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let key = presented.ok_or(Error::NoCertificatesPresented).and_then(key_in).map_err(io::Error::other)?;
    Ok((PublicKey::from(key).to_peer_id(), Box::new(Gathered::new(stream))))
}

fn key_in(presented: &CertificateDer<'_>) -> Result<ed25519::PublicKey, Error> {
    let key =
        presented.strip_prefix(PUBLIC_PREFIX).and_then(|key| ed25519::PublicKey::try_from_bytes(key).ok());
    key.ok_or(CertificateError::BadEncoding.into())
}

/// Accepts any ed25519 key whose owner has signed the handshake.
#[derive(Debug)]
struct AnyNodeKey;

/// The methods that the verifiers of both sides share.
macro_rules! verify_signatures {
    () => {
        fn verify_tls13_signature(
            &self,
            message: &[u8],
            presented: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let key = key_in(presented)?;
            match signed.scheme == SignatureScheme::ED25519 && key.verify(message, signed.signature()) {
                true => Ok(HandshakeSignatureValid::assertion()),
                false => Err(CertificateError::BadSignature.into()),
            }
        }

        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for AnyNodeKey {
    verify_signatures!();

    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        key_in(presented).map(|_| ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for AnyNodeKey {
    verify_signatures!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        key_in(presented).map(|_| ClientCertVerified::assertion())
    }
}

#[cfg(test)]
mod tests {
    use libp2p::tcp::tokio::TcpStream;

    use super::*;

    /// Returns the peer that each side has found, the dialer's first.
    async fn meet(dialer: &Tls, acceptor: &Tls) -> (Option<PeerId>, Option<PeerId>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialed = TcpStream(tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        let accepted = TcpStream(listener.accept().await.unwrap().0);
        let (dialed, accepted) = tokio::join!(dialer.dial(dialed), acceptor.accept(accepted));
        (dialed.ok().map(|it| it.0), accepted.ok().map(|it| it.0))
    }

    #[tokio::test]
    async fn only_the_owner_of_a_key_passes_for_its_node() {
        let [one, other, third] = [(); 3].map(|()| ed25519::Keypair::generate());
        let id = |keypair: &ed25519::Keypair| Some(PublicKey::from(keypair.public()).to_peer_id());
        let honest = |keypair: &ed25519::Keypair| Tls::new(&keypair.clone().into()).unwrap();
        assert_eq!(meet(&honest(&one), &honest(&other)).await, (id(&other), id(&one)));
        let impostor = Tls::of(&other.public(), &third.secret()).unwrap();
        assert_eq!(meet(&honest(&one), &impostor).await.0, None);
        assert_eq!(meet(&impostor, &honest(&one)).await.1, None);
    }
}
