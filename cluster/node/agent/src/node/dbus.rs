//! Minimal D-Bus client for shutdown notifications: method calls with string arguments, replies with file descriptors,
//! signals (D-Bus specification, "Message Protocol" and "Authentication Protocol").

use std::collections::VecDeque;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

/// Longer messages are rejected.
const MAX_MESSAGE: usize = 1 << 20;
const METHOD_CALL: u8 = 1;
const METHOD_RETURN: u8 = 2;
const ERROR: u8 = 3;
const SIGNAL: u8 = 4;

/// Object of a service on the bus.
#[derive(Clone, Copy, Debug)]
pub struct Object {
    /// Bus name of the service.
    pub service: &'static str,
    pub path: &'static str,
    pub interface: &'static str,
}

const BUS: Object = Object {
    service: "org.freedesktop.DBus",
    path: "/org/freedesktop/DBus",
    interface: "org.freedesktop.DBus",
};

#[derive(Debug, Default)]
pub struct Message {
    kind: u8,
    /// Serial of the call to which this is the reply.
    reply_serial: u32,
    pub interface: String,
    pub member: String,
    error: String,
    pub body: Vec<u8>,
    /// Descriptors of this message: the bus sends one message at a time here.
    pub fds: Vec<OwnedFd>,
}

impl Message {
    /// The 64-bit property in the body, which starts with its type signature.
    pub fn property(&self) -> Option<u64> {
        let value = self.body.strip_prefix(&[1, b't', 0])?.get(5..13)?;
        value.first_chunk().map(|b| u64::from_le_bytes(*b))
    }

    /// The integer at the start of the body: a boolean, or the index of a descriptor.
    pub fn number(&self) -> Option<u32> {
        self.body.first_chunk().map(|b| u32::from_le_bytes(*b))
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid D-Bus message: {what}"))
}

/// Connection to the system bus.
pub struct Bus {
    stream: UnixStream,
    serial: u32,
    unread: Vec<u8>,
    fds: Vec<OwnedFd>,
    signals: VecDeque<Message>,
}

impl Bus {
    pub async fn connect(path: &Path) -> io::Result<Bus> {
        let mut stream = UnixStream::connect(path).await?;
        let user = hex::encode(rustix::process::geteuid().as_raw().to_string());
        stream.write_all(format!("\0AUTH EXTERNAL {user}\r\n").as_bytes()).await?;
        for (expected, next) in [("OK ", "NEGOTIATE_UNIX_FD\r\n"), ("AGREE_UNIX_FD", "BEGIN\r\n")] {
            let line = line(&mut stream).await?;
            if !line.starts_with(expected) {
                return Err(io::Error::new(
                    io::ErrorKind::PermissionDenied,
                    format!("the D-Bus authentication failed: {line:?}"),
                ));
            }
            stream.write_all(next.as_bytes()).await?;
        }
        let unread = Vec::new();
        let fds = Vec::new();
        let signals = VecDeque::new();
        let mut bus = Bus { stream, serial: 0, unread, fds, signals };
        bus.call(BUS, "Hello", &[]).await?;
        Ok(bus)
    }

    /// Subscribes to the signals that match `rule`.
    pub async fn subscribe(&mut self, rule: &str) -> io::Result<()> {
        self.call(BUS, "AddMatch", &[rule]).await.map(drop)
    }

    /// Calls a method and waits for its reply.
    pub async fn call(&mut self, object: Object, member: &str, args: &[&str]) -> io::Result<Message> {
        self.call_with(object, member, args, None).await
    }

    /// Calls a method with an integer after the string arguments.
    pub async fn call_with(
        &mut self,
        object: Object,
        member: &str,
        args: &[&str],
        number: Option<i32>,
    ) -> io::Result<Message> {
        self.serial += 1;
        let fields =
            [(1, 'o', object.path), (2, 's', object.interface), (3, 's', member), (6, 's', object.service)];
        self.stream.write_all(&encode(METHOD_CALL, self.serial, &fields, None, (args, number))).await?;
        loop {
            let message = self.receive().await?;
            match message.kind {
                METHOD_RETURN | ERROR if message.reply_serial != self.serial => {}
                METHOD_RETURN => return Ok(message),
                ERROR => {
                    return Err(io::Error::other(format!(
                        "{}.{member}: {}",
                        object.interface, message.error
                    )));
                }
                _ => self.signals.push_back(message),
            }
        }
    }

    /// Returns the next signal.
    pub async fn signal(&mut self) -> io::Result<Message> {
        loop {
            let message = match self.signals.pop_front() {
                Some(message) => message,
                None => self.receive().await?,
            };
            if message.kind == SIGNAL {
                return Ok(message);
            }
        }
    }

    async fn receive(&mut self) -> io::Result<Message> {
        loop {
            if let Some((mut message, length)) = decode(&self.unread)? {
                self.unread.drain(..length);
                message.fds = std::mem::take(&mut self.fds);
                return Ok(message);
            }
            let stream = &self.stream;
            let mut block = [0u8; 4096];
            let read = || receive_some(stream, &mut block);
            let (count, fds) = stream.async_io(Interest::READABLE, read).await?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.unread.extend_from_slice(&block[..count]);
            self.fds.extend(fds);
        }
    }
}

/// Reads a line of the authentication protocol, without its end. The server sends nothing more before the client
/// replies.
async fn line(stream: &mut UnixStream) -> io::Result<String> {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        if line.len() > 1000 {
            return Err(invalid("line of the authentication too long"));
        }
        line.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
}

fn receive_some(socket: impl AsFd, block: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut slices = [IoSliceMut::new(block)];
    let got = rustix::net::recvmsg(socket, &mut slices, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let mut fds = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            fds.extend(received);
        }
    }
    Ok((got.bytes, fds))
}

fn pad(out: &mut Vec<u8>, to: usize) {
    out.resize(out.len().next_multiple_of(to), 0);
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    pad(out, 4);
    out.extend((text.len() as u32).to_le_bytes());
    out.extend(text.as_bytes());
    out.push(0);
}

/// Encodes a message with string arguments and perhaps an integer. Header fields: code, type, value.
fn encode(
    kind: u8,
    serial: u32,
    fields: &[(u8, char, &str)],
    reply_serial: Option<u32>,
    (args, number): (&[&str], Option<i32>),
) -> Vec<u8> {
    let mut body = Vec::new();
    args.iter().for_each(|arg| put_text(&mut body, arg));
    if let Some(number) = number {
        pad(&mut body, 4);
        body.extend(number.to_le_bytes());
    }
    let signature: Vec<u8> = args.iter().map(|_| b's').chain(number.map(|_| b'i')).collect();
    let mut out = vec![b'l', kind, 0, 1];
    for number in [body.len() as u32, serial, 0] {
        out.extend(number.to_le_bytes());
    }
    for (code, kind, value) in fields {
        pad(&mut out, 8);
        out.extend([*code, 1, *kind as u8, 0]);
        put_text(&mut out, value);
    }
    if let Some(serial) = reply_serial {
        pad(&mut out, 8);
        out.extend([5, 1, b'u', 0]);
        out.extend(serial.to_le_bytes());
    }
    if !signature.is_empty() {
        pad(&mut out, 8);
        out.extend([8, 1, b'g', 0, signature.len() as u8]);
        out.extend(&signature);
        out.push(0);
    }
    let length = (out.len() - 16) as u32;
    out[12..16].copy_from_slice(&length.to_le_bytes());
    pad(&mut out, 8);
    out.extend(body);
    out
}

/// Decodes the first message of `bytes` and returns it with its length; `None` while it is incomplete.
fn decode(bytes: &[u8]) -> io::Result<Option<(Message, usize)>> {
    let word = |at: usize| -> Option<usize> {
        let four = bytes.get(at..at + 4)?.try_into().ok()?;
        Some(u32::from_le_bytes(four) as usize)
    };
    let (Some(body), Some(fields)) = (word(4), word(12)) else { return Ok(None) };
    if bytes[0] != b'l' {
        return Err(invalid("not little-endian"));
    }
    if body > MAX_MESSAGE || fields > MAX_MESSAGE {
        return Err(invalid("too long"));
    }
    let start = (16 + fields).next_multiple_of(8);
    let Some(payload) = bytes.get(start..start + body) else { return Ok(None) };
    let mut message = Message { kind: bytes[1], body: payload.to_vec(), ..Message::default() };
    let mut at = 16;
    while at < 16 + fields {
        at = at.next_multiple_of(8);
        let head = bytes.get(at..at + 4).ok_or_else(|| invalid("incomplete header"))?;
        let code = head[0];
        let kind = head[2];
        at += 4;
        if kind == b'g' {
            at += 2 + usize::from(*bytes.get(at).ok_or_else(|| invalid("incomplete signature"))?);
            continue;
        }
        let number = word(at).ok_or_else(|| invalid("incomplete header"))?;
        at += 4;
        if kind == b'u' {
            if code == 5 {
                message.reply_serial = number as u32;
            }
            continue;
        }
        let text = bytes.get(at..at + number).ok_or_else(|| invalid("incomplete header"))?;
        let text = String::from_utf8_lossy(text).into_owned();
        at += number + 1;
        match code {
            2 => message.interface = text,
            3 => message.member = text,
            4 => message.error = text,
            _ => {}
        }
    }
    Ok(Some((message, start + body)))
}

#[cfg(test)]
pub mod tests {
    use std::io::IoSlice;

    use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
    use tokio::net::UnixListener;

    use super::*;

    /// Server side of the bus, for one client.
    pub struct Daemon {
        stream: UnixStream,
        unread: Vec<u8>,
    }

    impl Daemon {
        pub async fn accept(listener: &UnixListener) -> Daemon {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert_eq!(stream.read_u8().await.unwrap(), 0);
            for (expected, reply) in
                [("AUTH EXTERNAL ", "OK 1234\r\n"), ("NEGOTIATE_UNIX_FD", "AGREE_UNIX_FD\r\n"), ("BEGIN", "")]
            {
                assert!(line(&mut stream).await.unwrap().starts_with(expected));
                stream.write_all(reply.as_bytes()).await.unwrap();
            }
            let mut daemon = Daemon { stream, unread: Vec::new() };
            assert_eq!(daemon.reply(None).await.0, "Hello");
            daemon
        }

        /// Waits for a call and replies to it. Returns its name and body.
        pub async fn reply(&mut self, fd: Option<&OwnedFd>) -> (String, Vec<u8>) {
            let (call, length) = loop {
                if let Some(found) = decode(&self.unread).unwrap() {
                    break found;
                }
                assert_ne!(self.stream.read_buf(&mut self.unread).await.unwrap(), 0);
            };
            let serial = u32::from_le_bytes(self.unread[8..12].try_into().unwrap());
            self.unread.drain(..length);
            let reply = encode(METHOD_RETURN, 7, &[], Some(serial), (&["x"], None));
            let fds: Vec<_> = fd.iter().map(|fd| fd.as_fd()).collect();
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if !fds.is_empty() {
                assert!(control.push(SendAncillaryMessage::ScmRights(&fds)));
            }
            let sent =
                rustix::net::sendmsg(&self.stream, &[IoSlice::new(&reply)], &mut control, SendFlags::empty());
            assert_eq!(sent.unwrap(), reply.len());
            (call.member, call.body)
        }

        pub async fn signal(&mut self, interface: &str, member: &str, value: bool) {
            let mut bytes = encode(SIGNAL, 9, &[(2, 's', interface), (3, 's', member)], None, (&[], None));
            bytes.extend(u32::from(value).to_le_bytes());
            bytes[4..8].copy_from_slice(&4u32.to_le_bytes());
            self.stream.write_all(&bytes).await.unwrap();
        }
    }

    #[test]
    fn messages_are_decoded_when_complete() {
        let bytes = encode(
            METHOD_CALL,
            3,
            &[(1, 'o', "/a"), (2, 's', "i.f"), (3, 's', "Do")],
            Some(5),
            (&["one", ""], Some(-2)),
        );
        let (message, length) = decode(&bytes).unwrap().unwrap();
        assert_eq!(
            (message.interface.as_str(), message.member.as_str(), message.reply_serial),
            ("i.f", "Do", 5)
        );
        assert_eq!((length, &message.body[4..7]), (bytes.len(), &b"one"[..]));
        assert_eq!(message.body[message.body.len() - 4..], (-2i32).to_le_bytes());
        for cut in 0..bytes.len() {
            assert!(decode(&bytes[..cut]).unwrap().is_none());
        }
        assert!(decode(&[b'B'; 20]).is_err());
        let body = [&[1, b't', 0, 0, 0, 0, 0, 0][..], &30_000_000u64.to_le_bytes()].concat();
        assert_eq!(Message { body, ..Message::default() }.property(), Some(30_000_000));
    }
}
