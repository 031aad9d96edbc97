//! Retries timing-sensitive tests that fail because of CPU steal time, and prints panics
//! immediately.

use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Once;

use crate::machine::Stolen;

const TRIES: usize = 3;
/// The number of characters of a panic message that are printed immediately.
const SHOWN: usize = 1000;

/// Runs a timing-sensitive test, and retries it a few times if it fails while CPU steal time is
/// high. No time limit can be met while the hypervisor pauses the virtual machine. Each attempt
/// gets a new runtime, so that no task of the previous attempt survives.
///
/// # Panics
/// If the test panics while steal time is low, or in the last attempt.
pub fn undisturbed<F: Future<Output = ()>>(story: impl Fn() -> F) {
    for left in (0..TRIES).rev() {
        let stolen = Stolen::from_now();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("failed to create the Tokio runtime");
        let told = catch_unwind(AssertUnwindSafe(|| runtime.block_on(story())));
        drop(runtime);
        let share = stolen.share() * 100.0;
        let again = left > 0 && stolen.is_much();
        match told {
            Ok(()) => return,
            Err(_) if again => say(&format!("test failed with {share:.1} % CPU steal time, retrying\n")),
            Err(panic) => resume_unwind(panic),
        }
    }
}

/// Installs a panic hook that prints the start of each panic message immediately. libtest prints
/// them only after the last test has finished.
pub(crate) fn show_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let beginning: String = info.to_string().chars().take(SHOWN).collect();
            let thread = std::thread::current();
            say(&format!("{}: {beginning}\n", thread.name().unwrap_or("?")));
            before(info);
        }));
    });
}

/// Writes to standard error, bypassing libtest's capture, which shows a test's output only if it
/// fails.
pub(crate) fn say(text: &str) {
    // A test cannot do anything useful about a closed stderr.
    let _ = std::io::stderr().write_all(text.as_bytes());
}
