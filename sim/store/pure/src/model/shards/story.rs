//! Describes the executions of the shard migration models.

use super::{Action, MOVING, Mail, Shards, State, operation};
use crate::core::story::Story;
use crate::model::steps::Narrate;
use crate::shards::clients::{Request, Wants};
use crate::shards::cluster::place_of;
use crate::shards::story::{self, CONTROLLERS, lane};

impl Narrate for Shards {
    fn begin_story(&self, first: &State) -> Story {
        let mut story = Story::new(String::new(), Vec::new(), story::lanes(self.groups, 0));
        story::observe(&mut story, &first.cluster);
        story
    }

    fn narrate(&self, story: &mut Story, before: &State, action: &Action, after: &State) {
        let cluster = &before.cluster;
        let mut at_group = |place: usize, text: &str| {
            story::step(story, cluster, &lane(place), None, format!("{} {text}", lane(place)));
        };
        match action {
            Action::Follow(place) => at_group(*place, "adopts its next config"),
            Action::Stray(place, num) => at_group(*place, &format!("applies config {num} out of order")),
            Action::Report(place) => at_group(*place, "reports its config to the controller"),
            Action::Arrive(Mail::Enter(place, command)) => {
                operation(command)
                    .iter()
                    .for_each(|operation| story::enter(story, cluster, *place, operation));
            }
            Action::Arrive(Mail::Ask(place, shard, task)) => {
                if let Some(((source, question), label)) =
                    task.question(*shard).zip(story::task_label(*place, *shard, task))
                {
                    story.send(label.clone());
                    story.receive_next(&label);
                    story::answer(story, cluster, place_of(source), &question, false);
                }
            }
            Action::Change => {
                let text = story::change(&(&(self.changes)()[before.changed]).into());
                story::step(story, cluster, CONTROLLERS, None, text);
            }
            Action::Append(place, sequence) => {
                let wants = Wants::Append { sequence: *sequence, acknowledged_below: 0 };
                story::serve(story, cluster, *place, &Request { client: 1, shard: MOVING, wants });
            }
        }
        story::observe(story, &after.cluster);
    }
}
