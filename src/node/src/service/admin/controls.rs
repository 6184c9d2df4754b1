//! Runtime administration of a node, other than membership: settings, log levels, draining and profiling.

use std::time::Duration;

use tonic::Status;

use eraft_env::BoxFuture;
use eraft_proto::admin::{
    DrainReply, LogLevelReply, LogLevelRequest, ProfileReply, Setting, SettingsReply, SettingsRequest,
};

/// The settings of the process that runs a node.
pub trait Controls: Send + Sync + 'static {
    /// Returns all settings with their current values.
    fn settings(&self) -> Vec<Setting>;

    /// Changes a setting, or returns the reason for rejecting the change.
    fn set(&self, name: &str, value: &str) -> BoxFuture<Result<(), String>>;

    /// Adds `filter` to the log filter for `time`, or returns the reason for rejecting it.
    fn log_for(&self, filter: &str, time: Duration) -> Result<(), String>;

    /// Removes the temporary log filter.
    fn revert_log(&self);

    /// The current log filter and, if it is temporary, its remaining duration.
    fn log_level(&self) -> (String, Option<Duration>);

    /// Drains the node or returns it to service. Returns whether the node is the leader afterwards, or the reason for
    /// the failure.
    fn drain(&self, is_drained: bool) -> BoxFuture<Result<bool, String>>;

    /// Records a CPU profile for the given number of seconds, and then collects heap statistics.
    fn profile(&self, seconds: u64) -> BoxFuture<ProfileReply>;
}

/// The answer of a node that was started by a program without settings.
fn none() -> Status {
    Status::unimplemented(
        "this node is embedded in another program and does not support runtime administration",
    )
}

pub(crate) async fn settings(
    controls: Option<&dyn Controls>,
    SettingsRequest { name, value, .. }: SettingsRequest,
) -> Result<SettingsReply, Status> {
    let controls = controls.ok_or_else(none)?;
    let set = match name.is_empty() {
        true => Ok(()),
        false => controls.set(&name, &value).await,
    };
    Ok(SettingsReply { settings: controls.settings(), refused: set.err().unwrap_or_default() })
}

pub(crate) async fn drain(controls: Option<&dyn Controls>, is_drained: bool) -> Result<DrainReply, Status> {
    Ok(match controls.ok_or_else(none)?.drain(is_drained).await {
        Ok(leads) => DrainReply { leads, refused: String::new() },
        Err(refused) => DrainReply { leads: false, refused },
    })
}

pub(crate) async fn profile(controls: Option<&dyn Controls>, seconds: u64) -> Result<ProfileReply, Status> {
    Ok(controls.ok_or_else(none)?.profile(seconds).await)
}

pub(crate) fn log_level(
    controls: Option<&dyn Controls>,
    LogLevelRequest { filter, for_ms, revert, .. }: LogLevelRequest,
) -> Result<LogLevelReply, Status> {
    let controls = controls.ok_or_else(none)?;
    if revert {
        controls.revert_log();
    }
    let set = match filter.is_empty() {
        true => Ok(()),
        false => controls.log_for(&filter, Duration::from_millis(for_ms)),
    };
    let (filter, left) = controls.log_level();
    let left_ms = left.map_or(0, |left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX).max(1));
    Ok(LogLevelReply { filter, left_ms, refused: set.err().unwrap_or_default() })
}
