//! Changes the membership of a running group with the real CLI commands, by adding a spare node, replacing a
//! member or removing one.

use eraft_base::types::NodeId;
use eraft_env::random::Draw;
use eraft_sim_plan::scenario::ActionKind;
use eraft_sim_plan::scenario::places::Place;

use super::World;
use crate::cluster::status;

/// The share of new members that take the place of another one.
const REPLACING_SHARE: f64 = 0.5;
/// The share of changes that only remove a member, while there is a spare machine.
const LEAVING_SHARE: f64 = 0.3;

impl World {
    /// The nodes that vote in the group at `place`, if its leader tells.
    pub(super) async fn voters(&self, place: Place) -> Option<Vec<NodeId>> {
        let layout = self.cluster.layout();
        let said = status::of_all(layout, &layout.of(place)).await;
        Some(status::voters(layout, &said[&status::leader(&said)?]))
    }

    /// Makes one change, unless another one is being made. It counts as delivered if the group has made it.
    pub(super) async fn change_members(&self, draw: &mut Draw) -> Result<(), String> {
        let Ok(_only_one) = self.changing.try_lock() else { return Ok(()) };
        // The controllers keep their members.
        let places = self.cluster.layout().places().into_keys().filter(|place| *place != Place::Ctrlers);
        let places: Vec<Place> = places.collect();
        let place = if places.len() > 1 { draw.pick(&places) } else { places.first() };
        let Some(place) = place.copied() else { return Ok(()) };
        let layout = self.cluster.layout();
        let said = status::of_all(layout, &layout.of(place)).await;
        let Some(status) = status::leader(&said).map(|leader| &said[&leader]) else { return Ok(()) };
        let addresses: Vec<String> = status.members.iter().map(|member| member.address.clone()).collect();
        let members = addresses.join(",");
        let voters: Vec<_> = status.members.iter().filter(|member| member.role == "voter").collect();
        let leaving = draw.pick(&voters).filter(|_| voters.len() > 2);
        let leaving = leaving.map(|member| (member.id.to_string(), layout.at(&member.address)));
        // A new node takes whichever place in the group is free, so only one place may be open at a time, and only one node
        // may look for it. A node is left over if the group refused it or could not be asked; that one is taken first.
        let is_awaited = status.members.iter().any(|member| member.role == "awaited");
        let is_outside = |id: &NodeId| {
            let is_member = addresses.contains(&layout.nodes()[id].address.to_string());
            Place::of(*id) == place && !is_member && !said.contains_key(id)
        };
        let spare = self.cluster.spares().into_iter().find(is_outside);
        let spare = spare.filter(|_| !is_awaited && !draw.chance(LEAVING_SHARE));
        // A new member comes in addition, or in place of another one.
        let leaving = leaving.filter(|_| spare.is_none() || draw.chance(REPLACING_SHARE));
        let words = match (&spare, &leaving) {
            (Some(_), Some((old, _))) => vec!["replace", old],
            (Some(_), None) => vec!["add"],
            (None, Some((old, _))) => vec!["remove", old],
            (None, None) => return Ok(()),
        };
        let mut words: Vec<String> = ["member"].into_iter().chain(words).map(str::to_owned).collect();
        if let Some(spare) = spare {
            self.cluster.join(spare, &members).map_err(|error| error.to_string())?;
            words.push(layout.nodes()[&spare].address.to_string());
        }
        self.note(&format!("an operator commands: {}", words.join(" ")));
        words.extend(["--cluster".to_owned(), members]);
        let said = self.eraft(words).await?;
        self.count(ActionKind::OpsMembers, said.is_ok());
        if let Some(left) = leaving.and_then(|(_, node)| node).filter(|_| said.is_ok()) {
            self.cluster.leave(left);
        }
        Ok(())
    }
}
