//! Converts a history of single operations on lists or registers to transactions of one operation each.

use super::events::located;
use crate::history::{History, Outcome, Position};
use crate::models::list::ListOp;
use crate::models::register::{RegisterOp, RegisterRet};
use crate::read::AnyHistory;
use crate::read::lines::Malformed;
use crate::sorted;
use crate::transactions::{self, HistoryBuilder, MicroOp};
use crate::value::Value;

const UNSUPPORTED: &str = "isolation can be checked only for appends and reads of lists, or writes and reads of registers; \
                           omit --consistency to check this history for linearizability";

pub(super) fn transactions(
    history: &AnyHistory,
    file_lines: &[usize],
) -> Result<transactions::History, Malformed> {
    match history {
        AnyHistory::List(_, history) => lift(history, None, file_lines, |op, list| match op {
            ListOp::Append { key, element } => Some(MicroOp::Append(key.clone(), element.clone())),
            ListOp::Read { key } => {
                Some(MicroOp::ReadList(key.clone(), list.cloned().flatten().unwrap_or_default()))
            }
        }),
        AnyHistory::Register(model, history) => {
            lift(history, model.initial_value(), file_lines, |op, ret| {
                let named = |key: &Option<Value>| key.clone().unwrap_or_else(|| "register".into());
                match (op, ret) {
                    (RegisterOp::Write { key, value }, _) => Some(MicroOp::Write(named(key), value.clone())),
                    (RegisterOp::Read { key }, Some(RegisterRet::Value(value))) => {
                        Some(MicroOp::Read(named(key), value.clone()))
                    }
                    (RegisterOp::Read { key }, _) => Some(MicroOp::Read(named(key), None)),
                    _ => None,
                }
            })
        }
        _ => Err(Malformed::new(1, 1, UNSUPPORTED)),
    }
}

enum Event<'h, R> {
    /// An invocation, and whether its outcome is unknown.
    Invoke(bool),
    Ok(&'h R),
    Fail,
}

fn lift<O, R>(
    history: &History<O, R>,
    initial: Option<&Value>,
    file_lines: &[usize],
    convert: impl Fn(&O, Option<&R>) -> Option<MicroOp<Value>>,
) -> Result<transactions::History, Malformed> {
    let mut events: Vec<(Position, u64, &O, Event<'_, R>)> = Vec::new();
    for one in &history.operations {
        events.push((one.invoked, one.process, &one.op, Event::Invoke(one.ret().is_none())));
        if let Outcome::Ok { ret, returned } = &one.outcome {
            events.push((*returned, one.process, &one.op, Event::Ok(ret)));
        }
    }
    for one in &history.failed {
        events.push((one.invoked, one.process, &one.op, Event::Invoke(false)));
        events.push((one.returned, one.process, &one.op, Event::Fail));
    }
    sorted::by_rank(&mut events, |(at, ..)| [at.event, 0]);
    let mut builder = HistoryBuilder::citing(file_lines);
    for (Position { line, time_ns, .. }, process, op, event) in events {
        let ops = |ret| convert(op, ret).map(|op| [op]).ok_or_else(|| Malformed::new(line, 1, UNSUPPORTED));
        let added = match event {
            Event::Invoke(is_unknown) => {
                let invoked = builder.invoke(process, &ops(None)?, line, time_ns.get());
                invoked.and_then(|()| if is_unknown { builder.info(process, line, None) } else { Ok(()) })
            }
            Event::Ok(ret) => builder.ok(process, &ops(Some(ret))?, line, time_ns.get()),
            Event::Fail => builder.fail(process, line, time_ns.get()),
        };
        added.map_err(|error| located(line, 1, &error))?;
    }
    let started = initial.map_or(Ok(()), |initial| builder.set_initial(initial.clone()));
    started.and_then(|()| builder.finish()).map_err(|error| located(1, 1, &error))
}
