//! Tests a listener that runs out of file descriptors. This is a separate test binary because it
//! lowers the descriptor limit of the entire process.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::time::Duration;

use futures_util::StreamExt;
use quorate_net::{Endpoint, Net, TokioNet};
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::time::{Instant, timeout, timeout_at};

#[tokio::test]
async fn listener_backs_off_without_file_descriptors() {
    const OBSERVATION_TIME: Duration = Duration::from_millis(500);
    let local = Endpoint::Tcp("127.0.0.1:0".into());
    let mut listener = TokioNet.listen(&local).await.unwrap();
    let _client = TokioNet.connect(&listener.local).await.unwrap();
    let original_limit = getrlimit(Resource::Nofile);
    let lowest_free = File::open("/dev/null").unwrap().as_raw_fd();
    let mut exhausted_limit = original_limit;
    exhausted_limit.current = u64::try_from(lowest_free).ok();
    setrlimit(Resource::Nofile, exhausted_limit).unwrap();

    let (mut errors, deadline) = (0, Instant::now() + OBSERVATION_TIME);
    while let Ok(next) = timeout_at(deadline, listener.incoming.next()).await {
        assert!(
            next.unwrap().is_err(),
            "accept must fail without free file descriptors"
        );
        errors += 1;
    }
    setrlimit(Resource::Nofile, original_limit).unwrap();
    assert!(
        (1..20).contains(&errors),
        "{errors} failed accepts in {OBSERVATION_TIME:?}"
    );

    let accepted = async {
        // The last failure may still be pending because of the retry delay.
        while listener.incoming.next().await.unwrap().is_err() {}
    };
    timeout(Duration::from_secs(5), accepted).await.unwrap();
}
