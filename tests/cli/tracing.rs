//! Tests of span export, with real nodes and a collector in the test process, and of the gateway's metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::process::Command;
use std::sync::{Arc, Mutex};

use eraft_proto::api::key_value_client::KeyValueClient;
use eraft_proto::kv::kv_client::KvClient;
use eraft_proto::{api, kv};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value};
use opentelemetry_proto::tonic::trace::v1::{Span, span};
use prost::Message as _;
use tokio::runtime::Runtime;
use tonic::transport::Channel;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::admin::sample;
use crate::support::{Server, addresses, eraft, free_ports, run, serve, wait_for, wait_until};

const KEY: &str = "private-key";
const VALUE: &str = "private-value";

/// The ID of the caller's span in every `traceparent`.
const CALLER: [u8; 8] = [0xca; 8];

/// A span with the attributes of its own and of its resource.
#[derive(Clone, Debug)]
struct Exported {
    span: Span,
    attributes: BTreeMap<String, String>,
}

impl Exported {
    fn node(&self) -> &str {
        &self.attributes["eraft.node"]
    }
}

/// An export with its `x-token` header.
type Export = (Option<String>, ExportTraceServiceRequest);

/// The exports that a collector has received.
#[derive(Clone, Default)]
struct Exports(Arc<Mutex<Vec<Export>>>);

#[tonic::async_trait]
impl TraceService for Exports {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let token = request.metadata().get("x-token").map(|token| token.to_str().unwrap().to_owned());
        let rejection = ExportTracePartialSuccess { rejected_spans: 1, error_message: "over quota".into() };
        let partial_success = (token.as_deref() == Some("over-quota")).then_some(rejection);
        self.0.lock().unwrap().push((token, request.into_inner()));
        Ok(Response::new(ExportTraceServiceResponse { partial_success }))
    }
}

/// A mock collector, a directory for nodes, and a runtime for calls to them.
struct Harness {
    runtime: Runtime,
    exports: Exports,
    url: String,
    directory: tempfile::TempDir,
}

impl Harness {
    fn new() -> Self {
        let (runtime, exports) = (Runtime::new().unwrap(), Exports::default());
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let router =
            tonic::transport::Server::builder().add_service(TraceServiceServer::new(exports.clone()));
        runtime.spawn(router.serve_with_incoming(TcpIncoming::from(listener)));
        Self { runtime, exports, url, directory: tempfile::tempdir().unwrap() }
    }

    /// Starts a group that only n1 can lead, and returns its first port. `configure` completes the command of each node.
    fn start(&self, nodes: u16, configure: impl Fn(u16, &mut Command) -> &mut Command) -> (Vec<Server>, u16) {
        let port = free_ports(nodes);
        let cluster = addresses(port, nodes);
        let start = |id: u16| {
            let mut node = serve(id.into(), &cluster, self.directory.path());
            node.args(["--election-timeout", if id == 1 { "1s..2s" } else { "60s..61s" }, "--drain", "0s"]);
            Server::start(configure(id, &mut node)).0
        };
        let servers = (1..=nodes).map(start).collect();
        wait_until(|| {
            let status = run(eraft().args(["status", "-o", "json", "--cluster", &cluster])).json();
            if status["leader"] == 1 { Ok(()) } else { Err(status) }
        });
        (servers, port)
    }

    /// Starts a group whose nodes all export spans.
    fn start_exporting(&self, nodes: u16, ratio: &str) -> (Vec<Server>, u16) {
        self.start(nodes, |_, node| node.args(["--otlp-endpoint", &self.url, "--trace-sample-ratio", ratio]))
    }

    fn api(&self, port: u16) -> KeyValueClient<Channel> {
        self.runtime.block_on(KeyValueClient::connect(format!("http://127.0.0.1:{port}"))).unwrap()
    }

    fn put(&self, port: u16, parent: Option<(u8, bool)>) {
        let put = api::PutRequest { key: KEY.into(), value: VALUE.into(), ..Default::default() };
        self.runtime.block_on(self.api(port).put(request(put, parent))).unwrap();
    }

    fn spans(&self) -> Vec<Exported> {
        let text = |KeyValue { key, value, .. }: &KeyValue| match value.clone()?.value? {
            any_value::Value::StringValue(text) => Some((key.clone(), text)),
            any_value::Value::IntValue(number) => Some((key.clone(), number.to_string())),
            _ => None,
        };
        let mut spans = Vec::new();
        for of_node in self.exports.0.lock().unwrap().iter().flat_map(|(_, export)| &export.resource_spans) {
            let resource = &of_node.resource.as_ref().unwrap().attributes;
            for span in of_node.scope_spans.iter().flat_map(|scope| &scope.spans) {
                let attributes = resource.iter().chain(&span.attributes).filter_map(text).collect();
                spans.push(Exported { span: span.clone(), attributes });
            }
        }
        spans
    }

    /// Waits until the paths of all spans include `expected`, and returns the spans. A path names a span's ancestors and the span,
    /// each with its node.
    fn wait_for_paths(&self, expected: &[impl AsRef<str>]) -> Vec<Exported> {
        wait_until(|| {
            let spans = self.spans();
            let paths: BTreeSet<_> = spans.iter().map(|span| path(span, &spans)).collect();
            if expected.iter().all(|path| paths.contains(path.as_ref())) { Ok(spans) } else { Err(paths) }
        })
    }
}

fn path(exported: &Exported, all: &[Exported]) -> String {
    let Span { trace_id, parent_span_id, name, .. } = &exported.span;
    let parent =
        all.iter().find(|other| (&other.span.trace_id, &other.span.span_id) == (trace_id, parent_span_id));
    let above = match parent {
        Some(parent) => path(parent, all),
        None if *parent_span_id == CALLER => format!("caller {}", trace_id[0]),
        None if parent_span_id.is_empty() => "root".to_owned(),
        None => "orphan".to_owned(),
    };
    format!("{above} > {name} {}", exported.node())
}

/// Wraps `message`. `parent` is the byte that fills the trace ID, and the sampled flag.
fn request<T>(message: T, parent: Option<(u8, bool)>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some((trace, is_sampled)) = parent {
        let header =
            format!("00-{}-{}-0{}", format!("{trace:02x}").repeat(16), "ca".repeat(8), u8::from(is_sampled));
        request.metadata_mut().insert("traceparent", header.parse().unwrap());
    }
    request
}

/// The paths of the leaves of a put through n2, in a group of three that n1 leads.
fn put_paths(top: &str) -> [String; 6] {
    ["queue n1", "replicate n1", "write log n1", "apply n1", "follower apply n2", "follower apply n3"]
        .map(|leaf| format!("{top} > gateway put n2 > replica put n1 > {leaf}"))
}

#[test]
#[ignore = "slow"]
fn put_through_a_follower_gives_one_tree_on_all_nodes() {
    let harness = Harness::new();
    let (_nodes, port) = harness.start_exporting(3, "0");
    harness.put(port + 1, Some((1, true)));
    let spans = harness.wait_for_paths(&put_paths("caller 1"));
    for exported in &spans {
        let Exported { span, attributes } = exported;
        assert!(path(exported, &spans).starts_with("caller 1 > gateway put n2"), "{exported:?}");
        assert!(
            0 < span.start_time_unix_nano && span.start_time_unix_nano <= span.end_time_unix_nano,
            "{span:?}"
        );
        assert_eq!(span.kind() == span::SpanKind::Server, span.name.ends_with(" put"), "{span:?}");
        assert_eq!(attributes["service.name"], "eraft");
        assert_eq!(attributes["service.instance.id"], format!("kv/{}", exported.node()));
    }
    let gateway = spans.iter().find(|exported| exported.span.name == "gateway put").unwrap();
    assert_eq!(gateway.attributes["eraft.code"], "ok");
    let exports = format!("{:?}", harness.exports.0.lock().unwrap());
    assert!(!exports.contains(KEY) && !exports.contains(VALUE), "{exports}");

    let get = api::GetRequest { key: KEY.into(), stale: false };
    let found = harness.runtime.block_on(harness.api(port + 2).get(request(get, Some((2, true))))).unwrap();
    assert_eq!(found.into_inner().value, VALUE);
    let stages = ["queue", "confirm leader", "read"];
    harness.wait_for_paths(
        &stages.map(|stage| format!("caller 2 > gateway get n3 > replica get n1 > {stage} n1")),
    );
}

#[test]
#[ignore = "slow"]
fn put_through_a_controller_is_traced_on_the_followers_of_its_shard() {
    let (harness, port) = (Harness::new(), free_ports(6));
    let mut up = eraft();
    up.args(["up", "--nodes", "2", "--port-base", &port.to_string(), "--data"])
        .arg(harness.directory.path().join("data"));
    let _cluster =
        Server::start(up.env("ERAFT_OTLP_ENDPOINT", &harness.url).env("ERAFT_TRACE_SAMPLE_RATIO", "0"));
    harness.put(port, Some((1, true)));
    let attempt = wait_until(|| {
        let spans = harness.spans();
        let is_complete = |apply: &&Exported| {
            apply.span.name == "follower apply"
                && path(apply, &spans).starts_with("caller 1 > gateway put n1 > replica put")
        };
        let parent = spans.iter().find(is_complete).map(|apply| &apply.span.parent_span_id);
        spans
            .iter()
            .find(|attempt| Some(&attempt.span.span_id) == parent)
            .cloned()
            .ok_or_else(|| spans.clone())
    });
    assert!(
        attempt.attributes.contains_key("eraft.shard") && attempt.attributes["eraft.group"] != "ctrler",
        "{attempt:?}"
    );
}

/// Each node exports its spans in order, so the spans of the last request show that the earlier requests had none.
#[test]
#[ignore = "slow"]
fn sample_ratio_applies_only_to_requests_without_a_parent() {
    for (ratio, untraced, traced, top) in
        [("1", Some((1, false)), None, "root"), ("0", None, Some((1, true)), "caller 1")]
    {
        let harness = Harness::new();
        let (_nodes, port) = harness.start_exporting(3, ratio);
        harness.put(port + 1, untraced);
        harness.put(port + 1, traced);
        let spans = harness.wait_for_paths(&put_paths(top));
        let traces: BTreeSet<_> = spans.iter().map(|exported| &exported.span.trace_id).collect();
        assert_eq!(traces.len(), 1, "{spans:#?}");
    }
}

#[test]
#[ignore = "slow"]
fn nodes_without_the_flag_export_nothing_and_pass_the_context_on() {
    let harness = Harness::new();
    let (mut nodes, port) = harness.start(3, |id, node| {
        node.env("OTEL_EXPORTER_OTLP_ENDPOINT", &harness.url).args(["--trace-sample-ratio", "1"]);
        if id == 3 { node.args(["--otlp-endpoint", &harness.url]) } else { node }
    });
    harness.put(port + 1, Some((1, true)));
    harness.wait_for_paths(&["caller 1 > follower apply n3"]);
    for node in &mut nodes {
        node.signal(libc::SIGTERM);
        assert_eq!(node.wait().code(), Some(0));
    }
    assert!(harness.spans().iter().all(|exported| exported.node() == "n3"), "{:#?}", harness.spans());
}

#[test]
#[ignore = "slow"]
fn session_protocol_continues_a_traceparent_and_starts_traces() {
    let harness = Harness::new();
    let (_nodes, port) = harness.start(1, |_, node| {
        node.args(["--otlp-endpoint", &harness.url, "--trace-sample-ratio", "1"])
            .env("OTEL_SERVICE_NAME", "orders-db")
            .env("OTEL_RESOURCE_ATTRIBUTES", "service.name=ignored,region=north")
            .env("OTEL_EXPORTER_OTLP_HEADERS", "x-token=t0ken")
    });
    run(eraft().args(["put", KEY, VALUE, "--cluster", &addresses(port, 1)])).printed("OK\n");
    let operation = Some(kv::request::Operation::Get(kv::Get { key: KEY.into(), stale: false }));
    let call = kv::Call {
        hello: Some(kv::ClientHello {
            format_version: eraft_node::replica::FORMAT_VERSION,
            ..Default::default()
        }),
        request: Some(kv::Request { deadline_ms: 60_000, operation, ..Default::default() }),
    };
    harness.runtime.block_on(async {
        let mut client = KvClient::connect(format!("http://127.0.0.1:{port}")).await.unwrap();
        client
            .call(request(kv::Frame { payload: call.encode_to_vec().into() }, Some((1, true))))
            .await
            .unwrap();
    });
    let spans =
        harness.wait_for_paths(&["root > replica put n1 > apply n1", "caller 1 > replica get n1 > read n1"]);
    for Exported { span, attributes } in &spans {
        assert!(!span.name.contains("session"), "{span:?}");
        assert_eq!([&attributes["service.name"], &attributes["region"]], ["orders-db", "north"]);
    }
    assert!(harness.exports.0.lock().unwrap().iter().all(|(token, _)| token.as_deref() == Some("t0ken")));
}

#[test]
#[ignore = "slow"]
fn restart_exports_no_spans_for_replayed_entries() {
    let harness = Harness::new();
    let flags = ["--otlp-endpoint", &harness.url, "--trace-sample-ratio", "0", "--apply-flush", "1h"];
    let (nodes, port) = harness.start(1, |_, node| node.args(flags));
    harness.put(port, Some((1, true)));
    drop(nodes);
    let _node = Server::start(serve(1, &addresses(port, 1), harness.directory.path()).args(flags));
    harness.put(port, Some((2, true)));
    let spans = harness.wait_for_paths(&["caller 2 > gateway put n1 > replica put n1 > apply n1"]);
    assert!(spans.iter().all(|exported| exported.span.name != "follower apply"), "{spans:#?}");
}

/// The span of an open watch ends only when the node stops.
#[test]
#[ignore = "slow"]
fn graceful_shutdown_flushes_spans() {
    let harness = Harness::new();
    let (mut nodes, port) = harness.start_exporting(1, "0");
    let watch = request(api::WatchRequest { key: KEY.into() }, Some((1, true)));
    let mut values = harness.runtime.block_on(harness.api(port).watch(watch)).unwrap().into_inner();
    assert!(!harness.runtime.block_on(values.message()).unwrap().unwrap().found);
    nodes[0].signal(libc::SIGTERM);
    assert_eq!(nodes[0].wait().code(), Some(0));
    assert_eq!(harness.wait_for_paths(&["caller 1 > gateway watch n1"]).len(), 1);
}

#[test]
#[ignore = "slow"]
fn dead_or_hanging_collector_fails_neither_requests_nor_shutdown() {
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let dead = addresses(free_ports(1), 1);
    for collector in [&dead, &hanging.local_addr().unwrap().to_string()] {
        let harness = Harness::new();
        let log = harness.directory.path().join("log");
        let (mut nodes, port) =
            harness.start(1, |_, node| node.args(["--otlp-endpoint", collector, "--log-file"]).arg(&log));
        let warnings = || std::fs::read_to_string(&log).unwrap().matches("cannot export spans").count();
        (1..=20).for_each(|trace| harness.put(port, Some((trace, true))));
        if *collector == dead {
            wait_for("the failure is logged", || (warnings() > 0).then_some(()));
        }
        harness.put(port, Some((1, true)));
        nodes[0].signal(libc::SIGTERM);
        assert_eq!(nodes[0].wait().code(), Some(0));
    }
}

#[test]
#[ignore = "slow"]
fn exporter_logs_rejected_spans_and_decodes_resource_attributes() {
    let harness = Harness::new();
    let log = harness.directory.path().join("log");
    let (_nodes, port) = harness.start(1, |_, node| {
        node.env("OTEL_EXPORTER_OTLP_HEADERS", "x-token=over-quota")
            .env("OTEL_RESOURCE_ATTRIBUTES", "team=a%2Cb");
        node.args(["--otlp-endpoint", &harness.url, "--log-file"]).arg(&log)
    });
    harness.put(port, Some((1, true)));
    let log = wait_until(|| {
        let log = std::fs::read_to_string(&log).unwrap();
        if log.contains("the collector rejected spans") { Ok(log) } else { Err(log) }
    });
    assert!(log.contains("over quota") && !log.contains("exporting spans"), "{log}");
    assert_eq!(harness.spans()[0].attributes["team"], "a,b");
}

#[test]
#[ignore = "slow"]
fn unusable_tracing_settings_are_usage_errors() {
    let (directory, cluster) = (tempfile::tempdir().unwrap(), addresses(free_ports(1), 1));
    let collector = addresses(free_ports(1), 1);
    let node = || serve(1, &cluster, directory.path());
    run(node().args(["--otlp-endpoint", &format!("https://{collector}")]))
        .failed(2, &["--otlp-endpoint", "https is not supported"]);
    run(node().args(["--trace-sample-ratio", "2"])).failed(2, &["--trace-sample-ratio", "from 0 to 1"]);
}

#[test]
#[ignore = "slow"]
fn gateway_metrics_count_requests_and_waiting_watches() {
    let (harness, admin) = (Harness::new(), free_ports(1));
    let (_nodes, port) = harness.start(1, |_, node| node.args(["--admin", &addresses(admin, 1)]));
    let expect = |name: &str, value: f64| {
        wait_until(|| match sample(admin, &format!("eraft_gateway_{name}")) {
            found if found == Some(value) => Ok(()),
            found => Err(format!("{name}: {found:?}")),
        });
    };
    harness.put(port, None);
    let mut client = harness.api(port);
    for kind in [Some(api::condition::Kind::Exists(false)), None] {
        let put = api::PutRequest {
            key: KEY.into(),
            condition: Some(api::Condition { kind }),
            ..Default::default()
        };
        harness.runtime.block_on(client.put(put)).unwrap_err();
    }
    for code in ["ok", "condition_failed", "invalid_request"] {
        expect(&format!(r#"requests_total{{operation="put",code="{code}"}}"#), 1.0);
    }
    expect(r#"request_seconds_count{operation="put"}"#, 3.0);

    let watch = harness.runtime.block_on(client.watch(api::WatchRequest { key: KEY.into() })).unwrap();
    expect("watches", 1.0);
    drop(watch);
    expect("watches", 0.0);
    expect(r#"requests_total{operation="watch",code="ok"}"#, 1.0);
    assert_eq!(sample(admin, r#"eraft_gateway_request_seconds_count{operation="watch"}"#), None);
}
