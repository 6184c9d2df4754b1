//! TLS, in which only the issuer of a certificate matters, and the requests of browsers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};
use tonic::Code;

use super::cluster::Cluster;
use super::requests::{QUICK, exchange};
use crate::member::PEER_PREFIX;
use crate::proto::internal::{Question, leader_client::LeaderClient};
use crate::proto::pb::{self, kv_client::KvClient};
use eraft_env::LinkExt as _;
use eraft_env::caller::Role;
use eraft_env::link::Link;
use eraft_node::process::tls::issue::{self, Subject};
use eraft_node::process::tls::{self, Files, Own};
use eraft_proto::admin::{StatusRequest, admin_client::AdminClient};

/// Creates a CA named `name`, and a certificate from it. Also writes the certificate that [`limited`] returns.
fn issue(directory: &Path, name: &str) -> (Own, std::path::PathBuf) {
    let (valid, hosts) = (Duration::from_secs(86_400 * 30), vec!["127.0.0.1".to_owned()]);
    // The role makes the certificate valid for a server. Its name is no member's, and it names no client.
    let roles = vec![(Role::Peer, "other".to_owned())];
    let authority = issue::authority(valid).unwrap();
    let pair =
        issue::certificate(&authority, &Subject { name: name.to_owned(), roles, hosts }, valid).unwrap();
    let write = |extension, text| {
        let path = directory.join(name).with_extension(extension);
        std::fs::write(&path, text).map(|()| path).unwrap()
    };
    let limited = issue::limited_certificate(&authority, name, &"write=*".parse().unwrap(), valid).unwrap();
    write("limited-crt", limited.certificate);
    write("limited-key", limited.key);
    (
        Own { certificate: write("crt", pair.certificate), key: write("key", pair.key) },
        write("ca", authority.certificate),
    )
}

/// Returns a limited certificate from the CA of `own`.
fn limited(own: &Own) -> Own {
    Own {
        certificate: own.certificate.with_extension("limited-crt"),
        key: own.key.with_extension("limited-key"),
    }
}

fn flags(prefix: &str, (own, ca): &(Own, std::path::PathBuf)) -> String {
    let [certificate, key, ca] = [&own.certificate, &own.key, ca].map(|path| path.display());
    format!("--{prefix}cert-file {certificate} --{prefix}key-file {key} --{prefix}trusted-ca-file {ca}")
}

#[tokio::test]
async fn tls_ports_admit_only_certificates_of_their_own_ca() {
    let mut cluster = Cluster::new(2, QUICK);
    let [clients, peers] = ["clients", "peers"].map(|name| issue(cluster.directory.path(), name));
    let secure = |url: String| url.replace("http", "https");
    for member in 0..2 {
        let (client, peer) = (secure(cluster.client_url(member)), secure(cluster.peer_url(member)));
        let all = format!("m0={},m1={}", secure(cluster.peer_url(0)), secure(cluster.peer_url(1)));
        let urls = format!("--listen-client-urls {client} --listen-peer-urls {peer} --initial-cluster {all}");
        let config =
            cluster.config(member, &format!("{urls} {} {}", flags("", &clients), flags("peer-", &peers)));
        cluster.start(member, config).await.unwrap();
    }
    let link = |own: Option<&Own>, ca: &Path| {
        tls::client(Files { own: own.cloned(), ca: Some(ca.to_owned()) }).unwrap()
    };
    let dial = async |link: Link, port| {
        link.dial(([127, 0, 0, 1], port).into()).await.map_err(|_| Code::Unavailable)
    };
    let put = async |link, member: usize| {
        let request = pb::PutRequest { key: "key".into(), ..Default::default() };
        KvClient::new(dial(link, cluster.ports[member].0).await?)
            .put(request)
            .await
            .map(drop)
            .map_err(|status| status.code())
    };
    for member in 0..2 {
        assert_eq!(put(link(Some(&clients.0), &clients.1), member).await, Ok(()));
    }
    assert_eq!(put(Link, 0).await, Err(Code::PermissionDenied));
    assert_eq!(put(link(Some(&limited(&clients.0)), &clients.1), 0).await, Err(Code::PermissionDenied));
    assert_eq!(put(link(None, &clients.1), 0).await, Err(Code::Unavailable));
    assert_eq!(put(link(Some(&peers.0), &clients.1), 0).await, Err(Code::Unavailable));

    let on_peer_port = async |link| {
        let channel = dial(link, cluster.ports[0].1).await?;
        let status = AdminClient::new(channel.clone()).get_status(StatusRequest {}).await.err();
        let answer = LeaderClient::new(channel).ask(Question::default()).await.err();
        Ok([status, answer].map(|error| error.map(|status| status.code())))
    };
    assert_eq!(on_peer_port(link(Some(&peers.0), &peers.1)).await, Ok([None; 2]));
    assert_eq!(on_peer_port(Link).await, Ok([Some(Code::PermissionDenied); 2]));
    let with_limits = on_peer_port(link(Some(&limited(&peers.0)), &peers.1)).await;
    assert_eq!(with_limits, Ok([Some(Code::PermissionDenied); 2]));
    assert_eq!(on_peer_port(link(None, &peers.1)).await, Err(Code::Unavailable));
    assert_eq!(on_peer_port(link(Some(&clients.0), &peers.1)).await, Err(Code::Unavailable));
}

#[tokio::test]
async fn tls_min_version_and_cipher_suites_decide_about_tls12() {
    for (version, is_accepted) in [
        ("TLS1.2", true),
        ("TLS1.3", false),
        ("TLS1.2 --cipher-suites TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", true),
        // The key is not an RSA key.
        ("TLS1.2 --cipher-suites TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", false),
    ] {
        let mut cluster = Cluster::new(1, "");
        let (own, ca) = issue(cluster.directory.path(), "server");
        let (url, [certificate, key]) =
            (cluster.client_url(0).replace("http", "https"), [own.certificate.display(), own.key.display()]);
        cluster.flags = format!(
            "--listen-client-urls {url} --cert-file {certificate} --key-file {key} --tls-min-version {version}"
        );
        cluster.start_all().await;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
        let config = ClientConfig::builder_with_provider(eraft_tls::provider())
            .with_protocol_versions(&[&rustls::version::TLS12])
            .unwrap()
            .with_root_certificates(roots);
        let stream = TcpStream::connect(("127.0.0.1", cluster.ports[0].0)).await.unwrap();
        let connected = TlsConnector::from(Arc::new(config.with_no_client_auth()))
            .connect("127.0.0.1".try_into().unwrap(), stream)
            .await;
        assert_eq!(connected.is_ok(), is_accepted, "{version}");
    }
}

/// Whether the port rejects a request for its host name.
async fn rejects_host(port: u16, line: &str, host: &str, header: &str) -> bool {
    let request = format!("{line} HTTP/1.0\r\nHost: {host}\r\n{header}\r\nContent-Length: 0\r\n\r\n");
    let response = exchange(port, &request).await;
    assert!(response.starts_with("HTTP/1.0 "), "{response}");
    response.contains("--host-whitelist")
}

#[tokio::test]
async fn browsers_need_a_known_host_name_and_other_clients_do_not() {
    let cluster = Cluster::started(1, "--advertise-client-urls http://own.test:1").await;
    let (port, peer_port) = cluster.ports[0];
    for (host, is_foreign) in
        [("page.test:1", true), ("own.test:1", false), ("localhost:1", false), ("10.0.0.1:1", false)]
    {
        let origin = format!("Origin: http://{host}");
        assert_eq!(rejects_host(port, "POST /v3/kv/range", host, &origin).await, is_foreign, "{host}");
        let as_grpc = format!("{origin}\r\nContent-Type: application/grpc");
        assert_eq!(
            rejects_host(port, "POST /etcdserverpb.KV/Range", host, &as_grpc).await,
            is_foreign,
            "{host}"
        );
        let ask = format!("POST {PEER_PREFIX}Ask");
        assert_eq!(rejects_host(peer_port, &ask, host, &origin).await, is_foreign, "{host}");
    }
    assert!(
        rejects_host(port, "GET /metrics", "page.test", "User-Agent: Mozilla/5.0\r\nAccept-Language: en")
            .await
    );
    // Those of curl, PowerShell and Node.js.
    for header in
        ["User-Agent: curl/8", "User-Agent: Mozilla/5.0", "Sec-Fetch-Mode: cors\r\nAccept-Language: *"]
    {
        assert!(!rejects_host(port, "POST /v3/kv/range", "etcd.example.com", header).await, "{header}");
    }
}

#[tokio::test]
async fn host_whitelist_applies_to_all_http_requests_but_not_to_grpc() {
    let cluster = Cluster::started(1, "--host-whitelist lb.test").await;
    let port = cluster.ports[0].0;
    assert!(!rejects_host(port, "POST /v3/kv/range", "lb.test", "Origin: http://lb.test").await);
    assert!(rejects_host(port, "POST /v3/kv/range", "other.test", "User-Agent: curl/8").await);
    let endpoint = tonic::transport::Channel::from_shared(cluster.client_url(0)).unwrap();
    let channel = endpoint.origin("http://other.test".parse().unwrap()).connect_lazy();
    KvClient::new(channel).put(pb::PutRequest { key: "key".into(), ..Default::default() }).await.unwrap();
}
