//! The thread that serves HTTP, so that a long sync delays no probe.

use std::io;

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

/// A runtime on a thread of its own, in the network namespace of the thread that starts it. It stops when dropped.
#[derive(Debug)]
pub(crate) struct HealthThread {
    pub(crate) runtime: Handle,
    stop: oneshot::Sender<()>,
    stopped: oneshot::Receiver<()>,
}

impl HealthThread {
    pub(crate) async fn start() -> io::Result<Self> {
        let (start, started) = oneshot::channel();
        let (stop, stop_requested) = oneshot::channel::<()>();
        let (stopped_sender, stopped) = oneshot::channel();
        std::thread::Builder::new().name("health".to_owned()).spawn(move || {
            match Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let _ = start.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stop_requested);
                }
                Err(error) => drop(start.send(Err(error))),
            }
            let _ = stopped_sender.send(());
        })?;
        Ok(Self { runtime: started.await.map_err(io::Error::other)??, stop, stopped })
    }

    /// Stops the thread, and returns when all of the thread's sockets are closed.
    pub(crate) async fn stop(self) {
        drop(self.stop);
        let _ = self.stopped.await;
    }
}
