//! Converts log positions to and from protobuf.

use eraft_base::types::{Index, Position, Term};

use crate::raft as pb;

impl From<Position> for pb::Position {
    fn from(position: Position) -> Self {
        Self { index: position.index.0, term: position.term.0 }
    }
}

impl From<pb::Position> for Position {
    fn from(position: pb::Position) -> Self {
        Self { index: Index(position.index), term: Term(position.term) }
    }
}
