//! A timer with which the kernel kills this process, even while it is stopped or gets no CPU.

use std::io;
use std::time::Duration;

/// Dropping it disarms it.
#[derive(Debug)]
pub struct KillTimer(libc::timer_t);

// SAFETY: the ID is valid in the whole process, and is never dereferenced here.
unsafe impl Send for KillTimer {}

impl KillTimer {
    /// # Errors
    /// The process may have no further timer.
    pub fn new() -> io::Result<KillTimer> {
        // SAFETY: all zeros are a valid `sigevent`.
        let mut event: libc::sigevent = unsafe { std::mem::zeroed() };
        (event.sigev_notify, event.sigev_signo) = (libc::SIGEV_SIGNAL, libc::SIGKILL);
        let mut id = std::ptr::null_mut();
        // SAFETY: both pointers are valid during the call.
        if unsafe { libc::timer_create(libc::CLOCK_MONOTONIC, &raw mut event, &raw mut id) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(KillTimer(id))
    }

    /// Sends SIGKILL after this many whole seconds, unless it is called again before.
    ///
    /// # Errors
    /// The time is out of range.
    pub fn restart(&mut self, time: Duration) -> io::Result<()> {
        // SAFETY: all zeros are a valid `itimerspec`.
        let mut setting: libc::itimerspec = unsafe { std::mem::zeroed() };
        setting.it_value.tv_sec = time.as_secs().try_into().map_err(io::Error::other)?;
        // SAFETY: the timer exists until it is dropped, and the previous setting may be null.
        if unsafe { libc::timer_settime(self.0, 0, &raw const setting, std::ptr::null_mut()) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    }
}

impl Drop for KillTimer {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is not used again.
        unsafe { libc::timer_delete(self.0) };
    }
}
