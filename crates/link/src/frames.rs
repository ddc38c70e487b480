//! Frames on a socket: a length of four bytes, big-endian, and then a protobuf message.

use std::io;
use std::task::Poll;
use std::time::Duration;

use bytes::BufMut as _;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use hearth_node::grpc::BatchingStream;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use crate::IncomingFrames;

/// The size limit of a frame. Payloads are split, so the largest frame is a complete load report.
pub(crate) const FRAME_MAX_BYTES: usize = 16 << 20;
/// The size at which a batch of frames is written, even if more frames are ready.
const BATCH_BYTES: usize = 96 << 10;

pub(crate) fn read<T: Message + Default + 'static>(
    socket: impl AsyncRead + Send + Unpin + 'static,
    limit: Duration,
) -> IncomingFrames<T> {
    let mut codec = LengthDelimitedCodec::new();
    codec.set_max_frame_length(FRAME_MAX_BYTES);
    let frames = FramedRead::new(socket, codec);
    let messages = stream::try_unfold(frames, move |mut frames| async move {
        let Some(frame) = timeout(limit, frames.next()).await? else {
            return Ok(None);
        };
        Ok(Some((T::decode(frame?.freeze())?, frames)))
    });
    messages.fuse().boxed()
}

/// Writes the frames until their stream ends, and then closes the socket for writing.
pub(crate) async fn write<T: Message + Unpin>(
    mut socket: impl AsyncWrite + Unpin,
    frames: BoxStream<'static, T>,
    limit: Duration,
) -> io::Result<()> {
    let mut frames = BatchingStream::new(frames).fuse();
    let mut batch = Vec::new();
    while let Some(first) = frames.next().await {
        append(&mut batch, &first)?;
        while batch.len() < BATCH_BYTES
            && let Poll::Ready(Some(frame)) = futures::poll!(frames.next())
        {
            append(&mut batch, &frame)?;
        }
        let writing = async {
            socket.write_all(&batch).await?;
            socket.flush().await
        };
        timeout(limit, writing).await??;
        batch.clear();
    }
    timeout(limit, socket.shutdown()).await?
}

fn append(batch: &mut Vec<u8>, frame: &impl Message) -> io::Result<()> {
    batch.put_u32(u32::try_from(frame.encoded_len()).map_err(io::Error::other)?);
    Ok(frame.encode(batch)?)
}
