//! Describes the executions of the session models.

use eraft_messages::kv::RefusedReason;

use super::{Action, Reply, Request, Says, Sessions, State};
use crate::core::story::{Label, Story};
use crate::model::steps::Narrate;

/// The lane of the state machine.
const STORE: &str = "store";

pub(super) fn subject(sequence: u64) -> String {
    if sequence == 0 { "OpenSession".to_owned() } else { format!("write {sequence}") }
}

fn request_label(request: &Request) -> Label {
    let from = format!("c{}", request.client);
    Label { from, to: STORE.to_owned(), kind: "request", text: subject(request.sequence) }
}

fn reply_label(reply: &Reply) -> Label {
    let outcome = match reply.says {
        Says::Refused(reason) => match RefusedReason::try_from(reason) {
            Ok(RefusedReason::RefusedSessionExpired) => "rejected: the session has expired",
            Ok(RefusedReason::RefusedStaleSequence) => "rejected: stale sequence number",
            Ok(RefusedReason::RefusedAboveWindow) => "rejected: beyond the session's window",
            Ok(RefusedReason::RefusedSessionsFull) => "rejected: no session is free",
            _ => "rejected",
        },
        _ => "success",
    };
    let text = format!("the reply to {} ({outcome})", subject(reply.sequence));
    Label { from: STORE.to_owned(), to: format!("c{}", reply.client), kind: "reply", text }
}

impl Narrate for Sessions {
    fn begin_story(&self, _: &State) -> Story {
        let clients = (1..=self.clients).map(|client| format!("c{client}"));
        Story::new(String::new(), Vec::new(), [STORE.to_owned()].into_iter().chain(clients).collect())
    }

    fn narrate(&self, story: &mut Story, before: &State, action: &Action, after: &State) {
        let of_client = |client: &u64, text: &str| (format!("c{client}"), format!("c{client} {text}"), None);
        let (lane, text, delivered) = match action {
            Action::Open(client) => of_client(client, "sends OpenSession"),
            Action::Send(client) => of_client(client, "sends its next write"),
            Action::Retry(client, sequence) => of_client(client, &format!("retries {}", subject(*sequence))),
            Action::Apply { request, stays } => {
                let label = request_label(request);
                let copy = if *stays { ", and a duplicate stays in flight" } else { "" };
                (
                    STORE.to_owned(),
                    format!("the store applies {} of {}{copy}", label.text, label.from),
                    Some(label),
                )
            }
            Action::Receive(reply) => {
                let label = reply_label(reply);
                (label.to.clone(), label.delivery(), Some(label))
            }
            Action::Tick => (STORE.to_owned(), "the leader's clock advances".to_owned(), None),
        };
        story.step(lane, text);
        story.mark("step", Vec::new());
        delivered.iter().for_each(|label| story.receive(label));
        after.requests.difference(&before.requests).for_each(|request| story.send(request_label(request)));
        for label in after.replies.difference(&before.replies).map(reply_label) {
            story.effect(STORE, format!("sends {}", label.text));
            story.send(label);
        }
    }
}
