//! Tests of certificate expiry and renewal.

use std::fs;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, SanType, date_time_ymd,
};

use super::super::Own;
use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The start of the day that is `days` after today.
fn day(days: i64) -> SystemTime {
    static TODAY: OnceLock<u64> = OnceLock::new();
    let today = TODAY.get_or_init(|| SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() / DAY.as_secs());
    SystemTime::UNIX_EPOCH + DAY * u32::try_from(today.saturating_add_signed(days)).unwrap()
}

fn valid(mut params: CertificateParams, from: i64, until: i64) -> CertificateParams {
    let time = |days| date_time_ymd(1970, 1, 1) + day(days).duration_since(SystemTime::UNIX_EPOCH).unwrap();
    (params.not_before, params.not_after) = (time(from), time(until));
    params.use_authority_key_identifier_extension = true;
    params
}

struct Ca {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

fn ca(name: &str, until: i64, parent: Option<&Ca>) -> Ca {
    let (mut params, key) = (valid(CertificateParams::default(), -9, until), KeyPair::generate().unwrap());
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let made =
        parent.map_or_else(|| params.self_signed(&key), |parent| params.signed_by(&key, &parent.issuer));
    Ca { pem: made.unwrap().pem(), issuer: Issuer::new(params, key) }
}

/// A leaf as cert-manager issues it by default: with an empty subject and without an extended key usage.
fn leaf(hosts: &[&str], uris: &[&str]) -> CertificateParams {
    let mut params =
        CertificateParams::new(hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>()).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.subject_alt_names.extend(uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())));
    valid(params, -1, 90)
}

fn n1() -> CertificateParams {
    leaf(&["db1"], &["eraft://peer/n1"])
}

fn only_for(usage: ExtendedKeyUsagePurpose, mut params: CertificateParams) -> CertificateParams {
    params.extended_key_usages = vec![usage];
    params
}

struct Directory(tempfile::TempDir);

impl Directory {
    fn trusting(cas: &[&Ca]) -> Self {
        let directory = Self(tempfile::tempdir().unwrap());
        directory.trust(cas);
        directory
    }

    fn trust(&self, cas: &[&Ca]) {
        fs::write(self.0.path().join("ca.crt"), cas.iter().map(|ca| &*ca.pem).collect::<String>()).unwrap();
    }

    /// Writes a new key, and its certificate followed by `chain`.
    fn issue(&self, params: &CertificateParams, issuer: &Ca, chain: &[&Ca]) {
        let key = KeyPair::generate().unwrap();
        let pem = params.signed_by(&key, &issuer.issuer).unwrap().pem();
        fs::write(self.0.path().join("tls.crt"), chain.iter().fold(pem, |pem, ca| pem + &ca.pem)).unwrap();
        fs::write(self.0.path().join("tls.key"), key.serialize_pem()).unwrap();
    }

    fn load(&self, purpose: Purpose) -> Arc<Credentials> {
        let [certificate, key, ca] = ["tls.crt", "tls.key", "ca.crt"].map(|name| self.0.path().join(name));
        let issuers = (purpose == Purpose::Peer).then(|| ca.clone());
        let files = Files { own: Some(Own { certificate, key }), ca: Some(ca) };
        let credentials = Credentials::load(files, purpose, issuers).unwrap();
        if purpose != Purpose::Client {
            credentials.set_holder(Holder { node: "n1".into(), host: "db1".into() });
        }
        credentials
    }
}

/// Reloads the files at `now`, and checks that they are in use afterwards exactly if that succeeded.
fn reload(credentials: &Credentials, now: SystemTime) -> Result<(), String> {
    let mut state = credentials.state.lock();
    let before = state.loaded.clone();
    let result = credentials.reload(&mut state, now);
    assert_eq!(Arc::ptr_eq(&before, &state.loaded), result.is_err(), "{result:?}");
    result
}

#[test]
fn credentials_expire_with_the_first_certificate_on_their_path() {
    for (root_until, middle_until, expiry, is_valid) in [
        (900, 500, 90, true),
        (900, 5, 5, true),
        (900, -1, -1, false),
        (7, 500, 7, true),
        (-1, 500, -1, true),
    ] {
        let root = ca("root", root_until, None);
        let middle = ca("middle", middle_until, Some(&root));
        // These have the same names but other keys, so they are not on the path.
        let (old_root, old_middle, next_root) =
            (ca("root", -5, None), ca("middle", -5, Some(&root)), ca("root", 999, None));
        let directory = Directory::trusting(&[&old_root, &root, &next_root]);
        directory.issue(&n1(), &middle, &[&old_middle, &middle]);
        let credentials = directory.load(Purpose::Peer);
        assert_eq!((credentials.expiry(), credentials.is_valid()), (Some(day(expiry)), is_valid));
    }
}

#[test]
fn credentials_keep_the_current_certificate_if_peers_would_reject_the_renewal() {
    let (root, other) = (ca("root", 900, None), ca("other", 900, None));
    let (middle, expired) = (ca("middle", 500, Some(&root)), ca("expired", -1, Some(&root)));
    let directory = Directory::trusting(&[&root]);
    directory.issue(&n1(), &root, &[]);
    let credentials = directory.load(Purpose::Peer);
    let mut is_ca = n1();
    is_ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    for (params, issuer, chain, reason) in [
        (only_for(ExtendedKeyUsagePurpose::ServerAuth, n1()), &root, None, "usage clientAuth"),
        (only_for(ExtendedKeyUsagePurpose::ClientAuth, n1()), &root, None, "usage serverAuth"),
        (valid(n1(), -5, -1), &root, None, "the certificate expired at"),
        (n1(), &expired, Some(&expired), "intermediate CA certificate \"CN=expired\" expired at"),
        (n1(), &other, None, "not issued by a CA in"),
        (n1(), &middle, None, "intermediate certificate is missing"),
        (is_ca, &root, None, "fails verification"),
        (leaf(&["db2"], &["eraft://peer/n1"]), &root, None, "not valid for the host db1"),
        (leaf(&["db1"], &["eraft://peer/n2"]), &root, None, "URI:eraft://peer/n1"),
    ] {
        directory.issue(&params, issuer, chain.as_slice());
        let error = reload(&credentials, day(0)).expect_err(reason);
        assert!(error.contains(reason), "{error}");
    }
    directory.issue(&n1(), &middle, &[&middle]);
    assert_eq!(reload(&credentials, day(0)), Ok(()));
}

/// cert-manager does not backdate certificates, so a node whose clock is behind sees one that is not valid yet.
#[test]
fn credentials_switch_to_a_renewal_once_it_becomes_valid() {
    let root = ca("root", 900, None);
    let directory = Directory::trusting(&[&root]);
    directory.issue(&n1(), &root, &[]);
    let credentials = directory.load(Purpose::Peer);
    directory.issue(&valid(n1(), 2, 200), &root, &[]);
    assert!(reload(&credentials, day(1)).unwrap_err().contains("not valid before"));
    assert_eq!(reload(&credentials, day(2)), Ok(()));
}

#[test]
fn credentials_follow_the_steps_of_a_ca_rotation() {
    let (old, new) = (ca("old", 900, None), ca("new", 900, None));
    let directory = Directory::trusting(&[&old]);
    directory.issue(&n1(), &old, &[]);
    let credentials = directory.load(Purpose::Peer);
    directory.trust(&[&old, &new]);
    assert_eq!(reload(&credentials, day(0)), Ok(()));
    directory.issue(&n1(), &new, &[]);
    assert_eq!(reload(&credentials, day(0)), Ok(()));
    directory.trust(&[&new]);
    assert_eq!(reload(&credentials, day(0)), Ok(()));
}

#[test]
fn credentials_accept_a_renewal_that_is_no_worse_than_the_current_certificate() {
    let (root, public) = (ca("root", 900, None), ca("public", 900, None));
    let directory = Directory::trusting(&[&root]);
    let for_clients = only_for(ExtendedKeyUsagePurpose::ServerAuth, leaf(&["db.example"], &[]));
    directory.issue(&for_clients, &root, &[]);
    let credentials = directory.load(Purpose::Server);
    directory.issue(&for_clients, &public, &[]);
    assert_eq!(reload(&credentials, day(0)), Ok(()));

    directory.issue(&n1(), &root, &[]);
    let credentials = directory.load(Purpose::Peer);
    directory.issue(&valid(leaf(&["db1"], &[]), -1, 200), &root, &[]);
    assert!(reload(&credentials, day(89)).is_err());
    assert_eq!(reload(&credentials, day(91)), Ok(()), "the current certificate has expired");
}

#[test]
fn credentials_of_a_client_keep_their_role_and_usage() {
    let (root, app) = (ca("root", 900, None), || leaf(&[], &["eraft://client/app"]));
    let directory = Directory::trusting(&[&root]);
    directory.issue(&app(), &root, &[]);
    let credentials = directory.load(Purpose::Client);
    for params in [leaf(&["app"], &[]), only_for(ExtendedKeyUsagePurpose::ServerAuth, app())] {
        directory.issue(&params, &root, &[]);
        assert!(reload(&credentials, day(0)).is_err());
    }
    directory.issue(&only_for(ExtendedKeyUsagePurpose::ClientAuth, app()), &root, &[]);
    assert_eq!(reload(&credentials, day(0)), Ok(()));
}

#[test]
fn cert_manager_resources_cover_every_node_of_the_kubernetes_manifests() {
    let manifests = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/kubernetes");
    let resources = fs::read_to_string(manifests.join("tls/cert-manager/certificates.yaml")).unwrap();
    let resource = resources.split("\n---\n").find(|text| text.contains("secretName: eraft-tls\n")).unwrap();
    assert!(resource.contains("server auth, client auth"));
    let items = resource.lines().filter_map(|line| line.trim().strip_prefix("- "));
    let (uris, hosts): (Vec<_>, Vec<_>) = items.partition(|item| item.contains("://"));
    let root = ca("root", 900, None);
    let directory = Directory::trusting(&[&root]);
    directory.issue(&leaf(&hosts, &uris), &root, &[]);
    let loaded = directory.load(Purpose::Peer).current();
    let names =
        fs::read_dir(manifests).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let groups: Vec<_> = names.filter(|name| name == "ctrler" || name.starts_with('g')).collect();
    assert!(groups.len() > 1, "{groups:?}");
    for (group, id) in groups.iter().flat_map(|group| (1..=3).map(move |id| (group, id))) {
        let holder =
            Holder { node: format!("{group}/n{id}"), host: format!("eraft-{group}-{id}.eraft-{group}") };
        assert_eq!(loaded.defects(Purpose::Peer, Some(&holder), day(0)), []);
    }
}

#[test]
fn a_certificate_that_ends_soon_is_warned_of_with_what_keeps_the_new_one_away() {
    let now = SystemTime::UNIX_EPOCH + 100 * EXPIRES_SOON;
    assert_eq!(expiry_warning(now + EXPIRES_SOON, now, None), None);
    let soon = expiry_warning(now + EXPIRES_SOON / 2, now, None).expect("a warning");
    assert!(soon.starts_with("expires at ") && soon.ends_with("renew it"), "{soon}");
    let over = expiry_warning(now, now, Some("n1.key: Permission denied")).expect("a warning");
    assert!(over.starts_with("expired at ") && over.ends_with("n1.key: Permission denied"), "{over}");
}
