//! Fuzz targets for what is read from a store, from progress topics and from the development broker's files.

use crate::{Target, join, no_checksums, parts, reseal_parts, rows};
use bytes::Bytes;
use highwater_broker::entry::{Committed, JournalEntry, TopicPartition};
use highwater_broker::server::Server;
use highwater_broker::{Config, batch};
use highwater_checkpoint::decide::{parts_of, superseded};
use highwater_checkpoint::legacy::read_tables;
use highwater_checkpoint::log::{Binding, Log, Record, SourceBinding};
use highwater_checkpoint::manifest::{Manifest, ManifestRef, SinkState, SourceState, SplitState, StepState, VERSION};
use highwater_checkpoint::object::{self, ObjectRef, Section};
use highwater_checkpoint::savepoint::{import, open_savepoint};
use highwater_checkpoint::seal::{checksum, seal};
use highwater_checkpoint::shared_views::log::Entry as ViewEntry;
use highwater_checkpoint::store::Store;
use highwater_checkpoint::sweep::sweep;
use highwater_connector::SplitStart;
use highwater_core::state::{Table, groups_of};
use highwater_core::time::{SplitReport, Watermark};
use highwater_files::file::file_split::FileSplit;
use highwater_kafka::progress::Marker;
use highwater_kafka::source::PartitionRange;
use highwater_kafka::staged::{self, Staged};
use serde_json::{Value, json};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

/// Records of a log from number 1 on; the first part is a boundary, or empty.
pub const LOG: Target =
    Target { name: "log", seeds: logs, reseal: |bytes| reseal_parts(bytes, |part| reseal_json(part)), run: log };

/// A manifest.
pub const MANIFEST: Target =
    Target { name: "manifest", seeds: manifests, reseal: |bytes| reseal_json(bytes), run: manifest };

/// A savepoint: its manifest, and an object.
pub const SAVEPOINT: Target = Target {
    name: "savepoint",
    seeds: savepoints,
    reseal: |bytes| reseal_parts(bytes, |part| reseal_json(part)),
    run: savepoint,
};

/// An object of a checkpoint.
pub const OBJECT: Target = Target { name: "object", seeds: objects, reseal: reseal_object, run: object_ };

/// Staged records in an object, as a publisher reads them.
pub const STAGED: Target = Target { name: "staged", seeds: staged_records, reseal: no_checksums, run: staged };

/// Markers of a progress topic.
pub const MARKER: Target = Target { name: "marker", seeds: markers, reseal: no_checksums, run: marker };

/// Names of splits.
pub const SPLITS: Target = Target { name: "splits", seeds: names, reseal: no_checksums, run: splits };

/// An entry in the log of a view that other pipelines read. Its rows are [objects](OBJECT).
pub const VIEW_ENTRY: Target =
    Target { name: "view_entry", seeds: view_entries, reseal: |bytes| reseal_json(bytes), run: view_entry };

/// The development broker's files: its journal, and one partition.
pub const JOURNAL: Target = Target { name: "ledger", seeds: journals, reseal: reseal_journal, run: journal };

/// Corrects the checksum of sealed JSON.
fn reseal_json(bytes: &mut [u8]) {
    const HEAD: &[u8] = b"{\"blake3\":\"";
    let start = HEAD.len() + 64 + 2;
    if bytes.len() < start {
        return;
    }
    let sum = checksum(&bytes[start..]);
    bytes[..HEAD.len()].copy_from_slice(HEAD);
    bytes[HEAD.len()..HEAD.len() + 64].copy_from_slice(sum.as_bytes());
    bytes[HEAD.len() + 64..start].copy_from_slice(b"\",");
}

fn reseal_object(bytes: &mut Vec<u8>) {
    let Some(sealed) = bytes.len().checked_sub(blake3::OUT_LEN) else { return };
    bytes.truncate(sealed);
    let sum = blake3::hash(bytes);
    bytes.extend_from_slice(sum.as_bytes());
}

fn sealed(value: &Value) -> Vec<u8> {
    seal(value).expect("it is an object with fields").to_vec()
}

fn some_records() -> Vec<Record> {
    let splits = vec![SplitReport { split: 1, position: 7, rows: 2, watermark: Watermark::at(5), idle: false }];
    let bindings = vec![Binding {
        epoch: 3,
        wall: 1_000_000,
        sources: vec![SourceBinding {
            source: "t".into(),
            waits: false,
            waking: true,
            ceiling: Some(Default::default()),
            lowered_to: Some(Watermark::at(2)),
            when_all_idle: Watermark::NONE,
            reached: Watermark::at(4),
            floor: Watermark::at(3),
            splits,
        }],
    }];
    let start = |generation, restores| Record::Start {
        incarnation: "0123456789abcdef".into(),
        generation,
        workers: 2,
        fingerprint: "ab".repeat(32),
        restores,
        reprocesses: false,
        version: "0.1.0".into(),
        by: None,
        attempt: None,
    };
    let checkpoint = Record::Checkpoint {
        generation: 1,
        epoch: 3,
        manifest: "g1/e3/manifest-0123456789abcdef.json".into(),
        blake3: "cd".repeat(32),
        bytes: 700,
        ended: false,
        stopped: true,
        bindings,
    };
    vec![
        start(1, None),
        checkpoint,
        Record::Savepoint { name: "s".into(), epoch: 3, path: "savepoints/s".into() },
        Record::RemoveSavepoint { name: "s".into() },
        Record::Stop { generation: 1, how: "told to".into() },
        Record::SkipRow { table: "t".into(), split: "x".into(), position: 9, reason: "poison".into() },
        start(2, Some(3)),
    ]
}

fn logs() -> Vec<Vec<u8>> {
    let stored: Vec<Vec<u8>> = some_records()
        .iter()
        .zip(1..)
        .map(|(record, number)| sealed(&json!({"number": number, "nonce": "00ff", "record": record})))
        .collect();
    let boundary = |kept: &[usize]| {
        let kept: Vec<_> = kept.iter().map(|kept| (kept, checksum(&stored[kept - 1]))).collect();
        sealed(&json!({"number": 4, "kept": kept}))
    };
    let with = |boundary: Vec<u8>| join(std::iter::once(boundary).chain(stored.iter().cloned()));
    vec![with(Vec::new()), with(boundary(&[])), with(boundary(&[1, 2]))]
}

fn log(bytes: &[u8]) -> bool {
    let store = Store::in_memory("p");
    let parts = parts(bytes);
    let Some((boundary, records)) = parts.split_first() else { return false };
    // stored under the number that is in it, because under another it is refused at once
    let number = serde_json::from_slice::<Value>(boundary).ok().and_then(|value| value["number"].as_u64()).unwrap_or(4);
    if !boundary.is_empty() {
        let _ = store.put(&format!("gc/{number:020}.json"), Bytes::copy_from_slice(boundary));
    }
    for (record, number) in records.iter().zip(1..) {
        let _ = store.put(&format!("log/{number:020}.json"), Bytes::copy_from_slice(record));
    }
    let Ok(mut log) = Log::read(&store) else { return false };
    let _ = (log.generation(), log.incarnation().map(str::len), log.last_epoch());
    if let Some(committed) = log.latest_checkpoint() {
        let _ = Manifest::read(&store, &committed.manifest_ref());
    }
    let Ok(generation) = log.start(1, "00", "0") else { return false };
    let _ = log.append(generation, Record::Stop { generation, how: "fuzzed".into() });
    let _ = sweep(&store, &mut log, 1, &[], i64::MAX, Duration::ZERO);
    Log::read(&store).is_ok()
}

fn section() -> Vec<Section> {
    let rows = rows::batch(&rows::schema(true), 20, 1);
    let other = rows::batch(&rows::schema(false), 3, 2);
    vec![
        Section::State { step: "count".into(), table: Table::new("open", rows, vec![0, 1]) },
        Section::State { step: "count".into(), table: Table::new("none", other.slice(0, 0), vec![]) },
        Section::Output { step: "out".into(), shard: 1, records: vec![other.clone(), other] },
        Section::Output { step: "out".into(), shard: 2, records: vec![] },
    ]
}

fn reference(bytes: &[u8], base: bool, groups: (usize, usize)) -> ObjectRef {
    ObjectRef {
        path: format!("objects/{}", &checksum(bytes)[..32]),
        bytes: bytes.len() as u64,
        blake3: checksum(bytes),
        epoch: 3,
        generation: 1,
        groups,
        base,
        sections: Vec::new(),
    }
}

fn some_manifest(object: &[u8]) -> Manifest {
    Manifest {
        version: VERSION,
        generation: 1,
        epoch: 3,
        workers: 2,
        fingerprint: "ab".repeat(32),
        has_descriptors: false,
        steps: vec![StepState { name: "count".into(), watermark: Watermark::at(5), ..StepState::default() }],
        sources: vec![SourceState {
            earlier: Vec::new(),
            input: None,
            table: "t".into(),
            reached: Watermark::at(4),
            splits: vec![SplitState {
                number: 1,
                start: SplitStart { name: "/in/x.jsonl:0-99/99 #5-7".into(), position: Some(44) },
                watermark: Watermark::at(5),
                idle: false,
            }],
        }],
        sinks: vec![SinkState {
            step: "out".into(),
            table: "out".into(),
            shards: vec![Some(3), None],
            ..Default::default()
        }],
        waiting: Vec::new(),
        lineages: Default::default(),
        sink_keys: Default::default(),
        recent_keys: Default::default(),
        appended: Default::default(),
        earlier_versions: Vec::new(),
        targets: Default::default(),
        choices: None,
        revision: None,
        follower: None,
        failing_rows: Default::default(),
        state: vec![reference(object, true, (0, 64)), reference(object, false, (0, 256))],
        spilled: Vec::new(),
        outputs: vec![reference(object, false, (0, 256))],
        created: 1_000_000,
    }
}

fn manifests() -> Vec<Vec<u8>> {
    vec![seal(&some_manifest(&[])).expect("it has fields").to_vec()]
}

fn manifest(bytes: &[u8]) -> bool {
    let store = Store::in_memory("p");
    let known = ManifestRef { path: "g1/e3/manifest.json".into(), blake3: checksum(bytes), bytes: bytes.len() as u64 };
    let _ = store.put(&known.path, Bytes::copy_from_slice(bytes));
    let Ok(manifest) = Manifest::read(&store, &known) else { return false };
    let _ = superseded(&manifest.state);
    let _ = read_tables(&mut manifest.clone(), &store);
    for own in [groups_of(0, 1), groups_of(1, 3)] {
        let _ = parts_of(&manifest.state, &own);
    }
    for split in manifest.sources.iter().flat_map(|source| &source.splits) {
        let _ = FileSplit::parse(&split.start.name);
    }
    manifest.write(&store).is_ok()
}

fn view_entries() -> Vec<Vec<u8>> {
    let nested = json!({ "fields": [["tags", { "key": "Utf8", "value": { "element": "Variant" } }]] });
    let columns = json!([{ "name": "ts", "data_type": "Timestamp(µs)" }, { "name": "r", "data_type": nested }]);
    let shape = json!({ "columns": columns, "is_append_only": true, "event_time": "ts" });
    let rows = [reference(&[], false, (0, 0))];
    let entry = json!({ "number": 7, "base": 7, "shape": shape, "watermark": 5, "expires_at": 9, "changes": rows, "snapshot": rows });
    vec![sealed(&entry)]
}

fn view_entry(bytes: &[u8]) -> bool {
    let Ok(entry) = ViewEntry::decode(bytes) else { return false };
    assert_eq!(entry.shape.mismatch(&entry.shape), None, "a view serves a reader that was planned for it");
    entry.shape.schema().fields().len() == entry.shape.columns.len()
}

fn savepoints() -> Vec<Vec<u8>> {
    let object = object::encode(&section()).expect("sections have bytes");
    vec![join([seal(&some_manifest(&object)).expect("it has fields"), object])]
}

fn savepoint(bytes: &[u8]) -> bool {
    let store = Store::in_memory("p");
    let parts = parts(bytes);
    let [manifest, object, ..] = parts.as_slice() else { return false };
    let _ = store.put("savepoints/s/manifest.json", Bytes::copy_from_slice(manifest));
    let _ = store.put(&format!("savepoints/s/objects/{}", &checksum(object)[..32]), Bytes::copy_from_slice(object));
    let Ok((folder, manifest)) = open_savepoint("s", &store) else { return false };
    let Ok(imported) = import(&folder, manifest, &Store::in_memory("q"), 1) else { return false };
    !parts_of(&imported.state, &groups_of(0, 1)).is_empty()
}

fn objects() -> Vec<Vec<u8>> {
    let object = |sections: &[Section]| object::encode(sections).expect("sections have bytes").to_vec();
    let mut all: Vec<Vec<u8>> = section().chunks(1).map(object).collect();
    all.extend([object(&section()), object(&[])]);
    all
}

fn object_(bytes: &[u8]) -> bool {
    let Ok(sections) = object::decode(&Bytes::copy_from_slice(bytes)) else { return false };
    for section in &sections {
        if let Section::State { table, .. } = section {
            for workers in [1, 3] {
                let _ = table.share(&groups_of(workers - 1, workers));
            }
        }
    }
    object::encode(&sections).is_ok()
}

fn staged_records() -> Vec<Vec<u8>> {
    [staged::schema(), staged::schema_with_topics()]
        .map(|schema| crate::operators::stream(&rows::batch(&schema, 9, 1)))
        .into()
}

fn staged(bytes: &[u8]) -> bool {
    let Some(records) = crate::operators::rows_of(bytes) else { return false };
    let Ok(staged) = Staged::of(&records) else { return false };
    for row in 0..staged.rows() {
        let _ = (staged.partition(row), staged.key(row), staged.value(row), staged.timestamp(row));
        let _ = (staged.headers(row), staged.topic(row), staged.bytes(row));
    }
    true
}

fn markers() -> Vec<Vec<u8>> {
    let marker = |last| Marker {
        epoch: 7,
        chunk: 1,
        rows_done: 500,
        last,
        topic_id: "AbCdEfGhIjKlMnOpQrStUv".into(),
        topic: Some("out".into()),
    };
    [true, false].map(|last| serde_json::to_vec(&marker(last)).expect("plain fields are JSON")).into()
}

fn marker(bytes: &[u8]) -> bool {
    serde_json::from_slice::<Marker>(bytes).is_ok_and(|marker| marker.published().is_some())
}

fn names() -> Vec<Vec<u8>> {
    let share = json!({"topic": "in", "partition": 3, "start": 0, "end": 100, "id": "AbCdEf"});
    let files = [
        "/in/a.jsonl:0-99/99 #5-7",
        "a:b:blocks 0-99/99 #5-7",
        "a.parquet:groups 1-2/99 #5-7",
        "a.gz:gzip/99 #5-7",
        "a.zst:zstd/99 #5-7",
        "a.log:followed #5-7",
        "-:pipe",
    ];
    std::iter::once(share.to_string().into_bytes()).chain(files.iter().map(|name| name.as_bytes().to_vec())).collect()
}

fn splits(bytes: &[u8]) -> bool {
    let Ok(name) = std::str::from_utf8(bytes) else { return false };
    let share = PartitionRange::named(name);
    if let Ok(share) = &share {
        let _ = (share.place(), share.is_past_end(i64::MAX));
    }
    let file_split = FileSplit::parse(name);
    if let Ok(file_split) = &file_split {
        assert_eq!(
            FileSplit::parse(&file_split.name()).ok().as_ref(),
            Some(file_split),
            "a name says what it is made of"
        );
        for position in [None, Some(0), Some(7), Some(u64::MAX)] {
            for accept_gap in [false, true] {
                let _ = file_split.clone().resume(position, accept_gap);
            }
        }
    }
    share.is_ok() || file_split.is_ok()
}

fn journals() -> Vec<Vec<u8>> {
    let place = || TopicPartition { topic: "t".into(), partition: 0 };
    let committed = || (place(), Committed { offset: 1, metadata: "m".into() });
    let id = || "tx".to_owned();
    let entries = [
        JournalEntry::Instance { number: -7 },
        JournalEntry::Numbers { next_topic_id: 2, next_producer_id: 8 },
        JournalEntry::Topic { name: "t".into(), id: 1, partitions: 1 },
        JournalEntry::Producer { transactional_id: id(), producer_id: 7, epoch: 3, timeout_ms: 60_000 },
        JournalEntry::PartitionsAdded { transactional_id: id(), places: vec![place()] },
        JournalEntry::GroupAdded { transactional_id: id(), group: "g".into() },
        JournalEntry::OffsetsPending { transactional_id: id(), group: "g".into(), offsets: vec![committed()] },
        JournalEntry::TransactionEnded { transactional_id: id(), epoch: 3, commit: true },
        JournalEntry::Offsets { group: "h".into(), offsets: vec![committed()] },
        JournalEntry::GroupDeleted { group: "h".into() },
    ];
    let entry = |fact: &JournalEntry| {
        let bytes = fact.to_bytes();
        [&(bytes.len() as u32).to_be_bytes()[..], &crc32c::crc32c(&bytes).to_be_bytes(), &bytes].concat()
    };
    let with = |entries: &[JournalEntry]| {
        let journal_bytes = [b"hwbroker1".to_vec(), entries.iter().flat_map(entry).collect()].concat();
        let batches: Vec<u8> = (0..3)
            .flat_map(|offset| batch::with_base_offset(&batch::marker(7, 3, offset == 1, 1_000), offset).into_vec())
            .collect();
        join([journal_bytes, batches])
    };
    vec![with(&entries), with(&entries[..5]), with(&[])]
}

fn reseal_journal(bytes: &mut Vec<u8>) {
    let parts: Vec<Vec<u8>> = parts(bytes).into_iter().map(<[u8]>::to_vec).collect();
    let Ok([mut journal_bytes, mut batches]) = <[_; 2]>::try_from(parts) else { return };
    let mut at = b"hwbroker1".len();
    while let Some(length) = journal_bytes.get(at..at + 4) {
        let length = u32::from_be_bytes(length.try_into().expect("four bytes were taken")) as usize;
        let Some(fact) = journal_bytes.get(at + 8..(at + 8).saturating_add(length)) else { break };
        let sum = crc32c::crc32c(fact);
        journal_bytes[at + 4..at + 8].copy_from_slice(&sum.to_be_bytes());
        at += 8 + length;
    }
    reseal_batches(&mut batches);
    *bytes = join([journal_bytes, batches]);
}

/// Corrects the checksums of record batches, wherever the first begins.
pub(crate) fn reseal_batches(bytes: &mut [u8]) {
    let mut at = 0;
    while at + batch::HEADER_BYTES <= bytes.len() {
        let length = u32::from_be_bytes(bytes[at + 8..at + 12].try_into().expect("four bytes were taken")) as usize;
        let end = at + 12 + length;
        if bytes[at + 16] != 2 || length < batch::HEADER_BYTES - 12 || end > bytes.len() {
            at += 1;
            continue;
        }
        let sum = crc32c::crc32c(&bytes[at + 21..end]);
        bytes[at + 17..at + 21].copy_from_slice(&sum.to_be_bytes());
        at = end;
    }
}

fn journal(bytes: &[u8]) -> bool {
    let parts = parts(bytes);
    let [journal_bytes, batches, ..] = parts.as_slice() else { return false };
    let dir = tempfile::tempdir().expect("there is room for a directory");
    let partition = dir.path().join("partitions").join("1-0");
    let written = fs::write(dir.path().join("ledger"), journal_bytes)
        .and_then(|()| fs::create_dir_all(&partition))
        .and_then(|()| fs::write(partition.join(format!("{:020}.log", 0)), batches));
    written.expect("there is room for some bytes");
    let config = Config { dir: Some(dir.path().to_owned()), memory_limit: 4 << 20, ..Config::default() };
    Server::open(config, SocketAddr::from((Ipv4Addr::LOCALHOST, 9092))).is_ok()
}
