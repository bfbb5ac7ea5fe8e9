"""Delta tables that delta-rs writes and Highwater reads, and the other way round. HIGHWATER names the program."""
import glob, os, string, subprocess, tempfile, time, unittest
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable, QueryBuilder, write_deltalake

POINT = pa.struct([("x", pa.int32()), ("tags", pa.list_(pa.string()))])
COLUMNS = {
    "flag": (pa.bool_(), lambda n: n % 2 == 0),
    "tiny": (pa.int8(), lambda n: n % 3 - 128),
    "small": (pa.int16(), lambda n: -n),
    "single": (pa.float32(), lambda n: n / 10),
    "ratio": (pa.float64(), lambda n: n * 1e-7),
    "price": (pa.decimal128(38, 4), lambda n: Decimal(f"{10**30 + n}.0001")),
    "Full Name": (pa.string(), lambda n: "é\"" * 50 + str(n)),
    "city": (pa.string(), lambda n: ["São Paulo", string.punctuation + "%20"][n % 2]),
    "raw": (pa.binary(), lambda n: bytes([n % 256, 0, 255])),
    "born": (pa.date32(), lambda n: date(1969, 12, 31) + timedelta(n % 2)),
    "seen": (pa.timestamp("us", "UTC"), lambda n: datetime(2026, 1, 1, 2, 3, 4, n % 2 * 123456, timezone.utc)),
    "wall": (pa.timestamp("us"), lambda n: datetime(1960, 1, 1, 2, 3, 4, n % 2 * 999)),
    "point": (POINT, lambda n: {"x": n, "tags": ["a", None]}),
    "points": (pa.list_(POINT), lambda n: [{"x": None, "tags": []}, None][: n % 3]),
    "counts": (pa.map_(pa.string(), pa.int64()), lambda n: [("a", n), ("b", None)]),
}
PARTITIONS = ["city", "born", "seen", "wall", "flag", "tiny"]
CHECKPOINTS = "SET 'pipeline.name' = 'p'; SET 'checkpoint_store' = 'checkpoints';"


def sample(start, end):
    ids = range(start, end)
    columns = {name: pa.array([None if n % 7 == 0 else value(n) for n in ids], kind) for name, (kind, value) in COLUMNS.items()}
    return pa.table({"id": pa.array(ids, pa.int64()), **columns})


def rows(table):
    return sorted(table.to_pylist(), key=lambda row: row["id"])


def theirs(path, where="true"):
    return rows(pa.table(QueryBuilder().register("t", DeltaTable(path)).execute(f"SELECT * FROM t WHERE {where}").read_all()))


def delta(path, more=""):
    return f"'connector' = 'delta', 'path' = '{path}'{more}"


def parquet(path):
    return f"'connector' = 'file', 'format' = 'parquet', 'path' = '{path}', 'sink.overwrite' = 'true'"


def command(source, sink, settings="", columns="*"):
    with open("p.sql", "w") as file:
        file.write(f"{settings} CREATE TABLE a WITH ({source}); CREATE TABLE b WITH ({sink}) AS SELECT {columns} FROM a;")
    return [os.environ["HIGHWATER"], "run", "p.sql", "--workers", "2", "--no-progress", *(["--no-restart"] if settings else [])]


def copy(*arguments, **named):
    done = subprocess.run(command(*arguments, **named), capture_output=True, text=True, timeout=300)
    if done.returncode:
        raise RuntimeError(done.stderr)


def ours(path, more="", columns="*"):
    copy(delta(path, more), parquet("out"), columns=columns)
    return pq.read_table("out")


def append(path, table, more="", settings=""):
    pq.write_table(table, "in")
    copy(parquet("in"), delta(path, more), settings)


class Oracle(unittest.TestCase):
    def setUp(self):
        os.chdir(self.enterContext(tempfile.TemporaryDirectory()))

    def same(self, found, expected):
        self.assertEqual(len(found), len(expected))
        for pair in zip(found, expected):
            self.assertEqual(*pair)

    def test_reads_deletes_updates_compaction_and_checkpoints(self):
        for path, partitions in [("plain", None), ("parted", PARTITIONS)]:
            for start in range(0, 90, 30):
                write_deltalake(path, sample(start, start + 30), mode="append", partition_by=partitions)
            table = DeltaTable(path)
            table.delete("id % 5 = 0")
            table.create_checkpoint()
            table.update({"small": "1"}, predicate="id > 80")
            write_deltalake(path, sample(90, 99), mode="append")
            DeltaTable(path).optimize.compact()
            self.same(rows(ours(path)), theirs(path))
            self.same(rows(ours(path, ", 'versionAsOf' = '1'")), rows(sample(0, 60)))
            for columns in ["city", "1 AS one"]:
                self.assertEqual(len(ours(path, columns=columns)), 81)

    def test_reads_added_columns_and_fields(self):
        write_deltalake("t", pa.table({"id": [1], "s": [{"a": 1}]}))
        write_deltalake("t", pa.table({"id": [2], "s": [{"a": 2, "b": "x"}], "later": [1.5]}), mode="append", schema_mode="merge")
        self.same(rows(ours("t")), theirs("t"))
        self.assertCountEqual(ours("t", columns="later")["later"].to_pylist(), [None, 1.5])

    def test_reads_and_writes_column_mapping(self):
        write_deltalake("t", sample(0, 20), partition_by=["city"], configuration={"delta.columnMapping.mode": "name"})
        self.same(rows(ours("t")), rows(sample(0, 20)))
        append("t", sample(20, 40))
        self.same(theirs("t"), rows(sample(0, 40)))

    def test_widens_and_renames_columns(self):
        append("t", sample(0, 20), ", 'partition.by' = 'city'")
        wider = sample(0, 40).rename_columns({"small": "large"})
        wider = wider.set_column(3, "large", wider["large"].cast(pa.int64()))
        append("t", wider.slice(20), ", 'sink.renamed-from.large' = 'small'")
        self.same(theirs("t"), rows(wider))
        self.assertEqual(DeltaTable("t").schema().fields[3].type.type, "long")

    def test_writes_checkpoints_and_statistics_that_skip_no_match(self):
        settings = CHECKPOINTS + "SET 'checkpoint_interval' = '1 epochs'; SET 'tick' = '5 rows';"
        append("t", sample(0, 20), ", 'sink.rolling.interval' = '0s'", settings)
        # Epochs can share a commit, so only separate runs are sure to reach version 10.
        for start in range(20, 100, 10):
            append("t", sample(start, start + 10))
        for commit in sorted(glob.glob("t/_delta_log/*.json"))[:10]:
            os.remove(commit)
        expected, table = rows(sample(0, 100)), DeltaTable("t")
        self.same(theirs("t"), expected)
        self.same(rows(table.to_pyarrow_table()), expected)
        self.same(theirs("t", "seen > '2026-01-01T02:03:04.123400Z' AND id < 3"), expected[1:2])
        for file in pa.table(table.get_add_actions(flatten=True)).to_pylist():
            content = pq.read_table("t/" + file["path"])
            self.assertEqual(file["num_records"], len(content))
            for name in ["id", "tiny", "single", "ratio", "price", "Full Name", "city", "born", "seen", "wall"]:
                values = content[name].drop_null().to_pylist()
                self.assertEqual(file[f"null_count.{name}"], content[name].null_count)
                self.assertTrue(file[f"min.{name}"] <= min(values) and max(values) <= file[f"max.{name}"], name)

    def test_writes_partitions_in_turns(self):
        append("t", sample(0, 30), f", 'partition.by' = '{';'.join(PARTITIONS)}'")
        write_deltalake("t", sample(30, 60), mode="append")
        DeltaTable("t").optimize.compact()
        append("t", sample(60, 90))
        self.same(theirs("t"), rows(sample(0, 90)))
        self.same(rows(DeltaTable("t").to_pyarrow_table()), rows(sample(0, 90)))

    def test_writes_some_columns_of_their_table(self):
        schema = pa.schema([("Note", pa.string()), ("other", pa.date32()), ("s", pa.struct([("A", pa.int64())])), pa.field("id", pa.int32(), False)])
        DeltaTable.create("t", schema, configuration={"delta.enableChangeDataFeed": "true", "delta.enableDeletionVectors": "true"})
        append("t", pa.table({"id": [1], "note": ["a"], "s": [{"a": 2}]}))
        self.assertRaisesRegex(RuntimeError, "NOT NULL", append, "t", pa.table({"id": [2, None]}))
        self.assertRaisesRegex(RuntimeError, "does not fit", append, "t", pa.table({"id": [2**40]}), "", CHECKPOINTS)
        self.same(theirs("t"), [{"Note": "a", "other": None, "s": {"A": 2}, "id": 1}])

    def test_follows_through_kills_and_compactions(self):
        write_deltalake("from", sample(0, 10))
        DeltaTable.create("to", sample(0, 0).schema)
        source, sink = delta("from", ", 'scan.follow' = 'true'"), delta("to", ", 'sink.rolling.interval' = '0s'")
        for end in range(20, 100, 20):
            process = subprocess.Popen(command(source, sink, CHECKPOINTS + "SET 'checkpoint_interval' = '200 ms';"))
            try:
                write_deltalake("from", sample(end - 10, end), mode="append")
                deadline = time.monotonic() + 120
                while len(theirs("to")) < end and process.poll() is None and time.monotonic() < deadline:
                    time.sleep(0.3)
            finally:
                process.kill()
                process.wait()
            self.same(theirs("to"), rows(sample(0, end)))
            write_deltalake("from", sample(end, end + 10), mode="append")
            DeltaTable("from").optimize.compact()


unittest.main()
