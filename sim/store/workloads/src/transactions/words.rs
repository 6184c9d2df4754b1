//! Describes calls, their results and the states of keys in the messages of violations.

use eraft_client::ErrorCode;
use eraft_machine::txn::keys_of;
use eraft_sim_oracles::observer::wording;
use eraft_sim_pure::diagnosis::{Key, Statement, Value};
use eraft_sim_pure::reference::transaction::KeyState;
use eraft_sim_pure::statement;
use eraft_sim_pure::words::command::transaction_words;

use super::{Call, Outcome};

/// `call 7 of c1 (put t/r1, get t/r2)`.
pub(super) fn call(number: usize, call: &Call) -> Statement {
    let operations = transaction_words(&call.transaction);
    let named = statement!("call {number} of {client} ({operations})", client = wording::client(call.client));
    keys_of(&call.transaction).map(Key).fold(named, Statement::about)
}

/// `"v" (version 5, created at version 3, lease 00000000000000a1)`, or `no value`.
pub(super) fn state(state: &KeyState) -> String {
    let KeyState { value, version, created, lease, has_ttl } = state;
    let details = [
        (*version != 0).then(|| format!("version {version}")),
        (created != version).then(|| format!("created at version {created}")),
        (*lease != 0).then(|| format!("lease {lease:016x}")),
        has_ttl.then(|| "with a time to live".to_owned()),
    ];
    let details: Vec<String> = details.into_iter().flatten().collect();
    let value = statement!("{value}", value = Value(value.as_ref()));
    if details.is_empty() { value.to_string() } else { format!("{value} ({})", details.join(", ")) }
}

/// What a call has returned.
pub(super) fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Executed { succeeded, results } => {
            let results: Vec<String> = results.iter().map(state).collect();
            let branch = if *succeeded { "then" } else { "else" };
            format!("[{}] from its `{branch}` branch", results.join(", "))
        }
        Outcome::NotExecuted => "a rejection".to_owned(),
        Outcome::LeaseNotFound => format!("the error {}", ErrorCode::LeaseNotFound),
    }
}

/// Describes a `repetition` of `call` that has returned `second` instead of `first`.
pub(super) fn repeated(
    call: Statement,
    repetition: &str,
    first: &Outcome,
    second: &Result<Outcome, ErrorCode>,
) -> Statement {
    statement!(
        "{call} returned {expected}, but {repetition} with the same idempotency key returned {actual}",
        call,
        expected = outcome(first),
        actual = second.as_ref().map_or_else(|code| format!("the error {code}"), outcome)
    )
}

#[cfg(test)]
mod tests {
    use eraft_proto::txn::Action;

    use super::super::inputs::{only, operation};
    use super::*;

    #[test]
    fn repeated_names_the_client_its_keys_and_both_results() {
        let transaction = only([operation(Action::Get, "t/r1")]);
        let named = call(7, &Call { client: 2, transaction, ..Call::default() });
        let found = KeyState { value: Some("v".into()), version: 5, created: 5, ..KeyState::default() };
        let read = |state| Outcome::Executed { succeeded: true, results: vec![state] };
        let message = repeated(named, "its repetition", &read(found), &Ok(read(KeyState::default())));
        let diagnosis = message.diagnosis();
        assert_eq!(diagnosis.clients, ["c2"]);
        assert_eq!(diagnosis.keys, ["t/r1"]);
        assert_eq!(diagnosis.expected.as_deref(), Some("[\"v\" (version 5)] from its `then` branch"));
        assert_eq!(diagnosis.actual.as_deref(), Some("[no value] from its `then` branch"));
    }
}
