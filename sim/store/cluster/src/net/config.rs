//! Link behavior in the absence of partitions: latency, and rates of loss, duplication, delay and reordering.

use crate::timing::Spread;

/// One direction of a link. Rates are probabilities per message.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LinkConfig {
    /// The one-way latency.
    pub latency: Spread,
    /// The rate of lost messages.
    pub loss: f64,
    /// The rate of duplicated messages.
    pub duplicate: f64,
    /// The rate of messages that take `extra` longer and hold up the messages behind them.
    pub delay: f64,
    /// The rate of messages that take `extra` longer and are overtaken by later ones.
    pub reorder: f64,
    /// The additional time of delayed, reordered and duplicate messages.
    pub extra: Spread,
    /// Throughput of the link; `None` is no limit.
    pub bytes_per_second: Option<u64>,
    /// Bytes of a stream that may be in flight before its sender has to wait.
    pub buffer_bytes: usize,
}

impl Default for LinkConfig {
    /// A quiet data centre, at the scale that the simulated clock allows.
    fn default() -> Self {
        Self {
            latency: Spread::millis(1, 3, 30),
            loss: 0.0,
            duplicate: 0.0,
            delay: 0.0,
            reorder: 0.0,
            extra: Spread::millis(5, 30, 300),
            bytes_per_second: None,
            buffer_bytes: 1 << 20,
        }
    }
}

/// The configuration of the network.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct NetConfig {
    /// The default for links without their own configuration.
    pub link: LinkConfig,
    /// How long it takes to detect a dead connection.
    pub notice: NoticeConfig,
}

/// How long it takes to detect a dead connection, by cause.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NoticeConfig {
    /// The peer process crashed, and its operating system resets the connections.
    pub process_death: Spread,
    /// The peer is silent because of a power failure, a partition, or a firewall that dropped the
    /// connection's state. A kernel can take up to 15 minutes to time out, so most runs end first.
    pub silence: Spread,
    /// A connection attempt gets no response.
    pub connect_timeout: Spread,
}

impl Default for NoticeConfig {
    fn default() -> Self {
        Self {
            process_death: Spread::millis(1, 5, eraft_sim_plan::schedule::DEATH_NOTICE_MS_MAX),
            silence: Spread::millis(500, 60_000, 900_000),
            connect_timeout: Spread::millis(500, 1_000, 3_000),
        }
    }
}

/// The madsim configuration to use with this network. It has no loss and minimal latency, because this module
/// injects all faults and delays itself.
pub fn madsim_config() -> madsim::Config {
    use std::time::Duration;
    let mut config = madsim::Config::default();
    config.net.packet_loss_rate = 0.0;
    config.net.send_latency = Duration::from_nanos(1)..Duration::from_nanos(2);
    config
}
