//! Tests of the health endpoints over real sockets.

use quorate_net::{Endpoint, Net, TokioNet};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// Serves the probes of a replica that lags by one second and can route writes to a primary.
async fn replica() -> (Endpoint, tokio::task::JoinHandle<()>) {
    let at = "127.0.0.1:0".parse().unwrap();
    let listener = TokioNet.listen(&at).await.unwrap();
    let local = listener.local.clone();
    let judge = |question| match question {
        Question::Primary => false,
        Question::Replica { max_lag } => max_lag.is_none_or(|max| max >= Duration::from_secs(1)),
        Question::ReadWrite | Question::ReadOnly => true,
    };
    (local, tokio::spawn(serve(listener, Arc::new(judge))))
}

async fn ask(at: &Endpoint, request: &str) -> String {
    let mut io = TokioNet.connect(at).await.unwrap();
    io.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    io.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
async fn balancers_get_yes_or_no_by_every_method_that_they_use() {
    let (at, _served) = replica().await;
    for (request, code, text) in [
        // HAProxy's default check uses OPTIONS and HTTP/1.0.
        ("OPTIONS /read-write HTTP/1.0", "200", "yes\n"),
        ("GET /read-only HTTP/1.0", "200", "yes\n"),
        ("GET /primary HTTP/1.1\r\nHost: a", "503", "no\n"),
        ("HEAD /primary HTTP/1.1\r\nHost: a", "503", ""),
        ("HEAD /replica HTTP/1.0", "200", ""),
        ("GET /replica?max-lag=2s HTTP/1.0", "200", "yes\n"),
        ("GET /replica?max-lag=500ms HTTP/1.0", "503", "no\n"),
    ] {
        let answer = ask(&at, &format!("{request}\r\n\r\n")).await;
        let (head, body) = answer.split_once("\r\n\r\n").expect("response has a header section");
        assert_eq!(head.split(' ').nth(1), Some(code), "{request}: {answer}");
        assert_eq!(body, text, "{request}: {answer}");
    }
}

#[tokio::test]
async fn a_wrong_question_is_told_the_right_one() {
    let (at, _served) = replica().await;
    for (request, code, text) in [
        ("GET / HTTP/1.0", " 404 ", "/read-write"),
        ("GET /replica?max-lag=soon HTTP/1.0", " 400 ", "max-lag=2s"),
        ("POST /primary HTTP/1.0", " 405 ", "GET, HEAD or OPTIONS"),
        ("no HTTP at all", " 400 ", ""),
    ] {
        let answer = ask(&at, &format!("{request}\r\n\r\n")).await;
        assert!(answer.contains(code) && answer.contains(text), "{answer}");
    }
}

#[tokio::test]
async fn silent_clients_keep_nobody_out() {
    let (at, _served) = replica().await;
    let mut silent = Vec::new();
    for _ in 0..4 * CONNECTIONS_MAX {
        silent.push(TokioNet.connect(&at).await.unwrap());
    }
    // This client starts a request and never completes it.
    silent[4 * CONNECTIONS_MAX - 1]
        .write_all(b"GET /primary HTTP/1.1\r\nA: b\r\n")
        .await
        .unwrap();
    let asked = ask(&at, "GET /read-write HTTP/1.0\r\n\r\n");
    let answer = timeout(Duration::from_secs(1), asked).await;
    assert!(answer.expect("response arrives within a second").contains(" 200 "));
    // The oldest connections were evicted, and the others time out.
    for io in &mut silent {
        let end = timeout(2 * CONNECTION_MAX, io.read(&mut [0; 512])).await;
        end.expect("idle connection is closed").ok();
    }
}
