//! The code that is generated from `proto/`. Its modules refer to each other by their package names.
#![allow(clippy::all, rust_2018_idioms)]

pub use self::eraft::etcd::v1 as internal;
pub use self::etcdserverpb as pb;
pub use self::mvccpb::{Event, KeyValue, event::EventType};

pub mod mvccpb {
    include!("generated/mvccpb.rs");
    include!("generated/mvccpb.serde.rs");
}

pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
    include!("generated/etcdserverpb.serde.rs");
}

pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
    include!("generated/v3lockpb.serde.rs");
}

pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
    include!("generated/v3electionpb.serde.rs");
}

pub mod health {
    include!("generated/grpc.health.v1.rs");
    include!("generated/grpc.health.v1.serde.rs");
}

pub mod eraft {
    pub mod etcd {
        pub mod v1 {
            include!("generated/eraft.etcd.v1.rs");
        }
    }
}
