//! A netlink socket, which sends requests and receives the kernel's replies.

use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use netlink_bindings::builtin::Nlmsghdr;
use rustix::{
    io::Errno,
    net::{RecvFlags, SendFlags, recv, send},
};
use tokio::io::{Interest, unix::AsyncFd};

use crate::{
    message::{error_of, messages},
    system,
};

const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
/// The flag of a dump that a change interrupted, so that the dump may lack or repeat objects.
const NLM_F_DUMP_INTR: u16 = 0x10;
/// The position of the sequence number in a header.
const SEQUENCE: std::ops::Range<usize> = 8..12;
/// The send buffer must fit the largest transaction, because a transaction is sent in one system call.
const SEND_BUFFER: usize = 16 << 20;
const RECEIVE_BUFFER: usize = 4 << 20;
const READ_BUFFER_SIZE: usize = 256 * 1024;

/// The reason why a netlink request failed.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// A system call on the socket failed.
    #[error("netlink: {0}")]
    Io(#[from] io::Error),
    /// The kernel rejected a message.
    #[error("the kernel rejected message {sequence}: {source}")]
    Rejected {
        /// The sequence number of the message.
        sequence: u32,
        /// The kernel's error.
        source: io::Error,
    },
    /// A change interrupted the dump.
    #[error("the ruleset changed while it was being read")]
    Disturbed,
}

impl From<Errno> for SocketError {
    fn from(errno: Errno) -> Self {
        Self::Io(errno.into())
    }
}

impl From<SocketError> for io::Error {
    fn from(error: SocketError) -> Self {
        match error {
            SocketError::Io(source) | SocketError::Rejected { source, .. } => source,
            SocketError::Disturbed => Self::other(error),
        }
    }
}

/// The part of the kernel that a socket talks to.
#[derive(Debug, Clone, Copy)]
pub enum Subsystem {
    /// Interfaces, addresses and routes.
    Route = 0,
    /// Other sockets.
    Diagnostics = 4,
    /// nftables, conntrack and ipsets.
    Netfilter = 12,
    /// Generic netlink, which IPVS uses.
    Generic = 16,
}

/// Wakes a task when a socket receives notifications.
#[derive(Debug)]
pub struct Notifications(AsyncFd<OwnedFd>);

impl Notifications {
    /// Waits for new notifications, which [`Socket::drain`] then reads. Cancel safe.
    pub async fn readable(&self) {
        match self.0.ready(Interest::READABLE | Interest::ERROR).await {
            Ok(mut guard) => guard.clear_ready(),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }
}

/// A netlink socket.
#[derive(Debug)]
pub struct Socket {
    fd: OwnedFd,
    received: Vec<u8>,
    /// The sequence number of the last request.
    sequence: u32,
    /// Whether an error may have left replies in the socket.
    has_unread_replies: bool,
}

impl Socket {
    /// Opens a socket in the network namespace of the calling thread.
    pub fn open(subsystem: Subsystem) -> Result<Self, SocketError> {
        Self::subscribe(subsystem, 0)
    }

    /// Opens a socket that receives notifications. `groups` is a bit mask of multicast groups.
    pub fn subscribe(subsystem: Subsystem, groups: u32) -> Result<Self, SocketError> {
        let fd = system::open(subsystem as u32, groups)?;
        system::resize(&fd, SEND_BUFFER, RECEIVE_BUFFER);
        Ok(Self { fd, received: vec![0; READ_BUFFER_SIZE], sequence: 0, has_unread_replies: false })
    }

    /// Requests buffer sizes. A process in a user namespace cannot force the sizes, and gets at most `net.core.wmem_max` and `rmem_max`.
    pub fn resize(&self, send: usize, receive: usize) {
        system::resize(&self.fd, send, receive);
    }

    /// The socket's port ID. If a request on this socket causes a notification, the notification carries this ID.
    pub fn port(&self) -> Result<u32, SocketError> {
        Ok(system::port(&self.fd)?)
    }

    /// Must be called inside a Tokio runtime.
    #[allow(
        deprecated,
        reason = "the replacement is unsafe, and an OwnedFd that is never exposed stays open"
    )]
    pub fn notifications(&self) -> io::Result<Notifications> {
        AsyncFd::with_interest(self.fd.try_clone()?, Interest::READABLE | Interest::ERROR).map(Notifications)
    }

    /// Sends a transaction. The kernel processes it within the system call and replies only with errors.
    pub fn transact(&mut self, buffer: &[u8]) -> Result<(), SocketError> {
        self.send(buffer)?;
        let mut rejection = None;
        let complete = self.drain(|head, body| {
            if head.r#type == NLMSG_ERROR && rejection.is_none() {
                rejection = error_of(body).map(|source| SocketError::Rejected { sequence: head.seq, source });
            }
        })?;
        match rejection {
            Some(error) => Err(error),
            None if complete => Ok(()),
            None => Err(Errno::NOBUFS.into()),
        }
    }

    /// Sends requests for single objects, and passes each object to `each` in order, or `None` if it does not exist.
    ///
    /// `each` is not called for a request that failed for another reason, or whose reply did not fit into the receive buffer.
    pub fn look_up(&mut self, buffer: &[u8], mut each: impl FnMut(Option<&[u8]>)) -> Result<(), SocketError> {
        self.send(buffer)?;
        self.drain(|head, body| {
            if head.r#type != NLMSG_ERROR {
                each(Some(body));
            } else if error_of(body).is_some_and(|error| error.kind() == io::ErrorKind::NotFound) {
                each(None);
            }
        })
        .map(drop)
    }

    /// Passes every queued message to `each` without blocking. Returns false if the receive buffer overflowed.
    pub fn drain(&mut self, mut each: impl FnMut(&Nlmsghdr, &[u8])) -> Result<bool, SocketError> {
        let mut complete = true;
        loop {
            match self.receive(RecvFlags::DONTWAIT) {
                Ok(length) => messages(&self.received[..length]).for_each(|(head, body)| each(&head, body)),
                // The messages that did fit are still queued.
                Err(Errno::NOBUFS) => complete = false,
                Err(Errno::AGAIN) => break,
                Err(errno) => return Err(errno.into()),
            }
        }
        self.has_unread_replies = false;
        Ok(complete)
    }

    /// Sends one request and passes each message of its response to `each`.
    pub fn request(&mut self, buffer: &[u8], mut each: impl FnMut(&[u8])) -> Result<(), SocketError> {
        self.sequence = self.sequence.wrapping_add(1);
        let sequence = self.sequence;
        let mut request = buffer.to_vec();
        request.get_mut(SEQUENCE).ok_or(Errno::INVAL)?.copy_from_slice(&sequence.to_ne_bytes());
        self.send(&request)?;
        let mut interrupted = false;
        loop {
            let length = self.receive(RecvFlags::empty())?;
            for (head, body) in messages(&self.received[..length]).filter(|(head, _)| head.seq == sequence) {
                interrupted |= head.flags & NLM_F_DUMP_INTR != 0;
                if matches!(head.r#type, NLMSG_DONE | NLMSG_ERROR) {
                    self.has_unread_replies = false;
                    return match error_of(body) {
                        Some(source) => Err(SocketError::Rejected { sequence, source }),
                        None if interrupted => Err(SocketError::Disturbed),
                        None => Ok(()),
                    };
                }
                each(body);
            }
        }
    }

    /// Sends one request, and returns what `decode` finds in the messages of its response.
    pub fn collect<T>(
        &mut self,
        buffer: &[u8],
        decode: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<Vec<T>, SocketError> {
        let mut found = Vec::new();
        self.request(buffer, |body| found.extend(decode(body))).map(|()| found)
    }

    /// Sends a request for one object. Returns `None` if the object does not exist.
    pub fn find<T>(
        &mut self,
        buffer: &[u8],
        decode: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, SocketError> {
        match self.collect(buffer, decode) {
            Err(SocketError::Rejected { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            result => result.map(|mut found| found.pop()),
        }
    }

    fn send(&mut self, buffer: &[u8]) -> Result<(), SocketError> {
        if self.has_unread_replies {
            self.drain(|_, _| {})?;
        }
        self.has_unread_replies = true;
        send(&self.fd, buffer, SendFlags::empty())?;
        Ok(())
    }

    fn receive(&mut self, flags: RecvFlags) -> Result<usize, Errno> {
        rustix::io::retry_on_intr(|| recv(&self.fd, &mut self.received[..], flags).map(|(length, _)| length))
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
