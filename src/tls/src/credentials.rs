//! The certificates and keys in use, which are reloaded when their files change.
//!
//! A renewal is not put into use if the other side would reject it. Established connections would hide such a mistake
//! until the next reconnect, and then all nodes would fail together.

use std::mem::discriminant;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Mutex, MutexGuard};

use super::chain::Step;
use super::check::{Defect, Holder, Purpose, verify};
use super::files::{Contents, Files, Loaded};
use eraft_base::mutants::{Mutants, mutate};

/// The files are read again on first use after this interval.
const RELOAD_EVERY: Duration = Duration::from_secs(2);
/// A warning is logged if a certificate expires within this time.
const EXPIRES_SOON: Duration = Duration::from_secs(14 * 24 * 3600);
/// The interval between two expiry warnings.
const WARN_EVERY: Duration = Duration::from_secs(24 * 3600);

/// The TLS material for one purpose.
pub struct Credentials {
    /// The files from which the material is read.
    pub files: Files,
    purpose: Purpose,
    /// The CA file against which the other side verifies this side's certificate, if that is known.
    issuers: Option<PathBuf>,
    holder: OnceLock<Holder>,
    state: Mutex<State>,
}

struct State {
    loaded: Arc<Loaded>,
    contents: Contents,
    checked: Instant,
    warned: Option<Instant>,
    /// The reason why the files on disk are not in use.
    failure: Option<String>,
}

fn list(defects: &[Defect]) -> String {
    defects.iter().map(Defect::to_string).collect::<Vec<_>>().join("; ")
}

impl Credentials {
    /// Loads `files`. Fails only if they cannot be read or parsed, because there is no earlier certificate to fall back to.
    pub fn load(files: Files, purpose: Purpose, issuers: Option<PathBuf>) -> Result<Arc<Self>, String> {
        let contents = Contents::read(&files, issuers.as_deref())?;
        let loaded = Arc::new(contents.parse()?);
        let state =
            Mutex::new(State { loaded, contents, checked: Instant::now(), warned: None, failure: None });
        Ok(Arc::new(Self { files, purpose, issuers, holder: OnceLock::new(), state }))
    }

    /// Sets the node for which the certificate must be valid, and logs a warning if others would reject it.
    pub fn set_holder(&self, holder: Holder) {
        let _ = self.holder.set(holder);
        self.warn_of(&self.defects(&self.current(), SystemTime::now()));
    }

    /// Returns the material to use for a new connection.
    pub fn current(&self) -> Arc<Loaded> {
        self.refreshed().loaded.clone()
    }

    fn refreshed(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if state.checked.elapsed() >= RELOAD_EVERY {
            state.checked = Instant::now();
            let failure = self.reload(&mut state, SystemTime::now()).err();
            if let Some(failure) = failure.as_ref().filter(|failure| state.failure.as_ref() != Some(*failure))
            {
                tracing::error!(
                    target: "eraft::tls",
                    "cannot use the changed TLS files: {failure}; the previous certificates stay in use, but a restart \
                     would load the changed files"
                );
            }
            state.failure = failure;
        }
        state
    }

    /// Switches to the files on disk if they have changed and are usable at `now`.
    fn reload(&self, state: &mut State, now: SystemTime) -> Result<(), String> {
        let contents = Contents::read(&self.files, self.issuers.as_deref())?;
        if contents == state.contents {
            return Ok(());
        }
        let loaded = contents.parse()?;
        let (defects, known) = (self.defects(&loaded, now), self.defects(&state.loaded, now));
        // Only a new kind of defect blocks a renewal. One that the current certificate shares may be intended: for
        // example, clients may connect by a different name than peers do. An expired certificate is always replaced.
        let is_new = |defect: &Defect| known.iter().all(|known| discriminant(known) != discriminant(defect));
        let is_worse =
            mutate!(Mutants::of_process(), defects.iter().any(is_new), TlsRenewalUnchecked => false);
        if is_worse && state.loaded.is_valid_at(now) {
            return Err(self.rejection(&defects));
        }
        let name = self.name();
        tracing::info!(target: "eraft::tls", "{name}: the renewed certificates are in use");
        self.warn_of(&defects);
        if let (Some(own), Some(previous)) = (&loaded.own, &state.loaded.issuers)
            && defects.is_empty()
            && verify(&own.cert, previous, self.purpose, now).is_err()
        {
            tracing::warn!(
                target: "eraft::tls",
                "{name}: the certificate and its CA changed together; nodes and clients that trust only the previous CA \
                 will reject new connections"
            );
        }
        (state.loaded, state.contents, state.warned) = (Arc::new(loaded), contents, None);
        Ok(())
    }

    fn defects(&self, loaded: &Loaded, now: SystemTime) -> Vec<Defect> {
        loaded.defects(self.purpose, self.holder.get(), now)
    }

    fn rejection(&self, defects: &[Defect]) -> String {
        let others = if self.purpose == Purpose::Server { "clients" } else { "nodes" };
        format!("{others} would reject {}: {}", self.name(), list(defects))
    }

    fn warn_of(&self, defects: &[Defect]) {
        if !defects.is_empty() {
            tracing::warn!(target: "eraft::tls", "{}", self.rejection(defects));
        }
    }

    /// The file by which log lines refer to these credentials.
    fn name(&self) -> String {
        let path = self.files.own.as_ref().map(|own| &own.certificate).or(self.files.ca.as_ref());
        path.map(|path| path.display().to_string()).unwrap_or_default()
    }

    /// Whether the certificate and its intermediate CAs are valid according to this host's clock.
    pub fn is_valid(&self) -> bool {
        self.current().is_valid_at(SystemTime::now())
    }

    /// Returns the earliest expiry time in the certificate's chain. Logs a warning if that time is near or has passed.
    pub fn expiry(&self) -> Option<SystemTime> {
        let (mut state, now) = (self.refreshed(), SystemTime::now());
        let Step { label, validity, .. } =
            state.loaded.path(now).into_iter().min_by_key(|step| *step.validity.end())?;
        if state.warned.is_none_or(|warned| warned.elapsed() >= WARN_EVERY)
            && let Some(warning) = expiry_warning(*validity.end(), now, state.failure.as_deref())
        {
            state.warned = Some(Instant::now());
            tracing::warn!(target: "eraft::tls", "{}: {label} {warning}", self.name());
        }
        Some(*validity.end())
    }
}

/// Returns a warning if `expiry` is near or has passed. `failure` is the reason why a replacement could not be loaded.
fn expiry_warning(expiry: SystemTime, now: SystemTime, failure: Option<&str>) -> Option<String> {
    let has_expired = expiry <= now;
    let is_due = has_expired || expiry.duration_since(now).is_ok_and(|left| left < EXPIRES_SOON);
    is_due.then(|| {
        let verb = if has_expired { "expired" } else { "expires" };
        let remedy = match failure {
            None => "renew it".to_owned(),
            Some(failure) => format!("its replacement cannot be used: {failure}"),
        };
        format!("{verb} at {}; {remedy}", humantime::format_rfc3339_seconds(expiry))
    })
}

#[cfg(test)]
mod tests;
