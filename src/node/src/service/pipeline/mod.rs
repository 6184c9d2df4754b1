//! Takes each request from its stream to the replica, and its reply back. It knows the wire protocol, but no state machine: `Served`
//! translates for the machine, and `Services` executes the request.

pub(crate) mod answered;
pub(crate) mod audit;
pub(crate) mod erased;
pub(crate) mod flow;
pub(crate) mod in_flight;
pub(crate) mod load;
pub(crate) mod measured;
pub(crate) mod members;
pub(crate) mod replies;
pub(crate) mod requests;
pub(crate) mod route;
pub(crate) mod served;
pub(crate) mod stamps;
pub(crate) mod streams;
