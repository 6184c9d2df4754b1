//! Splits the nodes of a search into independent parts, with a union-find structure.

pub(super) struct Parts {
    parents: Vec<u32>,
    /// The size of the part of each root.
    sizes: Vec<u32>,
}

impl Parts {
    pub fn new(nodes: u32) -> Parts {
        Parts { parents: (0..nodes).collect(), sizes: vec![1; nodes as usize] }
    }

    fn root(&mut self, mut node: u32) -> usize {
        while self.parents[node as usize] != node {
            let grandparent = self.parents[self.parents[node as usize] as usize];
            self.parents[node as usize] = grandparent;
            node = grandparent;
        }
        node as usize
    }

    pub fn join(&mut self, one: u32, other: u32) {
        let (one, other) = (self.root(one), self.root(other));
        if one != other {
            let (small, large) =
                if self.sizes[one] < self.sizes[other] { (one, other) } else { (other, one) };
            self.parents[small] = large as u32;
            self.sizes[large] += self.sizes[small];
        }
    }

    /// Returns a number for each node that identifies its part. Smaller parts have smaller numbers, so that a search
    /// finishes them before a large part can exhaust its budget.
    pub fn ranks(mut self) -> Vec<u64> {
        let nodes = 0..self.parents.len() as u32;
        let rank = |node| {
            let root = self.root(node);
            u64::from(self.sizes[root]) << 32 | root as u64
        };
        nodes.map(rank).collect()
    }
}
