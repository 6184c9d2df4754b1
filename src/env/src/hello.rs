//! The first message of a stream, which identifies the caller.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use tonic::Status;

use super::frames::Joiner;
use super::timers::Clock;

/// The time that a caller has for each stage of connecting, including the first message of a stream.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// Returns the first message of a stream, if it arrives `within` the deadline. This message is part of connection
/// setup, so it bypasses the link hook.
pub async fn first_message(
    frames: &mut (impl Stream<Item = Result<Bytes, Status>> + Send + Unpin),
    within: Duration,
) -> Result<Bytes, String> {
    // The simulated network does not delay the first message, so a timer would only slow the simulator down.
    let frame = match cfg!(madsim) {
        true => Some(frames.next().await),
        false => Clock::default().timeout(within, frames.next()).await,
    };
    let frame =
        frame.ok_or_else(|| format!("the first message of the stream did not arrive within {within:?}"))?;
    let frame = frame.ok_or("the stream ended before its first message")?;
    let message = Joiner::default().join(frame.map_err(|status| status.message().to_owned())?)?;
    message.ok_or_else(|| "protocol error: the first message spans several frames".to_owned())
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn first_message_gives_up_on_a_silent_stream() {
        let silent = first_message(&mut futures_util::stream::pending(), Duration::from_millis(1)).await;
        assert_eq!(silent, Err("the first message of the stream did not arrive within 1ms".to_owned()));
    }
}
