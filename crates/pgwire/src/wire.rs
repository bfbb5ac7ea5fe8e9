//! The messages of protocol 3.0. Every length that a client gives is checked before memory is taken for it.

use crate::error::{Result, SqlError, code};
use crate::types::{Column, Type};
use crate::value::{Value, binary, text};
use bytes::{Buf, BufMut, BytesMut};
use highwater_core::tls::Stream;
use highwater_pgtext::Zone;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Timeout for a client that reads none of its output.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Output is sent when there is this much of it, and otherwise when the client waits for it.
const OUTPUT_BYTES: usize = 64 << 10;

/// Limit for the messages that are read ahead while a statement runs.
const AHEAD_BYTES_MAX: usize = 64 << 10;

pub fn violation(message: impl Into<String>) -> SqlError {
    SqlError::new(code::PROTOCOL_VIOLATION, message)
}

pub fn utf8(bytes: &[u8]) -> Result<&str> {
    str::from_utf8(bytes).map_err(|_| {
        SqlError::new(code::CHARACTER_NOT_IN_REPERTOIRE, "invalid byte sequence for encoding \"UTF8\"")
            .hint("set the client's encoding to UTF-8")
    })
}

/// The formats of columns or parameters, true for binary: none for text, one for all, or one for each.
#[derive(Default)]
pub struct Formats(Vec<bool>);

impl Formats {
    /// Checks that the formats are for `count` values.
    pub fn check(&self, count: usize) -> Result<()> {
        match self.0.len() {
            given if given <= 1 || given == count => Ok(()),
            given => Err(violation(format!("the Bind message has {given} formats for {count} values"))),
        }
    }

    pub fn is_binary(&self, index: usize) -> bool {
        self.0.get(index).or(self.0.first()) == Some(&true)
    }
}

/// The unread fields of a client's message.
pub struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8]> {
        self.0.split_off(..length).ok_or_else(|| violation("the message ends too early"))
    }

    /// An unsigned integer of `length` bytes, at most 4.
    pub fn integer(&mut self, length: usize) -> Result<u32> {
        Ok(self.take(length)?.iter().fold(0, |number, byte| number << 8 | u32::from(*byte)))
    }

    pub fn string(&mut self) -> Result<&'a str> {
        let length = self.0.iter().take_while(|byte| **byte != 0).count();
        utf8(&self.take(length + 1)?[..length])
    }

    /// The bytes of a value; none for NULL.
    pub fn value(&mut self) -> Result<Option<&'a [u8]>> {
        match self.integer(4)? {
            u32::MAX => Ok(None),
            length => self.take(length as usize).map(Some),
        }
    }

    pub fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        (0..self.integer(2)?).map(|_| item(self)).collect()
    }

    pub fn formats(&mut self) -> Result<Formats> {
        let format = |fields: &mut Self| match fields.integer(2)? {
            format @ (0 | 1) => Ok(format == 1),
            other => Err(violation(format!("there is no format {other}"))),
        };
        self.list(format).map(Formats)
    }
}

/// A message to the client.
pub enum Reply<'a> {
    AuthenticationOk,
    AuthenticationCleartextPassword,
    /// Offers version 3.0, without these options.
    NegotiateProtocolVersion(&'a [&'a str]),
    BackendKeyData(u32, u32),
    ParameterStatus(&'a str, &'a str),
    ReadyForQuery(u8),
    ParseComplete,
    BindComplete,
    CloseComplete,
    NoData,
    PortalSuspended,
    EmptyQuery,
    ParameterDescription(&'a [Type]),
    RowDescription(&'a [Column], &'a Formats),
    DataRow(&'a [Value], &'a [Column], &'a Formats, Zone),
    CopyOutResponse {
        columns: usize,
        is_binary: bool,
    },
    CopyData(&'a [u8]),
    CopyDone,
    CommandComplete(&'a str),
    Warning(&'a SqlError),
    Error(&'a SqlError),
    Fatal(&'a SqlError),
}

pub const PROTOCOL_3_0: u32 = 3 << 16;

impl Reply<'_> {
    fn tag(&self) -> u8 {
        match self {
            Reply::AuthenticationOk | Reply::AuthenticationCleartextPassword => b'R',
            Reply::NegotiateProtocolVersion(_) => b'v',
            Reply::BackendKeyData(..) => b'K',
            Reply::ParameterStatus(..) => b'S',
            Reply::ReadyForQuery(_) => b'Z',
            Reply::ParseComplete => b'1',
            Reply::BindComplete => b'2',
            Reply::CloseComplete => b'3',
            Reply::NoData => b'n',
            Reply::PortalSuspended => b's',
            Reply::EmptyQuery => b'I',
            Reply::ParameterDescription(_) => b't',
            Reply::RowDescription(..) => b'T',
            Reply::DataRow(..) => b'D',
            Reply::CopyOutResponse { .. } => b'H',
            Reply::CopyData(_) => b'd',
            Reply::CopyDone => b'c',
            Reply::CommandComplete(_) => b'C',
            Reply::Warning(_) => b'N',
            Reply::Error(_) | Reply::Fatal(_) => b'E',
        }
    }

    fn write_body(self, out: &mut Vec<u8>) {
        match self {
            Reply::AuthenticationOk => out.put_u32(0),
            Reply::AuthenticationCleartextPassword => out.put_u32(3),
            Reply::NegotiateProtocolVersion(options) => {
                out.put_u32(PROTOCOL_3_0);
                out.put_u32(options.len() as u32);
                options.iter().for_each(|option| write_string(option, out));
            }
            Reply::BackendKeyData(id, secret) => [id, secret].into_iter().for_each(|part| out.put_u32(part)),
            Reply::ParameterStatus(name, value) => [name, value].into_iter().for_each(|part| write_string(part, out)),
            Reply::ReadyForQuery(status) => out.put_u8(status),
            Reply::ParameterDescription(types) => {
                out.put_u16(types.len() as u16);
                types.iter().for_each(|data_type| out.put_u32(data_type.0));
            }
            Reply::RowDescription(columns, formats) => write_columns(columns, formats, out),
            Reply::DataRow(row, columns, formats, zone) => write_row(row, columns, formats, zone, out),
            Reply::CopyOutResponse { columns, is_binary } => {
                out.put_u8(is_binary.into());
                out.put_u16(columns as u16);
                (0..columns).for_each(|_| out.put_u16(is_binary.into()));
            }
            Reply::CopyData(data) => out.put_slice(data),
            Reply::CommandComplete(tag) => write_string(tag, out),
            Reply::Warning(error) => write_error("WARNING", error, out),
            Reply::Error(error) => write_error("ERROR", error, out),
            Reply::Fatal(error) => write_error("FATAL", error, out),
            Reply::ParseComplete | Reply::BindComplete | Reply::CloseComplete => {}
            Reply::NoData | Reply::PortalSuspended | Reply::EmptyQuery | Reply::CopyDone => {}
        }
    }
}

fn write_string(text: &str, out: &mut Vec<u8>) {
    out.extend(text.bytes().filter(|byte| *byte != 0).chain([0]));
}

fn write_columns(columns: &[Column], formats: &Formats, out: &mut Vec<u8>) {
    out.put_u16(columns.len() as u16);
    for (index, column) in columns.iter().enumerate() {
        write_string(&column.name, out);
        // the table and the column of its origin are not known
        out.put_bytes(0, 6);
        out.put_u32(column.data_type.0);
        out.put_i16(column.data_type.length());
        out.put_i32(column.modifier);
        out.put_u16(formats.is_binary(index).into());
    }
}

fn write_row(row: &[Value], columns: &[Column], formats: &Formats, zone: Zone, out: &mut Vec<u8>) {
    out.put_u16(row.len() as u16);
    for (index, (value, column)) in row.iter().zip(columns).enumerate() {
        if formats.is_binary(index) || value.is_null() {
            binary::write(value, column.data_type, out);
        } else {
            let text = text::format(value, column.data_type, zone);
            out.put_u32(text.len() as u32);
            out.put_slice(text.as_bytes());
        }
    }
}

fn write_error(severity: &str, error: &SqlError, out: &mut Vec<u8>) {
    let position = error.position.map(|position| position.to_string());
    let required = [(b'S', severity), (b'V', severity), (b'C', error.code), (b'M', &error.message)];
    let optional = [(b'H', &error.hint), (b'P', &position)].map(|(tag, text)| Some((tag, text.as_deref()?)));
    for (tag, text) in required.into_iter().chain(optional.into_iter().flatten()) {
        out.put_u8(tag);
        write_string(text, out);
    }
    out.put_u8(0);
}

/// A connection to a client. It reads ahead only in [`Connection::closed`], so no plaintext can be left over when TLS begins.
pub struct Connection {
    pub stream: Box<dyn Stream>,
    /// Input that was read ahead.
    ahead: BytesMut,
    output: Vec<u8>,
}

impl Connection {
    pub fn new(stream: impl Stream + 'static) -> Connection {
        Connection { stream: Box::new(stream), ahead: BytesMut::new(), output: Vec::new() }
    }

    /// Reads a message without a tag, as the first ones are.
    pub async fn read_untagged(&mut self, bytes_max: usize) -> Result<Vec<u8>> {
        let length = u32::from_be_bytes(self.read_array().await?) as usize;
        let length = length.checked_sub(4).ok_or_else(|| violation("invalid message length"))?;
        if length > bytes_max {
            return Err(SqlError::limit("bytes in a message", bytes_max));
        }
        let mut body = vec![0; length];
        self.read_exact(&mut body).await?;
        Ok(body)
    }

    /// Reads the tag and the body of a message.
    pub async fn read(&mut self, bytes_max: usize) -> Result<(u8, Vec<u8>)> {
        let [tag] = self.read_array().await?;
        Ok((tag, self.read_untagged(bytes_max).await?))
    }

    async fn read_array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut bytes = [0; N];
        self.read_exact(&mut bytes).await.map(|()| bytes)
    }

    async fn read_exact(&mut self, bytes: &mut [u8]) -> Result<()> {
        let (known, rest) = bytes.split_at_mut(self.ahead.len().min(bytes.len()));
        self.ahead.copy_to_slice(known);
        Ok(self.stream.read_exact(rest).await.map(drop)?)
    }

    /// Waits until the client has gone. Messages that it sends meanwhile are kept for [`Connection::read`].
    pub async fn closed(&mut self) -> SqlError {
        while self.ahead.len() < AHEAD_BYTES_MAX {
            match self.stream.read_buf(&mut self.ahead).await {
                Ok(0) => return std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into(),
                Ok(_) => {}
                Err(error) => return error.into(),
            }
        }
        std::future::pending().await
    }

    /// Adds `reply` to the output.
    pub fn send(&mut self, reply: Reply) {
        self.output.put_u8(reply.tag());
        let start = self.output.len();
        self.output.put_u32(0);
        reply.write_body(&mut self.output);
        let length = (self.output.len() - start) as u32;
        self.output[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }

    pub fn is_full(&self) -> bool {
        self.output.len() >= OUTPUT_BYTES
    }

    pub async fn flush(&mut self) -> Result<()> {
        for chunk in std::mem::take(&mut self.output).chunks(OUTPUT_BYTES) {
            let write = async {
                self.stream.write_all(chunk).await?;
                self.stream.flush().await
            };
            tokio::time::timeout(WRITE_TIMEOUT, write).await.map_err(std::io::Error::from)??;
        }
        Ok(())
    }

    /// Ends the connection, and tells the client why if it can be reached.
    pub async fn fail(mut self, error: &SqlError) {
        tracing::debug!("a connection of an SQL client has ended: {}", error.message);
        if error.code != code::CONNECTION_FAILURE {
            self.send(Reply::Fatal(error));
            let _ = self.flush().await;
        }
    }
}
