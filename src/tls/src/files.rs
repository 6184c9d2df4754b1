//! Reads and parses certificate and key files.

use std::fmt::Display;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::pem::{self, PemObject as _};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, RootCertStore};

use super::provider;

/// The maximum size of a PEM file. A bundle of all public CAs has about 250 KiB.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The TLS files for one side of a connection, all in PEM format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The certificate that this side presents.
    pub own: Option<Own>,
    /// The CAs that are trusted to issue the other side's certificate.
    pub ca: Option<PathBuf>,
}

/// A certificate and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Own {
    /// The certificate, followed by any intermediate CA certificates.
    pub certificate: PathBuf,
    /// The unencrypted private key.
    pub key: PathBuf,
}

/// A file and its contents.
#[derive(PartialEq, Eq)]
struct Pem {
    path: PathBuf,
    bytes: Vec<u8>,
}

/// Whether `pem` contains a passphrase-protected key, in PKCS #8 or in OpenSSL's traditional format.
pub fn is_encrypted(pem: &[u8]) -> bool {
    let text = String::from_utf8_lossy(pem);
    text.contains("-----BEGIN ENCRYPTED PRIVATE KEY-----") || text.contains("Proc-Type: 4,ENCRYPTED")
}

impl Pem {
    fn read(path: &Path) -> Result<Self, String> {
        let mut bytes = Vec::new();
        let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        if read.map_err(|error| format!("{}: {error}", path.display()))? as u64 > FILE_BYTES_MAX {
            return Err(format!("{}: the file exceeds the limit of 4 MiB for PEM files", path.display()));
        }
        // Some Windows editors add a byte order mark, which would hide the first PEM section.
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec();
        Ok(Self { path: path.to_owned(), bytes })
    }

    fn error(&self, cause: impl Display) -> String {
        format!("{}: {cause}", self.path.display())
    }

    /// Describes a parse error without quoting the file, which may contain a key.
    fn parse_error(&self, what: &str, error: &pem::Error) -> String {
        self.error(match error {
            pem::Error::NoItemsFound => {
                format!("no {what} in PEM format found; convert a DER or PKCS #12 file with openssl")
            }
            _ => "the PEM data is malformed or truncated".to_owned(),
        })
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        let found =
            found.and_then(|all| if all.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(all) });
        found.map_err(|error| self.parse_error("certificate", &error))
    }

    fn key(&self) -> Result<PrivateKeyDer<'static>, String> {
        PrivateKeyDer::from_pem_slice(&self.bytes).map_err(|error| match is_encrypted(&self.bytes) {
            true => self.error(
                "the private key is encrypted, and passphrases are not supported; decrypt it with `openssl pkey -in \
                 ENCRYPTED.key -out PLAIN.key` and protect the result with file permissions",
            ),
            false => self.parse_error("private key", &error),
        })
    }

    fn authorities(&self) -> Result<Authorities, String> {
        let (certificates, mut roots) = (self.certificates()?, RootCertStore::empty());
        for certificate in &certificates {
            let added = roots.add(certificate.clone());
            added.map_err(|error| self.error(format!("invalid CA certificate: {error}")))?;
        }
        Ok(Authorities { path: self.path.clone(), certificates, roots: Arc::new(roots) })
    }
}

/// The raw contents of a set of files, which are compared to detect a renewal.
#[derive(PartialEq, Eq)]
pub(super) struct Contents {
    /// The certificate and the key.
    own: Option<(Pem, Pem)>,
    ca: Option<Pem>,
    issuers: Option<Pem>,
}

/// The parsed contents of a set of files.
pub struct Loaded {
    /// The certificate chain and key that this side presents.
    pub own: Option<Arc<CertifiedKey>>,
    /// The CAs against which this side verifies the other.
    pub ca: Option<Authorities>,
    /// The CAs against which the other side is known to verify this one.
    pub issuers: Option<Authorities>,
}

/// The CA certificates of one file.
pub struct Authorities {
    /// The file.
    pub path: PathBuf,
    /// The certificates in the file.
    pub certificates: Vec<CertificateDer<'static>>,
    /// The same certificates as trust anchors.
    pub roots: Arc<RootCertStore>,
}

impl Contents {
    /// Reads `files` and the CA file `issuers` (see [`Loaded::issuers`]).
    pub fn read(files: &Files, issuers: Option<&Path>) -> Result<Self, String> {
        let own = match &files.own {
            Some(own) => Some((Pem::read(&own.certificate)?, Pem::read(&own.key)?)),
            None => None,
        };
        let ca = files.ca.as_deref().map(Pem::read).transpose()?;
        // Read each path only once, because it may be a pipe.
        let issuers = match (issuers, &ca) {
            (Some(path), Some(ca)) if path == ca.path => {
                Some(Pem { path: ca.path.clone(), bytes: ca.bytes.clone() })
            }
            _ => issuers.map(Pem::read).transpose()?,
        };
        Ok(Self { own, ca, issuers })
    }

    pub fn parse(&self) -> Result<Loaded, String> {
        let authorities = |pem: &Option<Pem>| pem.as_ref().map(Pem::authorities).transpose();
        Ok(Loaded {
            own: self.own.as_ref().map(|(certificate, key)| certified(certificate, key)).transpose()?,
            ca: authorities(&self.ca)?,
            issuers: authorities(&self.issuers)?,
        })
    }
}

fn certified(certificate: &Pem, key: &Pem) -> Result<Arc<CertifiedKey>, String> {
    let signer = provider().key_provider.load_private_key(key.key()?).map_err(|_| {
        key.error("unsupported private key; use RSA with 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519")
    })?;
    let certified = CertifiedKey::new(certificate.certificates()?, signer);
    match certified.keys_match() {
        Ok(()) => Ok(Arc::new(certified)),
        Err(rustls::Error::InconsistentKeys(_)) => Err(format!(
            "{} is not the key of the first certificate in {}",
            key.path.display(),
            certificate.path.display()
        )),
        Err(error) => Err(certificate.error(format!("invalid certificate: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_error(text: &str) -> String {
        Pem { path: "n1.key".into(), bytes: text.into() }.key().expect_err("the key is unusable")
    }

    #[test]
    fn pem_reports_an_encrypted_key_as_encrypted() {
        let pkcs8 = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
        let traditional = "-----BEGIN EC PRIVATE KEY-----\r\nProc-Type: 4,ENCRYPTED\r\n\
                           DEK-Info: AES-256-CBC,00\r\n\r\nAAAA\r\n-----END EC PRIVATE KEY-----\r\n";
        for text in [pkcs8, traditional] {
            assert!(key_error(text).starts_with("n1.key: the private key is encrypted"), "{text}");
        }
        assert!(key_error("").contains("no private key in PEM format"));
        assert!(key_error("-----BEGIN PRIVATE KEY-----\nAAAA").contains("truncated"));
    }

    #[test]
    fn pem_accepts_a_byte_order_mark_and_rejects_an_oversized_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("\u{feff}{}", rcgen::KeyPair::generate().unwrap().serialize_pem()))
            .unwrap();
        assert!(Pem::read(file.path()).unwrap().key().is_ok());
        file.as_file().set_len(FILE_BYTES_MAX + 1).unwrap();
        assert!(Pem::read(file.path()).is_err_and(|error| error.contains("4 MiB")));
    }
}
