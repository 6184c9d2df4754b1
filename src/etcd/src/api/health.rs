//! gRPC's health checks. As in etcd, they do not depend on a leader.

use std::sync::Arc;

use futures_util::Stream;

use super::wire::Requests;
use crate::error::{Error, Result};
use crate::member::Member;
use crate::proto::health::{HealthCheckRequest, HealthCheckResponse, ServingStatus};

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

pub async fn check(member: Arc<Member>, request: HealthCheckRequest) -> Result<HealthCheckResponse> {
    if !request.service.is_empty() {
        return Err(Error::UnknownService);
    }
    let serves = member.ready.is_set() && !member.stopping.is_set();
    Ok(response(if serves { ServingStatus::Serving } else { ServingStatus::NotServing }))
}

pub fn watch(member: Arc<Member>, requests: Requests) -> impl Stream<Item = Result<HealthCheckResponse>> {
    async_stream::try_stream! {
        let HealthCheckRequest { service } = requests.only().await?;
        if service.is_empty() {
            if !member.ready.is_set() {
                yield response(ServingStatus::NotServing);
                member.ready.wait().await;
            }
            yield response(ServingStatus::Serving);
        } else {
            yield response(ServingStatus::ServiceUnknown);
        }
        // A shutdown ends the stream.
        std::future::pending::<()>().await;
    }
}
