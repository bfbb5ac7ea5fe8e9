//! Holds what no compiler holds: which crate may depend on which crates and libraries, and the order within a crate.

mod features;
mod modules;
mod paths;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Each crate with those that it may depend on, besides theirs. `sql`, `runtime` and the connectors are siblings: none names another.
const CRATES: [(&str, &[&str]); 22] = [
    ("testkit", &[]),
    ("core", &[]),
    ("format", &["core"]),
    ("connector", &["format"]),
    ("kafka", &["connector"]),
    ("files", &["connector"]),
    ("databases", &["connector"]),
    ("plan", &["connector"]),
    ("builtin", &["kafka", "files", "databases", "functions"]),
    ("pgtext", &["format"]),
    ("functions", &["plan", "pgtext"]),
    ("sql", &["functions"]),
    ("operator", &["plan"]),
    ("checkpoint", &["plan"]),
    ("start", &["checkpoint"]),
    ("mesh", &["format"]),
    ("runtime", &["operator", "start", "mesh"]),
    ("broker", &["core"]),
    ("pgwire", &["pgtext"]),
    ("server", &["runtime", "pgwire", "broker"]),
    ("bench", &["runtime", "sql", "builtin"]),
    ("fuzzing", &["runtime", "sql", "builtin", "broker"]),
];

/// A library and the only places that may name it, as [`place_of`] writes them.
const OWNERS: &[(&str, &[&str])] = &[
    ("encoding_rs", &["core/text.rs"]),
    ("rcgen", &["core/tls/authority.rs"]),
    ("opentelemetry", &["highwater/cli/telemetry.rs", "server/api/trace.rs"]),
    // The mesh hands its sockets to timely, and reads the headers of its messages.
    ("timely::", &["runtime/", "mesh/lib.rs", "mesh/header.rs", "mesh/progress.rs", "mesh/stream.rs"]),
    ("differential_dataflow::", &["runtime/"]),
    ("rdkafka", &["kafka/", "bench/kafka"]),
    ("tokio_postgres", &["databases/postgres/", "bench/connectors/"]),
    ("scylla::", &["databases/cassandra/", "bench/connectors/"]),
    // builtin names our module of the same name
    ("redis::", &["databases/redis/", "builtin/lib.rs", "bench/connectors"]),
    (
        "datafusion_",
        &[
            "plan/expr",
            "functions/",
            "sql/lib.rs",
            "sql/names",
            "sql/queries",
            "sql/planner",
            "sql/join_order",
            "sql/session",
            "sql/describe",
            "sql/scenario",
            "sql/view_query",
        ],
    ),
    // each call site of sqlparser's walks costs seconds of every build
    ("visit(", &["sql/text/walk.rs", "core/fail.rs"]),
    ("clap::", &["highwater/cli", "server/definition/start_options.rs"]),
    ("axum::", &["highwater/cli/local/run/metrics.rs", "server/", "pgwire/lib.rs", "builtin/http/listener.rs"]),
    ("utoipa", &["server/"]),
    ("object_store::", &["checkpoint/store", "connector/aws/signing.rs", "connector/buckets.rs", "files/storage"]),
    ("reqsign_", &["connector/aws/", "connector/cloud/host.rs", "connector/google.rs"]),
    ("hdfs_native", &["files/storage/clients.rs"]),
    ("delta_kernel", &["files/delta/"]),
    ("apache_avro", &["files/iceberg/manifest"]),
    (
        "tokio::",
        &[
            "bench/connectors",
            "builtin/http",
            "checkpoint/store",
            "connector/buckets.rs",
            "core/loopback.rs",
            "core/tasks.rs",
            "core/tls.rs",
            "databases/cassandra/client.rs",
            "databases/postgres/handshake.rs",
            "databases/postgres/server.rs",
            "files/delta/engine.rs",
            "files/storage",
            "highwater/cli/local/run/metrics.rs",
            "highwater/cli/remote/client.rs",
            "pgwire/",
            "server/",
        ],
    ),
    ("Builder::new_current_thread", &["core/tasks.rs"]),
    ("tokio::runtime::Builder", &["core/tasks.rs"]),
    ("wasmtime::", &["functions/wasm/sandbox.rs"]),
    (
        "reqwest::",
        &[
            "bench/connectors/",
            "builtin/http",
            "connector/certificates.rs",
            "connector/cloud/host.rs",
            "connector/oauth.rs",
            "connector/redirects.rs",
            "connector/registry",
            "connector/retry.rs",
            "files/iceberg/catalog/client.rs",
            "highwater/cli/remote/",
        ],
    ),
    ("rustyline::", &["highwater/cli/shell/"]),
    ("prometheus_client::", &["runtime/metrics"]),
    ("SystemTime", &["core/time.rs"]),
    // The testkit is below core, and limits the real time that a soak takes.
    ("Instant::now", &["core/time.rs", "broker/", "testkit/sampling.rs"]),
];

fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("the folder is in the repository") {
        let path = entry.expect("the folder can be read").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The product's source files: each path from the repository's root, with its text.
fn files_with_text() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = Vec::new();
    sources(&root.join("src"), &mut paths);
    for (name, _) in CRATES {
        sources(&root.join("crates").join(name).join("src"), &mut paths);
    }
    paths.sort();
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).expect("sources are UTF-8");
        (path.strip_prefix(root).expect("it was found below the root").display().to_string(), text)
    };
    paths.into_iter().map(read).collect()
}

/// As [`files_with_text`], with the lines that are code.
fn files() -> Vec<(String, Vec<String>)> {
    let code = |text: &str| text.lines().map(|line| line.split("//").next().unwrap_or_default().to_owned()).collect();
    files_with_text().into_iter().map(|(path, text)| (path, code(&text))).collect()
}

/// The crate of the file at `path`, and its path in that crate's `src`: `sql/text/walk.rs`.
fn place_of(path: &str) -> String {
    match path.strip_prefix("crates/") {
        Some(inner) => inner.replacen("/src/", "/", 1),
        None => path.replacen("src/", "highwater/", 1),
    }
}

/// The module of the file at `path`, beginning with its crate.
fn module_of(path: &str) -> Vec<String> {
    let place = place_of(path);
    place.trim_end_matches(".rs").trim_end_matches("/lib").split('/').map(str::to_owned).collect()
}

fn may_depend_on(name: &str, other: &str) -> bool {
    let (_, below) =
        CRATES.iter().find(|(known, _)| *known == name).unwrap_or_else(|| panic!("{name} is not in CRATES"));
    below.iter().any(|next| *next == other || may_depend_on(next, other))
}

#[test]
fn crates_depend_only_on_those_below_them() {
    let mut wrong = Vec::new();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("crates")).unwrap() {
        let folder = entry.unwrap().path();
        let name = folder.file_name().unwrap().to_str().unwrap();
        let manifest = fs::read_to_string(folder.join("Cargo.toml")).unwrap();
        let (_, rest) = manifest.split_once("\n[dependencies]\n").unwrap();
        let ours =
            rest.lines().take_while(|line| !line.starts_with('[')).filter_map(|line| line.strip_prefix("highwater-"));
        let others = ours.map(|line| line.split(['.', ' ']).next().unwrap());
        wrong.extend(others.filter(|other| !may_depend_on(name, other)).map(|other| format!("{name} on {other}")));
    }
    assert!(wrong.is_empty(), "dependencies against the order of crates: {wrong:?}");
}

#[test]
fn a_library_is_named_only_where_it_is_at_home() {
    let mut wrong = Vec::new();
    for (path, lines) in files() {
        for (number, line) in lines.iter().enumerate() {
            for (library, homes) in OWNERS {
                let word = line.match_indices(library).any(|(at, _)| {
                    !line[..at]
                        .ends_with(|before: char| before.is_ascii_alphanumeric() || before == '_' || before == ':')
                });
                if word && !homes.iter().any(|home| place_of(&path).starts_with(home)) {
                    wrong.push(format!("{path}:{}: {library}", number + 1));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "libraries named outside their place:\n{}", wrong.join("\n"));
}

#[test]
fn every_module_opens_with_what_it_is() {
    let silent: Vec<String> =
        files_with_text().into_iter().filter(|(_, text)| !text.starts_with("//!")).map(|(path, _)| path).collect();
    assert!(silent.is_empty(), "modules without a first line of documentation: {silent:?}");
}

/// Other code asks for a named old behaviour. A field of the manifest accounts for the remaining files.
#[test]
fn plan_revisions_stay_in_legacy_modules() {
    let mut files = files_with_text();
    files.retain(|(path, text)| !path.contains("/legacy") && text.to_lowercase().contains("revision"));
    let paths: Vec<&String> = files.iter().map(|(path, _)| path).collect();
    assert!(paths.len() <= 5, "too many files outside `legacy` mention a revision: {paths:#?}");
}

/// The enum `Old` is derived from the rows of that file, so no behaviour can lack one.
#[test]
fn each_old_behaviour_names_a_test_that_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |path: &PathBuf| fs::read_to_string(path).expect("it is in the repository");
    let mut paths = Vec::new();
    sources(&root.join("tests"), &mut paths);
    let tests: String = paths.iter().map(read).collect();
    let golden_files = glob::glob(&format!("{}/tests/suite/sql/golden_plans/*/*.txt", root.display())).unwrap();
    let golden: String = golden_files.map(|path| format!("\n{}", read(&path.unwrap()))).collect();

    let table = read(&root.join("crates/plan/src/legacy/rules.rs"));
    let row = regex::Regex::new(r#"(?m)^    \w+: V\w+, "(.*)";$|^//! \|.*\| `(\w+)` \|$"#).unwrap();
    let named = Vec::from_iter(row.captures_iter(&table).map(|found| found.extract::<1>().1[0]));
    assert!(named.len() > 40, "the rows were not found");

    let exists =
        |name: &&str| tests.contains(&format!("#[test]\nfn {name}(")) || golden.contains(&format!("\n{name} "));
    let missing = Vec::from_iter(named.into_iter().filter(|name| !exists(name)));
    assert!(missing.is_empty(), "old behaviours name tests or golden plans that are not there: {missing:?}");
}

/// Wrappers rely on the defaults of these traits to pass calls on to what `wrapped` returns.
#[test]
fn wrappers_pass_every_call_on() {
    let mut defaults = 0;
    for (path, text) in files_with_text() {
        for block in text.split("\n}\n") {
            let opens = |start: &str| block.lines().any(|line| line.starts_with(start));
            if ["Source:", "Split ", "Sink:", "Connectors "].iter().any(|name| opens(&format!("pub trait {name}"))) {
                let methods = block.split("\n    fn ").skip(1);
                for method in methods.filter(|method| method.lines().next().unwrap().ends_with('{')) {
                    let name = method.split('(').next().unwrap();
                    assert!(name.starts_with("wrapped") || method.contains("self.wrapped"), "{path}: {name}");
                    defaults += 1;
                }
            }
            if opens("impl Split for") {
                assert_eq!(block.contains("fn wrapped("), block.contains("fn wrapped_mut("), "{path}");
            }
        }
    }
    assert!(defaults > 30, "the traits were not found");
}

/// Cargo ignores a file that no module declares, so its tests would never run.
#[test]
fn every_test_file_belongs_to_a_program() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let mut paths = Vec::new();
    for program in ["connectors", "growth", "program", "suite"] {
        sources(&tests.join(program), &mut paths);
    }
    for path in paths.iter().filter(|path| !path.ends_with("main.rs")) {
        let module = if path.ends_with("mod.rs") { path.parent().unwrap() } else { path };
        let declaration = format!("mod {};", module.file_stem().unwrap().display());
        let folder = module.parent().unwrap();
        let parents = [folder.join("main.rs"), folder.join("mod.rs"), folder.with_extension("rs")];
        let is_declared = parents.iter().flat_map(fs::read_to_string).any(|text| text.contains(&declaration));
        assert!(is_declared, "{}: its parent module lacks `{declaration}`", path.display());
    }
}

/// `cargo install --git` refuses a repository with two packages that have binaries, and the packaged crate needs the files that the
/// program includes.
#[test]
fn the_program_can_be_installed_from_git_and_from_its_package() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).canonicalize().unwrap();
    let paths = |program: &str, arguments: &[&str]| -> Vec<PathBuf> {
        let output = Command::new(program).args(arguments).current_dir(&root).output().unwrap();
        assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().lines().map(|line| root.join(line)).collect()
    };
    if root.join(".git").is_dir() {
        for manifest in paths("git", &["--git-dir=.git", "ls-files", "*/Cargo.toml"]) {
            let declared = fs::read_to_string(&manifest).unwrap().contains("[[bin]]");
            assert!(!declared && !manifest.with_file_name("src/main.rs").exists(), "{manifest:?} has binaries");
        }
    }
    let mut packages = BTreeMap::new();
    for (path, text) in files_with_text() {
        for rest in ["include_str!(\"", "include_bytes!(\""].iter().flat_map(|call| text.split(call).skip(1)) {
            let (folder, inner) = path.split_at(path.find("src/").unwrap());
            let list =
                || paths(env!("CARGO"), &["package", "--list", "--allow-dirty", "--offline", "-p", &package_of(&path)]);
            let packaged = packages.entry(folder.to_owned()).or_insert_with(list);
            let included = without_parents(&root.join(inner).with_file_name(rest.split('"').next().unwrap()));
            assert!(packaged.contains(&included), "{path} includes {included:?}, which is not in its package");
        }
    }
}

fn package_of(path: &str) -> String {
    match module_of(path)[0].as_str() {
        "highwater" => "highwater".to_owned(),
        member => format!("highwater-{member}"),
    }
}

/// Resolves `..` without following links: a package has a copy in the place of a link.
fn without_parents(path: &Path) -> PathBuf {
    let mut resolved = PathBuf::new();
    for part in path {
        if part == ".." {
            resolved.pop();
        } else {
            resolved.push(part);
        }
    }
    resolved
}

/// `ARCHITECTURE.md` names files in backticks: from the repository's root, or as `crate/file.rs`.
#[test]
fn files_that_the_architecture_names_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(root.join("ARCHITECTURE.md")).expect("it is in the repository");
    let named = text.split('`').skip(1).step_by(2).filter(|code| code.ends_with(".rs") && code.contains('/'));
    let places: BTreeSet<String> = files().iter().map(|(path, _)| place_of(path)).collect();
    let missing: Vec<&str> = named.filter(|path| !root.join(path).exists() && !places.contains(*path)).collect();
    assert!(missing.is_empty(), "ARCHITECTURE.md names files that are not there: {missing:?}");
}

/// A board or an alert on a metric that does not exist shows nothing, and says so to nobody.
#[test]
fn metrics_that_deploy_names_are_documented() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |path: &str| fs::read_to_string(root.join(path)).expect("it is in the repository");
    let documented = read("docs/reference/metrics.md");
    for file in ["deploy/grafana.json", "deploy/alerts.yml"] {
        let text = read(file);
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let metrics: Vec<&str> =
            words.filter(|word| word.starts_with("highwater_") || word.starts_with("process_")).collect();
        assert!(!metrics.is_empty(), "{file}");
        for metric in metrics {
            let name = metric.strip_suffix("_bucket").unwrap_or(metric);
            assert!(documented.contains(&format!("`{name}`")), "{file}: docs/reference/metrics.md has no {metric}");
        }
    }
}

/// A user learns of earlier releases only while upgrading. A comment may say which of them wrote a stored form.
#[test]
fn messages_and_pages_name_no_earlier_release() {
    const EXEMPT: [&str; 10] = [
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "ARCHITECTURE.md",
        "FORMAT.md",
        "tests/released/",
        "docs/adr/",
        "docs/operations/upgrading.md",
        "cluster/releases.rs",
        "/legacy",
        // It says why a checkpoint without lineages cannot be backfilled from.
        "start/src/backfill/wording.rs",
    ];
    let minor: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().unwrap();
    let earlier = Vec::from_iter((1..minor).map(|minor| minor.to_string())).join("|");
    let mention =
        regex::Regex::new(&format!(r"(?i) 0\.({earlier})\.0\b|(earlier|older) release|released version")).unwrap();

    let pages = crate::support::documents::pages().into_iter().map(|path| {
        let lines: Vec<String> = fs::read_to_string(&path).unwrap().lines().map(str::to_owned).collect();
        (path.display().to_string(), lines)
    });
    let mut found = Vec::new();
    for (path, lines) in pages.chain(files()).filter(|(path, _)| !EXEMPT.iter().any(|part| path.contains(part))) {
        // A measurement names the program that was measured.
        let lines = lines.iter().filter(|line| mention.is_match(line) && !line.starts_with("These figures are from"));
        found.extend(lines.map(|line| format!("{path}: {}", line.trim())));
    }
    assert!(found.is_empty(), "{found:#?}");
}

/// Phrases that the glossary replaced, in comments, messages and documents.
#[test]
fn prose_uses_the_words_of_the_glossary() {
    const REPLACED: [(&str, &str); 8] = [
        ("taken back", "retracted"),
        ("takes back", "retracts"),
        ("rows that stand,", "append-only rows"),
        ("takes rows that stand", "takes append-only rows"),
        ("results that stand", "append-only results"),
        ("and dealt", "assigned"),
        ("mortal", "with a time to live"),
        ("upkeep", "maintenance"),
    ];
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folders = ["pipelines", "pipelines/nexmark"];
    let paths = folders.iter().flat_map(|folder| fs::read_dir(root.join(folder)).unwrap());
    let documents = paths
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "sql"))
        .chain(crate::support::documents::pages())
        .map(|path| (path.display().to_string(), fs::read_to_string(path).unwrap()));
    for (path, text) in documents.chain(files_with_text()) {
        for (number, line) in text.lines().enumerate() {
            if let Some((phrase, better)) = REPLACED.iter().find(|(phrase, _)| line.contains(phrase)) {
                panic!("{path}:{}: '{phrase}' is '{better}' in the glossary's terms", number + 1);
            }
        }
    }
}

/// Words that the glossary replaced: whoever knows the field would have to look them up.
#[test]
fn code_uses_the_words_of_the_glossary() {
    const REPLACED: [(&str, &str); 18] = [
        ("baton", "permit"),
        ("fate", "control"),
        ("inlet", "input"),
        ("shaper", "row builder"),
        ("upkeep", "maintenance"),
        ("breath", "batch"),
        ("dealer", "assigner"),
        ("dealt", "assigned"),
        ("heeds", "uses"),
        ("keeper", "writer"),
        ("mortal", "retention"),
        ("nap", "pause"),
        ("passport", "credentials"),
        ("shelf", "store"),
        ("sifted", "decoded"),
        ("stretch", "range"),
        ("surroundings", "environment"),
        ("wary", "row by row"),
    ];
    for (path, lines) in files() {
        for (number, line) in lines.iter().enumerate() {
            // texts for people are no names
            let code: String = line.split('"').step_by(2).collect::<Vec<_>>().join(" ");
            // a capital begins a word, too, unless the name is all capitals
            let apart = |(before, c): (char, char)| {
                (before.is_lowercase() && c.is_uppercase()).then_some(' ').into_iter().chain([c.to_ascii_lowercase()])
            };
            let code: String = " ".chars().chain(code.chars()).zip(code.chars()).flat_map(apart).collect();
            for word in code.split(|c: char| !c.is_ascii_alphanumeric()) {
                if let Some((_, better)) = REPLACED.iter().find(|(replaced, _)| *replaced == word) {
                    panic!("{path}:{}: '{word}' is called '{better}' in the glossary's terms", number + 1);
                }
            }
        }
    }
}
