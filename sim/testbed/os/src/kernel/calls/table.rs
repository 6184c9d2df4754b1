//! The table of system calls.

use libc::*;

use super::arguments::*;
use super::{Declaration, Status, calls};
use crate::kernel::abi::{Buffer, Call, Plain, Result, Stop, absent, errno, unknown};
use crate::kernel::descriptors::{self, milliseconds};
use crate::kernel::files::{self, transfer_at};
use crate::kernel::processes::Ids::{Groups, Users};
use crate::kernel::processes::{Cloning, Interruption, Processes};
use crate::kernel::waiting::Futex;

const CWD: Fd = Fd::CWD;

#[inline]
fn read(kernel: &mut Processes, call: &mut Call, fd: Fd, buffers: &[Buffer]) -> Result {
    let id = kernel.lookup(fd)?;
    descriptors::read(kernel, id, call, buffers)
}

#[inline]
fn write(kernel: &mut Processes, call: &mut Call, fd: Fd, buffers: &[Buffer]) -> Result {
    let id = kernel.lookup(fd)?;
    descriptors::write(kernel, id, call, buffers)
}

fn buffers(call: &Call, vector: usize, count: u32) -> Result<Vec<Buffer>> {
    call.memory.buffers(vector, count as usize)
}

/// Reads two times whose fractions count in units of `unit` nanoseconds, unless the address is null.
fn time_pair(call: &Call, address: usize, unit: i64) -> Result<Option<[[i64; 2]; 2]>> {
    let times: Option<[[i64; 2]; 2]> = (address != 0).then(|| call.memory.read(address)).transpose()?;
    Ok(times.map(|times| times.map(|[seconds, fraction]| [seconds, fraction.saturating_mul(unit)])))
}

calls! { |k, call|
    // Descriptors.
    SYS_read(fd: Fd, buffer: Address, length: usize): Simulated, Restarts => read(k, call, fd, &[(buffer, length)]);
    SYS_write(fd: Fd, buffer: Data, length: usize): Simulated, Restarts => write(k, call, fd, &[(buffer, length)]);
    SYS_readv(fd: Fd, vector: Address, count: u32): Simulated, Restarts => read(k, call, fd, &buffers(call, vector, count)?);
    SYS_writev(fd: Fd, vector: Address, count: u32): Simulated, Restarts => write(k, call, fd, &buffers(call, vector, count)?);
    SYS_close(fd: Fd): Simulated => k.close(call, fd);
    SYS_close_range(first: u32, last: u32, flags: u32): Programs => descriptors::close_range(k, first, last, flags);
    SYS_dup(fd: Fd): Simulated => k.duplicate(fd, 0, 0);
    SYS_dup2(fd: Fd, target: Fd): Simulated =>
        if fd == target { k.lookup(fd).and(Ok(fd.index())) } else { descriptors::dup3(k, fd, target, 0) };
    SYS_dup3(fd: Fd, target: Fd, flags: OpenFlags): Simulated => descriptors::dup3(k, fd, target, flags);
    SYS_fcntl(fd: Fd, command: Command, argument: Address): Simulated, Restarts => k.fcntl(call, fd, command, argument);
    SYS_ioctl(fd: Fd, request: Request, argument: Address): Simulated => descriptors::ioctl(k, call, fd, request, argument);
    SYS_pipe(ends: Address): Simulated => k.pipe2(call, ends, 0);
    SYS_pipe2(ends: Address, flags: OpenFlags): Simulated => k.pipe2(call, ends, flags);
    SYS_eventfd2(count: u32, flags: Flags): Simulated => k.eventfd(count, flags);
    SYS_eventfd(count: u32): Simulated => k.eventfd(count, 0);
    SYS_signalfd(fd: Fd, set: Address): Programs => k.signalfd(call, fd, set, 0);
    SYS_signalfd4(fd: Fd, set: Address, size: usize, flags: Flags): Programs => k.signalfd(call, fd, set, flags);
    SYS_timerfd_create(clock: Clock, flags: Flags): Simulated => k.timerfd_create(clock, flags);
    SYS_timerfd_settime(fd: Fd, flags: Flags, new: Address, old: Address): Simulated =>
        k.timerfd_settime(call, fd, Some((flags, new)), old);
    SYS_timerfd_gettime(fd: Fd, old: Address): Simulated => k.timerfd_settime(call, fd, None, old);

    // Waiting.
    SYS_epoll_create(size: i32): Simulated => if size > 0 { k.epoll_create(0) } else { errno(EINVAL) };
    SYS_epoll_create1(flags: Flags): Simulated => k.epoll_create(flags);
    SYS_epoll_ctl(epoll: Fd, operation: i32, fd: Fd, event: Address): Simulated => k.epoll_ctl(call, epoll, operation, fd, event);
    SYS_epoll_wait(epoll: Fd, events: Address, count: i32, timeout: i32): Simulated, Polls =>
        k.epoll_wait(call, epoll, (events, count), milliseconds(timeout), 0);
    SYS_epoll_pwait(epoll: Fd, events: Address, count: i32, timeout: i32, mask: Address): Simulated, Polls =>
        k.epoll_wait(call, epoll, (events, count), milliseconds(timeout), mask);
    SYS_epoll_pwait2(epoll: Fd, events: Address, count: i32, timeout: Address, mask: Address): Simulated, Polls =>
        k.epoll_wait(call, epoll, (events, count), call.memory.duration(timeout)?, mask);
    SYS_poll(array: Address, count: u32, timeout: i32): Simulated, Polls => k.poll(call, array, count, milliseconds(timeout), 0);
    SYS_ppoll(array: Address, count: u32, timeout: Address, mask: Address): Simulated, Polls =>
        k.poll(call, array, count, call.memory.duration(timeout)?, mask);
    SYS_select(limit: i32, read: Address, write: Address, except: Address, timeout: Address): Simulated, Polls =>
        k.select(call, limit, [read, write, except], (timeout, 1_000), 0);
    SYS_pselect6(limit: i32, read: Address, write: Address, except: Address, timeout: Address, mask: Address): Simulated, Polls =>
        k.select(call, limit, [read, write, except], (timeout, 1), call.memory.read::<u64>(mask).unwrap_or(0) as usize);
    SYS_futex(address: Address, operation: Operation, value: u32, timeout: Address, other: Address, bits: u32): Simulated, Restarts =>
        k.futex(call, Futex { address, operation, value, timeout, other, bits });
    SYS_nanosleep(time: Address, left: Address): Simulated, Fails => k.clock_nanosleep(call, CLOCK_MONOTONIC, 0, time, left);
    SYS_clock_nanosleep(clock: Clock, flags: Flags, time: Address, left: Address): Simulated, Fails =>
        k.clock_nanosleep(call, clock, flags, time, left);
    SYS_sched_yield(): Simulated => k.sched_yield(call);
    SYS_set_robust_list(head: Address, size: usize): Simulated => {
        k.own_thread().robust_list = head;
        Ok(0)
    };
    SYS_get_robust_list(id: i32, head: Address, size: Address): Simulated =>
        call.reply(head, k.own_thread().robust_list as u64).and(call.reply(size, 24u64));

    // Sockets.
    SYS_socket(family: Family, kind: Type, protocol: i32): Simulated => k.open_socket(family, kind, protocol);
    SYS_socketpair(family: Family, kind: Type, protocol: i32, ends: Address): Simulated => k.socketpair(call, family, kind, protocol, ends);
    SYS_bind(fd: Fd, address: Address, length: usize): Simulated => k.bind(call, fd, address, length);
    SYS_connect(fd: Fd, address: Address, length: usize): Simulated, Restarts => k.connect(call, fd, address, length);
    SYS_listen(fd: Fd, backlog: i32): Simulated => k.listen(fd);
    SYS_accept(fd: Fd, address: Address, length: Address): Simulated, Restarts => k.accept(call, fd, address, length, 0);
    SYS_accept4(fd: Fd, address: Address, length: Address, flags: Flags): Simulated, Restarts =>
        k.accept(call, fd, address, length, flags);
    SYS_shutdown(fd: Fd, how: i32): Simulated => k.shutdown(fd, how);
    SYS_sendto(fd: Fd, buffer: Data, size: usize, flags: MessageFlags, address: Address, length: usize): Simulated, Restarts =>
        k.sendto(call, fd, (buffer, size), flags, (address, length));
    SYS_recvfrom(fd: Fd, buffer: Address, size: usize, flags: MessageFlags, address: Address, length: Address): Simulated, Restarts =>
        k.recvfrom(call, fd, (buffer, size), flags, (address, length));
    SYS_sendmsg(fd: Fd, message: Address, flags: MessageFlags): Simulated, Restarts => k.transfer_message(call, fd, message, flags, true);
    SYS_recvmsg(fd: Fd, message: Address, flags: MessageFlags): Simulated, Restarts => k.transfer_message(call, fd, message, flags, false);
    SYS_sendmmsg(fd: Fd, array: Address, count: u32, flags: MessageFlags): Simulated, Restarts =>
        k.transfer_messages(call, fd, (array, count), flags, 0, true);
    SYS_recvmmsg(fd: Fd, array: Address, count: u32, flags: MessageFlags, timeout: Address): Simulated, Restarts =>
        k.transfer_messages(call, fd, (array, count), flags, timeout, false);
    SYS_getsockname(fd: Fd, address: Address, length: Address): Simulated => k.socket_name(call, fd, address, length, false);
    SYS_getpeername(fd: Fd, address: Address, length: Address): Simulated => k.socket_name(call, fd, address, length, true);
    SYS_setsockopt(fd: Fd, level: Level, option: SocketOption, value: Address, length: i32): Simulated =>
        k.setsockopt(call, fd, (level, option), value, length);
    SYS_getsockopt(fd: Fd, level: Level, option: SocketOption, value: Address, length: Address): Simulated =>
        k.getsockopt(call, fd, (level, option), value, length);

    // The contents of files.
    SYS_open(path: Text, flags: OpenFlags, mode: Mode): Simulated, Restarts => k.openat(call, CWD, path, flags, mode);
    SYS_openat(at: Fd, path: Text, flags: OpenFlags, mode: Mode): Simulated, Restarts => k.openat(call, at, path, flags, mode);
    SYS_creat(path: Text, mode: Mode): Simulated, Restarts => k.openat(call, CWD, path, O_CREAT | O_WRONLY | O_TRUNC, mode);
    SYS_pread64(fd: Fd, buffer: Address, length: usize, offset: i64): Simulated =>
        transfer_at(k, call, fd, &[(buffer, length)], (offset, None), false);
    SYS_pwrite64(fd: Fd, buffer: Data, length: usize, offset: i64): Simulated =>
        transfer_at(k, call, fd, &[(buffer, length)], (offset, None), true);
    SYS_preadv(fd: Fd, vector: Address, count: u32, offset: i64): Simulated =>
        transfer_at(k, call, fd, &buffers(call, vector, count)?, (offset, None), false);
    SYS_pwritev(fd: Fd, vector: Address, count: u32, offset: i64): Simulated =>
        transfer_at(k, call, fd, &buffers(call, vector, count)?, (offset, None), true);
    SYS_preadv2(fd: Fd, vector: Address, count: u32, offset: i64, high: i64, flags: Flags): Simulated, Restarts =>
        transfer_at(k, call, fd, &buffers(call, vector, count)?, (offset, Some(flags)), false);
    SYS_pwritev2(fd: Fd, vector: Address, count: u32, offset: i64, high: i64, flags: Flags): Simulated, Restarts =>
        transfer_at(k, call, fd, &buffers(call, vector, count)?, (offset, Some(flags)), true);
    SYS_sendfile(to: Fd, from: Fd, offset: Address, count: usize): Simulated, Restarts =>
        files::copy(k, call, (from, offset), (to, 0), count);
    SYS_copy_file_range(from: Fd, from_offset: Address, to: Fd, to_offset: Address, count: usize): Simulated =>
        files::copy(k, call, (from, from_offset), (to, to_offset), count);
    SYS_splice(from: Fd, from_offset: Address, to: Fd, to_offset: Address, count: usize, flags: u32): Simulated, Restarts =>
        files::splice(k, call, (from, from_offset), (to, to_offset), count, flags);
    SYS_memfd_create(name: Text, flags: u32): Simulated => k.memfd_create(flags);
    SYS_truncate(path: Text, length: i64): Simulated => k.truncate(call, path, length);
    SYS_ftruncate(fd: Fd, length: i64): Simulated => k.ftruncate(fd, length);
    SYS_fallocate(fd: Fd, mode: Flags, offset: usize, length: usize): Simulated => k.fallocate(fd, mode, offset, length);
    SYS_lseek(fd: Fd, offset: i64, whence: i32): Simulated => k.lseek(call, fd, offset as usize, whence);
    SYS_flock(fd: Fd, operation: i32): Simulated, Restarts => k.flock(fd, operation);
    SYS_fsync(fd: Fd): Simulated => k.fsync(call, fd);
    SYS_fdatasync(fd: Fd): Simulated => k.fsync(call, fd);
    SYS_sync(): Simulated => k.sync_disk(call, None);
    SYS_syncfs(fd: Fd): Simulated => k.sync_disk(call, Some(fd));
    // Hints. Not even `sync_file_range` promises durability, because it flushes neither metadata nor the disk's cache.
    SYS_fadvise64(fd: Fd, offset: i64, length: i64, advice: i32): Simulated => k.lookup_usable(fd).and(Ok(0));
    SYS_sync_file_range(fd: Fd, offset: i64, length: i64, flags: Flags): Simulated => k.lookup_usable(fd).and(Ok(0));
    SYS_readahead(fd: Fd, offset: i64, length: usize): Simulated => k.lookup_usable(fd).and(Ok(0));

    // The attributes of files.
    SYS_stat(path: Text, status: Address): Simulated => k.status(call, CWD, path, status, 0);
    SYS_lstat(path: Text, status: Address): Simulated => k.status(call, CWD, path, status, AT_SYMLINK_NOFOLLOW);
    SYS_fstat(fd: Fd, status: Address): Simulated => k.status(call, fd, Text::NULL, status, AT_EMPTY_PATH);
    SYS_newfstatat(at: Fd, path: Text, status: Address, flags: Flags): Simulated => k.status(call, at, path, status, flags);
    SYS_statx(at: Fd, path: Text, flags: Flags, mask: Flags, status: Address): Simulated => k.status(call, at, path, status, flags);
    SYS_access(path: Text, mode: Mode): Simulated => k.faccessat(call, CWD, path, mode, 0);
    SYS_faccessat(at: Fd, path: Text, mode: Mode): Simulated => k.faccessat(call, at, path, mode, 0);
    SYS_faccessat2(at: Fd, path: Text, mode: Mode, flags: Flags): Simulated => k.faccessat(call, at, path, mode, flags);
    SYS_statfs(path: Text, status: Address): Simulated => k.statfs(call, CWD, path, status);
    SYS_fstatfs(fd: Fd, status: Address): Simulated => k.statfs(call, fd, Text::NULL, status);
    SYS_chmod(path: Text, mode: Mode): Simulated => k.chmod(call, CWD, path, mode);
    SYS_fchmod(fd: Fd, mode: Mode): Simulated => k.chmod(call, fd, Text::NULL, mode);
    SYS_fchmodat(at: Fd, path: Text, mode: Mode): Simulated => k.chmod(call, at, path, mode);
    SYS_chown(path: Text, user: u32, group: u32): Simulated => k.chown(call, CWD, path, [user, group], 0);
    SYS_lchown(path: Text, user: u32, group: u32): Simulated => k.chown(call, CWD, path, [user, group], AT_SYMLINK_NOFOLLOW);
    SYS_fchown(fd: Fd, user: u32, group: u32): Simulated => k.chown(call, fd, Text::NULL, [user, group], 0);
    SYS_fchownat(at: Fd, path: Text, user: u32, group: u32, flags: Flags): Simulated => k.chown(call, at, path, [user, group], flags);
    SYS_utimensat(at: Fd, path: Text, times: Address, flags: Flags): Simulated => k.set_times(call, at, path, time_pair(call, times, 1)?, flags);
    SYS_futimesat(at: Fd, path: Text, times: Address): Simulated => k.set_times(call, at, path, time_pair(call, times, 1_000)?, 0);
    SYS_utimes(path: Text, times: Address): Simulated => k.set_times(call, CWD, path, time_pair(call, times, 1_000)?, 0);
    SYS_utime(path: Text, times: Address): Simulated =>
        k.set_times(call, CWD, path, call.memory.read::<[i64; 2]>(times).ok().map(|it| it.map(|seconds| [seconds, 0])), 0);
    SYS_inotify_init(): Simulated => k.inotify_init(0);
    SYS_inotify_init1(flags: OpenFlags): Simulated => k.inotify_init(flags);
    SYS_inotify_add_watch(fd: Fd, path: Text, mask: u32): Simulated => k.inotify_add_watch(call, fd, path, mask);
    SYS_inotify_rm_watch(fd: Fd, watch: i32): Simulated => k.inotify_rm_watch(fd, watch);
    SYS_umask(mask: Mode): Simulated => Ok(k.umask(mask));

    // Directories.
    SYS_getdents(fd: Fd, buffer: Address, size: u32): Simulated => k.getdents(call, fd, buffer, size);
    SYS_getdents64(fd: Fd, buffer: Address, size: u32): Simulated => k.getdents(call, fd, buffer, size);
    SYS_readlink(path: Text, buffer: Address, size: i32): Simulated => k.readlinkat(call, CWD, path, buffer, size);
    SYS_readlinkat(at: Fd, path: Text, buffer: Address, size: i32): Simulated => k.readlinkat(call, at, path, buffer, size);
    SYS_symlink(target: Text, path: Text): Simulated => k.symlinkat(call, target, CWD, path);
    SYS_symlinkat(target: Text, at: Fd, path: Text): Simulated => k.symlinkat(call, target, at, path);
    SYS_mkdir(path: Text, mode: Mode): Simulated => k.mkdirat(call, CWD, path, mode);
    SYS_mkdirat(at: Fd, path: Text, mode: Mode): Simulated => k.mkdirat(call, at, path, mode);
    SYS_mknod(path: Text, mode: Mode): Simulated => k.mknodat(call, CWD, path, mode);
    SYS_mknodat(at: Fd, path: Text, mode: Mode): Simulated => k.mknodat(call, at, path, mode);
    SYS_unlink(path: Text): Simulated => k.unlinkat(call, CWD, path, 0);
    SYS_rmdir(path: Text): Simulated => k.unlinkat(call, CWD, path, AT_REMOVEDIR);
    SYS_unlinkat(at: Fd, path: Text, flags: Flags): Simulated => k.unlinkat(call, at, path, flags);
    SYS_link(old: Text, new: Text): Simulated => k.linkat(call, (CWD, old), (CWD, new), 0);
    SYS_linkat(from: Fd, old: Text, to: Fd, new: Text, flags: Flags): Simulated => k.linkat(call, (from, old), (to, new), flags);
    SYS_rename(old: Text, new: Text): Simulated => k.renameat(call, (CWD, old), (CWD, new), 0);
    SYS_renameat(from: Fd, old: Text, to: Fd, new: Text): Simulated => k.renameat(call, (from, old), (to, new), 0);
    SYS_renameat2(from: Fd, old: Text, to: Fd, new: Text, flags: u32): Simulated => k.renameat(call, (from, old), (to, new), flags);
    SYS_chdir(path: Text): Simulated => k.chdir(CWD, &call.text(path)?, 0);
    SYS_fchdir(fd: Fd): Simulated => k.chdir(fd, b"", AT_EMPTY_PATH);
    SYS_getcwd(buffer: Address, size: usize): Simulated => k.getcwd(call, buffer, size);

    // Memory. An anonymous mapping is native too. Memory is never swapped, so locking it changes nothing.
    SYS_mmap(address: Address, length: usize, protection: Flags, flags: Flags, fd: Fd, offset: i64): Simulated =>
        k.mmap(call, protection, flags, fd);
    SYS_msync(address: Address, length: usize, flags: Flags): Simulated => k.msync(call, address, length, flags);
    SYS_mincore(address: Address, length: usize, vector: Address): Programs => k.mincore(call, length, vector);
    SYS_brk(): Native;
    SYS_munmap(): Native;
    SYS_mprotect(): Native;
    SYS_mremap(): Native;
    SYS_madvise(): Native;
    SYS_mlock(address: Address, length: usize): Simulated => Ok(0);
    SYS_mlock2(address: Address, length: usize, flags: Flags): Simulated => Ok(0);
    SYS_munlock(address: Address, length: usize): Simulated => Ok(0);
    SYS_mlockall(flags: Flags): Simulated => Ok(0);
    SYS_munlockall(): Simulated => Ok(0);
    SYS_membarrier(command: i32): Simulated => k.membarrier(command);

    // System V IPC.
    SYS_shmget(key: i32, size: usize, flags: Flags): Programs => k.shmget(key, size, flags);
    SYS_shmat(id: i32, address: Address, flags: Flags): Programs => k.shmat(id, address, flags);
    SYS_shmdt(address: Address): Programs => k.shmdt(address);
    SYS_shmctl(id: i32, command: i32, status: Address): Programs => k.shmctl(call, id, command, status);
    SYS_semget(key: i32, count: i32, flags: Flags): Programs => k.semget(key, count, flags);
    SYS_semop(id: i32, array: Address, count: usize): Programs, Fails => k.semtimedop(call, id, array, count, 0);
    SYS_semtimedop(id: i32, array: Address, count: usize, timeout: Address): Programs, Fails => k.semtimedop(call, id, array, count, timeout);
    SYS_semctl(id: i32, place: i32, command: i32, argument: Address): Programs => k.semctl(call, id, place, command, argument);

    // Processes and threads.
    SYS_clone(flags: CloneFlags, stack: Address, parent_id: Address, child_id: Address, thread_pointer: Address): Simulated =>
        k.clone_task(call, Cloning { flags, stack, parent_id, child_id, thread_pointer });
    SYS_fork(): Programs => k.clone_task(call, Cloning { flags: SIGCHLD, ..Cloning::default() });
    SYS_vfork(): Programs => k.clone_task(call, Cloning { flags: CLONE_VM | CLONE_VFORK | SIGCHLD, ..Cloning::default() });
    SYS_execve(path: Text, arguments: Address, environment: Address): Programs =>
        k.execute_file(call, (CWD, path), arguments, environment, 0);
    SYS_execveat(at: Fd, path: Text, arguments: Address, environment: Address, flags: Flags): Programs =>
        k.execute_file(call, (at, path), arguments, environment, flags);
    SYS_exit(status: i32): Simulated => k.exit(call, status);
    SYS_exit_group(status: i32): Simulated => k.exit_group(status);
    SYS_wait4(id: i32, status: Address, options: Flags, usage: Address): Simulated, Restarts => k.wait4(call, id, status, options, usage);
    SYS_waitid(kind: u32, id: i32, information: Address, options: Flags, usage: Address): Programs, Restarts =>
        k.waitid(call, (kind, id), information, options, usage);
    SYS_set_tid_address(address: Address): Programs => {
        k.own_thread().clears = address;
        Ok(k.own_thread().id)
    };
    // glibc needs this in further threads if the first one has it, as that of the template does.
    SYS_rseq(): Simulated => if k.own_thread().id == k.own_id() { errno(ENOSYS) } else { Ok(0) };
    SYS_arch_prctl(): NativeInPrograms;
    SYS_prctl(option: Setting, first: Address, second: Address): Simulated => k.prctl(call, option, first, second);
    SYS_getpid(): Simulated => Ok(k.own_id());
    SYS_gettid(): Simulated => Ok(k.own_thread().id);
    SYS_getppid(): Simulated => Ok(k.parent_id(k.caller()));
    SYS_getpgid(id: i32): Programs => k.getpgid(id);
    SYS_getpgrp(): Programs => k.getpgid(0);
    SYS_getsid(id: i32): Programs => k.getsid(id);
    SYS_setpgid(id: i32, group: i32): Programs => k.setpgid(id, group);
    SYS_setsid(): Programs => k.setsid();
    SYS_prlimit64(id: i32, resource: Resource, new: Address, old: Address): Simulated => k.prlimit(call, id, resource, new, old);
    SYS_getrlimit(resource: Resource, old: Address): Simulated => k.prlimit(call, 0, resource, 0, old);
    SYS_setrlimit(resource: Resource, new: Address): Simulated => k.prlimit(call, 0, resource, new, 0);
    SYS_personality(wanted: u32): Simulated => k.personality(wanted);
    SYS_getrusage(who: i32, usage: Address): Simulated => k.getrusage(call, who, usage);
    SYS_getpriority(which: u32, who: i32): Simulated => k.getpriority(which, who);
    SYS_setpriority(which: u32, who: i32, niceness: i32): Simulated => k.setpriority(which, who, niceness);
    SYS_ioprio_get(which: i32, who: i32): Simulated => Ok(0);
    SYS_ioprio_set(which: i32, who: i32, priority: i32): Simulated => Ok(0);
    SYS_sched_getaffinity(id: i32, size: u32, set: Address): Simulated => k.sched_getaffinity(call, size, set);
    SYS_sched_setaffinity(id: i32, size: u32, set: Address): Simulated => k.sched_setaffinity(call, size, set);
    SYS_sched_getscheduler(id: i32): Simulated => k.sched_getscheduler(id);
    SYS_sched_setscheduler(id: i32, policy: i32, priority: Address): Simulated => k.sched_setscheduler(call, id, Some(policy), priority);
    SYS_sched_getparam(id: i32, priority: Address): Simulated => k.sched_getscheduler(id).and_then(|_| call.reply(priority, 0i32));
    SYS_sched_setparam(id: i32, priority: Address): Simulated => k.sched_setscheduler(call, id, None, priority);
    SYS_sched_get_priority_min(policy: i32): Simulated => Ok(k.priorities(policy)?[0]);
    SYS_sched_get_priority_max(policy: i32): Simulated => Ok(k.priorities(policy)?[1]);
    SYS_sched_rr_get_interval(id: i32, interval: Address): Simulated => call.reply(interval, [0u64, 4_000_000]);

    // Users.
    SYS_getuid(): Simulated => Ok(k.ids(Users)[0] as usize);
    SYS_geteuid(): Simulated => Ok(k.ids(Users)[1] as usize);
    SYS_getgid(): Simulated => Ok(k.ids(Groups)[0] as usize);
    SYS_getegid(): Simulated => Ok(k.ids(Groups)[1] as usize);
    SYS_getresuid(real: Address, effective: Address, saved: Address): Simulated => k.get_ids(call, Users, [real, effective, saved]);
    SYS_getresgid(real: Address, effective: Address, saved: Address): Simulated => k.get_ids(call, Groups, [real, effective, saved]);
    SYS_getgroups(size: i32, list: Address): Simulated => k.getgroups(call, size, list);
    SYS_setuid(id: u32): Simulated => k.set_id(Users, id);
    SYS_setgid(id: u32): Simulated => k.set_id(Groups, id);
    SYS_setreuid(real: u32, effective: u32): Simulated => k.set_two_ids(Users, real, effective);
    SYS_setregid(real: u32, effective: u32): Simulated => k.set_two_ids(Groups, real, effective);
    SYS_setfsuid(id: u32): Simulated => Ok(k.ids(Users)[1] as usize);
    SYS_setfsgid(id: u32): Simulated => Ok(k.ids(Groups)[1] as usize);
    SYS_setresuid(real: u32, effective: u32, saved: u32): Simulated => k.set_ids(Users, [real, effective, saved]);
    SYS_setresgid(real: u32, effective: u32, saved: u32): Simulated => k.set_ids(Groups, [real, effective, saved]);
    SYS_setgroups(size: i32, list: Address): Simulated => k.setgroups(call, size, list);
    SYS_chroot(path: Text): Simulated => k.chroot(call, path);
    SYS_capget(header: Address, data: Address): Simulated => k.capabilities(call, header, data, false);
    SYS_capset(header: Address, data: Address): Simulated => k.capabilities(call, header, data, true);

    // Signals.
    SYS_rt_sigaction(signal: Signal, new: Address, old: Address): Simulated => k.sigaction(call, signal, new, old);
    SYS_rt_sigprocmask(how: i32, new: Address, old: Address): Simulated => k.sigprocmask(call, how, new, old);
    // In this process, handlers run on ordinary stacks. Reporting a stack keeps Rust's runtime from allocating one for each thread.
    SYS_sigaltstack(new: Address, old: Address): NativeInPrograms => call.reply(old, stack_t::zero());
    // The mask that this restores may let the next signal through.
    SYS_rt_sigreturn(): NativeInProcess => Err(Stop::Real);
    SYS_kill(id: i32, signal: Signal): Simulated => k.kill(id, k.sent_signal(call, signal, SI_USER, None)?);
    SYS_tkill(thread: i32, signal: Signal): Simulated => k.kill_thread(thread, k.sent_signal(call, signal, SI_TKILL, None)?);
    SYS_tgkill(id: i32, thread: i32, signal: Signal): Simulated => k.kill_thread(thread, k.sent_signal(call, signal, SI_TKILL, None)?);
    SYS_rt_sigqueueinfo(id: i32, signal: Signal, information: Address): Programs =>
        k.kill(id, k.sent_signal(call, signal, SI_QUEUE, Some(information))?);
    SYS_rt_tgsigqueueinfo(id: i32, thread: i32, signal: Signal, information: Address): Programs =>
        k.kill_thread(thread, k.sent_signal(call, signal, SI_QUEUE, Some(information))?);
    SYS_pause(): Simulated, Fails => k.pause(call);
    SYS_rt_sigsuspend(mask: Address): Programs, Fails => k.sigsuspend(call, mask);
    SYS_rt_sigtimedwait(set: Address, information: Address, timeout: Address): Programs, Fails =>
        k.sigtimedwait(call, set, information, timeout);
    SYS_rt_sigpending(set: Address): Programs => call.reply(set, k.pending());
    SYS_alarm(seconds: u32): Programs => k.alarm(seconds);
    SYS_setitimer(which: i32, new: Address, old: Address): Programs => k.setitimer(call, which, Some(new), old);
    SYS_getitimer(which: i32, old: Address): Programs => k.setitimer(call, which, None, old);
    SYS_timer_create(clock: Clock, event: Address, timer: Address): Programs => k.timer_create(call, clock, event, timer);
    SYS_timer_settime(timer: i32, flags: Flags, new: Address, old: Address): Programs => k.timer_settime(call, timer, Some((flags, new)), old);
    SYS_timer_gettime(timer: i32, old: Address): Programs => k.timer_settime(call, timer, None, old);
    SYS_timer_getoverrun(timer: i32): Programs => k.timer_getoverrun(timer);
    SYS_timer_delete(timer: i32): Programs => k.timer_delete(timer);

    // Clocks and the machine.
    SYS_clock_gettime(clock: Clock, time: Address): Simulated => k.clock_gettime(call, clock, time);
    SYS_clock_getres(clock: Clock, time: Address): Simulated => k.clock_getres(call, clock, time);
    SYS_gettimeofday(time: Address, zone: Address): Simulated => k.gettimeofday(call, time, zone);
    SYS_time(time: Address): Simulated => k.seconds(call, time);
    SYS_times(times: Address): Simulated => k.times(call, times);
    SYS_adjtimex(state: Address): Simulated => k.adjtimex(call, state);
    SYS_clock_adjtime(clock: Clock, state: Address): Simulated => k.adjtimex(call, state);
    SYS_getrandom(buffer: Address, length: usize, flags: u32): Simulated => k.getrandom(call, buffer, length, flags);
    SYS_getcpu(cpu: Address, node: Address): Simulated => call.reply(cpu, 0u32).and(call.reply(node, 0u32));
    SYS_uname(names: Address): Simulated => k.uname(call, names);
    SYS_sysinfo(information: Address): Simulated => k.sysinfo(call, information);

    // Not even root may do this in a container.
    SYS_mount(): Simulated => errno(EPERM); SYS_umount2(): Simulated => errno(EPERM);
    SYS_pivot_root(): Simulated => errno(EPERM);
    SYS_swapon(): Simulated => errno(EPERM); SYS_swapoff(): Simulated => errno(EPERM);
    SYS_reboot(): Simulated => errno(EPERM); SYS_sethostname(): Simulated => errno(EPERM);
    SYS_setdomainname(): Simulated => errno(EPERM); SYS_settimeofday(): Simulated => errno(EPERM);
    SYS_clock_settime(): Simulated => errno(EPERM); SYS_acct(): Simulated => errno(EPERM);
    SYS_iopl(): Simulated => errno(EPERM); SYS_ioperm(): Simulated => errno(EPERM);
    SYS_init_module(): Simulated => errno(EPERM); SYS_finit_module(): Simulated => errno(EPERM);
    SYS_delete_module(): Simulated => errno(EPERM); SYS_kexec_load(): Simulated => errno(EPERM);
    SYS_kexec_file_load(): Simulated => errno(EPERM); SYS_vhangup(): Simulated => errno(EPERM);
    SYS_syslog(): Simulated => errno(EPERM); SYS_setns(): Simulated => errno(EPERM);
    SYS_unshare(): Simulated => errno(EPERM); SYS_open_tree(): Simulated => errno(EPERM);
    SYS_move_mount(): Simulated => errno(EPERM); SYS_fsopen(): Simulated => errno(EPERM);
    SYS_fsconfig(): Simulated => errno(EPERM); SYS_fsmount(): Simulated => errno(EPERM);
    SYS_fspick(): Simulated => errno(EPERM); SYS_mount_setattr(): Simulated => errno(EPERM);
    SYS_open_by_handle_at(): Simulated => errno(EPERM);

    // Kernels and file systems without these features exist, so programs probe for them. libc tries `clone3` for every
    // thread, which is not worth a report.
    SYS_clone3(): Absent => errno(ENOSYS);
    SYS_io_uring_setup(): Absent; SYS_io_uring_enter(): Absent; SYS_io_uring_register(): Absent;
    SYS_io_setup(): Absent; SYS_io_destroy(): Absent; SYS_io_getevents(): Absent; SYS_io_submit(): Absent;
    SYS_io_cancel(): Absent; SYS_pidfd_open(): Absent; SYS_pidfd_send_signal(): Absent;
    SYS_pidfd_getfd(): Absent; SYS_process_madvise(): Absent; SYS_process_mrelease(): Absent;
    SYS_get_mempolicy(): Absent; SYS_set_mempolicy(): Absent; SYS_set_mempolicy_home_node(): Absent;
    SYS_mbind(): Absent; SYS_migrate_pages(): Absent; SYS_move_pages(): Absent; SYS_pkey_alloc(): Absent;
    SYS_pkey_free(): Absent; SYS_pkey_mprotect(): Absent; SYS_bpf(): Absent; SYS_perf_event_open(): Absent;
    SYS_userfaultfd(): Absent; SYS_seccomp(): Absent; SYS_landlock_create_ruleset(): Absent;
    SYS_landlock_add_rule(): Absent; SYS_landlock_restrict_self(): Absent; SYS_add_key(): Absent;
    SYS_request_key(): Absent; SYS_keyctl(): Absent; SYS_fanotify_init(): Absent; SYS_fanotify_mark(): Absent;
    SYS_name_to_handle_at(): Absent; SYS_openat2(): Absent; SYS_futex_waitv(): Absent;
    SYS_memfd_secret(): Absent; SYS_kcmp(): Absent; SYS_quotactl(): Absent; SYS_quotactl_fd(): Absent;
    SYS_lookup_dcookie(): Absent; SYS_mq_open(): Absent; SYS_mq_unlink(): Absent; SYS_mq_timedsend(): Absent;
    SYS_mq_timedreceive(): Absent; SYS_mq_notify(): Absent; SYS_mq_getsetattr(): Absent; SYS_msgget(): Absent;
    SYS_msgsnd(): Absent; SYS_msgrcv(): Absent; SYS_msgctl(): Absent; SYS_process_vm_readv(): Absent;
    SYS_process_vm_writev(): Absent; SYS_modify_ldt(): Absent; SYS_uselib(): Absent; SYS_sched_getattr(): Absent; SYS_sched_setattr(): Absent; SYS_sysfs(): Absent;
    SYS_setxattr(): Absent => absent(EOPNOTSUPP, ""); SYS_lsetxattr(): Absent => absent(EOPNOTSUPP, "");
    SYS_fsetxattr(): Absent => absent(EOPNOTSUPP, ""); SYS_getxattr(): Absent => absent(EOPNOTSUPP, "");
    SYS_lgetxattr(): Absent => absent(EOPNOTSUPP, ""); SYS_fgetxattr(): Absent => absent(EOPNOTSUPP, "");
    SYS_listxattr(): Absent => absent(EOPNOTSUPP, ""); SYS_llistxattr(): Absent => absent(EOPNOTSUPP, "");
    SYS_flistxattr(): Absent => absent(EOPNOTSUPP, ""); SYS_removexattr(): Absent => absent(EOPNOTSUPP, "");
    SYS_lremovexattr(): Absent => absent(EOPNOTSUPP, "");
    SYS_fremovexattr(): Absent => absent(EOPNOTSUPP, "");

    SYS_ptrace(): Unknown; SYS_tee(): Unknown; SYS_vmsplice(): Unknown;
    SYS_ustat(): Unknown; SYS_remap_file_pages(): Unknown; SYS_restart_syscall(): Unknown;
    SYS_set_thread_area(): Unknown; SYS_get_thread_area(): Unknown;
}
