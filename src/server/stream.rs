//! A connection's socket, plain or with TLS over it, or a pipe in its place: all with the same reads and writes that never wait.

use std::cell::RefCell;
use std::io::{self, IoSlice, Read, Write};
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use rustls::{Connection, ServerConfig, ServerConnection};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, Interest, ReadBuf, Ready};
use tokio::net::TcpStream;

use crate::model::output::Output;

use super::pipe::Pipe;
use super::tls::explained;

/// Ciphertext read at once, into a buffer that all connections of a thread share. Together with one record that had arrived
/// in part it fits, decrypted, into what callers read into: nothing is left over.
const CIPHERTEXT_READ: usize = 64 * 1024;
/// Ciphertext read at once during a handshake: what the client sends along with the end of it stays in the session, which
/// has room for no more.
const HANDSHAKE_READ: usize = 8 * 1024;
/// How long a closed socket is read on, so that the peer gets what was written last: what is unread when a socket closes
/// makes the system discard what the peer has not read.
pub(super) const LINGER: Duration = Duration::from_secs(1);
/// Reads of at most 4 KiB while a closed socket lingers.
const LINGER_READS: usize = 64;
/// Ciphertext that may wait for the socket.
const CIPHERTEXT_WAITING: usize = 64 * 1024;

thread_local! {
    static CIPHERTEXT: RefCell<Vec<u8>> = RefCell::new(vec![0; CIPHERTEXT_READ]);
}

/// Plain sockets pay for TLS with a match.
pub(super) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream>),
    /// Within this node.
    Pipe(Pipe),
    /// To another one, through a trunk.
    Circuit(Pipe),
}

/// Bytes that were read.
pub(super) enum Input<'a> {
    Copied(&'a [u8]),
    Taken(Bytes),
}

impl Deref for Input<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Copied(bytes) => bytes,
            Self::Taken(bytes) => bytes,
        }
    }
}

/// A session of rustls, which only transforms bytes, and the socket under it.
pub(super) struct TlsStream {
    socket: TcpStream,
    session: Connection,
    /// The client has said that nothing more comes.
    is_closed: bool,
    /// The session may have input for the caller that came without the socket becoming readable again.
    has_input: bool,
}

/// Why there is no TLS on a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("AMQP without TLS on the TLS port")]
    PlainAmqp,
    #[error("HTTP without TLS on the TLS port")]
    PlainHttp,
    #[error("the client speaks nothing newer than TLS 1.1")]
    OldVersion,
    #[error("the client closed the connection")]
    Closed,
    #[error("{}", explained(.0))]
    Refused(rustls::Error),
    #[error("{0}")]
    Socket(io::Error),
}

impl HandshakeError {
    /// Whether the client showed a certificate that is not accepted.
    pub(super) fn concerns_certificate(&self) -> bool {
        matches!(self, Self::Refused(rustls::Error::InvalidCertificate(_)))
    }
}

impl Stream {
    /// A connection that this node has opened.
    pub(super) fn of_client(tunnel: tokio_rustls::client::TlsStream<TcpStream>) -> Self {
        let (socket, session) = tunnel.into_inner();
        Self::Tls(Box::new(TlsStream { socket, session: session.into(), is_closed: false, has_input: true }))
    }

    /// The same for the runtime that is entered now.
    pub(super) fn moved(self) -> io::Result<Self> {
        let moved = |socket: TcpStream| TcpStream::from_std(socket.into_std()?);
        Ok(match self {
            Self::Plain(socket) => Self::Plain(moved(socket)?),
            Self::Tls(tls) => {
                let TlsStream { socket, session, is_closed, .. } = *tls;
                Self::Tls(Box::new(TlsStream { socket: moved(socket)?, session, is_closed, has_input: true }))
            }
            pipe @ (Self::Pipe(_) | Self::Circuit(_)) => pipe,
        })
    }

    /// The socket, if there is one. It is not to be read or written.
    pub(super) fn socket(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(socket) => Some(socket),
            Self::Tls(tls) => Some(&tls.socket),
            Self::Pipe(_) | Self::Circuit(_) => None,
        }
    }

    /// What the other end has shown in the handshake, if there was one.
    pub(super) fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        match self {
            Self::Tls(tls) => tls.session.peer_certificates(),
            Self::Plain(_) | Self::Pipe(_) | Self::Circuit(_) => None,
        }
    }

    /// Waits until it can be read or written.
    pub(super) async fn ready(&self, interest: Interest) -> io::Result<Ready> {
        let socket = match self {
            Self::Plain(socket) => socket,
            Self::Tls(tls) => &tls.socket,
            Self::Pipe(pipe) | Self::Circuit(pipe) => {
                return Ok(std::future::poll_fn(|context| pipe.poll_ready(interest, context)).await);
            }
        };
        socket.ready(interest).await
    }

    /// Reads what is there. Ok(0) is the end. With TLS a `buffer` that has room for [`CIPHERTEXT_READ`] and a record gets all
    /// that has arrived.
    pub(super) fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(socket) => socket.try_read(buffer),
            Self::Tls(tls) => tls.try_read(buffer),
            Self::Pipe(pipe) | Self::Circuit(pipe) => pipe.try_read(buffer),
        }
    }

    /// The same, and what lies in memory in one piece is not copied. Nothing is the end.
    pub(super) fn try_take<'a>(&mut self, buffer: &'a mut [u8]) -> io::Result<Input<'a>> {
        if let Self::Circuit(pipe) = self
            && let Some(piece) = pipe.take_long_piece(buffer.len())
        {
            return Ok(Input::Taken(piece));
        }
        self.try_read(buffer).map(|length| Input::Copied(&buffer[..length]))
    }

    pub(super) fn try_write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match (self, slices) {
            (Self::Plain(socket), [slice]) => socket.try_write(slice),
            (Self::Plain(socket), slices) => socket.try_write_vectored(slices),
            (Self::Tls(tls), slices) => tls.try_write(slices),
            (Self::Pipe(pipe) | Self::Circuit(pipe), slices) => pipe.try_write_vectored(slices),
        }
    }

    /// Writes an output as far as it is taken; `WouldBlock` if some is left.
    pub(super) fn send(&mut self, output: &mut Output) -> io::Result<()> {
        match self {
            Self::Pipe(pipe) | Self::Circuit(pipe) => pipe.give(output),
            Self::Plain(_) | Self::Tls(_) => output.drain(|slices| self.try_write_vectored(slices)),
        }
    }

    /// The same without waiting for the system to ask for more. It does so only when a third of its buffer is free, and that may take
    /// minutes with a peer that reads slowly.
    pub(super) fn send_unasked(&mut self, output: &mut Output) -> io::Result<()> {
        match self {
            Self::Plain(socket) => return output.drain(|slices| SockRef::from(&*socket).send_vectored(slices)),
            Self::Tls(tls) => {
                // An error is met again in a moment.
                while tls.session.wants_write() && tls.session.write_tls(&mut &*SockRef::from(&tls.socket)).is_ok() {}
            }
            Self::Pipe(_) | Self::Circuit(_) => {}
        }
        self.send(output)
    }

    /// Writes the ciphertext that waits, as far as the socket takes it.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(_) | Self::Pipe(_) | Self::Circuit(_) => Ok(()),
            Self::Tls(tls) => match tls.flush() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
                outcome => outcome,
            },
        }
    }

    /// Whether ciphertext waits for the socket.
    pub(super) fn wants_write(&self) -> bool {
        match self {
            Self::Plain(_) | Self::Pipe(_) | Self::Circuit(_) => false,
            Self::Tls(tls) => tls.session.wants_write(),
        }
    }

    /// Whether there is something to read although the socket may stay silent.
    pub(super) fn has_input(&self) -> bool {
        match self {
            Self::Plain(_) | Self::Pipe(_) | Self::Circuit(_) => false,
            Self::Tls(tls) => tls.has_input,
        }
    }

    /// Whether the system has input for it, whatever the runtime has heard of that.
    pub(super) fn has_unread(&self) -> bool {
        self.socket().is_some_and(|socket| rustix::io::ioctl_fionread(socket).is_ok_and(|count| count > 0))
    }

    /// Waits until the peer has reset the connection, for whoever neither reads nor writes it and would not find out.
    pub(super) async fn reset(&self) -> io::Error {
        self.ready(Interest::ERROR).await.err().unwrap_or_else(|| match self {
            // No firewall has done that: its other end is gone for sure.
            Self::Pipe(pipe) | Self::Circuit(pipe) if !pipe.is_reset() => io::ErrorKind::BrokenPipe.into(),
            Self::Plain(_) | Self::Tls(_) | Self::Pipe(_) | Self::Circuit(_) => io::ErrorKind::ConnectionReset.into(),
        })
    }

    /// Returns when it is known that what is written reaches the peer, or that it waits for a connection; whichever `was` not so.
    pub(super) async fn reachability(&self, was: bool) -> bool {
        let Self::Circuit(pipe) = self else { return std::future::pending().await };
        std::future::poll_fn(|context| pipe.poll_reachability(was, context)).await
    }

    /// Says that nothing more comes, and sees to it that the peer gets what was written before: at most for [`LINGER`].
    pub(super) async fn close(&mut self) {
        let closed = async {
            let socket = match self {
                Self::Plain(socket) => socket,
                Self::Tls(tls) => {
                    tls.session.send_close_notify();
                    tls.flush_all().await?;
                    &mut tls.socket
                }
                Self::Pipe(pipe) | Self::Circuit(pipe) => {
                    pipe.shut();
                    return Ok(());
                }
            };
            discard_input(socket).await
        };
        // Whatever went wrong, the connection is over.
        let _ = tokio::time::timeout(LINGER, closed).await;
    }

    /// Answers the peer that has closed its side. What the socket does not take at once is lost.
    pub(super) fn answer_close(&mut self) {
        if let Self::Tls(tls) = self {
            tls.session.send_close_notify();
            let _ = tls.flush();
        }
    }
}

/// For whoever only passes bytes on.
impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let tls = match self.get_mut() {
            Self::Plain(socket) => return Pin::new(socket).poll_read(context, buffer),
            Self::Tls(tls) => tls,
            Self::Pipe(pipe) | Self::Circuit(pipe) => {
                ready!(pipe.poll_ready(Interest::READABLE, context));
                return Poll::Ready(pipe.try_read(buffer.initialize_unfilled()).map(|length| buffer.advance(length)));
            }
        };
        loop {
            let room = buffer.remaining().min(2 * CIPHERTEXT_READ);
            match tls.try_read(buffer.initialize_unfilled_to(room)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready!(tls.socket.poll_read_ready(context))?,
                outcome => return Poll::Ready(outcome.map(|length| buffer.advance(length))),
            }
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let tls = match self.get_mut() {
            Self::Plain(socket) => return Pin::new(socket).poll_write(context, bytes),
            Self::Tls(tls) => tls,
            Self::Pipe(pipe) | Self::Circuit(pipe) => {
                ready!(pipe.poll_ready(Interest::WRITABLE, context));
                return Poll::Ready(pipe.try_write_vectored(&[IoSlice::new(bytes)]));
            }
        };
        loop {
            match tls.try_write(&[IoSlice::new(bytes)]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(tls.socket.poll_write_ready(context))?
                }
                outcome => return Poll::Ready(outcome),
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self::Tls(tls) = self.get_mut() else { return Poll::Ready(Ok(())) };
        loop {
            match tls.flush() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(tls.socket.poll_write_ready(context))?
                }
                outcome => return Poll::Ready(outcome),
            }
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Self::Tls(tls) = &mut *self {
            tls.session.send_close_notify();
        }
        ready!(self.as_mut().poll_flush(context))?;
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_shutdown(context),
            Self::Tls(tls) => Pin::new(&mut tls.socket).poll_shutdown(context),
            Self::Pipe(pipe) | Self::Circuit(pipe) => {
                pipe.shut();
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl TlsStream {
    /// The handshake. The caller limits the time.
    pub(super) async fn accept(socket: TcpStream, config: Arc<ServerConfig>) -> Result<Box<Self>, HandshakeError> {
        let mut session = ServerConnection::new(config).map_err(HandshakeError::Refused)?;
        session.set_buffer_limit(Some(CIPHERTEXT_WAITING));
        let mut tls = Box::new(Self { socket, session: session.into(), is_closed: false, has_input: true });
        let mut is_first = true;
        while tls.session.is_handshaking() {
            let interest = match tls.session.wants_write() {
                true => Interest::READABLE | Interest::WRITABLE,
                false => Interest::READABLE,
            };
            tls.socket.ready(interest).await.map_err(HandshakeError::Socket)?;
            match tls.receive_handshake(is_first) {
                Ok(received) => is_first &= !received,
                Err(error) => {
                    // The alert that tells the client why.
                    let _ = tls.flush();
                    let _ = tokio::time::timeout(LINGER, discard_input(&mut tls.socket)).await;
                    return Err(error);
                }
            }
            tls.flush().or_else(unless_blocked).map_err(HandshakeError::Socket)?;
        }
        tls.flush_all().await.map_err(HandshakeError::Socket)?;
        Ok(tls)
    }

    /// Of a connection that this node has accepted.
    pub(super) fn server_session(&self) -> &ServerConnection {
        match &self.session {
            Connection::Server(session) => session,
            Connection::Client(_) => unreachable!("this node has opened the connection"),
        }
    }

    /// One read of the handshake; false if there was nothing.
    fn receive_handshake(&mut self, is_first: bool) -> Result<bool, HandshakeError> {
        CIPHERTEXT.with_borrow_mut(|ciphertext| {
            let length = match self.socket.try_read(&mut ciphertext[..HANDSHAKE_READ]) {
                Ok(0) => return Err(HandshakeError::Closed),
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(HandshakeError::Socket(error)),
            };
            let mut rest = &ciphertext[..length];
            let known = if is_first { known_mistake(rest) } else { None };
            // A session takes nothing behind the peer's farewell.
            while !rest.is_empty() && self.session.read_tls(&mut rest).map_err(HandshakeError::Socket)? > 0 {
                if let Err(error) = self.session.process_new_packets() {
                    return Err(known.unwrap_or(HandshakeError::Refused(error)));
                }
            }
            Ok(true)
        })
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.has_input = false;
        let mut filled = self.decrypted(buffer)?;
        if filled > 0 || self.is_closed {
            return Ok(filled);
        }
        CIPHERTEXT.with_borrow_mut(|ciphertext| {
            // What does not fit stays in the session, which takes one record at most.
            let room = buffer.len().clamp(1, CIPHERTEXT_READ);
            let length = self.socket.try_read(&mut ciphertext[..room])?;
            if length == 0 {
                // Without a farewell, as many clients do. AMQP has its own.
                self.is_closed = true;
                return Ok(0);
            }
            let mut rest = &ciphertext[..length];
            // It takes nothing behind a farewell, which is not seen here while there is more before it than fits.
            while !rest.is_empty() && !self.is_closed && self.session.read_tls(&mut rest)? > 0 {
                if let Err(error) = self.session.process_new_packets() {
                    let _ = self.flush();
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
                filled += self.decrypted(&mut buffer[filled..])?;
            }
            if filled == 0 && !self.is_closed { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(filled) }
        })
    }

    /// Takes what the session has decrypted, and notes its end.
    fn decrypted(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.session.reader().read(&mut buffer[filled..]) {
                Ok(0) => {
                    self.is_closed = true;
                    self.has_input = true;
                    return Ok(filled);
                }
                Ok(length) => filled += length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(filled),
                Err(error) => return Err(error),
            }
        }
        // There may be more than fits.
        self.has_input = true;
        Ok(filled)
    }

    /// Takes bytes into the session until its buffer is full, and writes what the socket takes.
    fn try_write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        loop {
            let taken = self.session.writer().write_vectored(slices)?;
            if let Err(error) = self.flush()
                && (taken == 0 || error.kind() != io::ErrorKind::WouldBlock)
            {
                return Err(error);
            }
            if taken > 0 {
                return Ok(taken);
            }
        }
    }

    /// Writes ciphertext until there is none; `WouldBlock` when the socket takes no more.
    fn flush(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            self.session.write_tls(&mut NonBlocking(&self.socket))?;
        }
        Ok(())
    }

    async fn flush_all(&mut self) -> io::Result<()> {
        while let Err(error) = self.flush() {
            unless_blocked(error)?;
            self.socket.writable().await?;
        }
        Ok(())
    }
}

/// Closes this side, and reads on until the peer closes its own.
async fn discard_input(socket: &mut TcpStream) -> io::Result<()> {
    socket.shutdown().await?;
    let mut rest = [0; 4096];
    for _ in 0..LINGER_READS {
        socket.readable().await?;
        match socket.try_read(&mut rest) {
            Ok(0) => break,
            Ok(_) => {}
            Err(error) => unless_blocked(error)?,
        }
    }
    Ok(())
}

fn unless_blocked(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::WouldBlock { Ok(()) } else { Err(error) }
}

/// What a client did wrong, told from the first bytes it sent, where the session's error would not say.
pub(super) fn known_mistake(bytes: &[u8]) -> Option<HandshakeError> {
    const HTTP: [&[u8]; 5] = [b"GET ", b"POST", b"PUT ", b"HEAD", b"DELE"];
    match bytes {
        // A ClientHello, whose version is 1.2 for all that is newer, too.
        [0x16, 3, _, _, _, 1, _, _, _, 3, 0..3, ..] => Some(HandshakeError::OldVersion),
        bytes if bytes.starts_with(b"AMQP") => Some(HandshakeError::PlainAmqp),
        bytes if HTTP.iter().any(|method| bytes.starts_with(method)) => Some(HandshakeError::PlainHttp),
        _ => None,
    }
}

/// The socket as the session writes to it.
struct NonBlocking<'a>(&'a TcpStream);

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
