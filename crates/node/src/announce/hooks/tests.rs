//! Tests of the command hook and the webhook.

use futures_util::StreamExt;
use quorate_net::TokioNet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::testing::epoch;

fn change(old: Option<u64>) -> PrimaryChangeEvent {
    PrimaryChangeEvent {
        event: "primary_changed",
        cluster: "shop; $(false)".to_owned(),
        old_primary: old,
        new_primary: 2,
        epoch: "4-17".to_owned(),
    }
}

fn hooks(command: &[&str]) -> HooksConfig {
    HooksConfig {
        on_primary_change: Some(command.iter().map(|arg| (*arg).to_owned()).collect()),
        ..HooksConfig::default()
    }
}

#[test]
fn notifies_only_when_primary_changes() {
    let epoch = |index| epoch(1, 1, index);
    let (one, two, three) = (NodeId(1), NodeId(2), NodeId(3));
    let mut tracker = PrimaryTracker::new(one);
    // A process that has just started cannot know whether its predecessor notified the hooks.
    tracker.record_primary(one);
    assert_eq!(tracker.on_gate_opened(epoch(1)), Some((epoch(1), None)));
    tracker.record_primary(one);
    assert_eq!(
        tracker.on_gate_opened(epoch(2)),
        None,
        "this node was already the primary"
    );
    tracker.record_primary(two);
    tracker.record_primary(three);
    tracker.record_primary(one);
    // An epoch of this node whose gate never opened does not count as a change.
    tracker.record_primary(one);
    assert_eq!(
        tracker.on_gate_opened(epoch(6)),
        Some((epoch(6), Some(three)))
    );
    assert_eq!(tracker.on_gate_opened(epoch(7)), None);
}

#[tokio::test]
async fn command_receives_events_in_order_unexpanded() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("out");
    let script = "echo \"$QUORATE_CLUSTER|$QUORATE_OLD_PRIMARY|$QUORATE_NEW_PRIMARY|$QUORATE_EPOCH\" >> \
                  \"$1\"";
    let hooks = hooks(&["sh", "-c", script, "hook", out.to_str().unwrap()]);
    let (sender, changes) = mpsc::channel(EVENT_QUEUE_CAPACITY);
    for old in [None, Some(1), Some(3)] {
        sender.try_send(change(old)).unwrap();
    }
    drop(sender);
    deliver_events(hooks, TokioNet, changes, RaisedWarnings::default()).await;
    let text = std::fs::read_to_string(out).unwrap();
    let line = |old: &str| format!("shop; $(false)|{old}|2|4-17\n");
    assert_eq!(text, [line(""), line("1"), line("3")].concat());
}

#[tokio::test]
async fn timeout_kills_command_and_its_children() {
    let dir = tempfile::tempdir().unwrap();
    let pid = dir.path().join("pid");
    // The shell waits for its child, which would survive if only the shell were killed.
    let script = "sleep 600 & echo $! > \"$1\"; wait";
    let args = ["sh", "-c", script, "hook", pid.to_str().unwrap()].map(str::to_owned);
    let error = run_command(&args, &change(None), Duration::from_secs(1)).await;
    assert!(matches!(error, Err(HookError::Timeout(_))), "{error:?}");
    let pid = std::fs::read_to_string(pid).unwrap();
    let state = format!("/proc/{}/stat", pid.trim());
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    // The process is either gone or a zombie, because a container may have no init process to reap
    // it.
    while std::fs::read_to_string(&state).is_ok_and(|stat| !stat.contains(") Z ")) {
        assert!(
            tokio::time::Instant::now() < deadline,
            "{state} still exists"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn failing_or_missing_command_is_error() {
    let run = async |command: &str| {
        run_command(&[command.to_owned()], &change(None), Duration::from_secs(9)).await
    };
    let failed = run("false").await;
    assert!(
        matches!(&failed, Err(HookError::CommandFailed(status)) if status.code() == Some(1)),
        "{failed:?}"
    );
    let missing = run("/nonexistent/hook").await;
    assert!(
        matches!(&missing, Err(HookError::Io(error)) if error.kind() == std::io::ErrorKind::NotFound),
        "{missing:?}"
    );
}

#[tokio::test]
async fn webhook_posts_json_and_fails_on_error_status() {
    let listener = TokioNet.listen(&"127.0.0.1:0".parse().unwrap()).await;
    let mut listener = listener.unwrap();
    let url: Uri = format!("http://{}/hook?a=b", listener.local)
        .parse()
        .unwrap();
    let mut exchange = async |response: &str| {
        let sent = change(Some(1));
        let post = post_webhook(&TokioNet, &url, &sent);
        let serve = async {
            let mut io = listener.incoming.next().await.unwrap().unwrap();
            let mut request = String::new();
            while !request.ends_with('}') {
                let mut bytes = [0; 1024];
                let read = io.read(&mut bytes).await.unwrap();
                assert!(read > 0, "{request}");
                request.push_str(std::str::from_utf8(&bytes[..read]).unwrap());
            }
            io.write_all(response.as_bytes()).await.unwrap();
            request
        };
        tokio::join!(post, serve)
    };
    let (result, request) = exchange("HTTP/1.1 204 No Content\r\n\r\n").await;
    result.unwrap();
    assert!(
        request.starts_with("POST /hook?a=b HTTP/1.1\r\n"),
        "{request}"
    );
    let body = request.split_once("\r\n\r\n").unwrap().1;
    assert_eq!(
        body,
        r#"{"event":"primary_changed","cluster":"shop; $(false)","old_primary":1,"new_primary":2,"epoch":"4-17"}"#
    );
    let (result, _) = exchange("HTTP/1.1 500 Oh\r\ncontent-length: 0\r\n\r\n").await;
    assert!(
        matches!(&result, Err(HookError::WebhookStatus(status)) if status.as_u16() == 500),
        "{result:?}"
    );
}

#[tokio::test]
async fn failed_hook_is_a_warning_until_it_succeeds() {
    let warnings = RaisedWarnings::default();
    for (program, expected) in [("false", 1), ("true", 0)] {
        let hooks = HooksConfig {
            on_primary_change: Some(vec![program.to_owned()]),
            webhook: None,
            timeout: Duration::from_secs(30),
        };
        let (sender, changes) = mpsc::channel(1);
        let event = PrimaryChangeEvent {
            event: "primary_changed",
            cluster: String::new(),
            old_primary: None,
            new_primary: 1,
            epoch: String::new(),
        };
        sender.try_send(event).unwrap();
        drop(sender);
        deliver_events(hooks, TokioNet, changes, warnings.clone()).await;
        assert_eq!(warnings.list().len(), expected, "{program}");
    }
}
