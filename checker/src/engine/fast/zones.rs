//! Orders the chains. Forward zones must not overlap, and each backward zone needs a point outside all of
//! them. See [`super`] for the algorithm.

use crate::engine::fast::Proof;
use crate::engine::fast::reason::{Span, Why};
use crate::sorted::by_rank;

/// When a chain must be, or may be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Zone {
    /// The write that it begins with.
    pub(super) root: u32,
    /// The first return, and the operation that it belongs to.
    pub(super) first_return: u32,
    pub(super) returned: u32,
    /// The last invocation, and the operation that it belongs to.
    pub(super) last_call: u32,
    pub(super) called: u32,
}

impl Zone {
    fn is_forward(&self) -> bool {
        self.first_return < self.last_call
    }

    pub(super) fn span(&self) -> Span {
        let shown = super::NONE;
        Span { returned: self.returned, called: self.called, returned_shown: shown, called_shown: shown }
    }
}

/// Why some zones cannot be arranged: of these two, each must come before the other. Either both are forward and overlap, or the
/// second is backward and lies inside the first. The content at first is the first.
pub(super) struct Conflict(pub(super) [u32; 2]);

impl Conflict {
    /// The contradiction. `support` tells what makes the contents of a chain.
    pub(super) fn proof(self, span: impl Fn(u32) -> Span, support: impl Fn(u32) -> Vec<u32>) -> Proof {
        let support = self.0.into_iter().flat_map(support).collect();
        let [one, other] = self.0.map(span);
        let why = Why::Around { one, other };
        Proof { why, support }
    }
}

/// Gives the numbers of the zones to `add` in an order in which their chains are a linearization. They are asked for in the
/// order of their last invocations.
///
/// Where any two forward zones overlap, so do two neighbours in that order. A backward zone waits for the next forward one:
/// that goes before it if it begins before it.
pub(super) fn arrange(
    zones: &[Zone],
    by_last_call: impl Iterator<Item = u32>,
    mut add: impl FnMut(u32),
) -> Result<(), Conflict> {
    let mut last_forward: Option<u32> = None;
    let mut waiting: Vec<u32> = Vec::new();
    for number in by_last_call {
        let zone = &zones[number as usize];
        if !zone.is_forward() {
            waiting.push(number);
            continue;
        }
        if let Some(last) = last_forward
            && zone.first_return < zones[last as usize].last_call
        {
            let mut pair = [last, number];
            // Sorted by first return, so that the zone of the initial content always comes first.
            by_rank(&mut pair, |number| [zones[*number as usize].first_return as usize, 0]);
            return Err(Conflict(pair));
        }
        let behind = waiting.partition_point(|inner| zones[*inner as usize].last_call <= zone.first_return);
        waiting[..behind].iter().for_each(|before| add(*before));
        add(number);
        for inner in waiting.drain(..).skip(behind) {
            // Right behind the forward zone, if it can wait so long.
            if zones[inner as usize].first_return < zone.last_call {
                return Err(Conflict([number, inner]));
            }
            add(inner);
        }
        last_forward = Some(number);
    }
    waiting.into_iter().for_each(add);
    Ok(())
}
