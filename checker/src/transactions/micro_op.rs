//! The reads and writes that a transaction consists of, and their JSON form.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// One read or write of a transaction. Its first field is the key.
///
/// In JSON it is an array such as `["append",1,3]`, `["w",1,3]`, `["r",1,null]` or `["r",1,[2,3]]`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MicroOp<T = u64> {
    /// Appends an element to a list.
    Append(T, T),
    /// Sets a register.
    Write(T, T),
    /// A read. It has `None` in a request, and in the result for an unwritten register or an empty list.
    Read(T, Option<T>),
    /// The result of a read of a list.
    ReadList(T, Vec<T>),
}

impl<T: Serialize> Serialize for MicroOp<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            MicroOp::Append(key, element) => ("append", key, element).serialize(serializer),
            MicroOp::Write(key, value) => ("w", key, value).serialize(serializer),
            MicroOp::Read(key, value) => ("r", key, value).serialize(serializer),
            MicroOp::ReadList(key, list) => ("r", key, list).serialize(serializer),
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected null, a value or a list of values")]
enum Argument<T> {
    One(Option<T>),
    Many(Vec<T>),
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for MicroOp<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (name, key, argument) = <(String, T, Argument<T>)>::deserialize(deserializer)?;
        match (name.as_str(), argument) {
            ("append", Argument::One(Some(element))) => Ok(MicroOp::Append(key, element)),
            ("w", Argument::One(Some(value))) => Ok(MicroOp::Write(key, value)),
            ("r", Argument::One(value)) => Ok(MicroOp::Read(key, value)),
            ("r", Argument::Many(list)) => Ok(MicroOp::ReadList(key, list)),
            ("append" | "w", _) => Err(D::Error::custom(format!("{name:?} requires a single value"))),
            _ => Err(D::Error::unknown_variant(&name, &["append", "w", "r"])),
        }
    }
}
