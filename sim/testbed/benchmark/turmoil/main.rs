//! `bench-turmoil WORKLOAD RUNS`

#[path = "../workloads.rs"]
mod workloads;

use tokio::time;
use turmoil::net;

fn main() -> turmoil::Result {
    let arguments: Vec<String> = std::env::args().collect();
    for seed in 0..arguments[2].parse()? {
        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(seed)
            .max_message_latency(workloads::LATENCY_MAX)
            .simulation_duration(2 * workloads::LENGTH);
        let mut sim = builder.build();
        if arguments[1] == "idle" {
            (1..=workloads::IDLE_NODES)
                .for_each(|node| sim.host(format!("n{node}"), || async { Ok(workloads::idle().await?) }));
        } else {
            sim.host("n1", || async { Ok(workloads::echo().await?) });
            sim.host("n2", || async { Ok(workloads::ping("n1:7000").await?) });
        }
        while sim.elapsed() < workloads::LENGTH {
            sim.step()?;
        }
    }
    Ok(())
}
