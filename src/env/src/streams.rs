//! Converts between gRPC's streams and those that pass the [`link`](super::link).

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use tokio::sync::mpsc;

use super::link::Frames;

/// An outgoing stream for gRPC. This wrapper exists because the compiler cannot prove the required bounds for the boxed
/// stream.
pub struct Outgoing<T>(pub BoxStream<'static, T>);

impl<T> futures_util::Stream for Outgoing<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        self.0.as_mut().poll_next(context)
    }
}

/// Returns a stream for gRPC that yields `hello` and then the frames that the link lets through. `hello` is part of
/// connection setup and bypasses the link.
pub fn outgoing<T: 'static>(hello: Vec<Bytes>, frames: Frames, frame: fn(Bytes) -> T) -> Outgoing<T> {
    let frames = frames.filter_map(|frame| async move { frame.ok() });
    Outgoing(futures_util::stream::iter(hello).chain(frames).map(frame).boxed())
}

/// Converts a stream from gRPC for the link.
pub fn incoming<T: 'static>(
    frames: impl futures_util::Stream<Item = Result<T, tonic::Status>> + Send + 'static,
    payload: fn(T) -> Bytes,
) -> Frames {
    frames.map(move |frame| frame.map(payload).map_err(|status| status.message().to_owned())).boxed()
}

/// Returns the items of `receiver` as a stream of frames.
pub fn channel_frames(mut receiver: mpsc::Receiver<Bytes>) -> Frames {
    futures_util::stream::poll_fn(move |context| receiver.poll_recv(context).map(|frame| frame.map(Ok)))
        .boxed()
}
