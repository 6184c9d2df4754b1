use proptest::prelude::*;

use super::*;

/// Parses a line of words, in which `ETCD_NAME=value` is a variable.
fn parse(line: &str) -> std::result::Result<Config, ConfigError> {
    let (variables, arguments): (Vec<_>, Vec<_>) =
        line.split_whitespace().map(str::to_owned).partition(|word| word.starts_with("ETCD_"));
    let variables = variables
        .iter()
        .filter_map(|it| it.split_once('='))
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
    let config = Config::parse(&arguments, &variables.collect::<Vec<_>>())?;
    config.initial.clone().map(|_| config)
}

const CLIENT_TLS: &str = "--listen-client-urls https://10.0.0.1:2379 --cert-file c --key-file k";
const PEER_TLS: &str = "--listen-peer-urls https://10.0.0.1:2380 --peer-cert-file c --peer-key-file k";

#[test]
fn hold_of_an_upgrade_applies_even_if_a_file_replaces_the_other_flags() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "name: default\n").unwrap();
    let holds = |line: &str| parse(line).unwrap().holds_upgrade;
    let with_file = format!("--config-file {}", file.path().display());
    assert!(holds("--hold-upgrade") && holds(&format!("ETCD_HOLD_UPGRADE=true {with_file}")));
    assert!(!holds("") && !holds(&with_file));
}

#[test]
fn config_takes_the_flags_of_kubeadm() {
    let config = parse(
        "--advertise-client-urls=https://10.0.0.1:2379 --cert-file=s.crt --client-cert-auth=true --data-dir=/var/lib/etcd \
         --feature-gates=InitialCorruptCheck=true --initial-advertise-peer-urls=https://10.0.0.1:2380 \
         --initial-cluster=cp=https://10.0.0.1:2380 --key-file=s.key --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379 \
         --listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=https://10.0.0.1:2380 --name=cp --peer-cert-file=p.crt \
         --peer-client-cert-auth=true --peer-key-file=p.key --peer-trusted-ca-file=ca.crt --snapshot-count=10000 \
         --trusted-ca-file=ca.crt --experimental-watch-progress-notify-interval=5s",
    );
    let config = config.unwrap();
    assert_eq!(
        (config.client_urls.len(), config.progress_interval, config.warnings.len()),
        (2, Duration::from_secs(5), 2)
    );
    assert!(
        [config.client_tls, config.peer_tls]
            .iter()
            .all(|files| files.as_ref().is_some_and(|files| files.ca.is_some()))
    );
}

#[test]
fn config_takes_go_syntax_and_variables() {
    let config = parse("-name a -enable-v2 -enable-grpc-gateway=0 ETCD_AUTO_COMPACTION_RETENTION=2 ETCD_DATA_DIR= ETCD_PORT=1").unwrap();
    assert_eq!((config.data_dir, config.has_gateway), ("a.etcd".into(), false));
    assert_eq!(config.retention, Retention::Period(Duration::from_secs(7200)));
    assert_eq!(config.initial.unwrap().members["a"], "localhost:2380");
    assert!(config.warnings[0].contains("ETCD_PORT") && config.warnings[1].contains("--enable-v2"));
}

#[test]
fn config_refuses_security_settings_that_it_cannot_enforce() {
    for (line, place) in [
        ("ETCD_ROOT_PASSWORD=secret", "ETCD_ROOT_PASSWORD"),
        ("--client-crl-file f", "--client-crl-file"),
        ("--peer-cert-allowed-cn a", "--peer-cert-allowed-cn"),
        ("ETCD_AUTO_TLS=1", "ETCD_AUTO_TLS"),
        ("--cipher-suites a", "--cipher-suites"),
        ("--cors a", "--cors"),
        ("--host-whitelist http://a", "--host-whitelist"),
        ("--auth-token jwt", "--auth-token"),
        ("--client-cert-auth", "--client-cert-auth"),
        ("--peer-trusted-ca-file ca", "--peer-trusted-ca-file"),
        ("--listen-client-urls https://a:1", "--listen-client-urls"),
        (&format!("{CLIENT_TLS} --client-cert-auth"), "--client-cert-auth"),
        (
            &format!("{CLIENT_TLS} --trusted-ca-file ca --listen-client-http-urls http://0.0.0.0:1"),
            "--trusted-ca-file",
        ),
        (PEER_TLS, "--peer-cert-file"),
        (
            &format!("{PEER_TLS} --peer-trusted-ca-file ca --initial-cluster default=http://a:1"),
            "--initial-cluster",
        ),
    ] {
        assert_eq!(parse(line).map(drop).map_err(|error| error.place), Err(place.to_owned()), "{line}");
    }
    parse("--auto-tls=false --cors * --auth-token simple ETCD_ROOT_PASSWORD= --proxy off")
        .expect("the defaults are harmless");
}

#[test]
fn config_errors_name_the_flag_and_the_fix() {
    for (line, message) in [
        ("--data-dr x", "--data-dr: unknown flag; did you mean --data-dir?"),
        ("--name a ETCD_NAME=a", "ETCD_NAME: --name is set too; remove one of them"),
        ("--name", "--name: the flag needs a value"),
        (
            "ETCD_ELECTION_TIMEOUT=1s",
            "ETCD_ELECTION_TIMEOUT: \"1s\" is not a number of milliseconds from 1 to 50000",
        ),
    ] {
        assert_eq!(parse(line).unwrap_err().to_string(), message);
    }
}

#[test]
fn config_takes_the_loose_lists_and_values_that_etcd_takes() {
    let parsed = parse(
        "--listen-client-urls http://a:1,http://a:1,unix://etcd.socket:2379 --listen-peer-urls http://a:2,http://b:2 \
         --initial-cluster default=http://a:2, --auto-compaction-mode revision --auto-compaction-retention 5m \
         --cipher-suites TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_RSA_WITH_AES_128_CBC_SHA",
    );
    let config = parsed.unwrap();
    assert_eq!(config.advertised_client_urls, ["http://a:1", "unix://etcd.socket:2379"]);
    assert_eq!((config.further_peer_urls.len(), config.retention), (1, Retention::Everything));
    assert_eq!(config.tls12_suites.unwrap(), [CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256]);
    assert_eq!(config.warnings.len(), 2);
    let both = parse("--listen-client-urls http://a:1,https://a:1").unwrap_err();
    assert!(both.problem.contains("its own port"), "{both}");
}

fn parse_file(text: impl AsRef<[u8]>) -> std::result::Result<Config, ConfigError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    parse(&format!("--name replaced ETCD_CONFIG_FILE={}", file.path().display()))
}

#[test]
fn config_file_refuses_to_drop_a_security_setting() {
    const SERVER: &str =
        "listen-client-urls: https://a:1\nclient-transport-security:\n  cert-file: c\n  key-file: k\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    let refused = |flags: &str, more: &str| {
        std::fs::write(&file, format!("{SERVER}{more}")).unwrap();
        parse(&format!("{flags} --config-file {}", file.path().display())).err().map(|error| error.place)
    };
    for (flag, weaker, kept) in [
        ("ETCD_CLIENT_CERT_AUTH=1", "", "  trusted-ca-file: ca"),
        ("--trusted-ca-file=ca", "", "  trusted-ca-file: ca"),
        ("--trusted-ca-file=ca", "  trusted-ca-file: other", "  trusted-ca-file: ca"),
        ("--tls-min-version=TLS1.3", "tls-min-version: TLS1.2", "tls-min-version: TLS1.3"),
        ("--host-whitelist=a,b", "host-whitelist: '*'", "host-whitelist: [b]"),
        ("--cipher-suites=TLS_AES_128_GCM_SHA256", "", "cipher-suites: TLS_AES_128_GCM_SHA256"),
        ("--enable-grpc-gateway=false", "", "enable-grpc-gateway: no"),
        (
            "--listen-peer-urls=http://127.0.0.1:3",
            "listen-peer-urls: http://0.0.0.0:3\ninitial-advertise-peer-urls: http://a:3",
            "listen-peer-urls: http://localhost:2380",
        ),
        ("ETCD_CA_FILE=ca", "", "  trusted-ca-file: ca"),
    ] {
        assert_eq!(refused(flag, weaker).as_deref(), flag.split('=').next());
        assert_eq!(refused(flag, kept), None, "{flag}");
    }
    let of_peers = refused("--peer-cert-file c ETCD_PEER_CLIENT_CERT_AUTH=true", "");
    assert_eq!(of_peers.unwrap(), "--peer-cert-file, ETCD_PEER_CLIENT_CERT_AUTH");
    assert_eq!(
        refused("--cert-file other --client-cert-auth=0 --host-whitelist * --tls-min-version TLS1.2", ""),
        None
    );
}

#[test]
fn config_refuses_misspelt_security_settings_and_ignores_other_unknown_ones() {
    for variable in ["ETCD_CLIENT_CERT_AUHT", "ETCD_PEER_CA_FILE", "ETCD_CLIENT_CRL_FILES"] {
        assert_eq!(parse(&format!("{variable}=true")).unwrap_err().place, variable);
    }
    parse("ETCD_PORT=1 ETCD_CLIENT_PORT=1 ETCD_LOG_FILE=f ETCD_ENV_FILE=f ETCD_CLIENT_CERT_AUHT=false")
        .unwrap();
    for text in
        ["client-transport-securty: {client-cert-auth: true}", "trusted_ca_file: ca", "peers: {ca-file: ca}"]
    {
        assert!(parse_file(text).unwrap_err().problem.contains("resembles the security setting"), "{text}");
    }
}

#[test]
fn plaintext_peer_port_on_the_network_needs_consent_if_clients_need_certificates() {
    let with = |flags: &str| parse(&format!("{CLIENT_TLS} --trusted-ca-file ca {flags}"));
    for urls in ["http://0.0.0.0:2380", "http://[::]:2380", "http://127.0.0.1:2380,http://db1:2380"] {
        let peers = format!("--listen-peer-urls {urls}");
        assert!(with(&peers).unwrap_err().problem.contains("ETCD_INSECURE_PEERS=true"), "{urls}");
        with(&format!("{peers} --insecure-peers")).unwrap();
        parse(&format!("{CLIENT_TLS} {peers}")).expect("clients need no certificate either");
    }
    with("").expect("the default is on loopback");
    with(&format!("{PEER_TLS} --peer-trusted-ca-file ca")).unwrap();

    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "listen-client-urls: https://a:1\nlisten-peer-urls: http://a:2\n\
                client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: ca}";
    std::fs::write(&file, text).unwrap();
    let with_file = format!("--config-file {}", file.path().display());
    assert!(parse(&with_file).is_err() && parse(&format!("{with_file} ETCD_INSECURE_PEERS=true")).is_ok());
}

#[test]
fn config_file_replaces_flags() {
    let config = parse_file(
        "\u{feff}data-dir:\r\nlisten-client-urls: &own https://a:1\nadvertise-client-urls: *own\nenable-grpc-gateway: no\nproxy: off\n\
         experimental-watch-progress-notify-interval: 5000000000\ncipher-suites: [\n  TLS_AES_128_GCM_SHA256\n]\ncolour: red\n\
         client-transport-security:\n  cert-file: c\n  key-file: 'k'\n  allowed-cn:\npeer-transport-security:\n",
    );
    let config = config.unwrap();
    assert_eq!((config.data_dir, config.has_gateway), ("default.etcd".into(), false));
    assert_eq!((config.progress_interval, config.client_tls.is_some()), (Duration::from_secs(5), true));
    assert!(
        config.warnings[0].contains("--name") && config.warnings[1].ends_with(":10 (colour)"),
        "{:?}",
        config.warnings
    );
}

#[test]
fn config_file_ignores_harmless_tls_keys_with_a_warning() {
    let with = |extra: &str| {
        parse_file(format!(
            "listen-peer-urls: https://a:1\ninitial-advertise-peer-urls: https://a:1\npeer-transport-security:\n  cert-file: c\n  \
             key-file: k\n  trusted-ca-file: ca\n  {extra}"
        ))
    };
    for extra in [
        "auto-tls: true",
        "peer-auto-tls: true",
        "peer-client-cert-auth: true",
        "ca-file: ca",
        "verify: false",
    ] {
        let config = with(extra).unwrap();
        assert!(config.peer_tls.is_some() && config.warnings[1].contains(":7 "), "{:?}", config.warnings);
    }
    for extra in ["peer-cert-allowed-cn: a", "allowed-cns: a"] {
        assert!(with(extra).is_err(), "{extra}");
    }
    assert!(parse_file("peer-transport-security: {auto-tls: true}").is_err());
}

#[test]
fn config_file_takes_whole_numbers_in_any_decimal_spelling() {
    let quota =
        |text| parse_file(format!("quota-backend-bytes: {text}")).ok().map(|config| config.quota_bytes);
    assert!(quota("8589934592").is_some());
    assert_eq!(["8_589_934_592", "8.589934592e+09"].map(quota), [quota("8589934592"); 2]);
    assert_eq!(["1.5", "1e30", "nan", "inf"].map(quota), [None; 4]);
}

#[test]
fn config_file_is_decoded_by_its_byte_order_mark_and_never_altered() {
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let marked = utf16("\u{feff}\ndata-dir: größe");
    assert_eq!(parse_file(&marked).unwrap().data_dir, PathBuf::from("größe"));
    for bytes in [b"\ndata-dir: gr\xf6".to_vec(), [&marked[..], b"\x00\xd8"].concat(), utf16("\ndata-dir: a")]
    {
        let error = parse_file(bytes).unwrap_err();
        assert!(error.place.ends_with(":2") && error.problem.contains("UTF-8"), "{error}");
    }
}

#[test]
fn config_file_errors_name_their_line() {
    for (text, place) in [
        ("name: a\npeer-transport-security:\n  allowed-cn: [a]", ":3 (peer-transport-security.allowed-cn)"),
        ("client-transport-security: {ca-file: a}", ":1 (client-transport-security.ca-file)"),
        ("\nelection-timeout: soon", ":2 (election-timeout)"),
        ("ETCD_NAME=a", ":1"),
        ("name: a\nb: c: d", ":2"),
    ] {
        let error = parse_file(text).unwrap_err();
        assert!(error.place.ends_with(place), "{error}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn config_file_of_any_text_gives_settings_or_a_line(text in "(a|é|: |\n|  |- |\\[|\\]|\\{|\\}|,|&x |\\*x |'|\\? |~){0,16}") {
        match file::parse("f", &text) {
            Ok(settings) => prop_assert!(settings.iter().all(|it| !it.value.is_empty() && it.place.starts_with("f:"))),
            Err(error) => prop_assert!(error.place[2..].parse::<usize>().is_ok(), "{error}"),
        }
    }

    #[test]
    fn config_blames_a_flag_for_any_value(flag in any::<prop::sample::Index>(), value in "[-0-9a=,:/hm\\[\\]é]{0,12}|[0-9]{9,20}h?|http://.{0,6}") {
        let help = help();
        let flags: Vec<&str> = help.lines().filter_map(|line| line.strip_prefix("  --")?.split([' ', '[']).next()).collect();
        if let Err(error) = Config::parse(&[format!("--{}={value}", flag.get(&flags))], &[]) {
            prop_assert!(flags.contains(&error.place.trim_start_matches('-')), "{error}");
        }
    }
}
