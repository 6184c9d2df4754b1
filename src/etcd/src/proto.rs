//! The code that is generated from `proto/`. Its modules refer to each other by their package names.
#![allow(clippy::all, rust_2018_idioms)]

pub use self::eraft::etcd::v1 as internal;
pub use self::etcdserverpb as pb;
pub use self::mvccpb::{Event, KeyValue, event::EventType};

pub mod mvccpb {
    tonic::include_proto!("mvccpb");
    include!(concat!(env!("OUT_DIR"), "/mvccpb.serde.rs"));
}

pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.serde.rs"));
}

pub mod eraft {
    pub mod etcd {
        pub mod v1 {
            tonic::include_proto!("eraft.etcd.v1");
        }
    }
}
