//! Real stores, started by `tools/stores/store.sh`, shared by all tests and gone when the test process is.

use super::Definition;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

pub struct Server {
    /// The server's URL; for S3 also its TLS URL and the path of its certificate.
    pub locations: Vec<String>,
    /// The script ends when its standard input is closed.
    _script: Child,
}

pub fn shared(kind: &str) -> &'static Server {
    static SERVERS: [OnceLock<Option<Server>>; 6] = [const { OnceLock::new() }; 6];
    let index = ["s3", "hdfs", "azure", "gs", "tables", "nessie"].iter().position(|known| *known == kind).unwrap();
    // A start fails if another process takes one of its ports.
    let server = SERVERS[index].get_or_init(|| (0..3).find_map(|_| start(kind))).as_ref();
    server.unwrap_or_else(|| panic!("`tools/stores/store.sh {kind}` does not start"))
}

fn start(kind: &str) -> Option<Server> {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/stores/store.sh"));
    command.arg(kind).args((kind == "nessie").then(|| &shared("s3").locations[0]));
    let mut script = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let Some(line) = BufReader::new(script.stdout.take().unwrap()).lines().next() else {
        script.wait().unwrap();
        return None;
    };
    Some(Server { locations: line.unwrap().split(' ').map(Into::into).collect(), _script: script })
}

fn new_directory(origin: &str) -> Definition {
    Definition::default().with("path", &format!("{origin}/{:x} é/", rand::random::<u64>()))
}

/// A new directory in S3. The functions below give one in the other stores.
pub fn s3() -> Definition {
    let table = new_directory("s3://highwater").with("s3.endpoint", &shared("s3").locations[0]);
    table.with("s3.access-key", "key").with("s3.secret-key", "secret")
}

#[cfg(feature = "hdfs")]
pub fn hdfs() -> Definition {
    new_directory(&shared("hdfs").locations[0])
}

pub fn azure() -> Definition {
    // from Azurite's manual
    let key = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";
    let table = new_directory("abfss://highwater@devstoreaccount1.localhost");
    table.with("azure.endpoint", &shared("azure").locations[0]).with("azure.account-key", key)
}

pub fn google() -> Definition {
    let key = r#"{"disable_oauth": true, "client_email": "", "private_key": "", "private_key_id": ""}"#;
    new_directory("gs://highwater").with("gs.endpoint", &shared("gs").locations[0]).with("gs.service-account-key", key)
}

pub fn local(folder: &tempfile::TempDir) -> Definition {
    new_directory(folder.path().to_str().unwrap())
}

/// Runs `$test`, a function of a new directory, in each kind of store.
macro_rules! in_each_store {
    ($test:ident) => {
        $crate::stores::server::in_each_store!($test, hdfs: #[ignore = "needs HDFS"]);
    };
    ($test:ident, hdfs: #[$attribute:meta]) => {
        mod $test {
            use crate::stores::server;

            #[test]
            #[ignore = "needs S3"]
            fn s3() {
                super::$test(server::s3());
            }

            #[cfg(feature = "hdfs")]
            #[test]
            #[$attribute]
            fn hdfs() {
                super::$test(server::hdfs());
            }

            #[test]
            #[ignore = "slow, needs Azurite"]
            fn azure() {
                super::$test(server::azure());
            }

            #[test]
            #[ignore = "slow, needs Python"]
            fn google() {
                super::$test(server::google());
            }
        }
    };
}
pub(super) use in_each_store;
