//! Retries timing-sensitive tests that fail because of CPU steal time, and prints panics
//! immediately.

use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Once;

use crate::polling::CpuStealMonitor;

const MAX_ATTEMPTS: usize = 3;
/// The number of characters of a panic message that are printed immediately.
const PANIC_PREVIEW_CHARS: usize = 1000;

/// Runs a timing-sensitive test, and retries it a few times if it fails while CPU steal time is
/// high. No time limit can be met while the hypervisor pauses the virtual machine. Each attempt
/// gets a new runtime, so that no task of the previous attempt survives.
///
/// # Panics
/// If the test panics while steal time is low, or in the last attempt.
pub fn retry_on_cpu_steal<F: Future<Output = ()>>(test: impl Fn() -> F) {
    for attempts_left in (0..MAX_ATTEMPTS).rev() {
        let cpu_steal = CpuStealMonitor::start();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("failed to create the Tokio runtime");
        let result = catch_unwind(AssertUnwindSafe(|| runtime.block_on(test())));
        drop(runtime);
        let percent = cpu_steal.fraction() * 100.0;
        let should_retry = attempts_left > 0 && cpu_steal.is_high();
        match result {
            Ok(()) => return,
            Err(_) if should_retry => print_uncaptured(&format!(
                "test failed with {percent:.1} % CPU steal time, retrying\n"
            )),
            Err(panic) => resume_unwind(panic),
        }
    }
}

/// Installs a panic hook that prints the start of each panic message immediately. libtest prints
/// them only after the last test has finished.
pub(crate) fn install_panic_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let preview: String = info.to_string().chars().take(PANIC_PREVIEW_CHARS).collect();
            let thread = std::thread::current();
            print_uncaptured(&format!("{}: {preview}\n", thread.name().unwrap_or("?")));
            previous_hook(info);
        }));
    });
}

/// Writes to standard error, bypassing libtest's capture, which shows a test's output only if it
/// fails.
pub(crate) fn print_uncaptured(text: &str) {
    // A test cannot do anything useful about a closed stderr.
    let _ = std::io::stderr().write_all(text.as_bytes());
}
