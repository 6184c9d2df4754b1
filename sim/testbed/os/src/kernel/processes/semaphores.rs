//! System V semaphores.

use std::collections::BTreeMap;

use libc::*;

use super::Processes;
use super::ipc::{READ, Registry, WRITE};
use crate::kernel::abi::{Call, Plain, Result, SECOND, Stop, errno, names, unknown};
use crate::kernel::waiting::Waiter;

/// The defaults of `SEMMSL`, `SEMOPM` and `SEMVMX`.
const SEMAPHORES_MAX: usize = 32_000;
const OPERATIONS_MAX: usize = 500;
const VALUE_MAX: i32 = 32_767;

#[derive(Default)]
pub(super) struct Set {
    values: Vec<i32>,
    /// What the end of a program adds to a semaphore.
    adjustments: BTreeMap<(usize, usize), i32>,
    waiters: Vec<Waiter>,
    /// The wall-clock seconds of the last `semop`, from which programs learn that the set is initialized.
    operated: i64,
}

impl Processes {
    fn sets(&mut self) -> &mut Registry<Set> {
        &mut self.populations[self.network.host()].semaphores
    }

    fn wake_set(&mut self, id: i32) -> Result {
        std::mem::take(&mut self.sets().get(id)?.object.waiters)
            .into_iter()
            .for_each(|waiter| _ = self.wake(waiter));
        Ok(0)
    }

    pub fn semget(&mut self, key: i32, count: i32, flags: i32) -> Result {
        let (accessor, sets, count) = (self.accessor(), self.sets(), count as usize);
        let existing = sets.lookup(&accessor, key, count, SEMAPHORES_MAX, flags)?;
        Ok(existing.unwrap_or_else(|| {
            sets.add(&accessor, key, count, flags, Set { values: vec![0; count], ..Set::default() })
        }))
    }

    pub fn semtimedop(
        &mut self,
        call: &mut Call,
        id: i32,
        array: usize,
        count: usize,
        timeout: usize,
    ) -> Result {
        if count == 0 || count > OPERATIONS_MAX {
            return errno(if count == 0 { EINVAL } else { E2BIG });
        }
        let (program, now) = (self.caller(), self.wall_time(self.host()) / SECOND);
        let accessor = self.accessor();
        let entry = self.sets().get(id).or(errno(if call.attempts > 0 { EIDRM } else { EINVAL }))?;
        let [may_read, may_write] = [READ, WRITE].map(|wanted| entry.permit(&accessor, wanted).is_ok());
        let set = &mut entry.object;
        let (mut values, mut adjustments) = (set.values.clone(), set.adjustments.clone());
        for address in (array..).step_by(size_of::<sembuf>()).take(count) {
            let [place, change, flags] = call.memory.read::<[i16; 3]>(address)?.map(i32::from);
            let value = values.get_mut(place as usize).ok_or(Stop::Errno(EFBIG))?;
            if (change == 0 && !may_read) || (change != 0 && !may_write) {
                return errno(EACCES);
            } else if *value + change < 0 || (change == 0 && *value != 0) {
                if flags & IPC_NOWAIT != 0 || self.has_expired(call, call.memory.duration(timeout)?) {
                    return errno(EAGAIN);
                }
                let waiter = self.block(call.deadline);
                self.sets().get(id)?.object.waiters.push(waiter);
                return Err(Stop::Retry);
            } else if *value + change > VALUE_MAX {
                return errno(ERANGE);
            } else if flags & SEM_UNDO != 0 {
                *adjustments.entry((program, place as usize)).or_default() -= change;
            }
            *value += change;
        }
        (set.values, set.adjustments, set.operated) = (values, adjustments, now as i64);
        self.wake_set(id)
    }

    pub fn semctl(&mut self, call: &Call, id: i32, place: i32, command: i32, argument: usize) -> Result {
        if !matches!(command, IPC_STAT | IPC_SET | IPC_RMID | GETVAL | GETALL | SETVAL | SETALL) {
            return unknown(EINVAL, format!("the command {}", names::of(names::SEMAPHORE_COMMANDS, command)));
        }
        let (accessor, entry, place) = (self.accessor(), self.sets().get(id)?, place as usize);
        match command {
            IPC_SET | IPC_RMID => entry.require_owner(&accessor)?,
            SETVAL | SETALL => entry.permit(&accessor, WRITE)?,
            _ => entry.permit(&accessor, READ)?,
        }
        let changes = match command {
            GETVAL | SETVAL if place >= entry.size => return errno(EINVAL),
            GETVAL => return Ok(entry.object.values[place] as usize),
            GETALL => {
                call.memory.write_bytes(
                    argument,
                    &entry.object.values.iter().flat_map(|it| (*it as u16).to_ne_bytes()).collect::<Vec<_>>(),
                );
                return Ok(0);
            }
            IPC_STAT => {
                let mut status = semid_ds::zero();
                (status.sem_perm, status.sem_nsems, status.sem_otime) =
                    (entry.permissions(), entry.size as u64, entry.object.operated);
                return call.reply(argument, status);
            }
            IPC_SET => {
                entry.set_permissions(&accessor, call.memory.read(argument)?);
                return Ok(0);
            }
            IPC_RMID => return self.wake_set(id).inspect(|_| _ = self.sets().entries.remove(&id)),
            SETVAL => vec![(place, argument as i32)],
            _ => (0..entry.size)
                .map(|place| Ok((place, call.memory.read::<u16>(argument + 2 * place)?.into())))
                .collect::<Result<_>>()?,
        };
        if changes.iter().any(|(_, value)| !(0..=VALUE_MAX).contains(value)) {
            return errno(ERANGE);
        }
        for (place, value) in changes {
            entry.object.values[place] = value;
            entry.object.adjustments.retain(|(_, other), _| *other != place);
        }
        self.wake_set(id)
    }

    /// Applies the adjustments of a program that ends.
    pub(super) fn undo_semaphores(&mut self, program: usize) {
        let host = self.process(program).host;
        for Set { values, adjustments, waiters, .. } in
            self.populations[host].semaphores.entries.values_mut().map(|it| &mut it.object)
        {
            for ((_, place), adjustment) in adjustments.iter().filter(|((other, _), _)| *other == program) {
                values[*place] = values[*place].saturating_add(*adjustment).clamp(0, VALUE_MAX);
                waiters.drain(..).for_each(|waiter| _ = self.network.wake(waiter));
            }
            adjustments.retain(|(other, _), _| *other != program);
        }
    }
}
