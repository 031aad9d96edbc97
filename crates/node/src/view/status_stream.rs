//! Both ends of the stream on which a node sends its status reports to a peer.

use std::future::ready;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use quorate_consensus::TimerGrid;
use quorate_wire::v1::{NodeStatusReply, NodeStatusRequest};
use tokio::time::Instant;
use tonic::{Code, Response, Status};

use crate::core::peers::clients::AdminConnection;

/// The interval at which a node checks whether its status has changed.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which a node repeats an unchanged status, to show that it is alive.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_millis(300);
/// The number of intervals after which a stream ends.
const INTERVALS_PER_STREAM: u32 = 20;
/// Reports that arrive much later than this after the request are a backlog, and no longer current.
pub(super) const STREAM_DURATION: Duration = REPORT_INTERVAL.saturating_mul(INTERVALS_PER_STREAM);

pub(crate) type StatusStream = BoxStream<'static, Result<NodeStatusReply, Status>>;

/// Returns the stream of the results of `report`. While the node `is_stopping`, it has only one
/// item, because the gRPC server waits for open streams.
pub(crate) fn serve<R: Clone + PartialEq + Into<NodeStatusReply> + Send + 'static>(
    timers: TimerGrid,
    report: impl Fn() -> R + Send + 'static,
    is_stopping: impl Fn() -> bool + Send + 'static,
) -> StatusStream {
    let mut last_sent: Option<(Instant, R, NodeStatusReply)> = None;
    let ticks = ticks(timers).take_while(move |tick| ready(*tick == 0 || !is_stopping()));
    let reports = ticks.filter_map(move |_| {
        let report = report();
        let now = Instant::now();
        ready(match &mut last_sent {
            // A tick that is a little early must not postpone the repetition.
            Some((at, last, reply)) if *last == report => {
                (now - *at + REPORT_INTERVAL / 2 >= REPEAT_INTERVAL).then(|| {
                    *at = now;
                    Ok(reply.clone())
                })
            }
            _ => Some(Ok(last_sent
                .insert((now, report.clone(), report.into()))
                .2
                .clone())),
        })
    });
    reports.boxed()
}

/// Requests a peer's reports, and polls for them if the peer cannot stream them. All reports are
/// newer than this call.
pub(super) fn request(mut client: AdminConnection) -> StatusStream {
    let open = async move {
        match client.watch_node_status(NodeStatusRequest {}).await {
            Ok(response) => response.into_inner().boxed(),
            Err(status) if status.code() == Code::Unimplemented => ticks(TimerGrid::starting_now())
                .then(move |_| poll(client.clone()))
                .boxed(),
            Err(status) => stream::iter([Err(status)]).boxed(),
        }
    };
    stream::once(open).flatten().boxed()
}

async fn poll(mut client: AdminConnection) -> Result<NodeStatusReply, Status> {
    let response = client.node_status(NodeStatusRequest {}).await;
    response.map(Response::into_inner)
}

/// Counts the intervals of one stream, starting at once.
fn ticks(timers: TimerGrid) -> BoxStream<'static, u32> {
    let ticks = stream::iter(0..INTERVALS_PER_STREAM).then(move |tick| async move {
        if tick > 0 {
            timers.tick(REPORT_INTERVAL).await;
        }
        tick
    });
    ticks.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the milliseconds at which reports are sent, if the status changes after 350 ms.
    async fn send_times(stopping_from_ms: u128) -> Vec<u128> {
        let start = Instant::now();
        let now = move || start.elapsed().as_millis();
        let report = move || NodeStatusReply {
            term: u64::from(now() > 350),
            ..NodeStatusReply::default()
        };
        let stream = serve(TimerGrid::starting_now(), report, move || {
            now() >= stopping_from_ms
        });
        stream.map(|_| now()).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn sends_changes_and_repeats_unchanged_status() {
        let expected = [0, 300, 400, 700, 1000, 1300, 1600, 1900];
        assert_eq!(send_times(u128::MAX).await, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn ends_when_node_stops() {
        assert_eq!(send_times(0).await, [0]);
        assert_eq!(send_times(500).await, [0, 300, 400]);
    }
}
