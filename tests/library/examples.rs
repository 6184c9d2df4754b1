//! Runs the examples. Each checks by itself what it shows.

#[path = "../../examples/backup.rs"]
mod backup;
#[path = "../../examples/client.rs"]
mod client;
#[path = "../../checker/examples/http.rs"]
mod http;
#[path = "../../examples/own_machine.rs"]
mod own_machine;

#[test]
fn backup_example_restores_the_imported_keys() {
    backup::main().expect("it runs to its end");
}

#[test]
fn a_client_reads_writes_and_competes() {
    client::main().expect("it runs to its end");
}

#[test]
fn a_service_is_recorded_and_its_history_checked() {
    http::main().expect("it runs to its end");
}

#[test]
fn an_own_machine_is_replicated() {
    own_machine::main().expect("it runs to its end");
}
