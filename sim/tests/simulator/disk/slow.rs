//! What a device costs that stalls, is slow or is nearly full.

use std::time::Duration;

use madsim::time::{TimeHandle, sleep, timeout};

use super::{NODE, get, node, open, put, run};

#[test]
fn a_stall_holds_the_queue_and_not_the_node() {
    run(7, |disks| async move {
        let store = open(&node()).await.expect("opens");
        let (time, began) = (TimeHandle::current(), TimeHandle::current().elapsed());
        let in_flight = store.write(put("a", "1"));
        disks.stall(NODE, Duration::from_secs(2));
        let queued = store.write(put("b", "2"));
        sleep(Duration::from_millis(1_500)).await;
        assert_eq!(get(&*store, "a"), None, "a stalled device completed a write");
        in_flight.await.expect("writes");
        let took = time.elapsed() - began;
        assert!((2_000..2_010).contains(&took.as_millis()), "the stall took {took:?}");
        queued.await.expect("writes");
        disks.stall(NODE, Duration::from_secs(60));
        let healed = store.write(put("c", "3"));
        let healed = madsim::task::spawn(timeout(Duration::from_secs(1), healed));
        sleep(Duration::from_millis(100)).await;
        disks.heal(NODE);
        healed.await.expect("joins").expect("a heal wakes who waits").expect("writes");
        assert_eq!(disks.counters(NODE).stalled, 2);
    });
}

#[test]
fn a_slow_device_takes_longer() {
    run(8, |disks| async move {
        let store = open(&node()).await.expect("opens");
        disks.slow(NODE, 50);
        let began = TimeHandle::current().elapsed();
        store.write(put("a", "1")).await.expect("writes");
        let took = TimeHandle::current().elapsed() - began;
        assert!((5_000..251_000).contains(&took.as_micros()), "took {took:?}");
        assert_eq!(disks.counters(NODE).slow, 1);
    });
}

#[test]
fn what_is_being_served_gets_faster_with_its_device() {
    run(8, |disks| async move {
        let store = open(&node()).await.expect("opens");
        disks.slow(NODE, 100_000);
        let writing = madsim::task::spawn(timeout(Duration::from_secs(1), store.write(put("a", "1"))));
        sleep(Duration::from_millis(1)).await;
        disks.slow(NODE, 1);
        writing.await.expect("joins").expect("it does not take as long as it would have").expect("writes");
    });
}

#[test]
fn what_began_before_its_device_was_slow_takes_its_time() {
    let took = |factors: [u32; 2]| {
        run(8, move |disks| async move {
            let store = open(&node()).await.expect("opens");
            let began = TimeHandle::current().elapsed();
            // 10 ms for the bytes alone.
            let writing = store.write(put("a", &"x".repeat(2_000_000)));
            for factor in factors {
                sleep(Duration::from_millis(1)).await;
                disks.slow(NODE, factor);
            }
            writing.await.expect("writes");
            (TimeHandle::current().elapsed() - began).as_millis()
        })
    };
    let healthy = took([1, 1]);
    assert!(healthy >= 10, "took {healthy} ms");
    assert_eq!(took([100, 1]), healthy);
}

#[test]
fn read_blocks_the_gate_of_its_node_only_if_it_misses_the_cache_during_a_stall() {
    run(9, |disks| async move {
        let store = open(&node()).await.expect("opens");
        let net = eraft_sim_cluster::net::SimNet::new(9, Default::default());
        net.wait_for_reads(disks.clone());
        let waited = async || {
            let began = TimeHandle::current().elapsed();
            net.link().gate(NODE).await;
            (TimeHandle::current().elapsed() - began).as_secs_f64().round()
        };
        disks.stall(NODE, Duration::from_secs(2));
        get(&*store, "a");
        disks.stall_reads(NODE, Duration::from_secs(2));
        assert_eq!(waited().await, 0.0, "the cache has served the only read");
        get(&*store, "a");
        assert_eq!(waited().await, 2.0);
    });
}

#[test]
fn delete_fails_on_a_disk_without_space_for_its_key() {
    run(10, |disks| async move {
        for (free, fits) in [(1_000, true), (0, false)] {
            let store = open(&node()).await.expect("opens");
            disks.set_capacity(NODE, None);
            store.write(put("a", "1")).await.expect("writes");
            disks.set_capacity(NODE, Some(disks.bytes_used(NODE) + free));
            let mut batch = eraft_machine::view::Batch::new();
            batch.delete(b"a".to_vec());
            assert_eq!(store.write(batch).await.is_ok(), fits, "{free} bytes are free");
        }
    });
}
