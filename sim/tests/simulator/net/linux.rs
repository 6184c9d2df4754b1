//! The parts of Linux's TCP that the network imitates: backlogs, unsent data, and resets after a reboot.

use std::collections::BTreeSet;

use eraft_env::link::Channel;
use eraft_sim_cluster::net::Partition;
use futures_util::StreamExt;
use madsim::time::{sleep, timeout};

use super::support::*;

#[test]
fn backlog_arrives_in_order_at_the_next_retransmission_although_its_sender_has_left() {
    // The retransmissions are 200, 600 and 1,400 ms after the first attempt.
    for (cut_ms, backoff_max_ms, arrival_ms) in [(100, 1_000, 200), (700, 1_000, 1_400), (700, 50, 750)] {
        run(1, quiet(), move |net| async move {
            let mut pipe = pipe(&net, route(CLIENT, A, Channel::Client), 100);
            net.partition_with_backlog("p", Partition::Isolate(A), millis(backoff_max_ms));
            let began = elapsed();
            for number in 0..3 {
                pipe.send(number).await;
            }
            assert_eq!(pipe.drain(millis(cut_ms)).await, [0; 0]);
            pipe.sender_side.abort();
            sleep(millis(1)).await;
            net.heal("p");
            assert_eq!(pipe.output.next().await, Some(Ok(frame(0))));
            assert!(
                (millis(arrival_ms)..millis(arrival_ms + 5)).contains(&(elapsed() - began)),
                "{cut_ms} ms"
            );
            let rest: Vec<_> = pipe.output.map(Result::ok).collect().await;
            assert_eq!(rest, [Some(frame(1)), Some(frame(2)), None]);
        });
    }
}

#[test]
fn power_loss_takes_only_the_last_messages_that_have_not_arrived() {
    let arrived = |seed| {
        run(seed, quiet(), |net| async move {
            let mut pipe = pipe(&net, route(B, A, Channel::Peer), 100);
            pipe.send(0).await;
            sleep(millis(10)).await;
            pipe.send(1).await;
            pipe.send(2).await;
            sleep(millis(1)).await;
            net.power_loss(B);
            pipe.drain(millis(100)).await
        })
    };
    assert_eq!(BTreeSet::from_iter((0..20).map(arrived)), [range(1), range(2), range(3)].into());
}

#[test]
fn rebooted_host_resets_an_old_connection_when_a_packet_reaches_it() {
    for sends_while_down in [true, false] {
        run(2, quiet(), move |net| async move {
            let mut requests = pipe(&net, route(CLIENT, B, Channel::Client), 100);
            let mut replies = pipe(&net, route(B, CLIENT, Channel::Client), 100);
            for pipe in [&mut requests, &mut replies] {
                pipe.send(0).await;
                assert_eq!(pipe.drain(millis(20)).await, [0]);
            }
            net.power_loss(B);
            if sends_while_down {
                requests.send(1).await;
            }
            assert!(
                timeout(millis(300), replies.output.next()).await.is_err(),
                "a host without power answers"
            );
            net.revive(B);
            if !sends_while_down {
                assert!(
                    timeout(millis(1_000), replies.output.next()).await.is_err(),
                    "an idle connection is reset"
                );
                requests.send(1).await;
            }
            let began = elapsed();
            assert!(replies.output.next().await.expect("breaks").is_err());
            let expected_ms = if sends_while_down { 310 } else { 10 };
            assert!((elapsed() - began).abs_diff(millis(expected_ms)) < millis(3), "{:?}", elapsed() - began);
        });
    }
}
