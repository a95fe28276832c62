//! A TCP relay that counts the bytes that pass through it. The counts include the overhead of TLS and HTTP.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
};

pub(crate) struct Relay {
    pub(crate) url: String,
    sent: AtomicU64,
    received: AtomicU64,
}

impl Relay {
    pub(crate) async fn start(server: String) -> io::Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("https://{}", listener.local_addr()?);
        let relay = Arc::new(Self { url, sent: 0.into(), received: 0.into() });
        let shared = Arc::clone(&relay);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&shared).serve(client, server.clone()));
            }
        });
        Ok(relay)
    }

    /// The bytes that clients have sent and received.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        (self.sent.load(Relaxed), self.received.load(Relaxed))
    }

    async fn serve(self: Arc<Self>, mut client: TcpStream, server: String) -> io::Result<()> {
        let mut server = TcpStream::connect(server).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (client, server) = (client.split(), server.split());
        tokio::select! {
            result = copy(client.0, server.1, &self.sent) => result,
            result = copy(server.0, client.1, &self.received) => result,
        }
    }
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, count: &AtomicU64) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 18];
    while let length @ 1.. = from.read(&mut buffer).await? {
        count.fetch_add(length as u64, Relaxed);
        to.write_all(&buffer[..length]).await?;
    }
    Ok(())
}
