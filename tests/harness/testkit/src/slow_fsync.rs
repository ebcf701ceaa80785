//! Delays every fsync of a child process through seccomp's user notifications (Linux 5.19). Unlike `LD_PRELOAD`, this
//! also works on Go's binaries.

#![allow(unsafe_code)] // seccomp has no safe wrapper in our dependencies

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::process::{Child, Command};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W};

const DELAY_POLL: Duration = Duration::from_millis(50);

/// Spawns the command; a zero delay installs no filter.
///
/// # Errors
/// The kernel rejects the filter, or the command does not start.
pub fn spawn(command: &mut Command, delay: Duration) -> io::Result<Child> {
    if delay.is_zero() {
        return command.spawn();
    }
    spawn_with(command, move || delay)
}

/// As [`spawn`], with a delay that may change, also for a call that is already suspended.
///
/// # Errors
/// As [`spawn`].
pub fn spawn_with(command: &mut Command, delay: impl Fn() -> Duration + Send + 'static) -> io::Result<Child> {
    // A filter applies to the installing thread and its children, so that thread does nothing else.
    let start = || io::Result::Ok((install_filter()?, command.spawn()?));
    let (listener, child) = std::thread::scope(|scope| scope.spawn(start).join().expect("no panic"))?;
    let (listener, (sender, suspended)) = (Arc::new(listener), mpsc::channel());
    let receiving = listener.clone();
    std::thread::spawn(move || {
        while let Some(id) = next_call(&receiving)
            && sender.send((id, Instant::now())).is_ok()
        {}
    });
    std::thread::spawn(move || {
        for (id, since) in suspended {
            while let Some(rest) = delay().checked_sub(since.elapsed()).filter(|rest| !rest.is_zero()) {
                std::thread::sleep(rest.min(DELAY_POLL));
            }
            let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
            let mut response = libc::seccomp_notif_resp {
                id,
                val: 0,
                error: 0,
                flags,
            };
            // SAFETY: the argument has the request's type. It fails only if the caller was killed.
            unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
        }
    });
    Ok(child)
}

fn install_filter() -> io::Result<OwnedFd> {
    let step = |code: u32, k: u32, jt| libc::sock_filter {
        code: code as u16,
        jt,
        jf: 0,
        k,
    };
    let mut steps = [
        step(BPF_LD | BPF_W | BPF_ABS, 0, 0),
        step(BPF_JMP | BPF_JEQ, libc::SYS_fsync as u32, 2),
        step(BPF_JMP | BPF_JEQ, libc::SYS_fdatasync as u32, 1),
        step(BPF_RET, libc::SECCOMP_RET_ALLOW, 0),
        step(BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog {
        len: steps.len() as u16,
        filter: steps.as_mut_ptr(),
    };
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    // SAFETY: the program outlives the call, which returns a new descriptor that nothing else owns.
    unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_u64, 0_u64, 0_u64, 0_u64);
        match libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) {
            -1 => Err(io::Error::last_os_error()),
            descriptor => Ok(OwnedFd::from_raw_fd(descriptor as i32)),
        }
    }
}

/// Waits for the next fsync; `None` once the child has exited.
fn next_call(listener: &OwnedFd) -> Option<u64> {
    let mut poll = libc::pollfd {
        fd: listener.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    };
    while poll.revents & libc::POLLHUP == 0 {
        // SAFETY: both arguments have the types that the calls expect, and the kernel wants the notification zeroed.
        unsafe {
            let mut call: libc::seccomp_notif = std::mem::zeroed();
            let is_ready = libc::poll(&raw mut poll, 1, -1) == 1 && poll.revents & libc::POLLIN != 0;
            if is_ready && libc::ioctl(poll.fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) == 0 {
                return Some(call.id);
            }
        }
    }
    None
}
