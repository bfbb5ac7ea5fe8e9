//! A project is deployed with `plan` and `apply`.

use super::{COPY, Machine, broker_with, topic};
use crate::support::documents::root;
use crate::support::kafka::produce_texts;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Stdio};

/// A checkout of a project in a machine's folder.
pub(super) struct Checkout<'a> {
    pub machine: &'a Machine,
    pub folder: &'static str,
}

impl Checkout<'_> {
    pub(super) fn write(&self, file: &str, text: &str) {
        let path = self.machine.path(self.folder).join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[track_caller]
    pub(super) fn edit(&self, file: &str, from: &str, to: &str) {
        let text = fs::read_to_string(self.machine.path(self.folder).join(file)).unwrap();
        assert!(text.contains(from), "{file} lacks {from}");
        self.write(file, &text.replace(from, to));
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.machine.command(arguments);
        command.current_dir(self.machine.path(self.folder));
        command
    }

    fn run(&self, arguments: &[&str]) -> (i32, String) {
        let output = self.command(arguments).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Checks the exit code of a command, and that it prints all `parts`.
    #[track_caller]
    pub(super) fn expect(&self, arguments: &[&str], code: i32, parts: &[&str]) {
        let (found, printed) = self.run(arguments);
        assert!(found == code && parts.iter().all(|part| printed.contains(part)), "{arguments:?}: {found}\n{printed}");
    }

    /// Plans with `flags` and applies that plan. Its actions must be `expected`, and must be all that happens. Returns it by pipeline.
    #[track_caller]
    fn deploy(&self, flags: &[&str], expected: &str) -> BTreeMap<String, Value> {
        let before = running(self.machine);
        let (code, printed) = self.run(&[&["plan", "--env", "dev", "--out", "plan.json"], flags].concat());
        assert_eq!(code, i32::from(!expected.is_empty()), "{printed}");
        assert_eq!(running(self.machine), before, "planning has changed something");
        let plan: Value =
            serde_json::from_slice(&fs::read(self.machine.path(self.folder).join("plan.json")).unwrap()).unwrap();
        let pipelines = plan["pipelines"].as_array().unwrap();
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let actions = pipelines.iter().filter(|it| it["action"] != "nothing");
        let actions = Vec::from_iter(actions.map(|it| format!("{} {}", text(&it["action"]), text(&it["name"]))));
        assert_eq!(actions.join(", "), expected, "{printed}");

        self.expect(&["apply", "plan.json"], 0, &[]);
        let after = running(self.machine);
        for pipeline in pipelines {
            let [old, new] = [&before, &after].map(|all| all.get(&text(&pipeline["name"])));
            let has_happened = match pipeline["action"].as_str().unwrap() {
                "create" => old.is_none() && new.is_some(),
                "change" => old.is_some() && new.is_some() && old != new,
                "remove" => old.is_some() && new.is_none(),
                _ => old == new,
            };
            assert!(has_happened, "{old:?} became {new:?} by {pipeline}");
        }
        self.expect(&[&["plan", "--env", "dev"], flags].concat(), 0, &["Nothing to change."]);
        pipelines.iter().map(|pipeline| (text(&pipeline["name"]), pipeline.clone())).collect()
    }
}

/// The version and the newest attempt of each pipeline.
fn running(machine: &Machine) -> BTreeMap<String, (u64, Option<u64>)> {
    let all: Vec<Value> = serde_json::from_str(&machine.ask(&["status", "--format", "json"])).unwrap();
    let entry = |it: &Value| {
        (it["name"].as_str().unwrap().to_owned(), (it["version"].as_u64().unwrap(), it["attempt"].as_u64()))
    };
    all.iter().map(entry).collect()
}

fn copy_folder(from: &std::path::Path, to: &std::path::Path) {
    assert!(Command::new("cp").arg("-R").args([from, to]).status().unwrap().success());
}

/// The input of the example, from which its views are recomputed.
struct Shop {
    broker: String,
    /// The customer, the country and the amount of each order.
    orders: Vec<(&'static str, &'static str, i64)>,
    days: i64,
}

impl Shop {
    /// Sends a day of orders, with a refund of 100 cents to Ann, a visit, and a visit of a bot.
    fn trade(&mut self) {
        self.days += 1;
        let day = [("Ann", "se", 1250 * self.days), ("Bob", "dk", 5000 + self.days), ("Eve", "se", 0)];
        let orders = day.map(|(customer, country, cents)| {
            json!({ "id": self.days, "customer": customer, "country": country, "cents": cents }).to_string()
        });
        self.orders.extend(day.into_iter().filter(|(.., cents)| *cents > 0));
        produce_texts(&self.broker, "raw_orders", 0, &orders.each_ref().map(String::as_str));
        produce_texts(&self.broker, "raw_refunds", 0, &[r#"{"customer":"ANN","cents":100}"#]);
        let visits = [r#"{"page":"home","referrer":"ad","agent":"lynx"}"#, r#"{"page":"home","agent":"robot"}"#];
        produce_texts(&self.broker, "raw_visits", 0, &visits);
    }

    /// The rows of a view that sums a value by a key. `entry` gives both for an order that counts.
    fn sums(&self, entry: impl Fn(&str, &str, i64) -> Option<(String, i64)>) -> Value {
        let mut sums = BTreeMap::<String, i64>::new();
        for (key, value) in self.orders.iter().filter_map(|(customer, country, cents)| entry(customer, country, *cents))
        {
            *sums.entry(key).or_default() += value;
        }
        json!(Vec::from_iter(sums))
    }
}

#[test]
fn a_month_of_commits_is_deployed_as_planned() {
    let broker = broker_with(&[("raw_orders", 1), ("raw_refunds", 1), ("raw_visits", 1)]);
    let mut shop = Shop { broker: broker.address(), orders: Vec::new(), days: 0 };
    let mut machine = Machine::new(&[]);
    copy_folder(&root().join("examples/shop"), &machine.path("first"));
    let first = Checkout { machine: &machine, folder: "first" };
    first.edit(
        "highwater.toml",
        "[environments.dev]",
        &format!("[environments.dev]\nvariables.brokers = '{}'", shop.broker),
    );
    first.expect(&["plan"], 2, &["choose one with --env: dev, production"]);
    shop.trade();
    first.deploy(
        &[],
        "create orders, create large_orders, create big_spenders, create refunds, create ledger, create balances, \
         create sales, create revenue, create top_customers, create visits, create traffic",
    );

    // Neither another checkout, a comment nor an unused table is a change. A moved file only is recorded.
    fs::rename(machine.path("first"), machine.path("second")).unwrap();
    let work = Checkout { machine: &machine, folder: "second" };
    work.edit("tables.sql", "-- The topics", "CREATE TABLE spare (n INT) WITH ('connector' = 'print');\n-- All topics");
    fs::rename(machine.path("second/model/sales.sql"), machine.path("second/model/net.sql")).unwrap();
    work.edit("highwater.toml", "model/sales.sql", "model/net.sql");
    work.deploy(&[], "rename sales");

    work.edit("tables.sql", "net_cents BIGINT", "net_cents BIGNT");
    work.expect(&["plan", "--env", "dev"], 2, &["--> model/../tables.sql:", "did you mean BIGINT?"]);
    work.edit("tables.sql", "net_cents BIGNT", "net_cents BIGINT");

    // A new name would write the topic again.
    work.edit("highwater.toml", "\nsales =", "\nnet =");
    work.expect(&["apply", "--env", "dev", "--prune"], 2, &["write topic \"sales\", which has the rows of 'sales'"]);
    work.edit("highwater.toml", "\nnet =", "\nsales =");

    // An edit names the readers of what it changes, and no others.
    work.edit("ingest/orders.sql", "upper(country)", "upper(trim(country))");
    let plan = work.deploy(&[], "change orders");
    let readers = plan["orders"]["downstream"].as_array().unwrap().iter();
    let readers = Vec::from_iter(readers.map(|it| json!([it["pipeline"], it["columns"], it["through"]])));
    assert_eq!(json!(readers), json!([["sales", ["country"], null], ["revenue", [], "sales"]]));
    shop.trade();

    work.edit("reports/big_spenders.sql", "count(*)", "sum(cents / 100)");
    let plan = work.deploy(&["--rows"], "change big_spenders");
    assert_eq!(plan["big_spenders"]["dry_run"]["effects"][0]["effect"], "recomputed");
    assert!(plan["big_spenders"]["rows"]["tables"][0]["name"] == "big_spenders", "{}", plan["big_spenders"]);

    // A column cannot be taken from its reader. Once both let go of it, the reader is deployed first.
    work.edit("tables.sql", "TABLE visits (page STRING, referrer STRING)", "TABLE visits (page STRING)");
    work.edit("ingest/visits.sql", "page, referrer", "page");
    work.expect(&["apply", "--env", "dev"], 2, &["pipeline 'traffic' reads referrer of topic \"visits\""]);
    work.expect(
        &["plan", "--env", "dev", "--allow-broken-readers", "--format", "markdown"],
        1,
        &["| `visits` | change | `traffic` |"],
    );
    work.edit("reports/traffic.sql", "CREATE MATERIALIZED VIEW referrers", "CREATE VIEW referrers");
    work.deploy(&[], "change traffic, change visits");
    shop.trade();

    // The same holds for a view, and no flag overrides it.
    work.edit("reports/balances.sql", "AS cents", "AS total");
    let refusal = "pipeline 'top_customers' reads cents of view \"balances.balances\"";
    work.expect(&["plan", "--env", "dev", "--allow-broken-readers"], 2, &[refusal]);
    work.edit("reports/top_customers.sql", "customer, cents", "customer, total AS cents");
    work.expect(&["plan", "--env", "dev"], 2, &["a new view or column of 'balances'"]);
    work.edit("reports/top_customers.sql", "total AS cents", "cents");
    work.edit("reports/balances.sql", "AS total", "AS cents");

    // The last of three changes fails on the rows, which must have arrived, so all are undone.
    let revenue = shop.sums(|_, country, cents| Some((country.to_uppercase(), cents * 100 / 125)));
    machine.wait_for_answer("revenue", "SELECT * FROM revenue ORDER BY 1", revenue);
    let versions = || Vec::from_iter(running(&machine).into_iter().map(|(name, (version, _))| (name, version)));
    let before = versions();
    let countries =
        "CREATE MATERIALIZED VIEW countries AS SELECT country, count(*) AS orders FROM orders GROUP BY country;";
    work.write("reports/countries.sql", &format!("INCLUDE '../tables.sql'; {countries}"));
    work.edit("highwater.toml", "\ntraffic =", "\ncountries.file = 'reports/countries.sql'\ntraffic =");
    work.edit("reports/balances.sql", "sum(cents)", "sum(2 * cents)");
    work.edit("reports/revenue.sql", "sum(net_cents)", "sum(1 / (net_cents - 1000))");
    let undone = ["revenue: rolled back, version 1", "balances: rolled back, version 1", "countries: rolled back"];
    work.expect(&["apply", "--env", "dev", "--recompute"], 3, &undone);
    assert_eq!(versions(), before);
    work.edit("reports/balances.sql", "sum(2 * cents)", "sum(cents)");
    work.edit("reports/revenue.sql", "sum(1 / (net_cents - 1000))", "sum(net_cents)");
    work.deploy(&[], "create countries");

    // Only --prune removes, and not the last writer of a topic that is read.
    work.edit("highwater.toml", "\nvisits =", "\n# visits =");
    work.expect(&["plan", "--env", "dev"], 0, &["pass --prune"]);
    work.expect(&["plan", "--env", "dev", "--prune"], 2, &["topic \"visits\", which would have no writer"]);
    machine.wait_for_answer("traffic", "SELECT page, visits FROM pages", json!([["home", shop.days]]));
    work.edit("highwater.toml", "\ntraffic =", "\n# traffic =");
    work.deploy(&["--prune"], "remove traffic, remove visits");

    // The versions have the values of their variables, also when the checkout is gone.
    fs::remove_dir_all(machine.path("second")).unwrap();
    machine.end(Signal::SIGTERM);
    machine.start();
    shop.trade();
    let expect = |view: &str, rows| machine.wait_for_answer(view, &format!("SELECT * FROM {view} ORDER BY 1"), rows);
    expect("revenue", shop.sums(|_, country, cents| Some((country.to_uppercase(), cents * 100 / 125))));
    expect("countries", shop.sums(|_, country, _| Some((country.to_uppercase(), 1))));
    expect("big_spenders", shop.sums(|name, _, cents| (cents >= 5000).then(|| (name.to_lowercase(), cents / 100))));
    // Ann's order of the last day is her first large one, so both customers are big spenders by now.
    for view in ["balances", "top_customers"] {
        expect(view, shop.sums(|name, _, cents| Some((name.to_lowercase(), cents - 100 * i64::from(name == "Ann")))));
    }
}

#[test]
fn the_readers_of_a_recomputed_append_only_view_are_reprocessed() {
    let machine = Machine::new(&[]);
    machine.append(0..10);
    let work = Checkout { machine: &machine, folder: "project" };
    let views = [
        ("staged", "SELECT n, n * 10 AS cents FROM numbers WHERE n >= 0"),
        ("amounts", "SELECT cents FROM staged.staged"),
        ("counted", "SELECT count(n) AS n FROM staged.staged"),
        ("total", "SELECT sum(cents) AS n FROM amounts.amounts"),
        ("doubled", "SELECT 2 * n AS n FROM total.total"),
    ];
    let path = machine.path("in.jsonl");
    let header = format!(
        "SET 'checkpoint_interval' = '200 ms'; SET 'unbounded_state' = 'true';
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = '{}', 'format' = 'json', 'scan.follow' = 'true');",
        path.display()
    );
    let mut manifest = "name = 'layers'\n[environments.dev]\n[pipelines]\n".to_owned();
    for (name, query) in views {
        work.write(&format!("{name}.sql"), &format!("{header} CREATE MATERIALIZED VIEW {name} AS {query};"));
        manifest += &format!("{name}.file = '{name}.sql'\n");
    }
    work.write("highwater.toml", &manifest);
    let expect = |count: u64, total: u64| {
        for (view, n) in [("counted", count), ("total", total), ("doubled", 2 * total)] {
            machine.wait_for_answer(view, &format!("SELECT n FROM {view}"), json!([[n]]));
        }
    };
    work.deploy(&[], "create staged, create amounts, create counted, create total, create doubled");
    expect(10, 450);

    // Only the readers of the changed column start over, and only as far as the views are append-only.
    let flags = ["--recompute", "--reprocess-readers"];
    work.edit("staged.sql", "n * 10", "n * 100");
    work.expect(&["apply"], 2, &["--reprocess-readers", "refused for amounts, total"]);
    work.deploy(&flags, "change staged, change amounts, change total");
    machine.append(10..11);
    expect(11, 5500);

    work.edit("staged.sql", "n >= 0", "n >= 9");
    work.deploy(&flags, "change staged, change amounts, change counted, change total");
    expect(2, 1900);

    // An edit that keeps the old rows concerns no reader until it is recomputed.
    work.edit("staged.sql", "n >= 9", "n >= 0");
    work.deploy(&["--from-now"], "change staged");
    work.deploy(&flags, "change staged, change amounts, change counted, change total");
    expect(11, 5500);

    // The plan also finds the readers that have failed because of an earlier command.
    work.edit("staged.sql", "n * 100", "n * 1000");
    work.expect(&["submit", "staged.sql", "--recompute", "--wait"], 0, &["pipeline 'amounts' cannot take back"]);
    machine.wait_for_status("amounts", "failed");
    assert!(work.run(&["plan"]).1.contains("pass --reprocess-readers"));
    work.expect(&["apply", "--reprocess-readers"], 0, &["amounts: changed", "total: changed"]);
    expect(11, 55_000);
}

#[test]
fn projects_are_checked_and_tested_without_a_deployment() {
    let machine = Machine::unstarted(super::folder_with(&[]), None);
    copy_folder(&root().join("examples/shop"), &machine.path("shop"));
    let shop = Checkout { machine: &machine, folder: "shop" };
    shop.edit("highwater.toml", "127.0.0.1:9092", "${env:NO_SUCH_BROKERS}");
    shop.write(
        "reports/traffic.sql",
        &format!("CREATE TABLE t WITH ({}); SELECT * FROM t;", topic("${var:brokers}", "t")),
    );
    shop.expect(&["check"], 0, &["model/large_orders.sql: 1 source, 1 sink", "not checked: the queries that use t"]);
    shop.expect(&["test", "--no-variants"], 0, &["large_orders_test.sql: 1 test", "top_customers_test.sql: 1 test"]);
    shop.expect(&["submit", "model/ledger.sql", "--server", "http://127.0.0.1:1"], 2, &["`highwater apply`"]);
    shop.edit("tables.sql", "${var:brokers}", "${var:broker}");
    shop.expect(&["check"], 2, &["tables.sql:4:", "did you mean 'brokers'?"]);

    let empty = Checkout { machine: &machine, folder: "" };
    empty.expect(&["check"], 2, &["`highwater init --project`"]);
    empty.expect(&["init", "--project", "new"], 0, &[".github/workflows/highwater.yml"]);
    empty.expect(&["init", "--project", "new"], 2, &["is there already"]);
    empty.expect(&["check", "new"], 0, &["1 served view"]);
    empty.expect(&["test", "new", "--no-variants"], 0, &["1 test"]);
}

/// Writes a project of three pipelines, each of which reads the view of the one before it.
fn write_layers(work: &Checkout) {
    work.write(
        "highwater.toml",
        "name = 'layers'\n[pipelines]\nraw.file = 'staging/raw.sql'\nmart.file = 'marts/mart.sql'\n\
         export.file = 'exports/export.sql'\n[environments.dev]\n",
    );
    let write_view = |file: &str, view: &str| {
        let settings = "SET 'checkpoint_interval' = '200 ms'; SET 'unbounded_state' = 'true';";
        work.write(file, &format!("{settings} {view};"));
    };
    write_view(
        "staging/raw.sql",
        "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
         CREATE MATERIALIZED VIEW raw AS SELECT n FROM numbers",
    );
    write_view(
        "marts/mart.sql",
        "CREATE MATERIALIZED VIEW mart AS SELECT n, c FROM raw.raw
         LEFT JOIN (SELECT n % 2 AS k, count(*) AS c FROM raw.raw GROUP BY 1) AS counts ON n = k WHERE n < 100",
    );
    write_view("exports/export.sql", "CREATE MATERIALIZED VIEW export AS SELECT sum(c) AS total FROM mart.mart");
}

#[test]
fn check_reports_the_errors_of_an_upstream_once() {
    let machine = Machine::unstarted(super::folder_with(&[]), None);
    let work = Checkout { machine: &machine, folder: "" };
    write_layers(&work);
    work.edit("staging/raw.sql", "SELECT n", "SELECT missing");
    let skipped = "exports/export.sql: not checked, because its upstream staging/raw.sql has errors";
    for arguments in [&["check"][..], &["check", "exports", "marts"], &["check", "exports/export.sql"]] {
        let (code, printed) = work.run(arguments);
        assert!(code == 2 && printed.contains(skipped) && printed.contains("--> staging/raw.sql:"), "{printed}");
        assert_eq!(printed.matches("unknown column 'missing'").count(), 1, "{printed}");
    }
    work.expect(&["check", "--format", "json"], 2, &[r#""outcome": "skipped""#, r#""upstream": "staging/raw.sql""#]);
}

#[test]
fn a_plan_describes_changes_of_views_that_are_read() {
    let machine = Machine::new(&[("in.jsonl", "")]);
    machine.append(0..3);
    let work = Checkout { machine: &machine, folder: "project" };
    write_layers(&work);
    work.expect(&["apply"], 0, &[]);
    machine.wait_for_answer("export", "SELECT total FROM export", json!([[3]]));

    work.edit("marts/mart.sql", "n < 100", "n < 200");
    let (code, printed) = work.run(&["plan", "--recompute"]);
    assert!(code == 1 && printed.contains("view \"mart.mart\" gets other rows"), "{printed}");
    assert!(printed.contains("read again") && !printed.contains("may skip files"), "{printed}");
    assert!(!printed.contains("has other values"), "{printed}");
    work.edit("marts/mart.sql", "n < 200", "n < 100");
    work.edit("marts/mart.sql", "count(*)", "sum(n)");
    work.expect(&["plan", "--recompute"], 1, &["view \"mart.mart\" has other values in c"]);

    work.edit("highwater.toml", "\nmart.file", "\n# mart.file");
    work.expect(&["plan", "--prune"], 2, &["which would have no writer", "help: keep the view, or change or remove"]);
}

#[test]
fn a_project_adopts_a_pipeline_and_respects_what_others_do() {
    let machine = Machine::new(&[("in.jsonl", "")]);
    machine.append(0..3);
    machine.submit("copy", COPY, &["--wait"]);
    let work = Checkout { machine: &machine, folder: "project" };
    let manifest = "name = 'numbers'\n[pipelines.copy]\nfile = 'copy.sql'\n[environments.dev]\n";
    work.write("highwater.toml", manifest);
    work.write("copy.sql", &COPY.replace("100 ms", "200 ms"));
    work.expect(&["apply"], 2, &["which belongs to no project", "--adopt"]);
    work.expect(&["plan", "--adopt"], 1, &["it is adopted"]);
    work.write("copy.sql", &format!("-- the same\n{COPY}"));
    work.deploy(&[], "adopt copy");

    // Another project neither takes it, prunes it, nor writes its target unless that is shared.
    let other = Checkout { machine: &machine, folder: "other" };
    other.write("highwater.toml", &manifest.replace("numbers", "other"));
    other.write("copy.sql", COPY);
    other.expect(&["plan"], 2, &["belongs to environment 'dev' of project 'numbers'"]);
    other.edit("highwater.toml", "pipelines.copy", "pipelines.twin");
    other.expect(&["plan"], 2, &["which has the rows of 'copy'", "'sink.shared'", "shared_targets"]);
    other.edit("copy.sql", "'out/',", "'out/', 'sink.shared' = 'true',");
    other.expect(&["plan"], 1, &["1 to create"]);
    other.write("copy.sql", COPY);
    other.edit("highwater.toml", "'other'", "'other'\nshared_targets = ['out']");
    other.expect(&["plan", "--prune"], 1, &["1 to create, 0 unchanged."]);

    // A saved plan holds only for the project and the versions that it has seen.
    work.edit("copy.sql", "'100 ms';", "'150 ms';");
    work.expect(&["plan", "--out", "old.json"], 1, &[]);
    work.expect(&["apply", "old.json", "--prune"], 2, &["other flags"]);
    work.expect(&["apply", "copy.sql"], 2, &["`highwater plan --out FILE`"]);
    work.edit("copy.sql", "'150 ms';", "'160 ms';");
    work.expect(&["apply", "old.json"], 5, &["'copy' has changed in the project"]);
    let racing =
        [(); 2].map(|()| work.command(&["apply"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    let codes = racing.map(|mut apply| apply.wait().unwrap().code().unwrap());
    assert!(codes.contains(&0) && codes.iter().all(|code| [0, 5].contains(code)), "{codes:?}");
    work.expect(&["apply", "old.json"], 5, &["had version 1, and now has version 2"]);

    machine.ask(&["stop", "copy"]);
    work.edit("copy.sql", "'160 ms';", "'170 ms';");
    work.edit("highwater.toml", "'copy.sql'", "'copy.sql'\nworkers = 2\nmemory = '1 GiB'");
    work.deploy(&[], "change copy");
    let stopped = machine.describe("copy");
    assert_eq!(json!([stopped["status"], stopped["version"], stopped["workers"]]), json!(["stopped", 3, 2]));
    assert_eq!(stopped["versions"][0]["settings"], json!({ "memory_limit": "1 GiB" }));
    machine.ask(&["start", "copy"]);
    machine.append(3..6);
    machine.wait_for_copies(6);
}
