//! Tries the IP addresses of one host name, so that neither a failing nor a silent one hides the others.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::timeout;

use super::{Cause, LinkError};

/// How long an attempt runs before the next one starts beside it. Callers wait as little as 2 s.
const HEAD_START: Duration = Duration::from_secs(1);

/// Starts the attempts in order. If all fail, the error is that of the one that got furthest.
pub(super) async fn first_to_succeed<T, F>(attempts: Vec<F>) -> Result<T, LinkError>
where
    F: Future<Output = Result<T, LinkError>>,
{
    let mut waiting = attempts.into_iter();
    let mut running = Vec::new();
    let mut errors = Vec::new();
    loop {
        running.extend(waiting.next().map(Box::pin));
        if running.is_empty() {
            return Err(most_specific(&errors));
        }
        match timeout(HEAD_START, next_finished(&mut running)).await {
            Ok(Err(error)) if error.cause != Cause::Unsupported => errors.push(error),
            Ok(from_broker) => return from_broker,
            Err(_still_running) => {}
        }
    }
}

async fn next_finished<F: Future>(running: &mut Vec<Pin<Box<F>>>) -> F::Output {
    let (index, output) = poll_fn(|context| {
        for (index, attempt) in running.iter_mut().enumerate() {
            if let Poll::Ready(output) = attempt.as_mut().poll(context) {
                return Poll::Ready((index, output));
            }
        }
        Poll::Pending
    })
    .await;
    drop(running.remove(index));
    output
}

fn most_specific(errors: &[LinkError]) -> LinkError {
    let connected = errors.iter().filter(|it| it.cause != Cause::Unreachable);
    let lacks_response = |error: &&LinkError| matches!(error.cause, Cause::Lost | Cause::TimedOut);
    if let Some(error) = connected.min_by_key(lacks_response) {
        return error.clone();
    }
    let messages: Vec<&str> = errors.iter().map(|it| it.message.as_str()).collect();
    LinkError::new(Cause::Unreachable, messages.join(", "))
}
