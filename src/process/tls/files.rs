//! Reads certificates and keys, and notices when they are renewed.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{self, RootCertStore};

use super::names;

/// The files are looked at again for the first connection after this time.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A certificate that ends sooner than this is warned of.
const ENDS_SOON: Duration = Duration::from_secs(14 * 24 * 3600);
/// The pause between two such warnings.
const WARN_EVERY: Duration = Duration::from_secs(24 * 3600);

/// The files for one end of connections. All are PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The certificate that this end shows.
    pub own: Option<Own>,
    /// The CAs that the other end's certificate has to be of.
    pub ca: Option<PathBuf>,
}

/// A certificate with its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Own {
    /// The certificate, followed by the CAs between it and the root.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
}

/// The contents of the files.
#[derive(PartialEq, Eq)]
pub(super) struct Contents {
    files: Files,
    certificate: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("{}: {error}", path.display()))
}

/// Formats an error of rustls about a file.
fn about(path: &Path, error: &dyn std::fmt::Display) -> String {
    format!("{}: {error}", path.display())
}

impl Contents {
    fn read(files: &Files) -> Result<Self, String> {
        let own =
            |path: fn(&Own) -> &PathBuf| files.own.as_ref().map_or(Ok(Vec::new()), |own| read(path(own)));
        Ok(Self {
            certificate: own(|own| &own.certificate)?,
            key: own(|own| &own.key)?,
            ca: files.ca.as_ref().map_or(Ok(Vec::new()), |path| read(path))?,
            files: files.clone(),
        })
    }

    /// The own certificate with those above it, and its key.
    pub fn own(&self) -> Result<Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>, String> {
        let Some(Own { certificate, key }) = &self.files.own else { return Ok(None) };
        let chain = certificates(&self.certificate, certificate)?;
        let own = PrivateKeyDer::from_pem_slice(&self.key)
            .map_err(|_| about(key, &"there is no private key in it (PEM)"))?;
        Ok(Some((chain, own)))
    }

    /// The CAs that are trusted.
    pub fn roots(&self) -> Result<Option<Arc<RootCertStore>>, String> {
        let Some(path) = &self.files.ca else { return Ok(None) };
        let mut roots = RootCertStore::empty();
        for certificate in certificates(&self.ca, path)? {
            roots.add(certificate).map_err(|error| about(path, &error))?;
        }
        Ok(Some(Arc::new(roots)))
    }

    /// Explains why the own certificate and key cannot be used.
    pub fn unusable(&self, error: &rustls::Error) -> String {
        let Some(Own { certificate, key }) = &self.files.own else { return error.to_string() };
        match error {
            rustls::Error::InconsistentKeys(_) => {
                format!("{} is not the key of {}", key.display(), certificate.display())
            }
            _ => about(certificate, error),
        }
    }

    /// When the own certificate is valid.
    fn validity(&self) -> Option<RangeInclusive<SystemTime>> {
        let (chain, _) = self.own().ok()??;
        names::validity(chain.first()?)
    }
}

fn certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let found = found.map_err(|error| about(path, &error))?;
    if found.is_empty() { Err(about(path, &"there is no certificate in it (PEM)")) } else { Ok(found) }
}

type Make<T> = fn(&Contents) -> Result<T, String>;

/// A value that is made of files, and made anew when they have changed.
pub(super) struct Kept<T> {
    files: Files,
    make: Make<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    value: Arc<T>,
    contents: Contents,
    looked: Instant,
    warned: Option<Instant>,
    /// The last failure to take new files over.
    failure: Option<String>,
}

impl<T> Kept<T> {
    pub fn new(files: Files, make: Make<T>) -> Result<Self, String> {
        let contents = Contents::read(&files)?;
        let value = Arc::new(make(&contents)?);
        let state = State { value, contents, looked: Instant::now(), warned: None, failure: None };
        Ok(Self { files, make, state: Mutex::new(state) })
    }

    /// Returns the value built from the files. While they are unusable, as in the middle of a renewal, returns the last good one.
    pub fn get(&self) -> Arc<T> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.looked.elapsed() >= LOOK_EVERY {
            state.looked = Instant::now();
            self.look(&mut state);
        }
        state.value.clone()
    }

    fn look(&self, state: &mut State<T>) {
        let own = self.files.own.as_ref().map(|own| own.certificate.display().to_string());
        let name = own.or(self.files.ca.as_ref().map(|ca| ca.display().to_string())).unwrap_or_default();
        let made = Contents::read(&self.files).and_then(|contents| match contents == state.contents {
            true => Ok(None),
            false => (self.make)(&contents).map(|value| Some((value, contents))),
        });
        match made {
            Ok(None) => state.failure = None,
            Ok(Some((value, contents))) => {
                (state.value, state.contents) = (Arc::new(value), contents);
                (state.warned, state.failure) = (None, None);
                tracing::info!(target: "eraft::tls", "{name}: the renewed certificates are in use");
            }
            Err(failure) if state.failure.as_ref() != Some(&failure) => {
                tracing::error!(target: "eraft::tls", "the earlier certificates stay in use: {failure}");
                state.failure = Some(failure);
            }
            Err(_) => {}
        }
    }

    /// Whether this end and that of `other` show the same certificate.
    pub fn shows_same(&self, other: &Self) -> bool {
        self.files.own == other.files.own
    }

    /// Whether the own certificate is valid by the clock of this machine.
    pub fn is_valid(&self) -> bool {
        let _ = self.get();
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.contents.validity().is_none_or(|valid| valid.contains(&SystemTime::now()))
    }

    /// The time at which the own certificate ends. Logs a warning if that has been or will soon be.
    pub fn ends(&self) -> Option<SystemTime> {
        let _ = self.get();
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let ends = *state.contents.validity()?.end();
        if state.warned.is_none_or(|warned| warned.elapsed() >= WARN_EVERY)
            && let Some(warning) = ending(ends, SystemTime::now(), state.failure.as_deref())
        {
            state.warned = Some(Instant::now());
            let own = self.files.own.as_ref().map(|own| own.certificate.display().to_string());
            tracing::warn!(target: "eraft::tls", "{} {warning}", own.unwrap_or_default());
        }
        Some(ends)
    }
}

/// Returns a warning about a certificate that ends at `ends`, if that is soon or was before `now`. The new one may be there, and
/// could not be taken over because of a `failure`.
fn ending(ends: SystemTime, now: SystemTime, failure: Option<&str>) -> Option<String> {
    let has_ended = ends <= now;
    let is_due = has_ended || ends.duration_since(now).is_ok_and(|left| left < ENDS_SOON);
    is_due.then(|| {
        let verb = if has_ended { "has ended" } else { "ends" };
        let remedy = match failure {
            None => "put a new one in its place".to_owned(),
            Some(failure) => format!("the one in its place cannot be used: {failure}"),
        };
        format!("{verb} at {}; {remedy}", humantime::format_rfc3339_seconds(ends))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_ends_soon_is_warned_of_with_what_keeps_the_new_one_away() {
        let now = SystemTime::UNIX_EPOCH + 100 * ENDS_SOON;
        assert_eq!(ending(now + ENDS_SOON, now, None), None);
        let soon = ending(now + ENDS_SOON / 2, now, None).expect("a warning");
        assert!(soon.starts_with("ends at ") && soon.ends_with("put a new one in its place"), "{soon}");
        let over = ending(now, now, Some("n1.key: Permission denied")).expect("a warning");
        assert!(over.starts_with("has ended at ") && over.ends_with("n1.key: Permission denied"), "{over}");
    }
}
