//! TLS settings towards clients and backends.

use crate::{
    certificates::{self, KeyPair, roots},
    config::{ClientValidation, Termination, Trust, UpstreamTls},
};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, WebPkiSupportedAlgorithms, ring},
    server::{
        ClientHello, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::{CertifiedKey, SingleCertAndKey},
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use std::sync::Arc;
use tokio_rustls::TlsConnector;
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

/// Name in the certificate for hosts that have none.
const SELF_SIGNED_NAME: &str = "no-certificate.invalid";

fn text(error: impl ToString) -> String {
    error.to_string()
}

pub fn server(termination: &Termination) -> Result<Arc<ServerConfig>, String> {
    let provider = Arc::new(ring::default_provider());
    let keys = termination.certificates.iter().map(|pair| pair.load().map(Arc::new));
    let mut keys = keys.collect::<Result<Vec<_>, _>>()?;
    if keys.is_empty() {
        let made = rcgen::generate_simple_self_signed([SELF_SIGNED_NAME.to_owned()]).map_err(text)?;
        keys.push(
            KeyPair { chain: made.cert.pem().into(), key: made.signing_key.serialize_pem().into() }
                .load()?
                .into(),
        );
    }
    let clients = match &termination.clients {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(ClientValidation::Optional) => Arc::new(AnyClient(provider.signature_verification_algorithms)),
        Some(ClientValidation::Required(ca)) => {
            let verifier = WebPkiClientVerifier::builder_with_provider(roots(ca)?.into(), provider.clone());
            verifier.build().map_err(text)?
        }
    };
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().map_err(text)?;
    let mut config =
        builder.with_client_cert_verifier(clients).with_cert_resolver(Arc::new(Certificates(keys)));
    if termination.is_http {
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    }
    Ok(Arc::new(config))
}

/// The certificates of a listener. A client gets the first that suits its server name and its algorithms.
#[derive(Debug)]
struct Certificates(Vec<Arc<CertifiedKey>>);

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let [only] = &self.0[..] {
            return Some(only.clone());
        }
        let name = hello.server_name().unwrap_or_default();
        let usable =
            || self.0.iter().filter(|key| key.key.choose_scheme(hello.signature_schemes()).is_some());
        usable()
            .find(|key| key.cert.first().is_some_and(|leaf| has_name(leaf, name)))
            .or(usable().next())
            .cloned()
    }
}

/// Asks for a client certificate, and accepts any or none. The client must have its key. Unlike the library, this can
/// parse certificates of version 1.
#[derive(Debug)]
struct AnyClient(WebPkiSupportedAlgorithms);

impl ClientCertVerifier for AnyClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed = certificates::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
        let key = &parsed.public_key().subject_public_key.data;
        let schemes = self.0.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| *algorithms);
        match algorithms
            .any(|algorithm| algorithm.verify_signature(key, message, signature.signature()).is_ok())
        {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed = certificates::parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
        crypto::verify_tls13_signature_with_raw_key(
            message,
            &parsed.public_key().raw.into(),
            signature,
            &self.0,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

fn has_name(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let parsed = ParsedCertificate::try_from(certificate).ok().zip(ServerName::try_from(name).ok());
    parsed.is_some_and(|(certificate, name)| verify_server_name(&certificate, &name).is_ok())
}

fn has_uri(certificate: &CertificateDer<'_>, uri: &str) -> bool {
    let Ok((_, certificate)) = parse_x509_certificate(certificate) else { return false };
    let names = certificate.subject_alternative_name().ok().flatten();
    names.is_some_and(|names| names.value.general_names.contains(&GeneralName::URI(uri)))
}

/// TLS towards one upstream.
#[derive(Clone)]
pub struct Client {
    pub name: ServerName<'static>,
    /// With ALPN for HTTP/2, and without ALPN.
    pub http2: TlsConnector,
    pub plain: TlsConnector,
}

pub fn client(settings: &UpstreamTls, identity: Option<&KeyPair>) -> Result<Client, String> {
    let provider = Arc::new(ring::default_provider());
    let roots = match &settings.trust {
        Trust::Anyone => None,
        Trust::PublicCas => Some(https::machine_roots()),
        Trust::Cas(pem) => Some(roots(pem)?),
    };
    let (mut names, uris) = (settings.names.clone(), settings.uris.clone());
    if names.is_empty() && uris.is_empty() {
        names.push(settings.server_name.clone());
    }
    let verifier = Verifier { roots, names, uris, algorithms: provider.signature_verification_algorithms };
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().map_err(text)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let plain = match identity {
        Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair.load()?))),
        None => builder.with_no_client_auth(),
    };
    let mut http2 = plain.clone();
    http2.alpn_protocols = vec![b"h2".to_vec()];
    // Verification does not use this name, and one that is not valid must not invalidate the whole table.
    let name = ServerName::try_from(settings.server_name.clone());
    let name = name.unwrap_or_else(|_| std::net::Ipv4Addr::UNSPECIFIED.into());
    Ok(Client { name, http2: Arc::new(http2).into(), plain: Arc::new(plain).into() })
}

#[derive(Debug)]
struct Verifier {
    /// `None`: any certificate is accepted.
    roots: Option<RootCertStore>,
    names: Vec<String>,
    uris: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(roots) = &self.roots else { return Ok(ServerCertVerified::assertion()) };
        let parsed = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, self.algorithms.all)?;
        if self.names.iter().any(|name| has_name(leaf, name))
            || self.uris.iter().any(|uri| has_uri(leaf, uri))
        {
            return Ok(ServerCertVerified::assertion());
        }
        Err(CertificateError::NotValidForName.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.roots {
            // Self-made certificates often have version 1, which the library cannot parse.
            None => Ok(HandshakeSignatureValid::assertion()),
            Some(_) => crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.roots {
            None => Ok(HandshakeSignatureValid::assertion()),
            Some(_) => crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
