//! Exposes the API server in each node's network namespace, on the loopback address and port of the kubeconfig. Programs that run on a node
//! can therefore use the same kubeconfig as programs on the host.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use crate::{fabric::Fabric, namespace::Namespace};

impl Fabric {
    /// Listens on each node's loopback address and forwards the connections to `server`, the API server's address on the host.
    /// Dropping the returned set stops the forwarding.
    pub fn forward_to(&self, server: SocketAddr) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for (node, namespace) in self.nodes() {
            match listen(&namespace, server.port()) {
                Ok(listener) => drop(tasks.spawn(forward_connections(listener, server))),
                Err(error) => {
                    tracing::warn!(node, %error, "failed to expose the API server on the node");
                }
            }
        }
        tasks
    }
}

fn listen(namespace: &Namespace, port: u16) -> io::Result<TcpListener> {
    let listener = namespace.within(|| std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)))?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

async fn forward_connections(listener: TcpListener, server: SocketAddr) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((mut client, _)) = accepted else { continue };
                connections.spawn(async move {
                    let mut server = TcpStream::connect(server).await?;
                    copy_bidirectional(&mut client, &mut server).await
                });
            }
            Some(_) = connections.join_next() => {}
        }
    }
}
