//! The certificates of a run with mutual TLS.

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use eraft::env::Env;
use eraft::env::caller::Role;
use eraft::process::tls::issue::{self, Pair, Subject};
use eraft::process::tls::{self, Files, Own};
use eraft_testbed::Error;

/// The name and the values of the setting that enables TLS.
pub const SETTING: (&str, [bool; 2]) = ("tls", [false, true]);
const VALID: Duration = Duration::from_secs(365 * 86_400);

/// Issues a certificate, and writes it with its key and the CA to the calling host's disk.
pub fn files(role: Role, name: &str, hosts: Vec<String>) -> Result<Files, Error> {
    static AUTHORITY: OnceLock<Result<Pair, String>> = OnceLock::new();
    let authority = AUTHORITY.get_or_init(|| issue::authority(VALID)).clone()?;
    let subject = Subject { name: name.to_owned(), roles: vec![(role, name.to_owned())], hosts };
    let own = issue::certificate(&authority, &subject, VALID)?;
    let write = |name: &str, text: &str| {
        let path = PathBuf::from("/tmp").join(name);
        std::fs::write(&path, text).map(|()| path)
    };
    let own = Own { certificate: write("own.crt", &own.certificate)?, key: write("own.key", &own.key)? };
    Ok(Files { own: Some(own), ca: Some(write("ca.crt", &authority.certificate)?) })
}

/// The environment of a client or an operator.
pub fn environment(role: Role, has_tls: bool) -> Result<Env, Error> {
    let mut env = Env::system("testbed")?;
    if has_tls {
        env.link = tls::client(files(role, "caller", Vec::new())?)?;
    }
    Ok(env)
}
