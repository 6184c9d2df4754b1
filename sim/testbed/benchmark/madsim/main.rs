//! `bench-madsim WORKLOAD RUNS`

#[path = "../workloads.rs"]
mod workloads;

use std::time::Duration;

use madsim::{net, time};

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    for seed in 0..arguments[2].parse().expect("a number of runs") {
        let mut config = madsim::Config::default();
        config.net.send_latency = Duration::from_millis(1)..workloads::LATENCY_MAX;
        let runtime = madsim::runtime::Runtime::with_seed_and_config(seed, config);
        let node = |number: usize| runtime.create_node().ip([10, 0, 0, number as u8].into()).build();
        if arguments[1] == "idle" {
            (1..=workloads::IDLE_NODES).for_each(|number| drop(node(number).spawn(workloads::idle())));
        } else {
            node(1).spawn(async { workloads::echo().await.expect("no fault") });
            node(2).spawn(async { workloads::ping("10.0.0.1:7000").await.expect("no fault") });
        }
        runtime.block_on(async { time::sleep(workloads::LENGTH).await });
    }
}
