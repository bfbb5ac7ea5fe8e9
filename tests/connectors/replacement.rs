//! Replacing the contents of a keyed target in PostgreSQL, MySQL, Iceberg and Delta. Readers may find the old rows or the new ones, also
//! after a kill in between. The expected rows are computed here.

use crate::runs::assert_says;
use crate::support::sources::{Program, folder_with};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// A row of the input: its second, and its columns `a` and `b`.
type Sale = [usize; 3];

fn sales() -> impl Iterator<Item = Sale> {
    (0..600).map(|second| [second, second % 40, second % 7])
}

/// The sorted lines `key|count` for the sales that `key_of` gives a key.
fn counts(key_of: impl Fn(Sale) -> Option<String>) -> Vec<String> {
    let mut counts = BTreeMap::<String, usize>::new();
    sales().filter_map(key_of).for_each(|key| *counts.entry(key).or_default() += 1);
    sorted(counts.iter().map(|(key, count)| format!("{key}|{count}")))
}

fn sorted(lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut lines = Vec::from_iter(lines);
    lines.sort();
    lines
}

/// A pipeline that counts sales into the sink `totals`.
struct Totals {
    folder: tempfile::TempDir,
    name: &'static str,
    options: String,
}

impl Totals {
    fn new(name: &'static str, options: String) -> Totals {
        let folder = folder_with("");
        let line = |[second, a, b]: Sale| format!("2026-01-01 00:{:02}:{:02},{a},{b}\n", second / 60, second % 60);
        fs::write(folder.path().join("sales.csv"), String::from_iter(sales().map(line))).unwrap();
        Totals { folder, name, options }
    }

    /// Counts by `key`, a list of columns. `from` is what follows FROM.
    fn count_by(&self, key: &str, from: &str) {
        let columns = String::from_iter(key.split(", ").map(|name| format!("{name} INT, ")));
        let Totals { name, options, .. } = self;
        self.define(&format!(
            "CREATE TABLE totals ({columns}n BIGINT, PRIMARY KEY ({key}) NOT ENFORCED) WITH ({options});
             INSERT INTO totals SELECT {key}, count(*) FROM {from} GROUP BY {key}; SET 'pipeline.name' = '{name}';"
        ));
    }

    fn define(&self, statements: &str) {
        let text = format!(
            "SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms';
             CREATE TABLE sales (at_time TIMESTAMP(3), a INT, b INT, WATERMARK FOR at_time AS at_time)
             WITH ('connector' = 'file', 'path' = 'sales.csv', 'format' = 'csv', 'scan.follow' = 'true'); {statements}"
        );
        fs::write(self.folder.path().join("pipeline.sql"), text).unwrap();
    }

    fn run(&self, flags: &str, fail: Option<&str>) -> Program {
        Program::run(self.folder.path(), flags, fail)
    }

    #[track_caller]
    fn run_until(&self, flags: &str, mut holds: impl FnMut() -> bool) {
        let mut run = self.run(flags, None);
        // The target may be right already, and a program that has only just been started does not handle signals.
        run.until(|run| run.log().contains(" INFO ") && holds());
        run.stop();
    }

    #[track_caller]
    fn refuses(&self, flags: &str, parts: &[&str]) {
        let mut run = self.run(flags, None);
        assert_eq!(run.wait().code(), Some(2), "{}", run.log());
        assert_says(&run.log().split_whitespace().collect::<Vec<_>>().join(" "), parts);
    }
}

#[cfg(any(feature = "mysql", feature = "postgres"))]
impl crate::migrations::Database<'_> {
    pub fn lines(&self, columns: &str, table: &str) -> Vec<String> {
        sorted((self.query)(&format!("SELECT concat_ws('|', {columns}) FROM {table}")))
    }

    fn primary_key(&self, table: &str) -> Vec<String> {
        sorted((self.query)(&format!(
            "SELECT column_name FROM information_schema.key_column_usage \
             WHERE table_name = '{table}' AND constraint_name IN ('PRIMARY', '{table}_pkey')"
        )))
    }

    /// Refills a damaged table, and changes its key to ones that its old rows do not fit.
    pub fn check_refills(&self) {
        let options = format!("{}, 'table-name' = 'refilled', 'sink.auto-create' = 'true'", self.options);
        let totals = Totals::new("refilled", options);
        totals.count_by("a", "sales");
        let by_a = counts(|[_, a, _]| Some(a.to_string()));
        totals.run_until("", || !self.primary_key("refilled").is_empty() && self.lines("a, n", "refilled") == by_a);
        (self.query)("CREATE VIEW refilled_view AS SELECT a, n FROM refilled");
        (self.query)("DELETE FROM refilled WHERE a < 10");
        (self.query)("INSERT INTO refilled VALUES (99, 1)");
        let damaged = self.lines("a, n", "refilled");

        totals.refuses("--refill total", &["table \"total\" cannot be refilled", "did you mean 'totals'?"]);
        totals.run("--refill totals --workers 3", Some("publish.flushed@1:kill")).dies();
        assert_eq!(self.lines("a, n", "refilled_view"), damaged);
        totals.run("--workers 2", Some("publish.committed@1:kill")).dies();
        assert_eq!(self.lines("a, n", "refilled_view"), by_a);

        // The old rows have NULL in this key, and duplicates in the next one.
        totals.count_by("a, b", "sales");
        totals.refuses("--recompute", &["--refill totals"]);
        totals.run("--refill totals --workers 2", Some("publish.emptied@1:kill")).dies();
        assert_eq!(self.lines("a, n", "refilled_view"), by_a);
        assert_eq!(self.primary_key("refilled").len(), 1);
        totals.run_until("--workers 3", || self.primary_key("refilled") == ["a", "b"]);
        assert_eq!(self.lines("a, b, n", "refilled"), counts(|[_, a, b]| Some(format!("{a}|{b}"))));

        totals.count_by("b", "sales");
        totals.run("--refill totals --workers 2", Some("publish.committed@1:kill")).dies();
        assert_eq!(self.lines("b, n", "refilled"), counts(|[_, _, b]| Some(b.to_string())));
        totals.run_until("", || self.primary_key("refilled") == ["b"]);

        totals.count_by("b", "sales WHERE a < 0");
        totals.run_until("--refill totals --workers 2", || self.lines("b", "refilled").is_empty());
    }

    /// The rows that refer to a key survive if the key does.
    pub fn check_refill_of_a_referenced_table(&self) {
        (self.query)("CREATE TABLE referred (a int PRIMARY KEY, n bigint)");
        (self.query)("CREATE TABLE notes (a int, FOREIGN KEY (a) REFERENCES referred (a) ON DELETE CASCADE)");
        (self.query)("INSERT INTO referred VALUES (1, 0), (99, 0)");
        (self.query)("INSERT INTO notes VALUES (1), (99)");
        let totals = Totals::new("referred", format!("{}, 'table-name' = 'referred'", self.options));
        totals.count_by("a", "sales");
        let by_a = counts(|[_, a, _]| Some(a.to_string()));
        totals.run_until("", || self.lines("a, n", "referred WHERE a < 99") == by_a);
        totals.run_until("--refill totals --workers 2", || self.lines("a, n", "referred") == by_a);
        assert_eq!(self.lines("a", "notes"), ["1"]);
    }

    /// A new key that the old rows do not fit must not delete the rows of another table.
    pub fn check_new_key_does_not_cascade(&self) {
        let options = format!("{}, 'table-name' = 'rekeyed_parent', 'sink.auto-create' = 'true'", self.options);
        let totals = Totals::new("rekeyed_parent", options);
        (self.query)("CREATE TABLE rekeyed_parent (a int PRIMARY KEY, n bigint, code int UNIQUE)");
        (self.query)(
            "CREATE TABLE rekeyed_child (code int, FOREIGN KEY (code) REFERENCES rekeyed_parent (code) ON DELETE CASCADE)",
        );
        totals.count_by("a", "sales");
        totals.run_until("", || self.lines("a", "rekeyed_parent").len() == 40);
        (self.query)("UPDATE rekeyed_parent SET code = a");
        (self.query)("INSERT INTO rekeyed_child VALUES (1)");

        totals.count_by("b", "sales");
        let mut run = totals.run("--refill totals", None);
        assert!(!run.wait().success());
        assert_says(&run.log(), &["would cascade into table rekeyed_child"]);
        assert_eq!(self.lines("code", "rekeyed_child"), ["1"]);
        assert_eq!(self.primary_key("rekeyed_parent"), ["a"]);
        (self.query)("DROP TABLE rekeyed_child");
        totals.run_until("", || self.primary_key("rekeyed_parent") == ["b"]);
    }

    /// A sink that is added again needs no flag to lose the keys that it has left, and spares those of other writers.
    pub fn check_sink_that_is_added_again(&self) {
        (self.query)("CREATE TABLE returned (a int PRIMARY KEY, n bigint)");
        (self.query)("INSERT INTO returned VALUES (99, 0)");
        let totals = Totals::new("returned", format!("{}, 'table-name' = 'returned'", self.options));
        let below = |limit| counts(|[_, a, _]| (a < limit).then(|| a.to_string()));
        totals.count_by("a", "sales");
        totals.run_until("--workers 2", || self.lines("a, n", "returned WHERE a < 99") == below(40));

        totals.define("SET 'pipeline.name' = 'returned'; CREATE MATERIALIZED VIEW v AS SELECT max(b) AS b FROM sales;");
        for _ in 0..2 {
            let mut run = totals.run("", None);
            run.until(|run| run.log().contains("resuming from a checkpoint"));
            run.stop();
        }
        totals.count_by("a", "sales WHERE a < 30");
        totals.run_until("--workers 3", || self.lines("a, n", "returned WHERE a < 99") == below(30));
        assert_eq!(self.lines("a", "returned WHERE a >= 30"), ["99"]);
    }

    /// Renames the key of a mirrored table, and replaces it by one that the old rows do not fit.
    pub fn check_copy_keeps_its_rows_until_it_is_replaced(&self, drop_key: &str) {
        let options = &self.options;
        (self.query)("CREATE TABLE rekeyed (id int PRIMARY KEY, g int NOT NULL)");
        (self.query)("CREATE TABLE rekeyed_not (id int PRIMARY KEY)");
        (self.query)("INSERT INTO rekeyed VALUES (1, 1), (2, 1), (3, 2), (4, 3)");
        let folder = folder_with(&format!(
            "SET 'pipeline.name' = 'rekeyed'; SET 'checkpoint_store' = 'store'; SET 'checkpoint_interval' = '200 ms';
             CREATE MIRROR m FROM ({options}, 'table-name' = 'rekeyed*', 'heartbeat.interval' = '1 s')
             INTO ({options}, 'table-name' = 'copy_{{table}}')"
        ));
        let copy = |columns: &str, key: &str| {
            let mut run = Program::run(folder.path(), "--workers 2", None);
            run.until(|_| {
                self.primary_key("copy_rekeyed") == [key]
                    && self.lines(columns, "copy_rekeyed") == self.lines(columns, "rekeyed")
            });
            run.stop();
        };
        copy("id, g", "id");

        for (deleted, change, key) in [
            ("id = 4", "RENAME COLUMN id TO k".to_owned(), "k"),
            ("k = 2", format!("{drop_key}, ADD PRIMARY KEY (g)"), "g"),
        ] {
            let old = self.lines("g", "copy_rekeyed");
            (self.query)(&format!("DELETE FROM rekeyed WHERE {deleted}"));
            (self.query)(&format!("ALTER TABLE rekeyed {change}"));
            for place in ["schemas.altered", "publish.emptied"] {
                Program::run(folder.path(), "--workers 2", Some(&format!("{place}@1:kill"))).dies();
                assert_eq!(self.lines("g", "copy_rekeyed"), old, "{change}, {place}");
            }
            copy("k, g", key);
        }
    }
}

/// The `columns` of the lake table with these `options`; none if it cannot be read yet.
fn read_lake(folder: &Path, options: &str, columns: &str) -> Option<Vec<String>> {
    let query = format!(
        "CREATE TABLE t WITH ({options}); CREATE TABLE o WITH ('connector' = 'file', 'path' = 'read.csv', 'format' = 'csv', \
         'csv.delimiter' = '|') AS SELECT {columns} FROM t;"
    );
    fs::write(folder.join("read.sql"), query).unwrap();
    _ = fs::remove_file(folder.join("read.csv"));
    let has_read = Program::start(folder, "run read.sql", None).wait().success();
    has_read.then(|| sorted(fs::read_to_string(folder.join("read.csv")).unwrap().lines().map(str::to_owned)))
}

/// Changes the key of a lake table, and then the size of its windows. Returns the pipeline's folder.
fn check_lake(table: &str) -> tempfile::TempDir {
    let options = format!("{table}, 'sink.rolling.interval' = '0 s', 'write.upsert.enabled' = 'true'");
    let totals = Totals::new("lake", options.clone());
    let read = |columns: &str| read_lake(totals.folder.path(), table, columns).unwrap_or_default();
    totals.count_by("a", "sales");
    let by_a = counts(|[_, a, _]| Some(a.to_string()));
    totals.run_until("", || read("a, n") == by_a);

    totals.count_by("b", "sales");
    totals.run("--refill totals --workers 3", Some("publish.flushed@1:kill")).dies();
    assert_eq!(read("a, n"), by_a);
    // The first commit only fences the earlier run.
    totals.run("--workers 3", Some("publish.committed@2:kill")).dies();
    assert_eq!(read("b, n"), counts(|[_, _, b]| Some(b.to_string())));

    for (minutes, flags) in [(1, "--refill totals"), (3, "--workers 2")] {
        totals.define(&format!(
            "CREATE TABLE totals (m INT, n BIGINT, PRIMARY KEY (m) NOT ENFORCED) WITH ({options}); SET 'pipeline.name' = 'lake';
             INSERT INTO totals SELECT CAST(extract(minute FROM window_start) AS INT), count(*)
             FROM TABLE(TUMBLE(TABLE sales, DESCRIPTOR(at_time), INTERVAL '{minutes}' MINUTE)) GROUP BY window_start, window_end;"
        ));
        if minutes == 1 {
            totals.refuses("", &["--refill totals"]);
        }
        let closed = counts(|[second, ..]| (second < 540).then(|| (second / 60 / minutes * minutes).to_string()));
        let mut run = totals.run(flags, None);
        run.until(|_| read("m, n") == closed);
        assert!(!run.log().contains("WARN"), "{}", run.log());
        run.stop();
    }
    totals.folder
}

#[test]
fn a_delta_table_is_replaced_in_one_commit() {
    check_lake("'connector' = 'delta', 'path' = 'totals'");
}

#[test]
fn an_iceberg_table_is_replaced_in_one_commit() {
    let folder = check_lake(
        "'connector' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = 'lake', 'catalog-database' = 'shop', 'catalog-table' = 'totals'",
    );

    let metadata = folder.path().join("lake/shop/totals/metadata");
    let version = fs::read_to_string(metadata.join("version-hint.text")).unwrap();
    let newest = fs::read(metadata.join(format!("v{}.metadata.json", version.trim()))).unwrap();
    let table: serde_json::Value = serde_json::from_slice(&newest).unwrap();
    let schemas = table["schemas"].as_array().unwrap();
    let schema = schemas.iter().find(|schema| schema["schema-id"] == table["current-schema-id"]).unwrap();
    let key = schema["fields"].as_array().unwrap().iter().find(|field| field["name"] == "m").unwrap();
    assert_eq!(schema["identifier-field-ids"], serde_json::json!([key["id"]]));
}
