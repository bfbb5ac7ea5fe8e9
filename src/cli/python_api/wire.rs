//! Messages on the socket: a number of parts, each after its length, all in 8 bytes. The first part is JSON, the others are Arrow IPC streams.

use super::Request;
use arrow::compute::{CastOptions, cast_with_options, concat_batches};
use arrow::datatypes::{DataType, Field, IntervalUnit, Schema};
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamReader;
use arrow::ipc::writer::StreamWriter;
use highwater_core::batch::{Batch, from_arrow};
use highwater_core::error::{Error, Result, report};
use highwater_server::problem::Problem;
use serde_json::{Value, json};
use std::io::{self, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

/// The answer to a request.
#[derive(Default)]
pub struct Answer {
    pub header: Value,
    pub tables: Vec<Batch>,
}

impl Answer {
    pub fn of(header: Value) -> Self {
        Answer { header, tables: Vec::new() }
    }

    pub fn rows(rows: Batch) -> Self {
        Answer { header: Value::Null, tables: vec![rows] }
    }
}

pub struct Socket {
    stream: UnixStream,
    messages: Receiver<Vec<Vec<u8>>>,
}

impl Socket {
    /// A thread reads it, so that the process ends with its caller also in the middle of a request.
    pub fn of_stdin() -> Result<Socket> {
        let stream = UnixStream::from(io::stdin().as_fd().try_clone_to_owned().map_err(broken)?);
        stream.peer_addr().map_err(|_| Error::invalid("this command is for the Python module highwater_sql"))?;
        let (mut reader, (sender, messages)) = (BufReader::new(stream.try_clone().map_err(broken)?), channel());
        let forward = move || {
            while read_parts(&mut reader).is_ok_and(|parts| sender.send(parts).is_ok()) {}
            std::process::exit(0)
        };
        std::thread::Builder::new().name("requests".into()).spawn(forward).map_err(broken)?;
        Ok(Socket { stream, messages })
    }

    pub fn receive(&self) -> Option<Result<(Request, Vec<Batch>)>> {
        let mut parts = self.messages.recv().ok()?.into_iter();
        let request = serde_json::from_slice(&parts.next()?);
        let request = request.map_err(|error| Error::invalid(format!("an argument is wrong: {error}")));
        Some(request.and_then(|request| Ok((request, parts.map(|part| decoded(&part)).collect::<Result<_>>()?))))
    }

    pub fn send(&mut self, answer: Result<Answer>) -> Result<()> {
        let Answer { header, tables } = answer.unwrap_or_else(|error| {
            Answer::of(json!({ "error": report(&error, false), "kind": Problem::of(&error).title }))
        });
        let mut parts = vec![header.to_string().into_bytes()];
        parts.extend(tables.iter().map(encoded).collect::<Result<Vec<_>>>()?);
        self.write_parts(&parts).map_err(broken)
    }

    fn write_parts(&mut self, parts: &[Vec<u8>]) -> io::Result<()> {
        self.stream.write_all(&(parts.len() as u64).to_le_bytes())?;
        for part in parts {
            self.stream.write_all(&(part.len() as u64).to_le_bytes())?;
            self.stream.write_all(part)?;
        }
        Ok(())
    }
}

fn read_number(reader: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    reader.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
}

fn read_parts(reader: &mut impl Read) -> io::Result<Vec<Vec<u8>>> {
    let count = read_number(reader)?;
    let read_part = |_| {
        let mut part = vec![0; read_number(reader)? as usize];
        reader.read_exact(&mut part).map(|()| part)
    };
    (0..count).map(read_part).collect()
}

fn decoded(part: &[u8]) -> Result<Batch> {
    let unreadable = |error| Error::invalid(format!("the frame cannot be read: {error}"));
    let reader = StreamReader::try_new(part, None).map_err(unreadable)?;
    let schema = reader.schema();
    let batches = reader.collect::<Result<Vec<_>, _>>().map_err(unreadable)?;
    concat_batches(&schema, &batches).and_then(with_column_types).map_err(unreadable)
}

/// Casts the columns of `frame` whose types no table has to the nearest ones.
fn with_column_types(frame: Batch) -> Result<Batch, ArrowError> {
    let (mut fields, mut columns) = (frame.schema().fields().to_vec(), frame.columns().to_vec());
    for (field, column) in fields.iter_mut().zip(&mut columns) {
        let nearest = match field.data_type() {
            DataType::Duration(_) => DataType::Interval(IntervalUnit::MonthDayNano),
            DataType::Decimal32(digits, scale) | DataType::Decimal64(digits, scale) => {
                DataType::Decimal128(*digits, *scale)
            }
            DataType::ListView(element) | DataType::LargeListView(element) => DataType::List(Arc::clone(element)),
            _ => continue,
        };
        *column = cast_with_options(column, &nearest, &CastOptions { safe: false, ..CastOptions::default() })?;
        *field = Arc::new(Field::clone(field).with_data_type(nearest));
    }
    if columns.is_empty() { Ok(frame) } else { Batch::try_new(Arc::new(Schema::new(fields)), columns) }
}

fn encoded(rows: &Batch) -> Result<Vec<u8>> {
    let mut writer = StreamWriter::try_new(Vec::new(), &rows.schema()).map_err(from_arrow)?;
    writer.write(rows).and_then(|()| writer.into_inner()).map_err(from_arrow)
}

fn broken(error: io::Error) -> Error {
    Error::unavailable(format!("the connection to Python: {error}"))
}
