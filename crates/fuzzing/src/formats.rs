//! Fuzz targets for the formats that sources read.

use crate::{Target, no_checksums, rows};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use highwater_builtin::http::content_encoding::ContentEncoding;
use highwater_core::batch::variant::{json_texts, variant_type};
use highwater_core::text::TextEncoding;
use highwater_files::file::block::ReadResult;
use highwater_files::file::handle::{FileHandle, OpenFiles};
use highwater_files::file::stream::Stream;
use highwater_format::bad_records::{Decoding, OnBad, decode_with_policy};
use highwater_format::inference::{Inferred, Mode, SampledFile, Usage};
use highwater_format::{
    FileCompression, FileFormat, Format, Missing, ReadAt, ReadRows, Records, avro, csv, debezium, json, parquet,
};
use std::fs;
use std::io;
use std::sync::Arc;

/// A stream of bytes, cut into records and decoded as JSON.
pub const JSON: Target =
    Target { name: "json", seeds: || records(&json()), reseal: no_checksums, run: |bytes| decode(&json(), bytes) };

/// JSON in any layout, cut into records whose columns are then inferred.
pub const JSON_FRAMING: Target =
    Target { name: "json_framing", seeds: json_layouts, reseal: no_checksums, run: json_framing };

/// A stream of bytes, cut into records and decoded as CSV.
pub const CSV: Target =
    Target { name: "csv", seeds: || records(&csv()), reseal: no_checksums, run: |bytes| decode(&csv(), bytes) };

/// A stream of bytes, cut into plain lines.
pub const RAW: Target = Target {
    name: "raw",
    seeds: || records(&Format::Raw),
    reseal: no_checksums,
    run: |bytes| decode(&Format::Raw, bytes),
};

/// A stream of bytes, cut into records and decoded as changes of Debezium.
pub const DEBEZIUM: Target = Target {
    name: "debezium",
    seeds: || records(&debezium()),
    reseal: no_checksums,
    run: |bytes| decode(&debezium(), bytes),
};

/// Avro's object container files.
pub const AVRO: Target = Target { name: "avro", seeds: avro_files, reseal: no_checksums, run: avro };

/// Parquet files.
pub const PARQUET: Target = Target { name: "parquet", seeds: parquet_files, reseal: no_checksums, run: parquet };

/// Compressed streams of lines. The first byte selects the compression and the encoding.
pub const PACKED: Target = Target { name: "packed", seeds: packed_files, reseal: no_checksums, run: packed };

/// Files of CSV as spreadsheets save them: with a title, a header that may lack columns, and local numbers.
pub const SPREADSHEET: Target =
    Target { name: "spreadsheet", seeds: spreadsheets, reseal: no_checksums, run: spreadsheet };

/// Compressed bodies of webhooks. The first byte selects the compression.
pub const WEBHOOK_BODY: Target =
    Target { name: "webhook_body", seeds: webhook_bodies, reseal: no_checksums, run: webhook_body };

/// A VARIANT, in a record of JSON or in a Parquet file.
pub const VARIANT: Target = Target { name: "variant", seeds: variants, reseal: no_checksums, run: variant };

fn variant_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("v", variant_type(), true)]))
}

/// The Parquet file for `record`, if both formats take it.
fn variant_file(record: &[u8]) -> Option<Vec<u8>> {
    let rows = json().decoder(&variant_schema(), &[0]).ok()?.decode(&vec![record].into()).ok()?;
    for text in json_texts(rows.column(0)).iter().flatten() {
        // only that parser has limits for numbers and depth, and refuses half a surrogate pair
        let error = serde_json::from_str::<serde_json::Value>(text).err().map(|error| error.to_string());
        let is_limit =
            |error: &String| ["out of range", "recursion", "hex escape"].iter().any(|limit| error.contains(limit));
        assert!(error.as_ref().is_none_or(is_limit), "{text}: {error:?}");
    }
    let format =
        FileFormat::Parquet(parquet::Settings { compression: parquet::Compression::None, group_bytes: 1 << 20 });
    let mut writer = format.writer(&variant_schema(), FileCompression::None).ok()?;
    writer.write(&rows).ok()?;
    writer.finish().ok()
}

fn variants() -> Vec<Vec<u8>> {
    let record =
        br#"{"v": {"a": [1, -2.50, 1e21, NaN, null, true], "b\n": {"c": "\u00e9\"", "d": 12345678901234567890123}}}"#;
    vec![record.to_vec(), variant_file(record).expect("the record is valid")]
}

fn variant(bytes: &[u8]) -> bool {
    let file: Arc<dyn ReadAt> = Arc::new(InMemory(variant_file(bytes).unwrap_or_else(|| bytes.to_vec())));
    let Ok(footer) = parquet::Footer::read(&file) else { return false };
    let groups = 0..footer.group_bytes().len();
    parquet::ParquetReader::new(file, footer, groups, &variant_schema(), Missing::Null)
        .is_ok_and(|reader| read(reader, 0))
}

fn spreadsheets() -> Vec<Vec<u8>> {
    vec![b"A \"title\nword;n;price\n=1+2;1.234;-1.234,5\n\"a;b\";7;0,25\n".to_vec()]
}

fn spreadsheet(bytes: &[u8]) -> bool {
    let format = Format::Csv(csv::Settings {
        delimiter: b';',
        header: true,
        title_lines: 1,
        allows_missing_columns: true,
        decimal_comma: true,
        thousands_separator: Some('.'),
        escapes_formulas: true,
        ..csv::Settings::default()
    });
    let columns =
        [("word", DataType::Utf8), ("n", DataType::Int64), ("price", DataType::Float64), ("later", DataType::Int32)];
    let schema = Arc::new(Schema::new(columns.map(|(name, kind)| Field::new(name, kind, true)).to_vec()));
    let mut decoder = format.decoder(&schema, &[0, 1, 2, 3]).expect("the format has these types");
    let mut lines = bytes.split(|byte| *byte == b'\n').skip(1).filter(|line| !line.is_empty());
    let _ = lines.next().map(|header| decoder.header(header));
    if let Ok(rows) = decoder.decode(&lines.map(Some).collect()) {
        let records =
            format.encoder(&schema).and_then(|mut encoder| encoder.encode(&rows)).expect("the rows were read");
        assert!(!records.iter().flatten().any(|record| record.starts_with(b"=") || record.starts_with(b"\"=")));
    }
    let files = [bytes, &b"\nn;later\n1;2\n"[..]].map(|text| SampledFile {
        place: String::new(),
        text: text.to_vec(),
        is_whole: true,
    });
    Inferred::from_files(&files, &format, Mode::Lossless(&Usage::default())).is_ok()
}

fn webhook_bodies() -> Vec<Vec<u8>> {
    let mut bodies = packed_files();
    bodies.truncate(2);
    // `{}` in the format of zlib
    bodies.push(b"\x02\x78\x9c\xab\xae\x05\x00\x01\x75\x00\xf9".to_vec());
    bodies
}

fn webhook_body(bytes: &[u8]) -> bool {
    let Some((kind, body)) = bytes.split_first() else { return false };
    let encoding = [ContentEncoding::Gzip, ContentEncoding::Zstd, ContentEncoding::Deflate][usize::from(kind % 3)];
    encoding.decompress(body, 1 << 20).is_ok()
}

fn json() -> Format {
    Format::Json(json::Settings::default())
}

fn csv() -> Format {
    Format::Csv(csv::Settings { delimiter: b';', ..csv::Settings::default() })
}

fn debezium() -> Format {
    Format::DebeziumJson(debezium::Settings::default())
}

/// The columns to decode with `format`.
fn schema(format: &Format) -> SchemaRef {
    match format {
        Format::Raw => Arc::new(Schema::new(vec![Field::new("line", DataType::Utf8, true)])),
        Format::RawNumber(_) => Arc::new(Schema::new(vec![Field::new("n", DataType::Int32, true)])),
        Format::Csv(_) => Arc::new(rows::schema(false).project(&[0, 1, 2, 3, 4, 5, 6, 8]).expect("there are nine")),
        Format::Json(_) | Format::DebeziumJson(_) | Format::DebeziumAvro(_) | Format::Avro(_) | Format::Protobuf(_) => {
            Arc::new(rows::schema(true).project(&[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]).expect("there are more"))
        }
    }
}

fn written(format: &FileFormat, schema: &SchemaRef, packing: FileCompression) -> Vec<u8> {
    let mut writer = format.writer(schema, packing).expect("the format has these types");
    for salt in 0..2 {
        writer.write(&rows::batch(schema, 3, salt)).expect("memory takes everything");
    }
    let mut bytes = writer.take().expect("memory takes everything");
    bytes.extend(writer.finish().expect("memory takes everything"));
    bytes
}

fn records(format: &Format) -> Vec<Vec<u8>> {
    let mut all = vec![written(&FileFormat::Records(format.clone()), &schema(format), FileCompression::None)];
    if matches!(format, Format::Json(_)) {
        all.push(format!("{{\"n\":7,\"other\":{}{}}}\n", "[".repeat(500), "]".repeat(500)).into_bytes());
        all.push(
            b"{\"n\":\"1e3\",\"ts\":\"9999-12-31T23:59:59.999999999+23:59\",\"word\":\"\\ud83d\\ude00\"}\n".to_vec(),
        );
    }
    if format.changes() {
        let with_envelope = r#"{"schema":{},"payload":{"before":{"n":1},"after":{"n":2},"op":"u"}}"#;
        all.push(format!("{with_envelope}\n{{\"op\":\"d\",\"before\":{{\"word\":\"a\"}}}}\n").into_bytes());
    }
    all
}

fn json_layouts() -> Vec<Vec<u8>> {
    let compact = r#"{"a":[{"17":"}{\\\""},null],"at":"2026-01-01T00:00:00.123456789Z","n":0.10000000000000001}"#;
    let indented = "{\n  \"a\": [\n    {\n      \"b\": 1\n    }\n  ]\n}";
    let layouts = |one: &str| [one.repeat(3), format!("{one}\r\n{one}\n"), format!("[{one},7, {one},\n{one}\n]")];
    [compact, indented].into_iter().flat_map(layouts).map(String::into_bytes).collect()
}

fn json_framing(bytes: &[u8]) -> bool {
    let mut rest = bytes;
    let mut records = Vec::new();
    while let Some(frame) = json::framing::first(rest, true) {
        assert!(frame.length > 0);
        for end in [frame.length / 2, frame.length - 1, frame.length, frame.length + 1, rest.len()] {
            let early = json::framing::first(&rest[..end.min(rest.len())], false);
            assert!(early.is_none_or(|early| early == frame), "a record depends on where its block ends");
        }
        records.extend(Some(frame.record).filter(|record| !record.is_empty()));
        rest = &rest[frame.length..];
    }
    assert!(rest.is_empty());
    json::framing::is_line_delimited(bytes);
    let _ = Inferred::from_records(&[bytes], &json(), Mode::Legacy);
    Inferred::from_records(&records, &json(), Mode::Lossless(&Usage::default())).is_ok()
}

fn decode(format: &Format, bytes: &[u8]) -> bool {
    let (schema, framing) = (schema(format), format.framing());
    let (mut rest, mut records) = (bytes, Records::default());
    for at_end in [false, true] {
        while let Some(frame) = framing.first(rest, at_end) {
            if !framing.skips(frame.record) {
                records.push(frame.record);
            }
            rest = &rest[frame.length..];
        }
    }
    let records = records.finish();
    let all: Vec<usize> = (0..schema.fields().len()).collect();
    let mut taken = true;
    for columns in [&all[..], &all[..1], &[]] {
        let mut decoder = format.decoder(&schema, columns).expect("the format has these types");
        let read = decoder.decode(&records);
        taken &= read.is_ok();
        for on_bad in [OnBad::LeaveOut, OnBad::Null] {
            let _ = decode_with_policy(Decoding { decoder: decoder.as_mut(), records: &records }, on_bad);
        }
        // decoded rows can be encoded
        if let Ok(rows) = read
            && columns.len() == all.len()
        {
            let _ = format.encoder(&schema).and_then(|mut encoder| encoder.encode(&rows));
        }
    }
    taken
}

/// A file in memory.
struct InMemory(Vec<u8>);

impl ReadAt for InMemory {
    fn size(&self) -> u64 {
        self.0.len() as u64
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let start = usize::try_from(offset).ok();
        let available = start.and_then(|start| self.0.get(start..start.checked_add(buffer.len())?));
        buffer.copy_from_slice(available.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

/// True if all rows could be read.
fn read(mut reader: impl ReadRows, skip: u64) -> bool {
    if skip > 0 && reader.skip(skip).is_err() {
        return false;
    }
    loop {
        match reader.next() {
            Ok(Some(rows)) => drop(reader.place(rows.num_rows() - 1)),
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

/// Some of a file's columns.
fn some(schema: &SchemaRef) -> SchemaRef {
    Arc::new(schema.project(&[1, 0]).expect("there are two"))
}

fn avro_files() -> Vec<Vec<u8>> {
    let codecs = [avro::Codec::Null, avro::Codec::Deflate, avro::Codec::Snappy, avro::Codec::Zstandard];
    codecs
        .map(|codec| {
            written(&FileFormat::Avro(avro::Settings { codec, flink: false }), &files(), FileCompression::None)
        })
        .into()
}

/// The columns of files.
fn files() -> SchemaRef {
    schema(&json())
}

fn avro(bytes: &[u8]) -> bool {
    let file: Arc<dyn ReadAt> = Arc::new(InMemory(bytes.to_vec()));
    let read = |table: &SchemaRef, share, skip| {
        avro::AvroReader::new(Arc::clone(&file), share, table, Missing::Null).is_ok_and(|reader| read(reader, skip))
    };
    let some = read(&some(&files()), 300..u64::MAX, 3);
    read(&files(), 0..file.size(), 0) || some
}

fn parquet_files() -> Vec<Vec<u8>> {
    use highwater_format::parquet::Compression::{Gzip, None, Snappy, Zstd};
    let file = |compression| {
        let settings = parquet::Settings { compression, group_bytes: 1 << 20 };
        written(&FileFormat::Parquet(settings), &files(), FileCompression::None)
    };
    [None, Snappy, Gzip, Zstd].map(file).into()
}

fn parquet(bytes: &[u8]) -> bool {
    let file: Arc<dyn ReadAt> = Arc::new(InMemory(bytes.to_vec()));
    let Ok(footer) = parquet::Footer::read(&file) else { return false };
    let groups = footer.group_bytes().len();
    let read = |table: &SchemaRef, skip| {
        parquet::ParquetReader::new(Arc::clone(&file), footer.clone(), 0..groups, table, Missing::Null)
            .is_ok_and(|reader| read(reader, skip))
    };
    let some = read(&some(&files()), 3);
    read(&files(), 0) && some
}

fn packed_files() -> Vec<Vec<u8>> {
    let file = |kind: u8, packing| [vec![kind], written(&FileFormat::Records(json()), &files(), packing)].concat();
    vec![
        file(0, FileCompression::Gzip),
        file(1, FileCompression::Zstd),
        file(2, FileCompression::Lz4),
        file(3, FileCompression::None),
        file(7, FileCompression::None),
        file(11, FileCompression::None),
        file(15, FileCompression::None),
    ]
}

fn packed(bytes: &[u8]) -> bool {
    let Some((kind, packed)) = bytes.split_first() else { return false };
    let packing = [FileCompression::Gzip, FileCompression::Zstd, FileCompression::Lz4, FileCompression::None]
        [usize::from(kind % 4)];
    let encoding = TextEncoding::named(["", "utf-16", "shift_jis", "iso-2022-jp"][usize::from(kind / 4 % 4)]);
    let file = tempfile::NamedTempFile::new().expect("there is room for a file");
    fs::write(file.path(), packed).expect("there is room for some bytes");
    let path = file.path().to_str().expect("temporary files have plain names");
    let read = |position| {
        let handle = FileHandle::new(path, packed.len() as u64, &Arc::new(OpenFiles::default()));
        let mut stream = Stream::packed(handle, packing, encoding, position);
        let mut received = 0;
        loop {
            match stream.take() {
                Ok(ReadResult::Ended) => return true,
                Ok(ReadResult::Pending) => {}
                // a stream that expands hugely costs time but no memory, so stop here
                Ok(ReadResult::Bytes { length, .. }) if received + length > 8 << 20 => return true,
                Ok(ReadResult::Bytes { bytes, length, .. }) => {
                    received += length;
                    if stream.return_buffer(bytes, length).is_err() {
                        return false;
                    }
                }
                Err(_) => return false,
            }
        }
    };
    let behind = read(100);
    read(0) && behind
}
