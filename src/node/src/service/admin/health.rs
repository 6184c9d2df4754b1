//! Liveness and readiness checks.
//!
//! A node is live as long as its event loop responds. Liveness never depends on other nodes, because a supervisor would
//! otherwise keep restarting a cluster that has lost its majority.
//!
//! A node is ready when its stores are open, it knows a leader, it has caught up with the group, and it is neither
//! drained nor shutting down. A rolling update stops the next node once this one is ready, so a ready node must be able
//! to acknowledge new writes.

pub(crate) mod grpc;

use std::fmt::Write as _;
use std::time::Duration;

use eraft_proto::admin::Status;
use eraft_proto::status::NodeRole;

/// A node that does not respond within this time fails the liveness check.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(5);

/// The outcome of asking a node for its status.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Said {
    /// The node is still opening its stores, which can take a long time.
    Opening,
    /// The node responded with its status.
    Status(Box<Status>),
    /// The node did not respond in time.
    Nothing,
    /// The node has stopped.
    Stopped,
}

/// The kind of health probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    /// Liveness: a node that fails should be restarted.
    Lives,
    /// Readiness: a node that fails should receive no client traffic.
    Ready,
}

/// The name of a check and its result, with the reason for a failure.
pub(crate) type Check = (&'static str, Result<(), String>);

/// Runs the checks of the probe `question` on a node's response.
pub(crate) fn checks(question: Question, said: &Said, is_draining: bool) -> Vec<Check> {
    let answers = match said {
        Said::Opening | Said::Status(_) => Ok(()),
        Said::Nothing => Err("the node is not responding".to_owned()),
        Said::Stopped => Err("the node has stopped".to_owned()),
    };
    if question == Question::Lives {
        return vec![("answers", answers)];
    }
    let of_status = |check: fn(&Status) -> Result<(), String>| match said {
        Said::Status(status) => check(status),
        Said::Opening => Err("the stores are being opened".to_owned()),
        Said::Nothing | Said::Stopped => Err("the status of the node is unavailable".to_owned()),
    };
    let is_draining =
        if is_draining { Err("the node is drained or shutting down".to_owned()) } else { Ok(()) };
    vec![
        ("answers", answers),
        (
            "member",
            of_status(|status| {
                if status.is_fenced() {
                    Err(status.notice.clone())
                } else if status.is(NodeRole::Waiting) {
                    Err(format!("the node has not joined a group yet: {}", status.notice))
                } else if status.members.iter().any(|member| member.id == status.node_id && member.closed) {
                    Err("clients cannot connect, because the node's certificate chain is not valid"
                        .to_owned())
                } else {
                    Ok(())
                }
            }),
        ),
        (
            "leader",
            of_status(|status| match status.leader {
                0 => Err("the node has no leader".to_owned()),
                _ => Ok(()),
            }),
        ),
        (
            "caught_up",
            of_status(|status| match status.behind.as_str() {
                "" if status.leader == 0 => Err("progress is unknown without a leader".to_owned()),
                "" => Ok(()),
                reason => Err(reason.to_owned()),
            }),
        ),
        (
            "confirmed",
            of_status(|status| match status.unconfirmed {
                true => Err("the node waits for the controllers to confirm its shard config".to_owned()),
                false => Ok(()),
            }),
        ),
        (
            "store",
            of_status(|status| match status.unhealthy.as_str() {
                "" => Ok(()),
                error => Err(error.to_owned()),
            }),
        ),
        ("not_draining", is_draining),
    ]
}

/// Returns whether all checks passed, and the response body. The body lists every check if `verbose` is set or if any
/// check failed.
pub(crate) fn told(checks: &[Check], verbose: bool) -> (bool, String) {
    let is_well = checks.iter().all(|(_, result)| result.is_ok());
    if is_well && !verbose {
        return (true, "ok\n".to_owned());
    }
    let mut page = String::new();
    for (name, result) in checks {
        let _ = match result {
            Ok(()) => writeln!(page, "[+] {name}: ok"),
            Err(reason) => writeln!(page, "[-] {name}: {reason}"),
        };
    }
    page += if is_well { "ok\n" } else { "failed\n" };
    (is_well, page)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(leader: u64, role: &str) -> Said {
        Said::Status(Box::new(Status { leader, role: role.into(), ..Status::default() }))
    }

    fn is_well(question: Question, said: &Said, is_draining: bool) -> bool {
        told(&checks(question, said, is_draining), false).0
    }

    #[test]
    fn a_node_without_a_majority_lives_and_is_not_ready() {
        let said = status(0, "pre-candidate");
        assert!(is_well(Question::Lives, &said, false) && !is_well(Question::Ready, &said, false));
        let (_, page) = told(&checks(Question::Ready, &said, false), false);
        assert!(
            page.contains("[-] leader: the node has no leader\n") && page.ends_with("failed\n"),
            "{page}"
        );
    }

    #[test]
    fn a_node_that_opens_or_drains_lives_and_is_not_ready() {
        for (said, is_draining) in [(Said::Opening, false), (status(2, "follower"), true)] {
            assert!(is_well(Question::Lives, &said, is_draining), "{said:?}");
            assert!(!is_well(Question::Ready, &said, is_draining), "{said:?}");
        }
        assert!(is_well(Question::Ready, &status(2, "follower"), false));
    }

    #[test]
    fn readiness_fails_while_the_node_is_behind() {
        let said =
            Said::Status(Box::new(Status { leader: 2, behind: "40 behind".into(), ..Status::default() }));
        assert!(is_well(Question::Lives, &said, false));
        let (is_ready, page) = told(&checks(Question::Ready, &said, false), false);
        assert!(!is_ready && page.contains("[-] caught_up: 40 behind\n"), "{page}");
    }

    #[test]
    fn readiness_fails_once_the_certificate_of_the_node_has_expired() {
        let is_ready = |expired| {
            let member =
                |id| eraft_proto::admin::MemberStatus { id, closed: id == expired, ..Default::default() };
            let status =
                Status { node_id: 1, leader: 2, members: vec![member(1), member(2)], ..Status::default() };
            is_well(Question::Ready, &Said::Status(Box::new(status)), false)
        };
        assert!(!is_ready(1) && is_ready(2));
    }

    #[test]
    fn readiness_fails_while_a_shard_node_is_unconfirmed() {
        let said = Said::Status(Box::new(Status { leader: 2, unconfirmed: true, ..Status::default() }));
        assert!(is_well(Question::Lives, &said, false) && !is_well(Question::Ready, &said, false));
    }

    #[test]
    fn caught_up_check_fails_without_a_leader() {
        let (_, page) = told(&checks(Question::Ready, &status(0, "follower"), false), false);
        assert!(page.contains("[-] caught_up: "), "{page}");
    }

    #[test]
    fn a_node_that_says_nothing_does_not_live() {
        assert!(
            !is_well(Question::Lives, &Said::Nothing, false)
                && !is_well(Question::Lives, &Said::Stopped, false)
        );
    }
}
