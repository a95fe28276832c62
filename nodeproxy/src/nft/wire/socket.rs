//! A netlink socket, which sends requests and receives the kernel's replies.

use std::{io, os::fd::OwnedFd};

use netlink_bindings::builtin::Nlmsghdr;
use rustix::{
    io::Errno,
    net::{RecvFlags, SendFlags, recv, send},
};

use super::system;

const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
/// The flag of a dump that a change interrupted, so that the dump may lack or repeat objects.
const NLM_F_DUMP_INTR: u16 = 0x10;
const HEADER_LENGTH: usize = 16;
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

/// A socket of a netlink protocol.
#[derive(Debug)]
pub(crate) struct Socket {
    fd: OwnedFd,
    received: Vec<u8>,
    /// The sequence number of the last request.
    sequence: u32,
    /// Whether an error may have left replies in the socket.
    has_unread_replies: bool,
}

impl Socket {
    /// Opens a socket for routes and addresses, in the network namespace of the calling thread.
    pub(crate) fn route() -> Result<Self, SocketError> {
        Ok(Self::new(system::route()?))
    }

    /// Opens a socket for generic netlink, which IPVS uses.
    pub(crate) fn generic() -> Result<Self, SocketError> {
        Ok(Self::new(system::generic()?))
    }

    /// Opens a socket for requests about other sockets.
    pub(crate) fn diagnostics() -> Result<Self, SocketError> {
        Ok(Self::new(system::diagnostics()?))
    }

    /// Opens a socket for nftables and conntrack, in the network namespace of the calling thread.
    pub(crate) fn netfilter() -> Result<Self, SocketError> {
        Self::subscribe(0)
    }

    /// Opens a socket that receives netfilter notifications. `groups` is a bit mask of multicast groups.
    pub(crate) fn subscribe(groups: u32) -> Result<Self, SocketError> {
        Ok(Self::new(system::netfilter(groups)?))
    }

    fn new(fd: OwnedFd) -> Self {
        let socket = Self { fd, received: vec![0; READ_BUFFER_SIZE], sequence: 0, has_unread_replies: false };
        socket.resize(SEND_BUFFER, RECEIVE_BUFFER);
        socket
    }

    /// Requests buffer sizes. A process in a user namespace cannot force the sizes, and gets at most `net.core.wmem_max` and `rmem_max`.
    pub(crate) fn resize(&self, send: usize, receive: usize) {
        system::resize(&self.fd, send, receive);
    }

    /// The socket's port ID. If a request on this socket causes a notification, the notification carries this ID.
    pub(crate) fn port(&self) -> Result<u32, SocketError> {
        Ok(system::port(&self.fd)?)
    }

    pub(crate) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.fd.try_clone()
    }

    /// Sends a transaction. The kernel processes it within the system call and replies only with errors.
    pub(crate) fn transact(&mut self, buffer: &[u8]) -> Result<(), SocketError> {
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
    pub(crate) fn look_up(
        &mut self,
        buffer: &[u8],
        mut each: impl FnMut(Option<&[u8]>),
    ) -> Result<(), SocketError> {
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
    pub(crate) fn drain(&mut self, mut each: impl FnMut(&Nlmsghdr, &[u8])) -> Result<bool, SocketError> {
        let mut complete = true;
        loop {
            match self.receive(RecvFlags::DONTWAIT) {
                Ok(length) => Messages(&self.received[..length]).for_each(|(head, body)| each(&head, body)),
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
    pub(crate) fn request(
        &mut self,
        buffer: &[u8],
        mut each: impl FnMut(u16, &[u8]),
    ) -> Result<(), SocketError> {
        self.sequence = self.sequence.wrapping_add(1);
        let sequence = self.sequence;
        let mut request = buffer.to_vec();
        request.get_mut(SEQUENCE).ok_or(Errno::INVAL)?.copy_from_slice(&sequence.to_ne_bytes());
        self.send(&request)?;
        let mut interrupted = false;
        loop {
            let length = self.receive(RecvFlags::empty())?;
            for (head, body) in Messages(&self.received[..length]).filter(|(head, _)| head.seq == sequence) {
                interrupted |= head.flags & NLM_F_DUMP_INTR != 0;
                if matches!(head.r#type, NLMSG_DONE | NLMSG_ERROR) {
                    self.has_unread_replies = false;
                    return match error_of(body) {
                        Some(source) => Err(SocketError::Rejected { sequence, source }),
                        None if interrupted => Err(SocketError::Disturbed),
                        None => Ok(()),
                    };
                }
                each(head.r#type, body);
            }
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

/// Returns the error in the body of an error message, or `None` if the message is only an acknowledgement.
pub(super) fn error_of(body: &[u8]) -> Option<io::Error> {
    let code = i32::from_ne_bytes(body.get(..4)?.try_into().ok()?);
    (code < 0).then(|| io::Error::from_raw_os_error(code.saturating_neg()))
}

/// An iterator over the messages in a received buffer.
pub(super) struct Messages<'a>(pub &'a [u8]);

impl<'a> Iterator for Messages<'a> {
    type Item = (Nlmsghdr, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let head = Nlmsghdr::new_from_slice(self.0.get(..HEADER_LENGTH)?)?;
        let length = usize::try_from(head.len).ok()?;
        let body = self.0.get(HEADER_LENGTH..length)?;
        self.0 = self.0.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((head, body))
    }
}
