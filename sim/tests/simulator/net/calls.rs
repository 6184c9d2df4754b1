//! `net.calls` fails the calls of one kind, and no others.

use eraft_env::frames::Splitter;
use eraft_env::link::Channel;
use eraft_env::random::Draws;
use eraft_proto::kv::{self, request::Operation};
use eraft_sim_plan::scenario::fault::{CallFailure, CallKind};
use futures_util::StreamExt;
use madsim::time::timeout;

use super::support::*;

/// Sends `message`, and returns whether it arrives, or `None` if the stream breaks.
async fn arrives(pipe: &mut Pipe, message: &impl prost::Message) -> Option<bool> {
    pipe.input.send(Ok(Splitter::default().split(message).remove(0))).await.ok()?;
    timeout(millis(50), pipe.output.next()).await.map_or(Some(false), |item| item?.ok().map(|_| true))
}

#[test]
fn failing_calls_lose_the_request_or_the_reply_of_their_kind_until_the_fault_ends() {
    for (failure, expected) in [
        (CallFailure::LostRequest, [Some(false), Some(true)]),
        (CallFailure::LostReply, [Some(true), Some(false)]),
        (CallFailure::Reset, [Some(true), None]),
    ] {
        run(1, quiet(), move |net| async move {
            let call = async |id, operation| {
                let mut requests = pipe(&net, route(B, A, Channel::Client), 10);
                let mut replies = pipe(&net, route(A, B, Channel::Client), 10);
                let request =
                    kv::Request { id, deadline_ms: 9, operation: Some(operation), ..Default::default() };
                let reply = kv::Reply { id, ..Default::default() };
                [arrives(&mut requests, &request).await, arrives(&mut replies, &reply).await]
            };
            let fail = || {
                net.fail_calls(
                    "f",
                    vec![A],
                    (CallKind::Seen, failure),
                    &mut Draws::new(0, "test").draw("", 0, 0),
                )
            };
            let (get, scan) = (Operation::Get(kv::Get::default()), Operation::Scan(kv::Scan::default()));
            net.watch_calls();
            assert_eq!(fail(), None, "no call has been made");
            assert_eq!(call(1, get.clone()).await, [Some(true); 2]);
            assert_eq!(fail(), Some(CallKind::Get));
            assert_eq!(call(2, scan).await, [Some(true); 2]);
            assert_eq!(call(3, get.clone()).await, expected);
            net.stop_failing_calls("f");
            assert_eq!(call(4, get).await, [Some(true); 2]);
            assert_eq!(net.counters().failed_calls, 1);
        });
    }
}

#[test]
fn failing_methods_hang_until_the_fault_ends_and_spare_the_carried_streams() {
    run(1, quiet(), |net| async move {
        let (link, eraft_env::link::Party::Node(node)) = (net.link(), A) else { unreachable!() };
        let faults = |service: &str| {
            Vec::from_iter(
                (0..20).filter_map(|it| link.0.call_fault(node, &format!("/eraft.{service}/M{it}"))),
            )
        };
        net.watch_calls();
        assert!(faults("Admin").is_empty());
        net.fail_calls(
            "f",
            vec![A],
            (CallKind::Seen, CallFailure::LostReply),
            &mut Draws::new(0, "test").draw("", 0, 0),
        );
        let mut failed = faults("Admin");
        assert!((1..20).contains(&failed.len()) && failed[0].is_executed && faults("Raft").is_empty());
        assert!(timeout(millis(5_000), &mut failed[0].reset).await.is_err());
        net.stop_failing_calls("f");
        assert!(timeout(millis(1), &mut failed[0].reset).await.is_ok() && faults("Admin").is_empty());
    });
}
