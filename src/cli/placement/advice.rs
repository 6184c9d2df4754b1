//! Adds advice to refusals of the controllers. The text of a refusal is part of the replicated state and cannot change,
//! so the advice is added here.

use crate::client::{Outcome, Refused};

/// Adds advice to the outcome if it is a refusal that needs some.
pub(super) fn advised<T>(outcome: Outcome<T>) -> Outcome<T> {
    match outcome {
        Outcome::Refused(Refused { unavailable: false, detail }) => {
            Outcome::Refused(Refused { unavailable: false, detail: with_advice(detail) })
        }
        other => other,
    }
}

/// Returns the text of a refusal with advice.
pub(super) fn with_advice(detail: String) -> String {
    let advice = if detail.ends_with(" is not joined") {
        "list the joined groups with `eraft query`; use `eraft join` to add a group, or to re-add one that \
         left (its addresses may differ)"
    } else if detail.starts_with("shard ") && detail.contains(" does not exist") {
        "use a shard in that range"
    } else if detail.ends_with(" is not pinned") {
        "list the pinned shards with `eraft query`; `eraft move` pins a shard"
    } else {
        return detail;
    };
    format!("{detail}; {advice}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::ctrler::Refusal;
    use crate::types::{GroupId, ShardId};

    #[test]
    fn the_controllers_words_are_known() {
        for (refusal, advice) in [
            (Refusal::UnknownGroup(GroupId(9)), "eraft join"),
            (Refusal::UnknownShard { shard: ShardId(10), shards: 10 }, "use a shard in that range"),
            (Refusal::NotPinned(ShardId(3)), "eraft move"),
        ] {
            let said = refusal.to_string();
            let advised = with_advice(said.clone());
            assert!(advised.starts_with(&said) && advised.contains(advice), "{advised}");
        }
        let clear = Refusal::NothingChanges.to_string();
        assert_eq!(with_advice(clear.clone()), clear);
    }

    #[test]
    fn only_a_refusal_gets_advice() {
        let detail = "group 9 is not joined".to_owned();
        let refused = |unavailable| Outcome::<()>::Refused(Refused { unavailable, detail: detail.clone() });
        assert_eq!(advised(refused(true)), refused(true), "nobody was asked");
        assert_ne!(advised(refused(false)), refused(false));
        assert_eq!(advised(Outcome::<()>::Unknown(detail.clone())), Outcome::Unknown(detail));
    }
}
