//! The certificates of a run with mutual TLS.

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use eraft_env::Env;
use eraft_env::caller::Role;
use eraft_env::link::Link;
use eraft_node::process::tls::issue::{self, Pair, Subject};
use eraft_node::process::tls::{self, Files, Own};
use eraft_testbed::{Error, Node};

/// The name and the values of the setting that enables TLS. Handshakes make a run several times as expensive.
pub const SETTING: (&str, [bool; 6]) = ("tls", [false, false, false, false, false, true]);
const VALID: Duration = Duration::from_secs(365 * 86_400);

/// Issues a certificate for the given `names`, and writes it with its key and the CA to the calling host's disk.
pub fn files(role: Role, names: &[String], hosts: Vec<String>) -> Result<Files, Error> {
    static AUTHORITY: OnceLock<Result<Pair, String>> = OnceLock::new();
    let authority = AUTHORITY.get_or_init(|| issue::authority(VALID)).clone()?;
    let roles = names.iter().map(|name| (role, name.clone())).collect();
    let own = issue::certificate(&authority, &Subject { name: names.join(" "), roles, hosts }, VALID)?;
    let write = |path: &str, text: &str| std::fs::write(path, text).map(|()| PathBuf::from(path));
    let own =
        Own { certificate: write("/tmp/own.crt", &own.certificate)?, key: write("/tmp/own.key", &own.key)? };
    Ok(Files { own: Some(own), ca: Some(write("/tmp/ca.crt", &authority.certificate)?) })
}

/// Issues a certificate for `node` if the run uses TLS, and returns the flags of a command for it.
pub fn flags(node: &Node, role: Role, names: &[String]) -> Result<&'static str, Error> {
    if !node.setting(SETTING.0, SETTING.1) {
        return Ok("");
    }
    files(role, names, vec![format!("n{}", node.id())])?;
    Ok("--tls-cert /tmp/own.crt --tls-key /tmp/own.key --tls-ca /tmp/ca.crt")
}

/// The link of a client that has the same certificate as a command with these [`flags`].
pub fn link_of(flags: &str) -> Result<Link, Error> {
    let own = Own { certificate: "/tmp/own.crt".into(), key: "/tmp/own.key".into() };
    let files = Files { own: Some(own), ca: Some("/tmp/ca.crt".into()) };
    Ok(if flags.is_empty() { Env::system("testbed")?.link } else { tls::client(files)? })
}

/// The environment of a client or an operator.
pub fn environment(role: Role, has_tls: bool) -> Result<Env, Error> {
    let mut env = Env::system("testbed")?;
    if has_tls {
        env.link = tls::client(files(role, &["caller".to_owned()], Vec::new())?)?;
    }
    Ok(env)
}
