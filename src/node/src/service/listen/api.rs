//! Adds the HTTP and typed gRPC APIs to the server of a node or of a standalone gateway.

use tonic_reflection::server::Builder;

use super::{Routes, TypedServer, for_clients};
use crate::service::gateway::Gateway;
use crate::service::gateway::http::{HttpApi, Readiness};
use eraft_env::timers::Clock;
use eraft_proto::api::{coordination_server, key_value_server, locks_server, prefixes_server};

/// Adds the APIs of `gateway` to `routes`. `advertised` is the server's own host name, if it has one.
pub(crate) fn add_apis(
    routes: Routes,
    gateway: Gateway,
    clock: Clock,
    advertised: Option<&str>,
    readiness: Readiness,
) -> Routes {
    const VALID: &str = "the build script has compiled the descriptors";
    let reflection = || {
        Builder::configure()
            .register_encoded_file_descriptor_set(eraft_proto::API_DESCRIPTORS)
            .with_service_name(key_value_server::SERVICE_NAME)
            .with_service_name(coordination_server::SERVICE_NAME)
            .with_service_name(locks_server::SERVICE_NAME)
            .with_service_name(prefixes_server::SERVICE_NAME)
    };
    routes
        .add_service(for_clients(TypedServer::key_value(gateway.clone())))
        .add_service(for_clients(TypedServer::coordination(gateway.clone())))
        .add_service(for_clients(TypedServer::locks(gateway.clone())))
        .add_service(for_clients(TypedServer::prefixes(gateway.clone())))
        .add_service(for_clients(reflection().build_v1().expect(VALID)))
        .add_service(for_clients(reflection().build_v1alpha().expect(VALID)))
        .with_http(HttpApi::new(gateway, clock, advertised, readiness))
}
