//! Runs the commands in `docs/getting-started/first-day.md` on four fresh machines, and compares their output
//! with the output shown on that page.

use super::guide::{FIRST_DAY, HOSTS, Operator, parse_steps};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guide_runs_as_written() {
    let mut operator = Operator::boot("first-day", &HOSTS).await;
    let steps = parse_steps(FIRST_DAY);
    assert!(steps.len() > 20, "{} steps", steps.len());
    operator.follow(&steps).await;
    operator.finish();
}
