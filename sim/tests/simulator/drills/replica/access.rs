//! The roles of callers, and the limits and handshake of client streams.

use std::sync::Arc;

use bytes::Bytes;
use eraft_env::caller::{Caller, Party, Refusals, Role, Why};
use eraft_env::frames::{FRAME_PAYLOAD_BYTES_MAX, Splitter};
use eraft_node::service::REQUESTS_PER_STREAM_MAX;
use eraft_proto::kv::kv_server::Kv as _;
use eraft_proto::kv::request::Operation;
use eraft_proto::kv::{self, RefusedReason};
use eraft_proto::raft as pb;
use parking_lot::Mutex;
use prost::Message as _;
use tonic::Code;

use super::bench::{Bench, N2, N3, Outcome, get, hello, outcome_of, put};
use crate::drills::rig::settle;
use crate::drills::{Checked, in_case, mentions, same};

/// The rejections that the node has reported.
#[derive(Default)]
struct Rejections(Mutex<Vec<(Why, String)>>);

impl Refusals for Rejections {
    fn refused(&self, _: &str, why: Why, reason: &str) {
        self.0.lock().push((why, reason.to_owned()));
    }
}

impl Rejections {
    /// Returns a caller whose certificate has `roles`, and is valid for the nodes with the names `nodes`.
    fn caller(self: &Arc<Self>, roles: &[Role], nodes: &[&str], has_tls: bool) -> Option<Caller> {
        let (name, nodes) = ("tester".to_owned(), Some(nodes.iter().map(ToString::to_string).collect()));
        let party = Party {
            id: name.clone(),
            name,
            roles: roles.to_vec(),
            nodes,
            has_tls,
            refusals: Some(self.clone()),
        };
        let holder = has_tls.then(|| party.id.clone());
        Some(Caller::new(party).with_certificate(holder.as_deref()))
    }

    /// Checks the rejection since the last call, and a phrase of its reason.
    fn check(&self, expected: Option<(Why, &str)>) -> Checked {
        let (why, reason) = self.0.lock().pop().unzip();
        same("the reported rejection", why, expected.map(|(why, _)| why))?;
        mentions("its reason", &reason.unwrap_or_default(), expected.map_or("", |(_, phrase)| phrase), true)
    }
}

/// A request is executed only if its caller has a role that docs/operate/SECURITY.md allows.
pub(super) async fn roles(bench: &mut Bench) -> Checked {
    use Role::{Client, Operator, Peer};
    let (node, rejections) = (bench.start_leader().await?, Arc::<Rejections>::default());
    let wrong = |phrase| Some((Why::WrongRole, phrase));
    let cases: [(&[Role], &[&str], _, _, _); 8] = [
        (&[Client], &[], true, false, None),
        (&[Operator], &[], true, false, None),
        (&[Peer], &["n2"], true, true, None),
        (&[Peer], &["n2"], true, false, wrong("role client or operator; tester has peer")),
        (&[Client], &[], true, true, wrong("role peer; tester has client")),
        (&[], &["n2"], true, false, wrong("a node certificate")),
        (&[], &[], true, false, wrong("has none")),
        (&[], &[], false, false, Some((Why::NoTls, "requires TLS"))),
    ];
    let forbidden = Outcome::Refused(RefusedReason::RefusedForbidden);
    for (number, (roles, nodes, has_tls, forwards, rejection)) in cases.into_iter().enumerate() {
        let client = node
            .client_as(rejections.caller(roles, nodes, has_tls), &kv::ClientHello { forwards, ..hello() });
        let (last, outcome) = (node.last(), if rejection.is_some() { forbidden } else { Outcome::Done });
        for operation in [get(false), Operation::Execute(node.execute(put("a", 1)))] {
            in_case(number, same("the outcome", client.call(operation).await, Some(outcome)))?;
            in_case(number, rejections.check(rejection))?;
        }
        in_case(number, same("the appended entries", node.last() - last, u64::from(rejection.is_none())))?;
    }
    let gateway = node
        .client_as(rejections.caller(&[Peer], &["n2"], true), &kv::ClientHello { forwards: true, ..hello() });
    same(
        "a request that no node forwards",
        gateway.call(Operation::Read(Default::default())).await,
        Some(forbidden),
    )?;
    rejections.check(wrong("does not support"))?;

    for (peer, rejection) in [(N2, None), (N3, Some((Why::WrongNode, "claims to be n3")))] {
        let (frames, end) = node.open_stream(rejections.caller(&[Peer], &["n2"], true));
        let hello = pb::Batch { content: Some(pb::batch::Content::Hello(node.hello_of(peer))) };
        Splitter::default().split(&hello).into_iter().for_each(|frame| drop(frames.send(frame)));
        in_case(
            peer,
            same("whether the stream is closed", end.settled().await.is_some(), rejection.is_some()),
        )?;
        in_case(peer, rejections.check(rejection))?;
    }
    Ok(())
}

/// A node limits its streams and their requests, and rejects clients of another format or cluster.
pub(super) async fn client_streams(bench: &mut Bench) -> Checked {
    let streams_max = bench.size(1, 4);
    bench.options.replica.client_streams_max = streams_max;
    let node = bench.start_leader().await?;
    let own_id = node.status().await?.identities.unwrap_or_default().cluster.unwrap_or_default().id;
    let refused = Some(Code::FailedPrecondition);
    for (hello, end) in [
        (kv::ClientHello { format_version: 0, ..hello() }, refused),
        (kv::ClientHello { cluster_id: "other".to_owned(), ..hello() }, refused),
        (kv::ClientHello { cluster: own_id + 1, ..hello() }, refused),
        (kv::ClientHello { cluster: own_id, cluster_id: format!("{own_id:016x}"), ..hello() }, None),
    ] {
        let found = node.client_as(None, &hello).end.settled().await;
        in_case(&hello, same("the end of the stream", found, end))?;
        let request = kv::Request { deadline_ms: 1_000, operation: Some(get(false)), ..Default::default() };
        let payload = kv::Call { hello: Some(hello.clone()), request: Some(request) }.encode_to_vec().into();
        let reply = node.service.call(tonic::Request::new(kv::Frame { payload })).await;
        let reply = reply
            .map(|reply| kv::Reply::decode(reply.into_inner().payload).ok().as_ref().and_then(outcome_of));
        in_case(
            &hello,
            same(
                "a single call",
                reply.map_err(|status| status.code()),
                end.map_or(Ok(Some(Outcome::Done)), Err),
            ),
        )?;
        settle().await;
    }
    let without_request = kv::Call { hello: Some(hello()), request: None }.encode_to_vec();
    for payload in [Bytes::from_static(b"\xff"), without_request.into()] {
        let reply = node.service.call(tonic::Request::new(kv::Frame { payload })).await;
        same("a malformed call", reply.err().map(|status| status.code()), Some(Code::InvalidArgument))?;
    }

    let mut clients: Vec<_> = (0..streams_max).map(|_| node.client()).collect();
    same("a stream beyond the limit", node.client().end.settled().await, Some(Code::ResourceExhausted))?;
    clients.pop();
    settle().await;
    let client = node.client();
    same("a request on a stream that replaces another", client.call(get(false)).await, Some(Outcome::Done))?;

    // A message of several frames is lost if one of them is.
    let mut splitter = Splitter::default();
    for is_complete in [false, true] {
        let request = client.request(Operation::Execute(node.execute(put("a", FRAME_PAYLOAD_BYTES_MAX + 1))));
        client.send_frames(splitter.split(&request).into_iter().skip(usize::from(!is_complete)));
        settle().await;
        let expected = is_complete.then_some(Outcome::Refused(RefusedReason::RefusedTooLarge));
        same("the outcome of a request of two frames", client.outcome(request.id), expected)?;
    }
    client.send_frames(splitter.split(&7_f32));
    settle().await;
    same(
        "the outcome of a malformed request",
        client.outcome(0),
        Some(Outcome::Refused(RefusedReason::RefusedMalformed)),
    )?;

    node.peers.script_both(|script| script.ignores_heartbeats = true);
    (1..REQUESTS_PER_STREAM_MAX).for_each(|_| _ = client.send(get(false)));
    same("the last request within the limit", client.call(get(true)).await, Some(Outcome::Done))?;
    client.send(get(false));
    let waiting = client.send(get(true));
    settle().await;
    same("a request beyond the limit", client.outcome(waiting), None)?;
    node.peers.script_both(|script| script.ignores_heartbeats = false);
    node.next_heartbeat().await?;
    same("that request after the others", client.outcome(waiting), Some(Outcome::Done))
}
