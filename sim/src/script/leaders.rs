//! Assertions about leaders and terms.

use std::collections::{BTreeMap, BTreeSet};

use eraft_base::types::{NodeId, Term};
use eraft_sim_pure::statement;

use super::{Backend, Checked, Deadline, Interpreter};

impl<B: Backend> Interpreter<B> {
    fn not_isolated(&self) -> Vec<NodeId> {
        self.backend.nodes().into_iter().filter(|node| !self.isolated.contains(node)).collect()
    }

    pub(super) async fn one_leader(&mut self, name: Option<&str>, within_ms: u64) -> Checked {
        let deadline = Deadline::new::<B>(within_ms);
        loop {
            let mut leaders: BTreeMap<Term, Vec<NodeId>> = BTreeMap::new();
            for (node, role) in self.backend.roles(&self.isolated).await {
                if role.is_leader {
                    leaders.entry(role.term).or_default().push(node);
                }
            }
            if let Some((term, several)) = leaders.iter().find(|(_, leaders)| leaders.len() > 1) {
                return Err(statement!("{several} all lead term {term}", several, term));
            }
            if let Some((_, latest)) = leaders.last_key_value() {
                if let Some(name) = name {
                    self.names.give(name, latest[0]);
                }
                return Ok(());
            }
            if !deadline.wait().await {
                return Err(statement!(
                    "no connected node leads within {ms} ms; the connected nodes are {nodes}",
                    ms = deadline.ms().to_string(),
                    nodes = self.not_isolated()
                ));
            }
        }
    }

    pub(super) async fn followed(&self, within_ms: u64) -> Checked {
        let deadline = Deadline::new::<B>(within_ms);
        while !self.backend.follow_one_leader(&self.isolated).await {
            if !deadline.wait().await {
                return Err(statement!(
                    "not every connected node follows one leader within {ms} ms; the connected nodes are \
                     {nodes}",
                    ms = deadline.ms().to_string(),
                    nodes = self.not_isolated()
                ));
            }
        }
        Ok(())
    }

    pub(super) async fn no_leader(&self) -> Checked {
        let roles = self.backend.all_roles(&BTreeSet::new()).await?;
        match roles.iter().find(|(_, role)| role.is_leader) {
            Some((node, role)) => Err(statement!(
                "{node} still considers itself the leader of term {term}",
                node,
                term = role.term
            )),
            None => Ok(()),
        }
    }

    pub(super) async fn same_term(&mut self, unchanged: bool) -> Checked {
        let roles = self.backend.all_roles(&self.isolated).await?;
        let first = roles.values().next().map(|role| role.term).unwrap_or_default();
        if let Some((node, role)) = roles.iter().find(|(_, role)| role.term != first) {
            return Err(statement!(
                "{node} is in term {actual}, but {other} is in term {expected}",
                node,
                actual = role.term,
                other = roles.keys().next(),
                expected = first
            ));
        }
        if first == Term(0) {
            return Err("no node has a term yet".into());
        }
        match self.term.replace(first) {
            Some(before) if unchanged && before != first => Err(statement!(
                "the term of {nodes} went from {expected} to {actual} although nothing was wrong",
                nodes = self.not_isolated(),
                expected = before,
                actual = first
            )),
            _ => Ok(()),
        }
    }
}
