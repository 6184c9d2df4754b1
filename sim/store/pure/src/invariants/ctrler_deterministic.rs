//! ctrler.deterministic: all controllers compute and return the same configs.
//!
//! Source: state machine replication (Schneider 1990). eRaft's controllers returned different configs for the same
//! query after a restart (B2), and assigned shards in hash map order (B32).

use eraft_base::types::NodeId;
use eraft_machine::ctrler::{Config, SHARDS_DEFAULT};

use super::configs::{Asked, Kept, Told};

/// The invariant.
#[derive(Default)]
pub struct Deterministic {
    pub(super) judged: u64,
}

impl Deterministic {
    /// Checks a config that `node` made: it has to be the same as the other controllers'.
    pub(super) fn made(&mut self, node: NodeId, config: &Config, kept: &Kept) -> Result<(), String> {
        let Some(known) = kept.get(&config.num) else { return Ok(()) };
        self.judged += 1;
        if known == config {
            return Ok(());
        }
        Err(format!(
            "{node} made another config {} than a controller before it: {}",
            config.num,
            difference(known, config)
        ))
    }

    /// Checks the config in an answer to an operator.
    pub(super) fn told(&mut self, asked: &Asked, told: &Told, kept: &Kept) -> Result<(), String> {
        let (Asked::Query(number), Told::Config(Some(config), ..)) = (asked, told) else { return Ok(()) };
        self.judged += 1;
        if let Some(number) = number
            && *number != config.num
        {
            return Err(format!("a question for config {number} was answered with config {}", config.num));
        }
        // The answer may come from a controller that has applied no command yet. The number of shards is chosen by the
        // first command.
        if *config == Config::empty(SHARDS_DEFAULT) {
            return Ok(());
        }
        match kept.get(&config.num) {
            Some(known) if known != config => Err(format!(
                "an answer has another config {} than was made: {}",
                config.num,
                difference(known, config)
            )),
            // Config 0 is empty, and exists before the first command.
            None if config.num.0 > 0 => {
                Err(format!("an answer has config {}, which nobody made", config.num))
            }
            _ => Ok(()),
        }
    }
}

fn difference(one: &Config, other: &Config) -> String {
    let shards = one.placements().zip(&other.shards).find(|((_, one), other)| one != other);
    match shards {
        Some(((shard, one), other)) => format!("shard {shard} is {one:?} there and {other:?} here"),
        None => "other groups or addresses".to_owned(),
    }
}
