//! `rebalance`: balances shards by measured load, once or continuously.

use std::time::Duration;

use serde::Serialize;

use super::follow::Followed;
use super::scale::{ScaleArgs, say_waiting, wait, waiting_printer};
use super::{leaders, plan};
use crate::cli::common::client::{Ctrlers, CtrlersArgs, signals};
use crate::cli::common::failure::{Code, Failure};
use crate::cli::common::output::{Output, note};
use crate::cli::common::target::Fallback;
use crate::cli::common::values::positive_ms;
use eraft_base::types::ConfigNum;
use eraft_ops::rebalance::{Balancer, Load, Metric, Plan, RebalanceOptions, apply, measure, shortages};
use eraft_ops::rpc::{ANSWER_MAX, ask_each};
use eraft_ops::status::gather;
use eraft_ops::{Connection, ErrorKind};
use eraft_proto::admin::LogLevelRequest;

#[derive(Clone, Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Rebalance {
    #[command(subcommand)]
    subcommand: Option<Subcommand>,
    /// Make the planned moves. Without this flag or --continuous, nothing changes.
    #[arg(long)]
    apply: bool,
    /// Keep measuring until interrupted, and move shards whenever three windows in a row are unbalanced.
    #[arg(long, conflicts_with = "apply")]
    continuous: bool,
    /// Load to balance: requests, bytes or both.
    #[arg(long, value_name = "METRIC", default_value = "both", value_parser = metric)]
    by: Metric,
    /// Time over which requests are counted.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = positive_ms)]
    window: u64,
    /// Move shards only if a group exceeds its fair share by more than this.
    #[arg(long, value_name = "PERCENT", default_value = "10")]
    threshold: u32,
    /// Maximum number of shards to move in one config. A swap counts as two.
    #[arg(long, value_name = "N", default_value = "8", value_parser = clap::value_parser!(u16).range(2..=256))]
    moves_max: u16,
    #[command(flatten)]
    ctrlers: CtrlersArgs,
    #[command(flatten)]
    scale: ScaleArgs,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Subcommand {
    /// Show which shards a change would move (dry run), or the current distribution if no change is given.
    #[command(after_help = "Examples:
  eraft rebalance plan
  eraft rebalance plan --join 102=10.0.3.1:6001,10.0.3.2:6001,10.0.3.3:6001
  eraft rebalance plan --leave 100 --move 3=101

The numbers of shards are always as even as pins allow, so nothing moves without a change. Changes are applied in
this order: join, leave, move, unpin. Exit code 1 if the controllers would refuse one of them.
If the groups respond, the output includes the sizes, and a warning names each group that cannot store its shards.")]
    Plan(plan::Plan),
    /// Spread the groups' leaders evenly over the machines, for example after a rolling restart.
    #[command(after_help = "Examples:
  eraft rebalance leaders                print a plan
  eraft rebalance leaders --apply

Nodes whose addresses have the same host count as one machine. Members that are drained, offline, lagging or low on
disk space get no leadership. No data moves, and each transfer pauses its group's writes for a few round trips.")]
    Leaders(leaders::Leaders),
}

fn metric(text: &str) -> Result<Metric, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "both" => Ok(Metric::Both),
        "requests" => Ok(Metric::Requests),
        "bytes" => Ok(Metric::Bytes),
        _ => Err("expected requests, bytes or both"),
    }
}

/// The JSON output. Fields may be added but are never renamed.
#[derive(Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    plan: &'a Plan,
    /// The config that the plan was applied in.
    applied: Option<ConfigNum>,
}

impl Rebalance {
    pub(super) async fn run(self, output: Output) -> Result<(), Failure> {
        match self.subcommand {
            Some(Subcommand::Plan(plan)) => return plan.run(output).await,
            Some(Subcommand::Leaders(leaders)) => return leaders.run(output).await,
            None => {}
        }
        let mut options = RebalanceOptions::default();
        (options.metric, options.threshold_percent, options.moves_max) =
            (self.by, self.threshold, self.moves_max.into());
        let window = Duration::from_millis(self.window);
        let scaler = self.scale.scaler(options, window)?;
        let measuring = format!("measuring the load for {}", humantime::format_duration(window));
        if self.continuous {
            let mut signals = signals()?;
            let running = async {
                let say = if scaler.is_some() { waiting_printer(output) } else { say_waiting };
                let ctrlers = loop {
                    match self.connect().await {
                        Err(failure) if failure.code == Code::Unavailable => {
                            wait(say, &failure.message, window).await
                        }
                        connected => break Followed::new(connected?),
                    }
                };
                note(&measuring);
                match scaler {
                    Some(scaler) => self.scale.run(scaler, ctrlers, window, output).await,
                    None => run_continuously(ctrlers, options, window, output).await,
                }
            };
            return tokio::select! {
                biased;
                _ = signals.next() => Ok(()),
                failed = running => failed,
            };
        }
        let ctrlers =
            self.ctrlers.resolve(if self.apply { Fallback::Never } else { Fallback::Silent }).await?;
        let connection = ctrlers.connection()?;
        note(&measuring);
        let load = measure(&connection, window).await?;
        let plan = Plan::new(&load, &options);
        warn_of_shortages(&connection, &load, &plan).await;
        let applied =
            if self.apply && !plan.moves.is_empty() { Some(apply(&connection, &plan).await?) } else { None };
        print(&Report { plan: &plan, applied }, output)
    }

    /// Finds the controllers, and checks that they accept this command. Only [`Code::Unavailable`] is worth waiting for.
    async fn connect(&self) -> Result<Ctrlers, Failure> {
        let ctrlers = self.ctrlers.resolve(Fallback::Never).await?;
        let connection = ctrlers.connection()?;
        let status = gather(&connection).await;
        if let Some(why) = status.total_outage() {
            return Err(match status.nodes.iter().all(|node| node.refuses) {
                true => Failure::new(Code::Refused, format!("rebalance: {why}")),
                false => Failure::new(Code::Unavailable, format!("no controller responds: {why}")),
            });
        }
        if !self.scale.dry_run && lacks_operator_role(&ctrlers, &connection).await {
            let message = "rebalance: moving shards needs the operator role; pass a certificate from `eraft cert client NAME --operator`";
            return Err(Failure::new(Code::Refused, message));
        }
        Ok(ctrlers)
    }
}

/// Reads the controllers' log level, which needs the same role as a change and has no effect.
async fn lacks_operator_role(ctrlers: &Ctrlers, connection: &Connection) -> bool {
    let addresses = ctrlers.addresses.nodes().into_values().collect();
    let answers = ask_each(addresses, ANSWER_MAX, &connection.surroundings, |mut client| {
        Box::pin(async move {
            let answer = client.log_level(LogLevelRequest::default()).await;
            Ok(answer.is_err_and(|status| status.code() == tonic::Code::PermissionDenied))
        })
    });
    answers.await.into_iter().any(|(_, is_denied)| is_denied.unwrap_or(false))
}

async fn run_continuously(
    mut ctrlers: Followed,
    options: RebalanceOptions,
    window: Duration,
    output: Output,
) -> Result<(), Failure> {
    let mut balancer = Balancer::new(options);
    loop {
        let round = ctrlers.round(async |connection| {
            let error = match measure(connection, window).await {
                Ok(load) => {
                    let Some(plan) = balancer.observe(load.clone()) else { return Ok(()) };
                    warn_of_shortages(connection, &load, &plan).await;
                    match apply(connection, &plan).await {
                        Ok(config) => return print(&Report { plan: &plan, applied: Some(config) }, output),
                        Err(error) => error,
                    }
                }
                Err(error) if error.kind == ErrorKind::Unavailable => error,
                Err(error) => return Err(error.into()),
            };
            wait(say_waiting, &error.message, window).await;
            Ok(())
        });
        match round.await {
            Ok(result) => result?,
            Err(failure) => wait(say_waiting, &failure.message, window).await,
        }
    }
}

async fn warn_of_shortages(connection: &Connection, load: &Load, plan: &Plan) {
    shortages(connection, load, plan).await.iter().for_each(|shortage| note(&shortage.warning()));
}

fn print(report: &Report<'_>, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        return output.json(report);
    }
    let Plan { config, requests_per_second, moves, groups, .. } = report.plan;
    let percent = |fraction: f64| format!("{:.1}%", fraction.abs() * 100.0);
    output.line(&format!("config {config}: {requests_per_second:.0} requests per second"))?;
    let rows = groups.iter().map(|it| {
        let shares = [it.now.requests, it.after.requests, it.now.bytes, it.after.bytes];
        std::iter::once(it.group.to_string()).chain(shares.map(percent)).collect()
    });
    output.rows(&["GROUP", "REQUESTS", "AFTER", "BYTES", "AFTER"], rows.collect())?;
    if moves.is_empty() {
        return output
            .line("Nothing to move: the load is balanced or negligible, or no move would improve it.");
    }
    let rows = moves.iter().map(|it| {
        vec![
            it.shard.to_string(),
            it.from.to_string(),
            it.to.to_string(),
            percent(it.load.requests),
            percent(it.load.bytes),
        ]
    });
    output.rows(&["SHARD", "FROM", "TO", "REQUESTS", "BYTES"], rows.collect())?;
    output.line(&match report.applied {
        Some(applied) => format!("OK: config {applied}. To undo it, run: eraft rollback {config}"),
        None => "Nothing was changed. To move shards, run the command again with --apply.".to_owned(),
    })
}
