//! The server side of SPDY/3.1, limited to what Kubernetes clients use: streams that the client opens, with headers and data in both
//! directions.
//!
//! A session owns one connection and its streams, and does not interpret their content. There is no flow control, because the clients do
//! not implement it either. As a result, one unread stream can block the whole connection.

mod dictionary;
mod frame;
mod headers;

use std::{collections::HashMap, io};

use axum::{
    body::Body,
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadHalf},
    sync::mpsc,
    task::JoinHandle,
};

use frame::Frame;
use headers::Reader;

/// The protocol name in a request's `Upgrade` header.
pub(crate) const SPDY: &str = "SPDY/3.1";
/// The header with which client and server negotiate the subprotocol.
pub(crate) const VERSION_HEADER: &str = "x-stream-protocol-version";
/// The number of frames that are buffered for each stream's reader, and for the connection's writer.
const CHANNEL_CAPACITY: usize = 8;
/// The maximum number of concurrently open streams.
const MAX_STREAMS: usize = 256;

/// Returns the response that switches the connection to SPDY with the subprotocol `protocol`.
pub(crate) fn switching_protocols_response(protocol: &'static str) -> Response {
    let response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, SPDY)
        .header(VERSION_HEADER, protocol)
        .body(Body::empty());
    response.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

/// A connection.
pub(crate) struct Session<T> {
    reader: ReadHalf<T>,
    headers: Reader,
    open_streams: HashMap<u32, mpsc::Sender<Vec<u8>>>,
    to_writer: mpsc::Sender<WriterMessage>,
    writer_task: JoinHandle<io::Result<()>>,
}

/// A stream that the client opened and the server accepted.
#[derive(Debug)]
pub(crate) struct Stream {
    headers: headers::Headers,
    /// The data from the client.
    pub(crate) incoming: mpsc::Receiver<Vec<u8>>,
    /// The sender for data to the client.
    pub(crate) outgoing: Outgoing,
}

/// The server-to-client direction of a stream.
#[derive(Debug)]
pub(crate) struct Outgoing {
    stream: u32,
    to_writer: mpsc::Sender<WriterMessage>,
}

#[derive(Debug)]
enum WriterMessage {
    Frame(Frame),
    /// Accepts the stream with this ID. The writer task builds the frame, because that task owns the header compressor.
    Reply(u32),
}

impl Stream {
    /// Returns the value of a header. The name is case-insensitive.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(header_name, _)| header_name.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }
}

impl Outgoing {
    /// Sends bytes. Returns `false` if the connection is closed.
    pub(crate) async fn send(&self, bytes: Vec<u8>) -> bool {
        self.send_data_frame(bytes, false).await
    }

    /// Closes this direction of the stream.
    pub(crate) async fn finish(self) {
        self.send_data_frame(Vec::new(), true).await;
    }

    async fn send_data_frame(&self, bytes: Vec<u8>, fin: bool) -> bool {
        let data = Frame::Data { stream: self.stream, fin, bytes };
        self.to_writer.send(WriterMessage::Frame(data)).await.is_ok()
    }
}

impl<T: AsyncRead + AsyncWrite + Send + 'static> Session<T> {
    /// Starts a session on a connection that has been upgraded to SPDY.
    pub(crate) fn new(io: T) -> io::Result<Self> {
        let (reader, writer) = tokio::io::split(io);
        let (to_writer, queue) = mpsc::channel(CHANNEL_CAPACITY);
        let headers = headers::Writer::new()?;
        let writer_task = tokio::spawn(write(writer, queue, headers));
        Ok(Self { reader, headers: Reader::new(), open_streams: HashMap::new(), to_writer, writer_task })
    }

    /// Returns the next stream that the client opens, or `None` once the client has disconnected. This method also reads the data of all
    /// streams, so the caller must keep calling it while any stream is open.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Stream>> {
        while let Some(frame) = frame::read(&mut self.reader).await? {
            match frame {
                Frame::SynStream { stream, fin, headers } => {
                    let headers = self.headers.read(&headers)?;
                    self.open_streams.retain(|_, data_sender| !data_sender.is_closed());
                    if self.open_streams.len() < MAX_STREAMS {
                        return Ok(Some(self.accept_stream(stream, fin, headers).await));
                    }
                    self.send_frame(WriterMessage::Frame(Frame::RstStream { stream })).await;
                }
                Frame::Data { stream, fin, bytes } => self.receive_data(stream, fin, bytes).await,
                Frame::RstStream { stream } => drop(self.open_streams.remove(&stream)),
                Frame::Ping(number) => self.send_frame(WriterMessage::Frame(Frame::Ping(number))).await,
                Frame::GoAway => return Ok(None),
                Frame::SynReply { .. } | Frame::Other => {}
            }
        }
        Ok(None)
    }

    async fn accept_stream(&mut self, stream: u32, fin: bool, headers: headers::Headers) -> Stream {
        let (data_sender, incoming) = mpsc::channel(CHANNEL_CAPACITY);
        if !fin {
            self.open_streams.insert(stream, data_sender);
        }
        self.send_frame(WriterMessage::Reply(stream)).await;
        Stream { headers, incoming, outgoing: Outgoing { stream, to_writer: self.to_writer.clone() } }
    }

    async fn receive_data(&mut self, stream: u32, fin: bool, bytes: Vec<u8>) {
        if let Some(data_sender) = self.open_streams.get(&stream)
            && !bytes.is_empty()
        {
            // If the stream's receiver was dropped, the bytes are discarded.
            let _ = data_sender.send(bytes).await;
        }
        if fin {
            self.open_streams.remove(&stream);
        }
    }

    async fn send_frame(&mut self, message: WriterMessage) {
        let _ = self.to_writer.send(message).await;
    }

    /// Closes the connection once everything has been sent. All streams must be finished or dropped first.
    pub(crate) async fn close(mut self) {
        // The writer task exits when the last sender is dropped, so drop the session's own sender.
        self.to_writer = mpsc::channel(1).0;
        let _ = (&mut self.writer_task).await;
    }
}

impl<T> Drop for Session<T> {
    fn drop(&mut self) {
        self.writer_task.abort();
    }
}

async fn write(
    mut writer: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<WriterMessage>,
    mut headers: headers::Writer,
) -> io::Result<()> {
    while let Some(message) = queue.recv().await {
        let frame = match message {
            WriterMessage::Frame(frame) => frame,
            WriterMessage::Reply(stream) => Frame::SynReply { stream, headers: headers.write(&Vec::new())? },
        };
        writer.write_all(&frame.bytes()).await?;
        writer.flush().await?;
    }
    Ok(())
}

/// A client, for tests.
#[cfg(test)]
pub(crate) mod testing {
    use tokio::io::DuplexStream;

    use super::*;

    pub(crate) struct Client {
        io: DuplexStream,
        headers: headers::Writer,
    }

    impl Client {
        /// Returns a client and the server's end of its connection.
        pub(crate) fn new() -> (Self, DuplexStream) {
            let (io, server) = tokio::io::duplex(1 << 20);
            (Self { io, headers: headers::Writer::new().unwrap() }, server)
        }

        pub(crate) async fn open(&mut self, stream: u32, kind: &str) {
            let headers = self.headers.write(&vec![("streamtype".to_owned(), kind.to_owned())]).unwrap();
            self.io.write_all(&Frame::SynStream { stream, fin: false, headers }.bytes()).await.unwrap();
        }

        /// Collects the stream ID and text of each data frame until the connection closes. The end of a stream appears as an empty string.
        pub(crate) async fn read_data_frames(&mut self) -> Vec<(u32, String)> {
            let mut all = Vec::new();
            while let Some(frame) = frame::read(&mut self.io).await.unwrap() {
                if let Frame::Data { stream, bytes, .. } = frame {
                    all.push((stream, String::from_utf8(bytes).unwrap()));
                }
            }
            all
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a session, and the connection of a client that has opened `streams` and then sent the frames in `after`.
    async fn session_with_streams(
        streams: &[(u32, &str)],
        after: &[Frame],
    ) -> (Session<tokio::io::DuplexStream>, tokio::io::DuplexStream) {
        let (mut client, server) = tokio::io::duplex(1 << 20);
        let mut writer = headers::Writer::new().unwrap();
        for (stream, kind) in streams {
            let headers = writer.write(&vec![("streamtype".to_owned(), (*kind).to_owned())]).unwrap();
            let frame = Frame::SynStream { stream: *stream, fin: false, headers };
            client.write_all(&frame.bytes()).await.unwrap();
        }
        for frame in after {
            client.write_all(&frame.bytes()).await.unwrap();
        }
        (Session::new(server).unwrap(), client)
    }

    fn data(stream: u32, fin: bool, bytes: &[u8]) -> Frame {
        Frame::Data { stream, fin, bytes: bytes.to_vec() }
    }

    #[tokio::test]
    async fn streams_are_demultiplexed_and_acknowledged() {
        let frames = [
            data(3, false, b"to three"),
            data(1, true, b""),
            Frame::Ping(7),
            data(3, true, b"!"),
            Frame::GoAway,
        ];
        let (mut session, mut client) = session_with_streams(&[(1, "error"), (3, "data")], &frames).await;
        let mut first = session.next().await.unwrap().unwrap();
        let mut second = session.next().await.unwrap().unwrap();
        assert_eq!((first.header("streamType"), second.header("StreamType")), (Some("error"), Some("data")));
        assert!(session.next().await.unwrap().is_none());
        assert_eq!(first.incoming.recv().await, None);
        assert_eq!(second.incoming.recv().await.as_deref(), Some(b"to three".as_slice()));
        assert_eq!(second.incoming.recv().await.as_deref(), Some(b"!".as_slice()));
        assert_eq!(second.incoming.recv().await, None);
        assert!(second.outgoing.send(b"back".to_vec()).await);
        second.outgoing.finish().await;
        let mut replies = Vec::new();
        for _ in 0..5 {
            replies.push(frame::read(&mut client).await.unwrap().unwrap());
        }
        std::assert_matches!(
            &replies[..2],
            [Frame::SynReply { stream: 1, .. }, Frame::SynReply { stream: 3, .. }]
        );
        assert_eq!(replies[2..], [Frame::Ping(7), data(3, false, b"back"), data(3, true, b"")]);
    }

    #[tokio::test]
    async fn a_stream_over_the_limit_is_rejected() {
        let streams: Vec<(u32, &str)> =
            (0..=u32::try_from(MAX_STREAMS).unwrap()).map(|n| (2 * n + 1, "data")).collect();
        let (mut session, mut client) = session_with_streams(&streams, &[Frame::GoAway]).await;
        let mut accepted = Vec::new();
        while let Some(stream) = session.next().await.unwrap() {
            accepted.push(stream);
        }
        assert_eq!(accepted.len(), MAX_STREAMS);
        let mut last = Frame::Other;
        for _ in 0..streams.len() {
            last = frame::read(&mut client).await.unwrap().unwrap();
        }
        std::assert_matches!(last, Frame::RstStream { .. });
    }
}
