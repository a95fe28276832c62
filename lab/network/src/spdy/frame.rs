//! Encodes and decodes SPDY/3.1 frames.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _};

const VERSION: u16 = 3;
const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const GO_AWAY: u16 = 7;
const CONTROL: u8 = 0x80;
const FIN: u8 = 0x01;
const STREAM_ID_MASK: u32 = 0x7fff_ffff;
/// The status code that rejects a stream.
const REFUSED_STREAM: u32 = 3;
/// The maximum frame size. No client sends larger frames.
const MAX_FRAME_BYTES: usize = 1 << 20;

/// A frame. Its headers are still compressed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Frame {
    /// The other side opens a stream.
    SynStream { stream: u32, fin: bool, headers: Vec<u8> },
    /// Accepts a stream.
    SynReply { stream: u32, headers: Vec<u8> },
    /// Aborts a stream.
    RstStream { stream: u32 },
    /// A ping, which the receiver must echo.
    Ping(u32),
    /// No streams will follow.
    GoAway,
    /// The data of a stream. `fin` marks the last frame.
    Data { stream: u32, fin: bool, bytes: Vec<u8> },
    /// A frame that is ignored: settings, window updates or additional headers.
    Other,
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("SPDY: {what}"))
}

/// Reads one frame. Returns `None` at the end of the connection.
pub(super) async fn read(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Frame>> {
    let mut head = [0; 8];
    match reader.read_exact(&mut head).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    };
    let [first, second, third, fourth, flags, length @ ..] = head;
    let length = usize::try_from(u32::from_be_bytes([0, length[0], length[1], length[2]]))
        .map_err(|_| malformed("frame is too large"))?;
    if length > MAX_FRAME_BYTES {
        return Err(malformed(&format!("frame of {length} bytes exceeds the limit of {MAX_FRAME_BYTES}")));
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).await?;
    let fin = flags & FIN != 0;
    if first & CONTROL == 0 {
        let stream = u32::from_be_bytes([first, second, third, fourth]);
        return Ok(Some(Frame::Data { stream, fin, bytes: body }));
    }
    let version = u16::from_be_bytes([first & !CONTROL, second]);
    if version != VERSION {
        return Err(malformed(&format!("unsupported version {version}; expected {VERSION}")));
    }
    decode_control_frame(u16::from_be_bytes([third, fourth]), fin, &body).map(Some)
}

fn decode_control_frame(kind: u16, fin: bool, body: &[u8]) -> io::Result<Frame> {
    let first_u32 = || {
        let bytes = body.first_chunk::<4>().ok_or_else(|| malformed("truncated frame"))?;
        Ok::<_, io::Error>(u32::from_be_bytes(*bytes))
    };
    Ok(match kind {
        // The stream ID, an associated stream ID, a priority and a slot precede the headers.
        SYN_STREAM => {
            let headers = body.get(10..).ok_or_else(|| malformed("truncated stream frame"))?.to_vec();
            Frame::SynStream { stream: first_u32()? & STREAM_ID_MASK, fin, headers }
        }
        SYN_REPLY => {
            let stream = first_u32()? & STREAM_ID_MASK;
            Frame::SynReply { stream, headers: body.get(4..).unwrap_or_default().to_vec() }
        }
        RST_STREAM => Frame::RstStream { stream: first_u32()? & STREAM_ID_MASK },
        PING => Frame::Ping(first_u32()?),
        GO_AWAY => Frame::GoAway,
        _ => Frame::Other,
    })
}

impl Frame {
    /// Encodes the frame. The result is empty for `Other`, which this side never sends.
    pub(super) fn bytes(&self) -> Vec<u8> {
        match self {
            Self::SynStream { stream, fin, headers } => {
                let head = [stream.to_be_bytes(), [0; 4]].concat();
                encode_control_frame(SYN_STREAM, *fin, &[&head, &[0; 2], headers])
            }
            Self::SynReply { stream, headers } => {
                encode_control_frame(SYN_REPLY, false, &[&stream.to_be_bytes(), headers])
            }
            Self::RstStream { stream } => encode_control_frame(
                RST_STREAM,
                false,
                &[&stream.to_be_bytes(), &REFUSED_STREAM.to_be_bytes()],
            ),
            Self::Ping(first_u32) => encode_control_frame(PING, false, &[&first_u32.to_be_bytes()]),
            Self::GoAway => encode_control_frame(GO_AWAY, false, &[&[0; 8]]),
            Self::Data { stream, fin, bytes } => encode_frame((*stream).to_be_bytes(), *fin, &[bytes]),
            Self::Other => Vec::new(),
        }
    }
}

fn encode_control_frame(kind: u16, fin: bool, parts: &[&[u8]]) -> Vec<u8> {
    let ([high, low], [first, second]) = (VERSION.to_be_bytes(), kind.to_be_bytes());
    encode_frame([high | CONTROL, low, first, second], fin, parts)
}

fn encode_frame(first_word: [u8; 4], fin: bool, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let [_, length @ ..] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    let flags = if fin { FIN } else { 0 };
    let mut frame_bytes = [first_word.as_slice(), &[flags], &length].concat();
    for part in parts {
        frame_bytes.extend_from_slice(part);
    }
    frame_bytes
}

#[cfg(test)]
mod tests {
    use rstest::rstest;

    use super::*;

    #[rstest]
    #[case(Frame::SynStream { stream: 1, fin: false, headers: vec![1, 2, 3] })]
    #[case(Frame::SynReply { stream: 7, headers: Vec::new() })]
    #[case(Frame::RstStream { stream: 3 })]
    #[case(Frame::Ping(9))]
    #[case(Frame::GoAway)]
    #[case(Frame::Data { stream: 5, fin: true, bytes: b"hello".to_vec() })]
    #[tokio::test]
    async fn frames_survive_a_round_trip(#[case] frame: Frame) {
        let bytes = frame.bytes();
        let mut reader = bytes.as_slice();
        assert_eq!(read(&mut reader).await.unwrap(), Some(frame));
        assert_eq!(read(&mut reader).await.unwrap(), None);
    }

    #[rstest]
    #[case::another_version(&[0x80, 2, 0, 6, 0, 0, 0, 4, 0, 0, 0, 1])]
    #[case::too_large(&[0, 0, 0, 1, 0, 0xff, 0xff, 0xff])]
    #[case::short_ping(&[0x80, 3, 0, 6, 0, 0, 0, 1, 0])]
    #[case::short_stream(&[0x80, 3, 0, 1, 0, 0, 0, 4, 0, 0, 0, 1])]
    #[case::short_reply(&[0x80, 3, 0, 2, 0, 0, 0, 1, 0])]
    #[tokio::test]
    async fn a_malformed_frame_is_an_error(#[case] mut bytes: &[u8]) {
        assert!(read(&mut bytes).await.is_err());
    }
}
