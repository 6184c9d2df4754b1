//! The headers with which a client learns its cluster's ID and addresses, and keeps its requests out of other clusters.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::rejection::Rejection;
use crate::service::gateway::{Class, Problem};
use eraft_base::errors::ErrorCode;
use eraft_client::Store;
use eraft_client::internal::*;
use eraft_proto::fencing::cluster_mismatch;

const CLUSTER: HeaderName = HeaderName::from_static("eraft-cluster");
pub(super) const DISCOVER: HeaderName = HeaderName::from_static("eraft-discover");
const ADDRESS: HeaderName = HeaderName::from_static("eraft-address");
const MEMBERS: HeaderName = HeaderName::from_static("eraft-members");

/// Rejects a request that names another cluster than `own`, which is 0 while it is not known.
pub(super) fn check(request: &HeaderMap, own: impl Fn() -> u64) -> Result<(), Rejection> {
    for value in request.get_all(CLUSTER) {
        let wanted = value.to_str().ok().and_then(|text| u64::from_str_radix(text, 16).ok());
        let wanted = wanted.ok_or_else(|| {
            Problem::invalid(format!(
                "eraft-cluster: invalid value {value:?}; expected the cluster_uid of `eraft status -o json`"
            ))
        })?;
        match own() {
            0 => {
                let detail = "this server does not know its cluster yet; repeat the request at another one";
                return Err(Problem::new(Class::Unavailable, ErrorCode::NodeUnavailable, detail).into());
            }
            own if own != wanted => {
                let detail = cluster_mismatch(own, wanted);
                return Err(Rejection::new(StatusCode::MISDIRECTED_REQUEST, ErrorCode::WrongCluster, detail));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the response headers that describe the cluster, for a request with [`DISCOVER`].
pub(super) fn describe(store: &Store) -> Vec<(HeaderName, HeaderValue)> {
    let id = store.cluster_id();
    if id == 0 {
        return Vec::new();
    }
    let mut headers = vec![(CLUSTER, format!("{id:016x}"))];
    // A standalone gateway names no nodes, because its clients must not bypass it.
    if let Some((own, members)) = store.host_and_members() {
        headers.extend([(ADDRESS, own), (MEMBERS, members.join(","))]);
    }
    headers.into_iter().filter_map(|(name, value)| Some((name, value.try_into().ok()?))).collect()
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;

    use super::*;

    #[test]
    fn check_admits_only_requests_that_name_no_cluster_or_this_one() {
        let status = |named: &[&'static str], own: u64| {
            let request = named.iter().map(|id| (CLUSTER, HeaderValue::from_static(id))).collect();
            check(&request, || own).map_or_else(|error| error.into_response().status().as_u16(), |()| 200)
        };
        assert_eq!([status(&[], 0), status(&[], 10), status(&["000000000000000a"], 10)], [200; 3]);
        assert_eq!([status(&["b"], 10), status(&["a", "b"], 10), status(&["a"], 0)], [421, 421, 503]);
        assert_eq!([status(&[""], 10), status(&["prod"], 10)], [400; 2]);
    }
}
