//! `member drain`: takes a running node out of service, or returns it to service.

use serde_json::json;

use super::client::GroupArgs;
use super::failure::{Code, Failure};
use super::group::Group;
use super::nodes::{accepted, ask_each, first_failure};
use super::output::Output;
use crate::env::names::one_dialable;
use crate::proto::admin::DrainRequest;
use crate::types::NodeId;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Drain {
    /// ID of the member.
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub id: u64,
    /// End the drain and return the node to service.
    #[arg(long)]
    pub end: bool,
    #[command(flatten)]
    pub group: GroupArgs,
}

impl Drain {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        let done = self.order().await?;
        match output.is_json() {
            true => output.json(&json!({ "node": self.id, "drained": !self.end })),
            false => output.line(&done),
        }
    }

    /// Sends the request to the node and returns a message that describes the result.
    pub(super) async fn order(&self) -> Result<String, Failure> {
        let (mut group, node) = (Group::of(&self.group)?, NodeId(self.id));
        let (_, status) = group.leader().await?;
        let member = status.members.iter().find(|member| member.id == self.id);
        let address = member.and_then(|member| one_dialable(&member.address)).ok_or_else(|| {
            let members: Vec<String> =
                status.members.iter().map(|member| NodeId(member.id).to_string()).collect();
            let message =
                format!("member drain: {node} is not a member; the members are {}", members.join(", "));
            Failure::new(Code::Refused, message)
        })?;
        let request = DrainRequest {
            cluster_id: group.cluster_id.clone(),
            end: self.end,
            expected: group.pin.expected(),
        };
        let within = self.group.reach.timeout;
        let answers = ask_each(vec![address], within, &group.around, |mut node| {
            let request = request.clone();
            Box::pin(async move { accepted(node.drain(request).await?, |reply| &reply.refused) })
        })
        .await;
        let leads = answers.iter().any(|(_, answer)| answer.as_ref().is_ok_and(|reply| reply.leads));
        first_failure("member drain", answers)?;
        if self.end {
            return Ok(format!("{node} is in service"));
        }
        if leads {
            let message = format!(
                "member drain: {node} is drained but is still the leader, because no other member can take \
                 over; it will transfer leadership as soon as one can"
            );
            return Err(Failure::new(Code::Refused, message));
        }
        Ok(format!("{node} is drained"))
    }
}
