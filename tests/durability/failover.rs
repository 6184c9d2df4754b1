//! Fast failover on real processes. The election timeout is an hour, so only evidence can start an election.

use eraft_client::Outcome;

use super::alone;
use super::cluster::Cluster;
use super::common::{eraft, wait_for};

const NEVER: &str = "3600s..3601s";

fn set_election_timeout(cluster: &Cluster, id: u64, range: &str) {
    let arguments = ["config", "set", "election-timeout", range, "--node", &cluster.address(id)];
    wait_for("the setting is accepted", || {
        eraft().args(arguments).output().ok()?.status.success().then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn killed_leader_is_replaced_without_an_election_timeout() {
    alone(async {
        let mut cluster = Cluster::new(3, false, &[]);
        cluster.start_all();
        let client = cluster.client(None);
        assert!(matches!(client.put("key".into(), "before".into()).await, Outcome::Ok(())));
        cluster.ids().into_iter().for_each(|id| set_election_timeout(&cluster, id, NEVER));
        cluster.assert_agreement();

        cluster.kill(cluster.leader());
        let outcome = client.put("key".into(), "after".into()).await;
        assert!(matches!(outcome, Outcome::Ok(())), "{outcome:?}");
    });
}

#[test]
#[ignore = "slow"]
fn group_of_one_leads_without_an_election_timeout() {
    alone(async {
        let mut cluster = Cluster::new(1, false, &["--election-timeout", NEVER]);
        for value in ["bootstrapped", "restarted"] {
            cluster.start_all();
            let outcome = cluster.client(None).put("key".into(), value.into()).await;
            assert!(matches!(outcome, Outcome::Ok(())), "{value}: {outcome:?}");
            cluster.kill_all();
        }
    });
}
