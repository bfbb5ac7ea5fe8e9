//! Files of JSON and CSV as people have them: the columns that are inferred, the rows that are read, and what is said about them.

mod inference;

use std::fs;
use std::process::Command;
use tempfile::TempDir;

const JSON: &str = "'format' = 'json'";
const CSV: &str = "'format' = 'csv', 'csv.header' = 'true'";

/// A folder with the files of table `t`.
struct Files(TempDir);

impl Files {
    fn new(texts: &[impl AsRef<[u8]>]) -> Files {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("in")).unwrap();
        for (number, text) in texts.iter().enumerate() {
            fs::write(folder.path().join(format!("in/{number}")), text).unwrap();
        }
        Files(folder)
    }

    /// Standard output and standard error of `highwater COMMAND` for table `t`, followed by `statements`.
    fn call(&self, command: &[&str], columns: &str, options: &str, statements: &str) -> (String, String) {
        let table = format!("CREATE TABLE t {columns} WITH ('connector' = 'file', 'path' = 'in/', {options});");
        fs::write(self.0.path().join("p.sql"), table + statements).unwrap();
        let mut program = Command::new(env!("CARGO_BIN_EXE_highwater"));
        let output = program.args(command).arg("p.sql").current_dir(self.0.path()).output().unwrap();
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
    }

    /// The rows of `query` as JSON, and the warnings and errors.
    fn query(&self, columns: &str, options: &str, query: &str) -> (String, String) {
        let sink = format!("CREATE TABLE o WITH ('connector' = 'print', 'print.format' = 'json') AS {query};");
        let (rows, said) = self.call(&["run", "--log", "warn", "--workers", "1"], columns, options, &sink);
        (rows.lines().collect::<Vec<_>>().join(" "), said)
    }

    /// The inferred columns, and the warnings and errors.
    fn infer(&self, options: &str, settings: &str) -> (String, String) {
        let (table, said) = self.call(&["show", "tables", "--format", "sql"], "", options, settings);
        let lines = table.lines().skip(1).take_while(|line| !line.starts_with(')') && !line.contains("WATERMARK"));
        (lines.map(|line| line.trim().trim_end_matches(',')).collect::<Vec<_>>().join(", "), said)
    }
}

/// Asserts that `said` has all of `parts`, or is empty if there are none.
#[track_caller]
fn assert_says(said: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| said.contains(part)) && parts.is_empty() == said.is_empty(), "{parts:?}: {said}");
}

#[track_caller]
fn check_inferred(texts: &[&str], options: &str, expected: &str, warnings: &[&str]) {
    let (columns, said) = Files::new(texts).infer(options, "");
    assert_eq!(columns, expected, "{said}");
    assert_says(&said, warnings);
}

#[test]
fn csv_is_inferred_as_it_is_read() {
    let folder = ["\u{feff}id, price \r\n1,9.5\r\n", "", "PRICE,note,id\n100,x,2\nsum\n"];
    check_inferred(&folder, CSV, "id BIGINT, price DOUBLE", &["\"note\": left out"]);
    let codes = "zip,lot,phone,n,born\n02134,007.10,+4930, 0,0000-00-00\n10115,1.5,+4940,-0.5,2026-01-01\n";
    check_inferred(&[codes], CSV, "zip STRING, lot STRING, phone STRING, n DOUBLE, born STRING", &["\"born\": STRING"]);
    check_inferred(&["zip,title\n02134,Emma\n10115,1984\n94103,Ulysses\n"], CSV, "zip STRING, title STRING", &[]);
    let times = "a,b,c,d\n2026-01-01,2026-01-01,\"2026-01-01 10:00:00,123456\",TRUE\n,2026-01-01T10:00:00Z,,false\n";
    check_inferred(&[times], CSV, "a DATE, b TIMESTAMP(3), c TIMESTAMP(6), d BOOLEAN", &[]);
    check_inferred(&["n\n9\nNA\n"], &format!("{CSV}, 'csv.null' = 'NA'"), "n BIGINT", &[]);
    check_inferred(&["n\n9\nNA\n"], CSV, "n STRING", &["set 'csv.null' = 'NA'"]);
    let unquoted = format!("{CSV}, 'csv.disable-quote-character' = 'true', 'csv.delimiter' = '\\u0001'");
    check_inferred(&["a\x01n\n\"x\x011\n"], &unquoted, "a STRING, n BIGINT", &[]);
    let warnings = ["\"a\": only the first field", "\"b\": STRING, as the sample has no value"];
    check_inferred(&["a,b,a\n1,,x\n"], CSV, "a BIGINT, b STRING", &warnings);
    // the sample ends within a field
    check_inferred(&[&format!("n,a\n1,x\n2,\"{}\"\n", "y,z\n".repeat(1000))], CSV, "n BIGINT, a STRING", &[]);
}

#[test]
fn json_is_inferred_as_it_is_read() {
    check_inferred(&["\u{feff}{\"a\":1}\n\n\n\n{\"b\":NaN}\n"], JSON, "a BIGINT, b DOUBLE", &[]);
    let ids = Files::new(&["{\"id\":18446744073709551615}\n{\"id\":-1}"]);
    assert_eq!(ids.query("", JSON, "SELECT * FROM t").0, r#"{"id":18446744073709551615} {"id":-1}"#);
    let guessed =
        format!(r#"{{"a":[1,"x"],"b":[9007199254740993,0.5],"c":{{"d":null}},"e":1{},"":1}}"#, "0".repeat(38));
    assert_eq!(Files::new(&[&guessed]).query("", JSON, "SELECT * FROM t"), (guessed, String::new()));
    check_inferred(&[r#"[{"a":1},{"b":2}]"#], &format!("{JSON}, 'json.dialect' = 'flink'"), "a BIGINT, b BIGINT", &[]);
    let change = r#"{"op":"c","after":{"id":1}}"#;
    check_inferred(&[change], JSON, "op STRING, after ROW<id BIGINT>", &[]);
    check_inferred(&[change, change, r#"{"op":"t"}"#], "'format' = 'debezium-json'", "id BIGINT", &[]);
    let deep = format!("{}1{}", "{\"a\":".repeat(400), "}".repeat(400));
    assert_eq!(Files::new(&[deep]).query("", JSON, "SELECT 1 AS n FROM t"), (r#"{"n":1}"#.into(), String::new()));
}

#[test]
fn a_value_after_the_sample_is_not_changed_to_fit_an_inferred_type() {
    let csv = |last: &str| Files::new(&[format!("n,day\n{}{last}\n", "1,2026-01-01\n".repeat(1000))]);
    let changed = "SELECT * FROM t WHERE n IS DISTINCT FROM 1 OR day IS NULL";
    let code = csv("007,2026-01-02");
    assert_says(&code.query("", CSV, changed).1, &["line 1002", "'007' would change", "declare the column, as STRING"]);
    assert_eq!(code.query("(n INT, day DATE)", CSV, changed).0, r#"{"n":7,"day":"2026-01-02"}"#);
    assert_eq!(code.query("", &format!("{CSV}, 'on_error' = 'null'"), changed).0, r#"{"n":null,"day":"2026-01-02"}"#);
    assert_says(&csv("2,2026-01-02 10:00:00").query("", CSV, changed).1, &["column \"day\"", "as TIMESTAMP"]);

    let json = |first: &str, last: &str, options: &str| {
        let files = Files::new(&[format!("{first}\n").repeat(1000) + last]);
        files.query("", options, "SELECT * FROM t").1
    };
    assert_says(&json(r#"{"a":[{"n":1}]}"#, r#"{"a":[{"n":"007"}]}"#, JSON), &["column \"a.n\"", "as STRING"]);
    assert_says(&json(r#"{"n":18446744073709551615}"#, r#"{"n":2.5}"#, JSON), &["as DOUBLE"]);
    let dated = r#"{"schema":{"fields":[{"field":"after","type":"struct","fields":[{"field":"day","type":"int32","name":"io.debezium.time.Date"}]}]},"payload":{"op":"c","after":{"day":1}}}"#;
    let timed = r#"{"op":"c","after":{"day":"2026-01-02T10:00:00Z"}}"#;
    assert_says(&json(dated, timed, "'format' = 'debezium-json'"), &["column \"after.day\"", "as TIMESTAMP"]);
}

#[test]
fn names_that_differ_in_case_are_different_columns() {
    let nested = Files::new(&[r#"{"k":{"items":[{"Id":3}],"t":1,"T":2,"ID":4}}"#]);
    assert_eq!(nested.query("", JSON, r#"SELECT k.t AS a, k."T" AS b, k.id AS c FROM t"#).0, r#"{"a":1,"b":2,"c":4}"#);
    let columns = r#"k ROW<items ARRAY<ROW<Id BIGINT>>, t BIGINT, "T" BIGINT, ID BIGINT>"#;
    assert_eq!(nested.infer(JSON, "").0, columns);
    let flat = Files::new(&["{\"t\":1,\"T\":2}\n{\"T\":3}"]);
    assert_eq!(flat.query(r#"("t" INT, "T" INT)"#, JSON, "SELECT t FROM t").0, r#"{"t":1} {"t":null}"#);
    let changes = Files::new(&[r#"{"op":"c","after":{"T":3}}"#]);
    let (rows, _) = changes.query(r#"("t" INT, "T" INT)"#, "'format' = 'debezium-json'", "SELECT t FROM t");
    assert!(rows.contains(r#""t":null"#), "{rows}");
    let (_, said) = Files::new(&["T\n3\n"]).query(r#"("t" INT, "T" INT)"#, CSV, "SELECT t FROM t");
    assert_says(&said, &["its header has no column \"t\""]);
}

#[test]
fn debezium_is_inferred_from_the_schema_in_its_envelope() {
    let change = |scale: u8| {
        let fields = format!(
            r#"{{"field":"price","type":"bytes","name":"org.apache.kafka.connect.data.Decimal",
                "parameters":{{"scale":"{scale}","connect.decimal.precision":"10"}}}},
            {{"field":"born","type":"int32","name":"io.debezium.time.Date"}},
            {{"field":"seen","type":"array","items":{{"type":"int64","name":"io.debezium.time.Timestamp"}}}},
            {{"field":"opens","type":"int64","name":"io.debezium.time.MicroTime"}},
            {{"field":"n","type":"int32"}}"#
        );
        let row = r#"{"price":"BNI=","born":1,"seen":[1767261600123],"opens":3600000000,"n":null}"#;
        let schema = format!(r#"{{"fields":[{{"field":"after","type":"struct","fields":[{fields}]}}]}}"#);
        format!(r#"{{"schema":{schema},"payload":{{"op":"c","after":{row}}}}}"#).replace('\n', "")
    };
    let format = "'format' = 'debezium-json'";
    let columns = "price DECIMAL(11, 3), born DATE, seen ARRAY<TIMESTAMP(3)>, opens TIME(6), n BIGINT";
    check_inferred(&[&change(2), &change(3)], format, columns, &[]);
    let (rows, said) = Files::new(&[change(2)]).query("", format, "SELECT * FROM t");
    let row = r#""price":12.34,"born":"1970-01-02","seen":["2026-01-01 10:00:00.123"],"opens":"01:00:00","n":null"#;
    assert!(rows.contains(row), "{rows} {said}");
}

#[test]
fn a_failed_inference_has_the_advice_of_the_reader() {
    let check = |text: &[u8], options: &str, advice: &str| {
        let (_, said) = Files::new(&[text]).query("", options, "SELECT * FROM t");
        assert_says(&said, &["file \"in/0\"", advice]);
        assert_eq!(said.matches("error:").count(), 1, "{said}");
    };
    check(b"[1, 2]", JSON, "array of objects");
    check(b"{\"a\":\"\xe9\"}", JSON, "'encoding', such as 'windows-1252'");
    check(b"{\"a\":1}", "'format' = 'debezium-json'", "not a change");
    check(b"\xff\xfea\0,\0b\0", CSV, "set 'encoding' = 'utf-16'");
    check(b"a,b\n\xe9,1", CSV, "'encoding', such as 'windows-1252'");
    check(b"a;b\n1;2", CSV, "set 'csv.delimiter' = ';'");
    check(b"a\tb\n1\t2", CSV, "set 'csv.delimiter' = '\\t'");
    check(b"Sales,,\na,b,c\n1,2,3", CSV, "if that is a title");
    check(b"Sales\na,b\n1,2", CSV, "if that is a title");
}

#[test]
fn a_stray_quote_makes_one_bad_record() {
    let options = "'format' = 'csv', 'on_error' = 'skip'";
    let check = |last: &str, count: usize, warnings: &[&str]| {
        let files = Files::new(&[format!("1,\"Bob,x\n{}{last}\n", "2,y,z\n".repeat(100_000))]);
        let (rows, said) =
            files.query("(a INT, b STRING, c STRING)", options, "SELECT count(*) AS n FROM t EMIT FINAL");
        assert!(rows.contains(&format!("\"n\":{count}}}")), "{last}: {rows} {said}");
        assert!(warnings.iter().all(|warning| said.contains(warning)), "{last}: {said}");
    };
    check("3,y,z", 100_001, &[]);
    check("3,\"y\",z", 100_001, &[]);
    check("3,y,5\"", 100_001, &[]);
    check("3,5\" disk,z", 100_001, &[]);
    // this is valid CSV
    check("3,5\",z", 1, &["each of which looks like a record"]);
    let cut_off = Files::new(&["1,\"Bob\n2,y,z\n2,y,z\n3,5\" disk,z\n"]);
    assert_eq!(
        cut_off.query("(a INT, b STRING, c STRING)", options, "SELECT a FROM t").0,
        r#"{"a":2} {"a":2} {"a":3}"#
    );
    let header = Files::new(&["a,\"b\n1,2\n"]).query("(a INT, b INT)", CSV, "SELECT * FROM t").1;
    assert_says(&header, &["a quote is not closed", "close the quote, or set"]);
}

#[test]
fn the_last_line_of_a_badly_quoted_field_is_no_row() {
    for bad in [
        "1,\"one\ntwo, with \"quotes\" in it\"",
        "1,\"one\na 5\" disk\nthree, and four\"",
        "1,\"say \"one\" and\ntwo, three\"",
        "1,\"one\ntwo, three\"!",
        "\"one\ntwo\"!,x",
    ] {
        let files = Files::new(&[format!("0,a\n{bad}\n2,b\n3,\"c\"\n")]);
        let (rows, said) =
            files.query("(id STRING, s STRING)", "'format' = 'csv', 'on_error' = 'skip'", "SELECT id FROM t");
        assert_eq!(rows, r#"{"id":"0"} {"id":"2"} {"id":"3"}"#, "{bad}: {said}");
    }
}

#[test]
fn a_row_of_one_null_is_an_empty_line_if_quotes_tell_it_from_a_text() {
    let options = "'format' = 'csv', 'csv.allow-quoted-nulls' = 'false'";
    let files = Files::new(&["a\n\n\"\"\n"]);
    assert_eq!(files.query("(s STRING)", options, "SELECT * FROM t").0, r#"{"s":"a"} {"s":null} {"s":""}"#);
    let copy = format!("CREATE TABLE o WITH ('connector' = 'file', 'path' = 'o.csv', {options}) AS SELECT * FROM t;");
    files.call(&["run", "--workers", "1"], "(s STRING)", options, &copy);
    assert_eq!(fs::read_to_string(files.0.path().join("o.csv")).unwrap(), "a\n\n\"\"\n");
    let unquoted = format!("{options}, 'csv.disable-quote-character' = 'true'");
    assert_says(&files.query("(s STRING)", &unquoted, "SELECT * FROM t").1, &["quotes cannot tell a text from NULL"]);
}

#[test]
fn times_are_read_as_logs_and_browsers_write_them() {
    let read = |columns: &str, text: &str| Files::new(&[text]).query(columns, JSON, "SELECT * FROM t");
    let (rows, said) = read(
        "(a TIMESTAMP(3), b TIME)",
        r#"{"a":"1767261600123"}
        {"a":"2026-01-01 10:00:00,123","b":"03:04:05,123"}"#,
    );
    let at = r#""a":"2026-01-01 10:00:00.123""#;
    assert_eq!(rows, format!(r#"{{{at},"b":null}} {{{at},"b":"03:04:05.123"}}"#));
    assert_says(&said, &[]);
    assert_says(&read("(a TIMESTAMP(3))", r#"{"a":"20260101100000"}"#).1, &["cannot read"]);
    assert_says(&read("(a TIMESTAMP(3))", "{\"a\":0}\n{\"a\":1767261600}").1, &["are times in 1970"]);
    assert_says(&read("(a TIMESTAMP(9))", "{\"a\":1767261600}").1, &["are times in 1970"]);
}

#[test]
fn columns_that_no_record_has_are_warned_of() {
    let check = |text: &str, options: &str, warnings: &[&str]| {
        assert_says(&Files::new(&[text]).query("(id INT, price INT)", options, "SELECT price FROM t").1, warnings);
    };
    check(r#"{"a":1}"#, JSON, &["none of the table's columns", "their fields are a"]);
    check(r#"{"id":1,"data":{"price":2}}"#, JSON, &["price only inside \"data\""]);
    check(r#"{"op":"c","after":{"price":2}}"#, JSON, &["read changes as 'debezium-json'"]);
    check(r#"{"id":1}"#, JSON, &[]);
    let changes = "'format' = 'debezium-json'";
    check(r#"{"op":"c","after":{"a":1}}"#, changes, &["none of the table's columns, so id, price is NULL"]);
    check(r#"{"op":"c","after":{"id":1}}"#, changes, &[]);
    check(r#"{"price":null,"old":{"price":2}}"#, JSON, &[]);
}

#[test]
fn a_csv_folder_may_gain_a_column() {
    // the first file fills the sample
    let files = Files::new(&[format!("a\n{}1\n", "0\n".repeat(1500)), "B,a\n3,2\n".to_owned()]);
    let query = "SELECT sum(a) AS a, count(b) AS b FROM t EMIT FINAL";
    let options = format!("{CSV}, 'scan.missing-columns' = 'null'");
    for columns in ["(a INT, b INT)", ""] {
        assert_eq!(files.query(columns, &options, query), (r#"{"a":3,"b":1}"#.to_owned(), String::new()));
    }
    assert_says(&files.query("(a INT, b INT)", CSV, query).1, &["set 'scan.missing-columns' = 'null'"]);
    assert_says(&files.query("(a INT, b INT NOT NULL)", &options, query).1, &["drop its NOT NULL"]);
    assert_says(&files.query("", CSV, "SELECT a FROM t WHERE a > 0").1, &["\"B\", which was not inferred"]);
}

#[test]
fn csv_is_read_with_its_encoding_title_and_decimal_comma() {
    let text = "\"Umsätze\r\n\r\nort;preis\r\nKöln;-1.234,5\r\nZürich;0,25\r\n";
    let latin: Vec<u8> = text.chars().map(|letter| letter as u8).collect();
    let wide: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect();
    let plain = format!("{CSV}, 'csv.delimiter' = ';', 'csv.skip-lines' = '2'");
    let numbers = "'csv.decimal-separator' = ',', 'csv.thousands-separator' = '.'";
    let declared = "(ort STRING, preis DOUBLE)";
    for (bytes, encoding, columns) in [(latin, "latin1", declared), (wide, "UTF-16", "")] {
        let options = format!("{plain}, {numbers}, 'encoding' = '{encoding}'");
        let (rows, said) = Files::new(&[bytes]).query(columns, &options, "SELECT * FROM t");
        assert_eq!(rows, r#"{"ort":"Köln","preis":-1234.5} {"ort":"Zürich","preis":0.25}"#, "{said}");
    }
    let advice = numbers.replace(", ", " and ");
    assert_says(&Files::new(&[text]).query(declared, &plain, "SELECT * FROM t").1, &["line 4", &advice]);
    check_inferred(&[text], &plain, "ort STRING, preis STRING", &[&advice]);
    let (_, said) =
        Files::new(&[text.replace("0,25", "1.25")]).query(declared, &format!("{plain}, {numbers}"), "SELECT * FROM t");
    assert_says(&said, &["line 5", "cannot read '1.25'"]);
}

#[test]
fn a_malformed_character_spoils_only_its_record() {
    // the second byte of the first character is that of `|`
    let files = Files::new(&[b"\x83\x7c|1\n\xa0|2\nb|3\n"]);
    let options = "'format' = 'csv', 'csv.delimiter' = '|', 'encoding' = 'shift_jis', 'on_error' = 'skip'";
    assert_eq!(files.query("(a STRING, n INT)", options, "SELECT * FROM t").0, r#"{"a":"ポ","n":1} {"a":"b","n":3}"#);
}

#[test]
fn a_csv_sink_escapes_formulas_and_leaves_numbers_alone() {
    let files = Files::new(&["=1+2,-1.5\n @x,2\n\"-a;b\",\na=b.c,0\n"]);
    let sink = format!(
        "CREATE TABLE o (`=a` STRING, n DECIMAL(3, 1)) WITH ('connector' = 'file', 'path' = 'o.csv', {CSV}, 'csv.delimiter' = ';',
         'csv.escape-formulas' = 'true', 'csv.decimal-separator' = ','); INSERT INTO o SELECT * FROM t"
    );
    let (_, said) = files.call(&["run"], "(a STRING, n DECIMAL(3, 1))", "'format' = 'csv'", &sink);
    let written = fs::read_to_string(files.0.path().join("o.csv")).expect(&said);
    assert_eq!(written, "'=a;n\n'=1+2;-1,5\n' @x;2,0\n\"'-a;b\";\na=b.c;0,0\n");
}

#[test]
fn an_option_may_be_repeated_with_the_same_value() {
    check_inferred(&["a\n1\n"], &format!("{CSV}, {CSV}"), "a BIGINT", &[]);
}

#[test]
fn check_refuses_an_exactly_once_sink_without_a_store_and_its_advice_works() {
    let files = Files::new(&["{}"]);
    let sink = format!(
        "CREATE TABLE o WITH ('connector' = 'file', 'path' = 'out/', {JSON}, 'delivery' = 'exactly-once') AS SELECT * FROM t"
    );
    let setting = "checkpoint_store=checkpoints";
    assert_says(&files.call(&["check"], "(a INT)", JSON, &sink).1, &["error: ", "needs checkpoints", setting]);
    assert_says(&files.call(&["check", "--set", setting], "(a INT)", JSON, &sink).0, &["1 sink"]);
    assert!(!files.0.path().join("checkpoints").exists());
}

#[test]
fn a_yaml_sink_without_columns_keeps_capitals() {
    let folder = tempfile::tempdir().unwrap();
    let yaml = "sources: [{name: t, connector: datagen, columns: {orderId: INT}, options: {number-of-rows: 1}}]
sinks: [{name: o, from: t, connector: print, options: {print.format: json}}]";
    std::fs::write(folder.path().join("p.yaml"), yaml).unwrap();
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_highwater"));
    let output = command.args(["run", "p.yaml"]).current_dir(&folder).output().unwrap();
    assert!(output.stdout.starts_with(b"{\"orderId\":"), "{output:?}");
}
