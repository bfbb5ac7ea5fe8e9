//! Tables outside that are asked for the rows of keys: a real service over HTTP, on loopback.

use crate::row;
use crate::support::kafka::ClosedPort;
use crate::support::pipeline::{
    LIMIT, Row, SHAPES, Shape, Table, assert_same, expected, for_seeds, plan, run_with, sorted, within,
};
use crate::support::sources::refused;
use crate::support::web::Web;
use highwater::connector::builtin::Builtin;
use highwater::connector::memory::MemorySink;
use highwater::error::ErrorKind;
use highwater::runtime::{self, Workers};
use highwater::sql::{self, Text};
use highwater::time::SystemClock;
use rand::RngExt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

/// How many bytes a word has, of the words that the service knows.
fn size(word: &str) -> Option<i64> {
    (!word.is_empty() && word.len() % 3 != 2).then_some(word.len() as i64)
}

/// What the service says of `/sizes/word`. Its own word is not what it is asked for.
fn answer(path: &str) -> (u16, String) {
    match size(path.strip_prefix("/sizes/").unwrap()) {
        Some(size) => (200, format!("{{\"size\": {size}, \"word\": \"another\", \"more\": [1]}}\n")),
        None => (404, "no such word".into()),
    }
}

fn sizes(url: &str, more: &str) -> String {
    format!(
        "CREATE TABLE sizes (word STRING, size BIGINT) WITH ('connector' = 'http', 'url' = '{url}', 'format' = 'json'{more});"
    )
}

fn pipeline(table: &Table, sizes: &str, query: &str) -> String {
    format!(
        "{} {sizes} CREATE TABLE out (word STRING, n BIGINT, size BIGINT) WITH ('connector' = 'memory'); INSERT INTO out {query};",
        table.ddl()
    )
}

#[test]
fn each_row_gets_what_the_service_says_of_its_key_and_a_key_is_asked_for_once() {
    let web = Web::start(answer);
    for_seeds(4, |rng| {
        let table = Table::random(rng);
        let outer = rng.random::<bool>();
        let found =
            |row: &Row| row.word.as_deref().and_then(size).filter(|size| row.n.is_some_and(|n| n > 0) || *size > 2);
        let rows = table.rows().filter(|row| outer || found(row).is_some());
        let rows = expected(rows.map(|row| row!(row.word, row.n, found(row))));
        let words: BTreeSet<&str> = table.rows().filter_map(|row| row.word.as_deref()).collect();
        let text = pipeline(
            &table,
            &sizes(&format!("{}/sizes/{{word}}", web.address), ", 'lookup.cache.ttl' = 'off'"),
            &format!(
                "SELECT t.word, t.n, s.size FROM t {} JOIN sizes FOR SYSTEM_TIME AS OF PROCTIME() AS s \
                 ON t.word = s.word AND (t.n > 0 OR s.size > 2)",
                if outer { "LEFT" } else { "" }
            ),
        );
        for shape in SHAPES {
            let sink = MemorySink::new();
            let connectors =
                Builtin::default().with_source("t", table.source()).with_sink("out", Arc::new(sink.clone()));
            let (_, result) = run_with(&text, &connectors, shape);
            result.unwrap_or_else(|error| panic!("{error:?} on {shape:?}\n{text}"));
            assert_same(&sorted(&sink), &rows, &format!("{shape:?}: {text}"));
            let mut asked = web.take_asked();
            asked.sort();
            let once: Vec<String> =
                words.iter().filter(|word| !word.is_empty()).map(|word| format!("/sizes/{word}")).collect();
            assert_eq!(asked, once, "{shape:?}");
        }
    });
}

#[test]
fn windows_behind_a_lookup_close_as_those_before_it() {
    let web = Web::start(answer);
    for_seeds(3, |rng| {
        let table = Table::random(rng);
        let sizes = sizes(&format!("{}/sizes/{{word}}", web.address), ", 'lookup.cache.max-rows' = '2'");
        let query = |word: &str, from: &str| {
            format!(
                "SELECT {word}, count(*), sum(size) FROM TUMBLE((SELECT t.word, t.ts, {from}), DESCRIPTOR(ts), INTERVAL '5' SECOND) \
                 GROUP BY window_start, window_end, word"
            )
        };
        let asked =
            query("word", "s.size FROM t LEFT JOIN sizes FOR SYSTEM_TIME AS OF PROCTIME() AS s ON t.word = s.word");
        let worked_out = query(
            "word",
            "CASE WHEN t.word <> '' AND octet_length(t.word) % 3 <> 2 THEN CAST(octet_length(t.word) AS BIGINT) END AS size FROM t",
        );
        let mut answers = Vec::new();
        for (query, shape) in [(&worked_out, SHAPES[0]), (&asked, SHAPES[0]), (&asked, SHAPES[1])] {
            let sink = MemorySink::new();
            let connectors =
                Builtin::default().with_source("t", table.source()).with_sink("out", Arc::new(sink.clone()));
            let used = if query == &asked { sizes.as_str() } else { "" };
            let (snapshot, result) = run_with(&pipeline(&table, used, query), &connectors, shape);
            result.unwrap();
            answers.push((sorted(&sink), snapshot.late_rows()));
        }
        assert!(answers.iter().all(|answer| *answer == answers[0]), "{answers:#?}");
    });
}

/// One row for each word.
fn words(words: &[&str]) -> Table {
    let row = |word: &&str| Row {
        word: Some((*word).to_owned()),
        n: Some(1),
        price: None,
        ratio: None,
        ts: 1_700_000_000_000_000,
        tags: None,
    };
    Table { splits: vec![words.iter().map(row).collect()], tick: 100, delay: 0 }
}

const JOIN: &str =
    "SELECT t.word, t.n, s.size FROM t LEFT JOIN sizes FOR SYSTEM_TIME AS OF PROCTIME() AS s ON t.word = s.word";

/// What a run over `table` ends with.
fn outcome(table: &Table, sizes: &str) -> Result<Vec<String>, (ErrorKind, String)> {
    let sink = MemorySink::new();
    let connectors = Builtin::default().with_source("t", table.source()).with_sink("out", Arc::new(sink.clone()));
    let (_, result) = run_with(&pipeline(table, sizes, JOIN), &connectors, Shape::Threads(1));
    result.map(|()| sorted(&sink)).map_err(|error| (error.kind(), format!("{error}\n{error:?}")))
}

#[test]
fn a_service_that_cannot_answer_now_is_asked_again_and_then_the_run_fails() {
    let failures = Arc::new(AtomicUsize::new(2));
    let left = Arc::clone(&failures);
    let web =
        Web::start(move |path| match left.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)) {
            Ok(left) => ([503, 429][left % 2], "later".into()),
            Err(_) => answer(path),
        });
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("token");
    std::fs::write(&secret, "hush-hush").unwrap();
    let options = |retries: usize| {
        format!(", 'lookup.retries' = '{retries}', 'http.authorization' = 'Bearer ${{file:{}}}'", secret.display())
    };
    let table = words(&["naïve"]);
    let url = format!("{}/sizes/{{word}}", web.address);
    assert_eq!(outcome(&table, &sizes(&url, &options(2))).unwrap(), expected([row!("naïve".to_owned(), 1_i64, 6_i64)]));
    assert_eq!(web.tokens(), vec![Some("Bearer hush-hush".to_owned()); 3]);

    failures.store(1000, Ordering::SeqCst);
    let url = format!("{}/sizes/{{word}}?key=${{file:{}}}", web.address, secret.display());
    let (kind, said) = outcome(&table, &sizes(&url, &options(1))).unwrap_err();
    assert_eq!(kind, ErrorKind::Unavailable);
    for part in
        ["look up sizes by word", "table \"sizes\"", "/sizes/{word}?key=${file:", "word = 'naïve'", "tried 2 times"]
    {
        assert!(said.contains(part), "{part} is not in {said}");
    }
    assert!(said.contains("503") || said.contains("429"), "{said}");
    assert!(!said.contains("hush-hush"), "{said}");
}

/// A rate limit only makes the pipeline slower: answers with `Retry-After` do not count against `lookup.retries`.
#[test]
fn a_service_that_says_when_to_come_back_is_asked_again_then() {
    let refusals = AtomicUsize::new(0);
    let web = Web::start_with(move |path| {
        let in_two_seconds =
            chrono::DateTime::<chrono::Utc>::from(std::time::SystemTime::now()) + Duration::from_secs(2);
        match refusals.fetch_add(1, Ordering::SeqCst) {
            0 => (429, Some("1".into()), "too many".into()),
            1 => (503, Some(in_two_seconds.format("%a, %d %b %Y %H:%M:%S GMT").to_string()), "soon".into()),
            2 => (429, Some("0".into()), "now".into()),
            _ => (200, None, answer(path).1),
        }
    });
    let url = format!("{}/sizes/{{word}}", web.address);
    let start = std::time::Instant::now();
    let found = outcome(&words(&["abc"]), &sizes(&url, ", 'lookup.retries' = '1'")).unwrap();
    assert_eq!(found, expected([row!("abc".to_owned(), 1_i64, 3_i64)]));
    assert!(start.elapsed() >= Duration::from_secs(2), "it came back after {:?}", start.elapsed());
    assert_eq!(web.take_asked().len(), 4);

    // nobody waits for an hour, and who wants no second question gets none
    for (retries, after) in [("5", "3600"), ("0", "1"), ("5", "18446744073709551615")] {
        let web = Web::start_with(move |_| (429, Some(after.into()), "later".into()));
        let options = format!(", 'lookup.retries' = '{retries}'");
        let (kind, said) =
            outcome(&words(&["abc"]), &sizes(&format!("{}/{{word}}", web.address), &options)).unwrap_err();
        assert_eq!(kind, ErrorKind::Unavailable);
        assert!(said.contains("429") && said.contains(", retry after "), "{said}");
        assert_eq!(web.take_asked().len(), 1);
    }
}

#[test]
fn what_no_waiting_mends_ends_the_run_at_once() {
    let web = Web::start(|path| match path.rsplit('/').next().unwrap() {
        "bad" => (400, "no".into()),
        "shut" => (401, "no".into()),
        "list" => (200, "[1, 2]".into()),
        _ => (200, "{\"size\": \"large\"}".into()),
    });
    let url = format!("{}/sizes/{{word}}", web.address);
    for (word, kind, says) in [
        ("bad", ErrorKind::Invalid, "400"),
        ("shut", ErrorKind::Invalid, "http.authorization"),
        ("list", ErrorKind::Data, "the answer cannot be read"),
        ("text", ErrorKind::Data, "column \"size\""),
    ] {
        let (found, said) = outcome(&words(&[word]), &sizes(&url, "")).unwrap_err();
        assert_eq!(found, kind, "{said}");
        assert!(said.contains(says) && said.contains(&format!("word = '{word}'")), "{said}");
        assert_eq!(web.take_asked().len(), 1);
    }
    // nobody there
    let closed = ClosedPort::new();
    let url = format!("http://{}/{{word}}", closed.address);
    let (kind, said) = outcome(&words(&["a"]), &sizes(&url, ", 'lookup.retries' = '0'")).unwrap_err();
    assert_eq!(kind, ErrorKind::Unavailable);
    assert!(said.contains("cannot connect") && said.contains("tried once"), "{said}");
    // nobody who answers in time
    let web = Web::start(|_| {
        thread::sleep(Duration::from_secs(3));
        (404, String::new())
    });
    let options = ", 'lookup.retries' = '0', 'lookup.timeout' = '100 ms'";
    let (kind, said) = outcome(&words(&["a"]), &sizes(&format!("{}/{{word}}", web.address), options)).unwrap_err();
    assert_eq!(kind, ErrorKind::Unavailable);
    assert!(said.contains("no answer in time"), "{said}");
}

/// The sizes that an inner join finds for the only key, for which the service has this answer, and the number of bad records.
fn matches(status: u16, body: &'static str, edit: impl Fn(String) -> String) -> (Vec<String>, u64) {
    let web = Web::start(move |_| (status, body.into()));
    let (table, sink) = (words(&["a"]), MemorySink::new());
    let sizes = edit(sizes(&format!("{}/{{word}}", web.address), ""));
    let connectors = Builtin::default().with_source("t", table.source()).with_sink("out", Arc::new(sink.clone()));
    let (snapshot, result) =
        run_with(&pipeline(&table, &sizes, &JOIN.replace("LEFT", "")), &connectors, Shape::Threads(1));
    result.unwrap();
    (sorted(&sink).iter().map(|row| row.replace("\"a\" 1 ", "")).collect(), snapshot.bad_records())
}

#[test]
fn each_record_of_an_answer_is_a_match() {
    for (body, sizes) in [
        (r#"[{"size": 4}, {"size": 5}]"#, "4 5"),
        ("\u{feff} [\n{\"size\": 4}\n]\n", "4"),
        ("{\"size\": 4}\n{\"size\": 4}\n", "4 4"),
        ("[ ]", ""),
    ] {
        let (found, bad) = matches(200, body, |table| table);
        assert_eq!((found.join(" ").as_str(), bad), (sizes, 0), "{body}");
    }
}

#[test]
fn a_binary_answer_keeps_the_bytes_of_white_space() {
    let schema =
        r#"'avro', 'avro.schema' = '{"type": "record", "name": "r", "fields": [{"name": "size", "type": "long"}]}'"#;
    assert_eq!(matches(200, "\n", |table| table.replace("'json'", schema)).0, ["5"]);
}

#[test]
fn on_error_applies_to_the_answer_for_one_key() {
    let mixed = r#"[{"size": 4}, {"size": "large"}]"#;
    for (status, body, policy, sizes) in [
        (200, mixed, "skip", "4"),
        (200, mixed, "null", "4 NULL"),
        (200, "<html>", "null", "NULL"),
        (200, "<html>", "null_or_skip", ""),
        (400, "{}", "null", ""),
        (422, "{}", "skip", ""),
    ] {
        let (found, bad) =
            matches(status, body, |table| table.replace("'json'", &format!("'json', 'on_error' = '{policy}'")));
        assert_eq!((found.join(" ").as_str(), bad), (sizes, 1), "{status} {body} {policy}");
    }

    let web = Web::start(|_| (403, String::new()));
    let table = |options| sizes(&format!("{}/{{word}}", web.address), options);
    assert!(outcome(&words(&["a"]), &table(", 'on_error' = 'skip'")).unwrap_err().1.contains("denies access"));
    for (options, reason) in [
        (", 'on_error' = 'dead_letter(out)'", "a lookup table has no dead letters"),
        (", 'on_error' = 'skip', 'on_error.max-share' = '0.5'", "does not limit its share"),
    ] {
        let text = pipeline(&words(&["a"]), &table(options), JOIN);
        let connectors = Builtin::default().with_source("t", words(&["a"]).source());
        refused(sql::plan(Text { name: "test", sql: &text }, &[], &connectors), reason);
    }
}

#[test]
fn a_primary_key_allows_one_match() {
    let keyed = |table: String| {
        table
            .replace("BIGINT", "BIGINT, PRIMARY KEY (word) NOT ENFORCED")
            .replace("'json'", "'json', 'on_error' = 'skip'")
    };
    assert_eq!(matches(200, r#"[{"size": 4}]"#, keyed), (vec!["4".to_owned()], 0));
    assert_eq!(matches(200, r#"[{"size": 4}, {"size": 5}]"#, keyed), (Vec::new(), 1));
}

#[test]
fn headers_are_sent_only_to_the_origin_of_the_url() {
    let other = Web::start(answer);
    let elsewhere = format!("{}/sizes/away", other.address);
    let web = Web::start_with(move |path| match path {
        "/near" => (307, Some("/sizes/near".into()), String::new()),
        "/away" => (307, Some(elsewhere.clone()), String::new()),
        _ => (200, None, answer(path).1),
    });
    let url = format!("{}/{{word}}", web.address);
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "hush").unwrap();
    for prefix in ["http.source.lookup.header", "http.sink.header"] {
        let table = sizes(&url, &format!(", '{prefix}.X-Tenant' = '${{file:{}}}'", secret.path().display()));
        assert_eq!(outcome(&words(&["near"]), &table).unwrap(), [row!("near".to_owned(), 1_i64, 4_i64)]);
        assert_eq!(outcome(&words(&["away"]), &table).unwrap(), [row!("away".to_owned(), 1_i64, 4_i64)]);
    }
    assert_eq!(web.headers("x-tenant"), vec![Some("hush".to_owned()); 6]);
    assert_eq!(other.headers("x-tenant"), [None, None]);
}

#[test]
fn no_key_reaches_another_origin_that_redirects_to_itself() {
    let other = Web::start_with(|path| match path {
        "/first" => (307, Some("/sizes/away".into()), String::new()),
        _ => (200, None, answer(path).1),
    });
    let elsewhere = format!("{}/first", other.address);
    let web = Web::start_with(move |_| (307, Some(elsewhere.clone()), String::new()));
    for options in [", 'http.authorization' = 'Bearer made-up'", ""] {
        let table = sizes(&format!("{}/{{word}}?key=made-up", web.address), options);
        assert_eq!(outcome(&words(&["away"]), &table).unwrap(), [row!("away".to_owned(), 1_i64, 4_i64)]);
    }
    assert_eq!([other.tokens(), other.headers("referer")].concat(), vec![None; 8]);
}

#[test]
fn a_key_that_no_address_can_name_has_no_row() {
    let web = Web::start(answer);
    let url = format!("{}/sizes/{{word}}", web.address);
    let found = outcome(&words(&["", ".", "..", "a/../b", "?", "ab"]), &sizes(&url, "")).unwrap();
    let rows = [("", None), (".", None), ("..", None), ("a/../b", Some(6)), ("?", Some(1)), ("ab", None)];
    assert_eq!(found, expected(rows.map(|(word, size)| row!(word.to_owned(), 1_i64, size.map(i64::from)))));
}

#[test]
fn a_service_that_is_slow_holds_up_what_waits_for_it_and_nothing_else() {
    let open = Arc::new(AtomicBool::new(false));
    let gate = Arc::clone(&open);
    let web = Web::start(move |path| {
        while !gate.load(Ordering::SeqCst) {
            thread::sleep(Duration::from_millis(5));
        }
        answer(path)
    });
    let table = words(&["a", "bcd", "a"]);
    let (sink, beside) = (MemorySink::new(), MemorySink::new());
    let connectors = Builtin::default()
        .with_source("t", table.source())
        .with_sink("out", Arc::new(sink.clone()))
        .with_sink("beside", Arc::new(beside.clone()));
    let text = format!(
        "{} CREATE TABLE beside (word STRING) WITH ('connector' = 'memory'); INSERT INTO beside SELECT word FROM t;",
        pipeline(&table, &sizes(&format!("{}/sizes/{{word}}", web.address), ""), JOIN)
    );
    let plan = plan(&text, &connectors);
    within(LIMIT, "a slow service", move || {
        let running = runtime::start(plan, Workers::Threads(1), None, Arc::new(SystemClock::default())).unwrap();
        while beside.batches().iter().map(|batch| batch.num_rows()).sum::<usize>() < 3 {
            thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(sorted(&sink).len(), 0, "nobody has answered");
        open.store(true, Ordering::SeqCst);
        running.wait().1.unwrap();
        let rows = [("a", Some(1)), ("a", Some(1)), ("bcd", Some(3))];
        assert_eq!(sorted(&sink), expected(rows.map(|(word, size)| row!(word.to_owned(), 1_i64, size.map(i64::from)))));
    });
}

#[test]
fn a_source_reads_no_further_ahead_than_a_slow_service_answers() {
    for workers in [1, 3] {
        let web = Web::start(|_| {
            thread::sleep(Duration::from_millis(200));
            (404, String::new())
        });
        let text = format!(
            "CREATE TABLE t (word STRING, n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '100000', 'rows-per-second' = '10000000');
             {} CREATE TABLE out (word STRING, n BIGINT, size BIGINT) WITH ('connector' = 'blackhole'); INSERT INTO out {JOIN};",
            sizes(&format!("{}/sizes/{{word}}", web.address), "")
        );
        let plan = plan(&text, &Builtin::default());
        within(LIMIT, "a stop behind a slow service", move || {
            let running =
                runtime::start(plan, Workers::Threads(workers), None, Arc::new(SystemClock::default())).unwrap();
            while web.take_asked().is_empty() {
                thread::sleep(Duration::from_millis(5));
            }
            running.control().stop();
            let (snapshot, result) = running.wait();
            result.unwrap();
            assert!((1..2000).contains(&snapshot.steps[0].rows), "{} rows were read", snapshot.steps[0].rows);
        });
    }
}

#[test]
fn a_printed_table_with_a_key_gets_its_rows_in_order() {
    let text = pipeline(&words(&["a"]), &sizes("http://127.0.0.1:1/{word}", ""), JOIN);
    let text = text.replace(
        "size BIGINT) WITH ('connector' = 'memory')",
        "size BIGINT, PRIMARY KEY (n)) WITH ('connector' = 'print')",
    );
    let plan = plan(&text, &Builtin::default().with_source("t", words(&["a"]).source()));
    assert!(plan.explain_text().contains("in order of arrival for out"));
}

#[test]
fn the_hint_retries_a_key_that_has_no_row() {
    let misses = AtomicUsize::new(0);
    let web = Web::start(move |path| match path == "/sizes/late" && misses.fetch_add(1, Ordering::SeqCst) < 2 {
        true => (404, String::new()),
        false => answer(path),
    });
    let hinted = "SELECT /*+ LOOKUP('table' = 's', 'retry-predicate' = 'lookup_miss', 'retry-strategy' = 'fixed_delay', \
                  'fixed-delay' = '20 ms', 'max-attempts' = '3') */";
    let (table, sink) = (words(&["late", "never", "now"]), MemorySink::new());
    let text =
        pipeline(&table, &sizes(&format!("{}/sizes/{{word}}", web.address), ""), &JOIN.replace("SELECT", hinted));
    let connectors = Builtin::default().with_source("t", table.source()).with_sink("out", Arc::new(sink.clone()));
    run_with(&text, &connectors, Shape::Threads(1)).1.unwrap();
    assert_eq!(sorted(&sink), expected(["late", "never", "now"].map(|word| row!(word.to_owned(), 1_i64, size(word)))));
    let asked = web.take_asked();
    assert_eq!(
        ["late", "never", "now"].map(|word| asked.iter().filter(|path| path.ends_with(word)).count()),
        [3, 4, 1]
    );
}

/// Each response differs, so a retraction matches its insertion only if it reuses the stored lookup result.
#[test]
fn a_retraction_gets_what_was_looked_up_for_its_row() {
    let requests = AtomicUsize::new(0);
    let web = Web::start(move |path| match size(path.strip_prefix("/sizes/").unwrap()) {
        Some(size) => {
            (200, format!("{{\"size\": {}}}", size as usize + 1000 * requests.fetch_add(1, Ordering::SeqCst)))
        }
        None => answer(path),
    });
    let sizes = sizes(&format!("{}/sizes/{{word}}", web.address), ", 'lookup.cache.max-rows' = '0'");
    for_seeds(3, |rng| {
        let (table, outer) = (Table::random(rng), rng.random::<bool>());
        let query = format!(
            "SELECT word, n, size % 1000 FROM (
               SELECT DISTINCT c.word, c.n, s.size FROM (SELECT word, n FROM t QUALIFY row_number() OVER (PARTITION BY word ORDER BY n DESC NULLS LAST) = 1) AS c
               {} JOIN sizes FOR SYSTEM_TIME AS OF PROCTIME() AS s ON c.word = s.word) EMIT FINAL",
            if outer { "LEFT" } else { "" }
        );
        let words: BTreeSet<Option<String>> = table.rows().map(|row| row.word.clone()).collect();
        let rows = expected(words.into_iter().filter_map(|word| {
            let highest = table.rows().filter(|row| row.word == word).filter_map(|row| row.n).max();
            let found = word.as_deref().and_then(size);
            (outer || found.is_some()).then(|| row!(word, highest, found))
        }));
        for shape in SHAPES {
            let (text, sink) = (pipeline(&table, &sizes, &query), MemorySink::new());
            let connectors =
                Builtin::default().with_source("t", table.source()).with_sink("out", Arc::new(sink.clone()));
            assert!(plan(&text, &connectors).explain_text().contains("rows found in sizes"));
            run_with(&text, &connectors, shape).1.unwrap();
            assert_same(&sorted(&sink), &rows, &format!("{shape:?}: {text}"));
        }
    });
}

#[test]
fn rows_that_differ_only_in_unread_columns_keep_their_own_matches() {
    let requests = AtomicUsize::new(1);
    let web = Web::start(move |_| (200, format!("{{\"size\": {}}}", requests.fetch_add(1, Ordering::SeqCst))));
    let file = tempfile::NamedTempFile::new().unwrap();
    let change = |op, side, id| format!("{{\"op\": \"{op}\", \"{side}\": {{\"id\": {id}, \"word\": \"a\"}}}}\n");
    std::fs::write(&file, [change("c", "after", 1), change("c", "after", 2), change("d", "before", 2)].concat())
        .unwrap();
    let tables = format!(
        "SET 'tick' = '1 rows'; SET 'inflight_epochs' = '1'; {}
         CREATE TABLE c (id INT PRIMARY KEY NOT ENFORCED, word STRING) WITH ('connector' = 'file', 'path' = '{}', 'format' = 'debezium-json');",
        sizes(&format!("{}/{{word}}", web.address), "").replace("word STRING", "word STRING PRIMARY KEY"),
        file.path().display()
    );
    let from = "FROM c JOIN sizes /*+ OPTIONS('lookup.cache.max-rows' = '0') */ FOR SYSTEM_TIME AS OF PROCTIME() ON c.word = sizes.word";
    let sink = MemorySink::new();
    let connectors = Builtin::default().with_sink("out", Arc::new(sink.clone()));
    let text = format!(
        "{tables} CREATE TABLE out (size BIGINT) WITH ('connector' = 'memory'); INSERT INTO out SELECT size {from} EMIT FINAL;"
    );
    run_with(&text, &connectors, Shape::Threads(1)).1.unwrap();
    assert_eq!(sorted(&sink), ["1"]);

    // the key stays unique, so no step that could forget a row stands before the sink
    let keyed = "SET 'dialect' = 'flink'; CREATE TABLE o (id INT PRIMARY KEY NOT ENFORCED, size BIGINT) WITH ('connector' = 'print');";
    let steps = plan(&format!("{tables} {keyed} INSERT INTO o SELECT id, size {from};"), &connectors).explain_text();
    assert!(!steps.contains("row of each key"), "{steps}");
}

#[test]
fn a_part_of_the_key_may_be_a_constant() {
    let (web, table, sink) = (Web::start(answer), words(&["now"]), MemorySink::new());
    let sizes = sizes(&format!("{}/{{kind}}/{{word}}", web.address), "").replace("(word", "(kind STRING, word");
    let connectors = Builtin::default().with_source("t", table.source()).with_sink("out", Arc::new(sink.clone()));
    run_with(&pipeline(&table, &sizes, &format!("{JOIN} AND 'sizes' = s.kind")), &connectors, Shape::Threads(1))
        .1
        .unwrap();
    assert_eq!(sorted(&sink), expected([row!("now".to_owned(), 1_i64, 3_i64)]));
}
