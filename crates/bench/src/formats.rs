//! Cost of a format by itself: cutting bytes into records, decoding records, encoding rows. There is no pipeline and no disk.

use crate::meter::{Preparation, ResourceUsage};
use crate::{Case, data};
use arrow::array::{ArrayRef, BinaryArray, StringArray};
use arrow::datatypes::{DataType, Field, Schema};
use highwater_core::batch::variant::variant_type;
use highwater_core::batch::{BATCH_ROWS, Batch, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_format::{
    Decode, FileCompression, FileFormat, Format, Missing, ReadAt, ReadRows, Records, avro, parquet,
};
use std::hint::black_box;
use std::io;
use std::sync::Arc;

/// The variants: a format and an operation. Files of rows are not cut into records.
const VARIANTS: [&str; 15] = [
    "json cut",
    "json decode",
    "json encode",
    "json copy-string",
    "json copy-variant",
    "csv cut",
    "csv decode",
    "csv encode",
    "raw cut",
    "raw decode",
    "raw encode",
    "avro decode",
    "avro encode",
    "parquet decode",
    "parquet encode",
];

/// Names of all variants.
pub fn variants() -> impl Iterator<Item = String> {
    VARIANTS.into_iter().map(str::to_owned)
}

/// Runs the case's operation with its format.
pub fn run(case: &Case, preparation: Preparation) -> Result<ResourceUsage> {
    let unknown = || Error::internal(format!("{:?} is no format and step", case.variant));
    let (name, step) = case.variant.as_deref().and_then(|variant| variant.split_once(' ')).ok_or_else(unknown)?;
    let format = match name {
        "avro" => {
            return file(
                case,
                &FileFormat::Avro(avro::Settings { codec: avro::Codec::Snappy, flink: false }),
                step,
                preparation,
            );
        }
        "parquet" => {
            let settings = parquet::Settings { compression: parquet::Compression::Zstd, group_bytes: 64 << 20 };
            return file(case, &FileFormat::Parquet(settings), step, preparation);
        }
        "json" if step == "copy-string" => return copy_payloads(case, DataType::Utf8, preparation),
        "json" if step == "copy-variant" => return copy_payloads(case, variant_type(), preparation),
        name => Format::named(name)?,
    };
    let (rows, rounds) = rows(case, &format)?;
    let schema = rows[0].schema();
    let columns: Vec<usize> = (0..schema.fields().len()).collect();
    let mut encoder = format.encoder(&schema)?;
    match step {
        "encode" => {
            let meter = preparation.done()?;
            for batch in (0..rounds).flat_map(|_| &rows) {
                black_box(encoder.encode(batch)?);
            }
            meter.stop()
        }
        "decode" => {
            let records = rows.iter().map(|batch| encoder.encode(batch)).collect::<Result<Vec<_>>>()?;
            let mut decoder = format.decoder(&schema, &columns)?;
            let meter = preparation.done()?;
            for records in (0..rounds).flat_map(|_| &records) {
                black_box(decode(decoder.as_mut(), records)?);
            }
            meter.stop()
        }
        "cut" => {
            let mut texts = Vec::new();
            for batch in &rows {
                let mut text = Vec::new();
                for record in encoder.encode(batch)?.iter().flatten() {
                    text.extend_from_slice(record);
                    text.push(b'\n');
                }
                texts.push(text);
            }
            let framing = format.framing();
            let meter = preparation.done()?;
            for text in (0..rounds).flat_map(|_| &texts) {
                let mut records = Records::with_capacity(BATCH_ROWS, text.len());
                let mut rest = text.as_slice();
                while let Some(piece) = framing.first(rest, true) {
                    records.push(piece.record);
                    rest = &rest[piece.length..];
                }
                black_box(records.finish());
            }
            meter.stop()
        }
        _ => Err(unknown()),
    }
}

/// Decodes and encodes records whose only field is an object, which is read as a column of type `payload`.
fn copy_payloads(case: &Case, payload: DataType, preparation: Preparation) -> Result<ResourceUsage> {
    let made = case.rows.min(data::JSON_RECORDS);
    let wrap = |object: &[u8]| [b"{\"payload\":", object, b"}"].concat();
    let objects = data::json(made, case.distinct, case.seed);
    let records: Vec<BinaryArray> = objects.iter().map(|all| all.iter().map(|one| one.map(wrap)).collect()).collect();
    let schema = Arc::new(Schema::new(vec![Field::new("payload", payload, true)]));
    let format = Format::named("json")?;
    let mut decoder = format.decoder(&schema, &[0])?;
    let mut encoder = format.encoder(&schema)?;
    let meter = preparation.done()?;
    for records in (0..case.rows / made).flat_map(|_| &records) {
        black_box(encoder.encode(&decode(decoder.as_mut(), records)?)?);
    }
    meter.stop()
}

/// Runs the operation on a file of rows, which is kept in memory.
fn file(case: &Case, format: &FileFormat, step: &str, preparation: Preparation) -> Result<ResourceUsage> {
    let (rows, rounds) = rows(case, &Format::named("json")?)?;
    let schema = rows[0].schema();
    let write = || -> Result<Vec<u8>> {
        let mut writer = format.writer(&schema, FileCompression::None)?;
        let mut bytes = Vec::new();
        for batch in &rows {
            writer.write(batch)?;
            bytes.append(&mut writer.take()?);
        }
        bytes.append(&mut writer.finish()?);
        Ok(bytes)
    };
    if step == "encode" {
        let meter = preparation.done()?;
        for _ in 0..rounds {
            black_box(write()?);
        }
        return meter.stop();
    }
    let bytes: Arc<dyn ReadAt> = Arc::new(InMemory(write()?));
    let meter = preparation.done()?;
    for _ in 0..rounds {
        read_file(format, Arc::clone(&bytes), &rows)?;
    }
    meter.stop()
}

/// Reads the file in `bytes`, which must have as many rows as `written`.
fn read_file(format: &FileFormat, bytes: Arc<dyn ReadAt>, written: &[Batch]) -> Result<()> {
    let (schema, size) = (written[0].schema(), bytes.size());
    let mut reader: Box<dyn ReadRows> = match format {
        FileFormat::Avro(_) => Box::new(avro::AvroReader::new(bytes, 0..size, &schema, Missing::Refused)?),
        _ => {
            let footer = parquet::Footer::read(&bytes)?;
            let groups = 0..footer.group_bytes().len();
            Box::new(parquet::ParquetReader::new(bytes, footer, groups, &schema, Missing::Refused)?)
        }
    };
    let mut read = 0;
    while let Some(batch) = reader.next()? {
        read += black_box(batch).num_rows();
    }
    match read == written.iter().map(Batch::num_rows).sum::<usize>() {
        true => Ok(()),
        false => Err(Error::internal(format!("of the rows that were written, {read} were read"))),
    }
}

/// A file in memory.
struct InMemory(Vec<u8>);

impl ReadAt for InMemory {
    fn size(&self) -> u64 {
        self.0.len() as u64
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.0.get(offset..)).unwrap_or_default();
        buffer.copy_from_slice(rest.get(..buffer.len()).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

fn decode(decoder: &mut dyn Decode, records: &BinaryArray) -> Result<Batch> {
    decoder.decode(records).map_err(|bad| Error::internal(format!("record {}: {}", bad.index, bad.reason)))
}

/// Rows for `format`: six columns, or one with lines of about 160 bytes. Many are a few that are used in several rounds, whose number is
/// returned, too.
fn rows(case: &Case, format: &Format) -> Result<(Vec<Batch>, u64)> {
    let made = case.rows.min(data::JSON_RECORDS);
    let records = data::json(made, case.distinct, case.seed);
    Ok((rows_of(records, format)?, case.rows / made))
}

fn rows_of(records: Vec<BinaryArray>, format: &Format) -> Result<Vec<Batch>> {
    if *format == Format::Raw {
        let schema = Arc::new(Schema::new(vec![Field::new("line", DataType::Utf8, true)]));
        let line = |records: BinaryArray| {
            let lines: ArrayRef = Arc::new(StringArray::try_from_binary(records).map_err(from_arrow)?);
            Batch::try_new(Arc::clone(&schema), vec![lines]).map_err(from_arrow)
        };
        return records.into_iter().map(line).collect();
    }
    let schema = data::json_schema();
    let columns: Vec<usize> = (0..schema.fields().len()).collect();
    let mut decoder = Format::named("json")?.decoder(&schema, &columns)?;
    records.iter().map(|records| decode(decoder.as_mut(), records)).collect()
}
