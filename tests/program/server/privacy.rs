//! What other accounts of the machine get of a server and of stores, and what pipelines get of a home folder.

use super::guards::{reading, writing};
use super::{COPY, Machine, folder_with, topic, wait_for};
use highwater_broker::{Broker, Config};
use nix::sys::signal::Signal;
use serde_json::json;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const ROOT: u32 = 0;
const OWNER: u32 = 65_533;
const STRANGER: u32 = 65_534;

fn command_of(account: u32, program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).uid(account).gid(account).current_dir("/").env("HOME", "/nonexistent").env("NO_COLOR", "1");
    command
}

/// The program, run by `account`, which may not be able to enter the folder that it was built in.
fn highwater_of(account: u32, arguments: &[&str]) -> Command {
    let mut command = command_of(account, "/proc/self/fd/0", arguments);
    command.stdin(File::open(env!("CARGO_BIN_EXE_highwater")).unwrap());
    command
}

fn printed_by(command: &mut Command) -> String {
    let output = command.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// A server of [`OWNER`].
fn server_with(options: &[&str]) -> Machine {
    let mut machine = Machine::unstarted(folder_with(&[]), None);
    chown(machine.path(""), Some(OWNER), None).unwrap();
    let mut command = highwater_of(OWNER, &[&["server", "--port", "0", "--dir", "state"], options].concat());
    command.current_dir(machine.path(""));
    machine.spawn(command);
    machine
}

fn status_for(account: u32, machine: &Machine, path: &str, options: &[&str]) -> String {
    let url = format!("{}{path}", machine.address);
    let quiet = ["-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", &url];
    printed_by(&mut command_of(account, "curl", &[&quiet, options].concat()))
}

#[test]
#[ignore = "needs other accounts and psql"]
fn other_accounts_need_a_token_on_loopback() {
    let machine = server_with(&["--postgres", "0"]);
    let paths = ["/", "/api/v1/pipelines", "/metrics", "/node/v1/nodes", "/livez", "/readyz"];
    let statuses = |account, options: &[&str]| paths.map(|path| status_for(account, &machine, path, options)).join(" ");
    assert_eq!([ROOT, OWNER].map(|account| statuses(account, &[])), ["200 200 200 200 200 200"; 2]);
    assert_eq!(statuses(STRANGER, &[]), "401 401 401 403 200 200");

    let status = |account, token: &str| {
        printed_by(highwater_of(account, &["status", "--server", &machine.address]).env("HIGHWATER_TOKEN", token))
    };
    assert!(status(OWNER, "hw_of_another_server").contains("no pipelines"));
    let refusal = Vec::from_iter(status(STRANGER, "").split_whitespace()).join(" ");
    let advised = refusal.split('`').find_map(|code| code.strip_prefix("highwater ")).expect(&refusal);
    let token = printed_by(&mut highwater_of(OWNER, &Vec::from_iter(advised.split(' '))));
    let token = token.trim();
    assert!(status(STRANGER, token).contains("no pipelines"));
    let as_password = ["--user", &format!("any:{token}")];
    assert_eq!(statuses(STRANGER, &as_password), "200 200 200 403 200 200");
    assert_eq!(status_for(STRANGER, &machine, "/api/v1/audit", &as_password), "403");

    let address =
        wait_for("port", || Some(machine.said().split_once("postgresql://")?.1.split_once('/')?.0.to_owned()));
    for (account, password, expected) in [
        (OWNER, "", "42"),
        (ROOT, "", "42"),
        (STRANGER, "", "no password supplied"),
        (STRANGER, "wrong", "highwater server token NAME"),
        (STRANGER, token, "42"),
    ] {
        let url = format!("postgresql://any@{address}/postgres");
        let printed =
            printed_by(command_of(account, "psql", &["-XAtwc", "SELECT 6 * 7", &url]).env("PGPASSWORD", password));
        assert!(printed.contains(expected) && printed.contains("error") != (expected == "42"), "{account}: {printed}");
    }

    assert_eq!(status_for(STRANGER, &server_with(&["--insecure"]), "/api/v1/pipelines", &[]), "200");
}

#[test]
#[ignore = "needs other accounts and kcat"]
fn the_embedded_broker_serves_no_other_account() {
    let broker = Broker::start(Config::embedded()).unwrap();
    broker.create_topic("salaries", 1).unwrap();
    let topics = |account, seconds| {
        printed_by(&mut command_of(account, "kcat", &["-L", "-m", seconds, "-b", &broker.address()]))
    };
    assert!(topics(ROOT, "60").contains("salaries"));
    assert!(!topics(STRANGER, "1").contains("salaries"));
}

#[test]
fn a_server_in_or_above_a_home_folder_refuses_hidden_files() {
    let files = [("ann/.pgpass", "confidential"), ("ann/.ssh/id", "confidential"), ("ann/data/open.txt", "public")];
    for (home, options, is_closed) in
        [("ann", &[][..], true), ("", &[], true), ("ann", &["--files", "."], false), ("../elsewhere", &[], false)]
    {
        let mut machine = Machine::unstarted(folder_with(&files), None);
        symlink("../.ssh", machine.path("ann/data/keys")).unwrap();
        let home = machine.folder.path().canonicalize().unwrap().join(home);
        let home = highwater_core::access::resolve(&home).unwrap();
        machine.environment = vec![("HOME", home.display().to_string())];
        machine.options = options.iter().map(|option| (*option).to_owned()).collect();
        machine.start();

        let preview = |text: &str| machine.post("/preview", &[], &json!({ "text": text })).body;
        assert!(preview(&reading("ann/data/open.txt")).contains("[[\"public\"]]"));
        assert_eq!(preview(&reading("ann/.pgpass")).contains("confidential"), !is_closed, "{home:?} {options:?}");
        if !is_closed {
            continue;
        }
        let paths = ["ann/.p*", "ann/.ssh/", "ann/data/keys/id", "ann/*/k*/id", "ann/data/", "${file:ann/.pgpass}"];
        let mut definitions = Vec::from(paths.map(reading));
        definitions.extend(["ann/.profile", "ann/data/keys/"].map(writing));
        definitions.push("INCLUDE 'ann/.pgpass';".to_owned());
        definitions
            .push(format!("CREATE TABLE t (n INT) WITH ({}); SELECT n FROM t;", topic("${file:ann/.ssh/id}", "t")));
        for definition in definitions {
            let shown = preview(&definition);
            assert!(shown.contains("hidden files") && !shown.contains("confidential"), "{definition}: {shown}");
        }

        // A sink keeps its markers in a hidden folder.
        machine.append(0..3);
        machine.submit("copy", COPY, &[]);
        machine.wait_for_copies(3);
    }
}

fn mode_of(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

fn open_to_all(path: &Path) {
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

/// The files below `folder` that any account can read, and that have `text`.
fn readable_with(folder: &Path, text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && mode_of(&path) & 0o001 != 0 {
            found.extend(readable_with(&path, text));
        } else if path.is_file() && String::from_utf8_lossy(&fs::read(&path).unwrap()).contains(text) {
            found.push(path.display().to_string());
        }
    }
    found
}

#[test]
fn stores_and_logs_of_a_server_are_private_also_if_an_earlier_release_has_created_them() {
    let files = [("in.jsonl", "{\"card\":\"confidential\"}\n"), ("state/readme", ""), ("shared/readme", "")];
    let mut machine = Machine::with(&files, &["--store", "shared"], &[]);
    let definition = "SET 'unbounded_state' = 'true';
        CREATE TABLE t (card STRING) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
        SELECT DISTINCT card FROM t WHERE card LIKE 'confidential%';";
    machine.submit("cards", definition, &["--wait"]);
    wait_for("row", || machine.ask(&["logs", "cards"]).contains("confidential").then_some(()));
    machine.ask(&["stop", "cards", "--savepoint", "kept"]);
    let leaks =
        |machine: &Machine| ["state", "shared"].map(|name| readable_with(&machine.path(name), "confidential")).concat();
    assert_eq!(leaks(&machine), Vec::<String>::new());

    machine.end(Signal::SIGTERM);
    assert!(
        Command::new("chmod")
            .args(["-R", "go+rX", "state", "shared"])
            .current_dir(machine.path(""))
            .status()
            .unwrap()
            .success()
    );
    assert!(leaks(&machine).len() > 3, "{:?}", leaks(&machine));
    machine.start();
    assert_eq!(leaks(&machine), Vec::<String>::new());
    assert_eq!(["state", "shared"].map(|name| mode_of(&machine.path(name)) & 0o005), [0o005; 2]);
}

#[test]
fn a_run_closes_its_store_but_no_folder_of_the_user() {
    let bounded = COPY.replace("'true'", "'false'").replace("'out/',", "'out/', 'sink.append' = 'true',");
    let bounded = format!("SET 'pipeline.name' = 'shop'; {bounded}");
    let machine =
        Machine::unstarted(folder_with(&[("p.sql", &bounded), ("mixed/shop/readme", ""), ("usual/readme", "")]), None);
    machine.append(0..3);
    let mode = |path: &str| mode_of(&machine.path(path));
    let run = |store: &str| machine.ask(&["run", "p.sql", "--set", &format!("checkpoint_store={store}")]);
    let (folder_mode, file_mode) = (mode("usual"), mode("usual/readme"));
    for store in ["new", "usual", "mixed"] {
        run(store);
    }
    assert_eq!(["new", "usual/shop", "mixed/shop/log", "mixed/shop/g1"].map(mode), [0o700; 4]);
    assert_eq!(["usual", "mixed/shop", "out"].map(mode), [folder_mode; 3]);
    let parts = fs::read_dir(machine.path("out")).unwrap().map(|entry| entry.unwrap().path());
    assert_eq!(parts.filter(|path| path.is_file()).map(|path| mode_of(&path)).max(), Some(file_mode));

    for (store, closed) in [("usual", "usual/shop"), ("mixed", "mixed/shop/g1")] {
        open_to_all(&machine.path(closed));
        run(store);
        assert_eq!(mode(closed), 0o700);
    }
    assert_eq!(mode("mixed/shop"), folder_mode);
}
