//! Interleaving points: where other threads can observe an operation between its steps. The simulator has one thread,
//! so it runs their work at these points. In production, a point compiles to nothing.

#[cfg(not(any(test, feature = "sim")))]
#[inline(always)]
pub fn point() {}

#[cfg(any(test, feature = "sim"))]
pub use simulated::{point, with};

#[cfg(any(test, feature = "sim"))]
mod simulated {
    use std::cell::Cell;

    thread_local! {
        static OTHERS: Cell<Option<Box<dyn FnMut()>>> = const { Cell::new(None) };
    }

    pub fn point() {
        if let Some(mut others) = OTHERS.take() {
            others();
            OTHERS.set(Some(others));
        }
    }

    /// Runs `operation`, and `others` at each of its points.
    pub fn with<T>(others: impl FnMut() + 'static, operation: impl FnOnce() -> T) -> T {
        /// The simulator catches panics, and then starts another run on this thread.
        struct Reset;
        impl Drop for Reset {
            fn drop(&mut self) {
                OTHERS.take();
            }
        }
        let _reset = Reset;
        OTHERS.set(Some(Box::new(others)));
        operation()
    }
}
