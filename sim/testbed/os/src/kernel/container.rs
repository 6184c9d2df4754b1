//! The description of a new host, which may have an image as its root.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use super::interface::{Device, Host};
use crate::tree::Tree;

/// What a host has from the start.
#[derive(Clone, Debug, Default)]
pub struct HostSetup {
    /// The names that resolve to its address. The first one is its host name. Several hosts may share another one.
    pub names: Vec<String>,
    /// Its address, if that is fixed.
    pub address: Option<Ipv4Addr>,
    /// The real paths that its programs see under the same absolute paths, read-only.
    pub mounts: Vec<PathBuf>,
    /// Whether programs start with the loader on its own disk, see no other host's disk, and find the usual users and files.
    pub has_own_root: bool,
    /// Its image, which takes the place of the mounts.
    pub container: Option<Container>,
    /// Set if it finds other hosts as a service of Docker Compose does, by DNS.
    pub service: Option<Service>,
}

/// How a service is attached to its network. The DNS server knows it only while it is [registered](super::set_registered).
#[derive(Clone, Debug)]
pub struct Service {
    /// A further name, which only the DNS server knows.
    pub container_name: Option<String>,
    /// Each of its names also resolves with one of these as its domain.
    pub networks: Vec<String>,
    /// Whether its interface lists an IPv6 address.
    pub has_ipv6: bool,
}

/// The root of a host whose processes begin as user 0.
#[derive(Clone, Debug)]
pub struct Container {
    /// The files of its image, which are copied on write.
    pub root: Arc<Tree>,
    /// Whether programs can change only its volumes.
    pub is_read_only: bool,
    /// Its other devices. One that lies inside another follows it.
    pub volumes: Vec<Volume>,
    /// The user and group that own what [`add_file`](super::add_file) and [`add_link`](super::add_link) put on its disk.
    pub owner: (u32, u32),
    /// Whether process 1 is an init process, and not the main program.
    pub has_init: bool,
    /// The signal of [`Kernel::terminate`](super::Kernel::terminate).
    pub stop_signal: i32,
}

/// A device of a [`Container`].
#[derive(Clone, Debug)]
pub struct Volume {
    /// Where it is mounted. Missing directories are created.
    pub path: PathBuf,
    /// What it begins with.
    pub source: VolumeSource,
    /// Whether this host cannot change it.
    pub is_read_only: bool,
}

/// The contents of a [`Volume`].
#[derive(Clone, Debug)]
pub enum VolumeSource {
    /// It begins with what the image has at its path.
    Image,
    /// It is an empty `tmpfs`.
    Memory,
    /// It is a device, as when `/dev/null` hides a file.
    Device(Device),
    /// It begins with the node of a tree at a position, which may be a regular file.
    Tree(Arc<Tree>, usize),
    /// It is the volume at a path of a host, which may be a later one or this one. That host's faults apply to it.
    Shared(Host, PathBuf),
}
