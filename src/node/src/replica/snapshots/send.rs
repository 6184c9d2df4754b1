//! The sending side: one attempt to transfer a snapshot to a follower.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use prost::Message as _;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, mpsc};

use super::super::identity::Identity;
use super::super::options::{Options, ms};
use super::throttle::{Load, Throttle};
use super::{bytes_of, checksum};
use crate::replica::context::Travelled;
use crate::replica::event::SendError;
use crate::replica::membership::membership_state::MembershipState;
use crate::replica::stores::state::Snapshot;
use eraft_base::errors::ErrorCode;
use eraft_base::limits::Limit;
use eraft_base::mutants::{Mutants, mutate};
use eraft_base::types::{NodeId, Term};
use eraft_env::LinkExt as _;
use eraft_env::buggify::{Buggify, Point};
use eraft_env::frames::{Joiner, Splitter};
use eraft_env::link::{Channel, Frames, Party, Route};
use eraft_env::park;
use eraft_env::timers::Clock;
use eraft_env::{Env, channel_frames, incoming, outgoing};
use eraft_machine::DRIVER_PREFIX;
use eraft_machine::view::{KeyRange, PageLimit};
use eraft_proto::raft as pb;
use eraft_proto::raft::raft_client::RaftClient;
use eraft_proto::raft::snapshot_answer::Content as Answer;
use eraft_proto::raft::snapshot_frame::Content;

/// Frames that wait for the stream to take them.
const FRAMES_PER_STREAM_MAX: usize = 2;

/// The most pairs in one chunk.
const CHUNK_PAIRS_MAX: usize = 16 << 10;

/// After the last chunk the receiver has this many times `snapshot_silence_ms` to install the snapshot.
const INSTALL_SILENCES: u32 = 6;

/// After the receiver has reconnected, it must take the next frame within the silence divided by this.
const RECONNECTED_SILENCE_PARTS: u32 = 4;

/// The error that a receiver returns while it considers another snapshot stream active. That stream may be an earlier
/// attempt for the same snapshot, in which case the receiver has a partial copy.
pub(in crate::replica) const BUSY: &str = "another snapshot is being received";

/// The snapshot to send, and its receiver.
pub(in crate::replica) struct Sending {
    pub to: NodeId,
    pub term: Term,
    pub snapshot: Arc<Snapshot>,
    pub travelled: Arc<Travelled>,
    /// The client load, which is used to throttle the transfer.
    pub load: Arc<Load>,
    pub membership_state: Arc<MembershipState>,
    /// Notified when the receiver reopens its stream to this node, which may mean that its process restarted.
    pub reopened: Arc<Notify>,
    pub mutants: Mutants,
}

impl From<String> for SendError {
    fn from(reason: String) -> Self {
        Self::Stream(reason)
    }
}

/// Streams `sending` to its receiver. Returns `Ok(true)` if the receiver installed the snapshot, and `Ok(false)` if it
/// declined it.
pub(in crate::replica) async fn send(
    sending: Sending,
    identity: Identity,
    options: Options,
    surroundings: Env,
) -> Result<bool, SendError> {
    let to = sending.to;
    let told = *identity.nodes.get(&to).ok_or_else(|| format!("the address of {to} is unknown"))?;
    let address = sending.membership_state.way_to(to, told);
    let route = Route { from: Party::Node(identity.id), to: Party::Node(to), channel: Channel::Snapshot };
    let Env { link, clock, buggify, .. } = surroundings.clone();
    park!(buggify, ParkSnapshotSelected);
    let (frames, receiver) = mpsc::channel::<Bytes>(FRAMES_PER_STREAM_MAX);
    let mut splitter = Splitter::default();
    let hello = splitter.split(&pb::SnapshotFrame {
        content: Some(Content::Hello(sending.membership_state.hello_to_member(to))),
    });
    let body = link.outbound(route, channel_frames(receiver));
    let body = outgoing(hello, body, |payload| pb::Frame { payload });

    let (permitted, dialing) = (link.connect(route), link.dial(address));
    let opening = async move {
        permitted.await?;
        let channel = dialing.await?;
        RaftClient::new(channel).snapshot(body).await.map_err(|status| status.message().to_owned())
    };
    let opened = sending
        .membership_state
        .connect_times
        .timeout((route, address), &options, &surroundings, opening)
        .await
        .ok_or_else(|| "the connection attempt timed out".to_owned())??;
    let answers = incoming(opened.into_inner(), |frame| frame.payload);
    let silence = ms(options.snapshot_silence_ms);
    let answers = link.inbound(route.back(), answers);
    let mut stream = Stream { to, frames: Some(frames), splitter, answers, clock, silence };

    let offer = pb::SnapshotOffer { term: sending.term.0, state: Some(sending.snapshot.summary.record()) };
    stream.send(Content::Offer(offer), &sending.reopened).await?;
    let wanted = match stream.answer_unless_restarted(silence, sending.reopened.notified()).await? {
        Answer::Wanted(wanted) => wanted,
        Answer::Result(result)
            if ErrorCode::from_message(&result.reason) == Some(ErrorCode::SnapshotInProgress) =>
        {
            return Err(result.reason.into());
        }
        Answer::Result(result) => return Ok(stream.ended(&result)),
    };
    let pairs = sending.snapshot.summary.content.keys;
    let mut throttle = Throttle::new(sending.load.clone(), pairs.saturating_sub(wanted.pairs));
    // A restarted receiver resets the stream when a frame arrives, so only a reconnection after the last frame needs to be noticed.
    let mut reopened = sending.reopened.notified();
    for content in contents(&sending, &options, &buggify, wanted) {
        let content = content?;
        if buggify.forces(Point::AbandonedSnapshot) {
            return Err(SendError::Stream(
                "the snapshot transfer ended, and no cause was reported".to_owned(),
            ));
        }
        let (bytes, pairs_left) = match &content {
            Content::Chunk(chunk) => {
                let sent = chunk.before + chunk.pairs.len() as u64;
                (bytes_of(&chunk.pairs), pairs.saturating_sub(sent))
            }
            _ => (0, 0),
        };
        if !stream.send(content, &sending.reopened).await? {
            break; // the receiver has answered already
        }
        reopened = sending.reopened.notified();
        sending.travelled.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        park!(buggify, ParkSnapshotChunkSent);
        let pause = throttle.sent(bytes, pairs_left, || stream.clock.now());
        if !pause.is_zero() {
            for _ in 0..2 {
                stream.clock.sleep(pause / 2).await;
                throttle.rested(stream.clock.now());
            }
        }
    }
    stream.frames = None;
    let reopened = mutate!(sending.mutants, reopened, SnapshotRestartMissed => sending.reopened.notified());
    match stream.answer_unless_restarted(silence * INSTALL_SILENCES, reopened).await? {
        Answer::Result(result) => Ok(stream.ended(&result)),
        Answer::Wanted(_) => Err(format!("protocol error: {to} sent a second resume position").into()),
    }
}

/// An open stream.
struct Stream {
    to: NodeId,
    /// `None` once everything was sent.
    frames: Option<mpsc::Sender<Bytes>>,
    splitter: Splitter,
    answers: Frames,
    clock: Clock,
    silence: Duration,
}

impl Stream {
    /// Waits for an answer. A receiver that has lost power never answers, and nothing is sent that would reveal it. The snapshot
    /// is offered again when the receiver next responds.
    async fn answer_unless_restarted(
        &mut self,
        silence: Duration,
        reopened: Notified<'_>,
    ) -> Result<Answer, String> {
        let to = self.to;
        tokio::select! {
            biased;
            answer = self.answer(silence) => answer,
            () = reopened => Err(format!("{to} reconnected before confirming the snapshot and may have restarted")),
        }
    }

    /// Sends a message. Returns false if the receiver takes no more, because it has already answered.
    ///
    /// A receiver that has reconnected may have lost power, and then never takes the message. It gets less time, but still some,
    /// because a snapshot that fills a thin link causes reconnections too.
    async fn send(&mut self, content: Content, reopened: &Notify) -> Result<bool, String> {
        let Self { to, clock, silence, .. } = self;
        let Some(frames) = &self.frames else { return Ok(false) };
        for frame in self.splitter.split(&pb::SnapshotFrame { content: Some(content) }) {
            let restarted = async {
                reopened.notified().await;
                clock.sleep(*silence / RECONNECTED_SILENCE_PARTS).await;
            };
            let sent = tokio::select! {
                biased;
                sent = clock.timeout(*silence, frames.send(frame)) => sent,
                () = restarted => return Err(format!("{to} reconnected, takes no snapshot data and may have restarted")),
            };
            match sent {
                Some(Ok(())) => {}
                Some(Err(_)) => return Ok(false),
                None => return Err(format!("{to} accepted no snapshot data for {silence:?}")),
            }
        }
        Ok(true)
    }

    async fn answer(&mut self, wait: Duration) -> Result<Answer, String> {
        let Self { to, clock, answers, .. } = self;
        let mut joiner = Joiner::default();
        loop {
            let frame = clock.timeout(wait, answers.next()).await;
            let frame = frame.ok_or_else(|| format!("{to} did not respond within {wait:?}"))?;
            let Some(answer) = joiner.join(frame.ok_or("the stream ended without a response")??)? else {
                continue;
            };
            let answer = pb::SnapshotAnswer::decode(answer).map_err(|error| error.to_string())?;
            return answer.content.ok_or_else(|| "protocol error: empty response".to_owned());
        }
    }

    fn ended(&self, result: &pb::SnapshotResult) -> bool {
        if !result.installed {
            tracing::debug!(
                target: "eraft::replica::snapshots::send",
                to = %self.to, reason = result.reason,
                "snapshot not installed"
            );
        }
        result.installed
    }
}

/// The chunks after the key in `wanted`, read one by one, and then the end.
fn contents<'a>(
    sending: &'a Sending,
    options: &Options,
    buggify: &'a Buggify,
    wanted: pb::SnapshotWanted,
) -> impl Iterator<Item = Result<Content, SendError>> + use<'a> {
    let limit = PageLimit {
        pairs_max: Limit::SnapshotChunk.of(CHUNK_PAIRS_MAX),
        bytes_max: options.snapshot_chunk_bytes_max,
    };
    // The driver's own records come first.
    let machine = KeyRange { start: vec![DRIVER_PREFIX + 1], end: None };
    let mut range = Some(if wanted.pairs == 0 { machine } else { machine.after(&wanted.after) });
    let mut before = wanted.pairs;
    std::iter::from_fn(move || {
        let current = range.take()?;
        let pairs_max = if buggify.forces(Point::TinyChunk) { 1 } else { limit.pairs_max };
        let limit = PageLimit { pairs_max, ..limit };
        let page = match sending.snapshot.view.page(&current, limit) {
            Ok(page) => page,
            Err(error) => return Some(Err(SendError::Unreadable(error))),
        };
        let Some((last, _)) = page.last() else {
            return Some(Ok(Content::End(pb::SnapshotEnd { pairs: before })));
        };
        range = Some(current.after(last));
        let pairs: Vec<pb::KeyValue> = page
            .into_iter()
            .map(|(key, value)| pb::KeyValue { key: key.into(), value: value.into() })
            .collect();
        let chunk = pb::SnapshotChunk { checksum: checksum(&pairs), before, pairs };
        before += chunk.pairs.len() as u64;
        Some(Ok(Content::Chunk(chunk)))
    })
}

#[cfg(test)]
mod tests {
    /// Peers, including older versions, recognize this error by its text.
    #[test]
    fn busy_error_text_is_stable() {
        assert_eq!(super::BUSY, "another snapshot is being received");
    }
}
