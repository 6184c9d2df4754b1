//! Assertions about leaders and terms.

use std::collections::{BTreeMap, BTreeSet};

use eraft::types::{NodeId, Term};

use super::{Backend, Deadline, Interpreter, StepResult};

impl<B: Backend> Interpreter<B> {
    pub(super) async fn one_leader(&mut self, name: Option<&str>, within_ms: u64) -> StepResult {
        let deadline = Deadline::new::<B>(within_ms);
        loop {
            let mut leaders: BTreeMap<Term, Vec<NodeId>> = BTreeMap::new();
            for (node, role) in self.backend.roles(&self.isolated).await {
                if role.is_leader {
                    leaders.entry(role.term).or_default().push(node);
                }
            }
            if let Some((term, several)) = leaders.iter().find(|(_, leaders)| leaders.len() > 1) {
                return Err(format!("term {term} has {} leaders", several.len()));
            }
            if let Some((_, latest)) = leaders.last_key_value() {
                if let Some(name) = name {
                    self.names.give(name, latest[0]);
                }
                return Ok(());
            }
            if !deadline.wait().await {
                return Err(format!("no connected node leads within {} ms", deadline.ms()));
            }
        }
    }

    pub(super) async fn followed(&self, within_ms: u64) -> StepResult {
        let deadline = Deadline::new::<B>(within_ms);
        while !self.backend.follow_one_leader(&self.isolated).await {
            if !deadline.wait().await {
                return Err(format!(
                    "not every connected node follows one leader within {} ms",
                    deadline.ms()
                ));
            }
        }
        Ok(())
    }

    pub(super) async fn no_leader(&self) -> StepResult {
        let roles = self.backend.all_roles(&BTreeSet::new()).await?;
        match roles.iter().find(|(_, role)| role.is_leader) {
            Some((node, role)) => Err(format!("{node} believes to lead term {}", role.term)),
            None => Ok(()),
        }
    }

    pub(super) async fn same_term(&mut self, unchanged: bool) -> StepResult {
        let roles = self.backend.all_roles(&self.isolated).await?;
        let first = roles.values().next().map(|role| role.term).unwrap_or_default();
        if let Some((node, role)) = roles.iter().find(|(_, role)| role.term != first) {
            return Err(format!("{node} is in term {}, another node in term {first}", role.term));
        }
        if first == Term(0) {
            return Err("no node has a term yet".to_owned());
        }
        match self.term.replace(first) {
            Some(before) if unchanged && before != first => {
                Err(format!("the term went from {before} to {first} although nothing was wrong"))
            }
            _ => Ok(()),
        }
    }
}
