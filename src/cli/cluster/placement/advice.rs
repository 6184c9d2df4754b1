//! Adds advice to refusals of the controllers. The text of a refusal is part of the replicated state and cannot change,
//! so the advice is added here.

use eraft_base::errors::{ErrorCode, for_display};
use eraft_client::{Outcome, Refused};

/// Adds advice to the outcome if it is a refusal that needs some.
pub(super) fn advised<T>(outcome: Outcome<T>) -> Outcome<T> {
    match outcome {
        Outcome::Refused(refused) if !refused.unavailable => Outcome::Refused(Refused::new(
            refused.code(),
            false,
            with_advice(refused.code(), &refused.detail),
        )),
        other => other,
    }
}

/// Returns the text of a refusal as it is shown to people, followed by any advice for its error code.
pub(super) fn with_advice(code: ErrorCode, detail: &str) -> String {
    let shown = for_display(detail);
    let advice = match code {
        ErrorCode::GroupNotJoined => {
            "list the joined groups with `eraft query`; use `eraft join` to add a group, or to re-add one that \
             left (its addresses may differ)"
        }
        ErrorCode::ShardNotFound => "use a shard in that range",
        ErrorCode::ShardNotPinned => "list the pinned shards with `eraft query`; `eraft move` pins a shard",
        _ => return shown.into_owned(),
    };
    format!("{shown}; {advice}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use eraft_base::types::{GroupId, ShardId};
    use eraft_machine::ctrler::Refusal;

    #[test]
    fn the_controllers_words_are_known() {
        for (refusal, advice) in [
            (Refusal::UnknownGroup(GroupId(9)), "eraft join"),
            (Refusal::UnknownShard { shard: ShardId(10), shards: 10 }, "use a shard in that range"),
            (Refusal::NotPinned(ShardId(3)), "eraft move"),
        ] {
            let said = refusal.to_string();
            let advised = with_advice(refusal.code(), &said);
            assert!(advised.starts_with(&said) && advised.contains(advice), "{advised}");
        }
        let clear = Refusal::GroupTwice(GroupId(9));
        assert_eq!(with_advice(clear.code(), &clear.to_string()), clear.to_string());
    }

    #[test]
    fn only_a_refusal_gets_advice() {
        let detail = "group 9 is not joined".to_owned();
        let refused = |unavailable| {
            Outcome::<()>::Refused(Refused::new(ErrorCode::GroupNotJoined, unavailable, &detail))
        };
        assert_eq!(advised(refused(true)), refused(true), "nobody was asked");
        assert_ne!(advised(refused(false)), refused(false));
        assert_eq!(advised(Outcome::<()>::Unknown(detail.clone())), Outcome::Unknown(detail));
    }
}
