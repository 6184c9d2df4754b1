//! Tests of the built binary as users run it: every command, every exit code, the fields of its JSON.
#![cfg(not(madsim))]

mod admin;
mod alerts;
mod backup;
mod backup_origin;
mod bench;
#[path = "../common/mod.rs"]
mod common;
mod compare;
mod config;
mod connections;
mod container;
mod dashboard;
mod data;
mod deploy;
mod endpoints;
mod endurance;
mod fencing;
mod growing;
mod health;
mod import;
mod inspect;
mod logs;
mod member;
mod members;
mod mistakes;
mod page;
mod placement;
mod processes;
mod prometheus;
mod quickstart;
mod quota;
mod reach;
mod recover;
mod rolling;
mod servers;
mod shell;
mod store;
mod supervisor;
mod support;
mod tls;
mod unknown;
mod untrusted;
mod up;
mod usage;
mod watched;
