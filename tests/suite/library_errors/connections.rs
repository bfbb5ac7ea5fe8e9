//! Errors of the clients of outside systems. The servers speak just enough of each protocol to refuse a client.

use super::assert_invalid;
use crate::support::pipeline::{LIMIT, within};
use crate::support::web::Web;
use highwater::connector::builtin::Builtin;
use highwater::error::{Error, Result};
use highwater::runtime::{self, Workers};
use highwater::sql::{self, Text};
use highwater::time::SystemClock;
use highwater_broker::{Broker, Config};
use highwater_connector::certificates::{is_about_certificate, is_server_untrusted};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

fn run(text: String) -> Result<()> {
    within(LIMIT, &text.clone(), move || {
        let plan = sql::plan(Text { name: "p.sql", sql: &text }, &[], &Builtin::default())?;
        runtime::start(plan, Workers::Threads(1), None, Arc::new(SystemClock::default()))?.wait().1
    })
}

/// The error of a pipeline that reads the table with `options`.
fn read_error(options: &str) -> Error {
    let table = format!("CREATE TABLE t (id BIGINT) WITH ({options});");
    run(format!("{table} SELECT * FROM t;")).unwrap_err()
}

/// The error of a pipeline that writes a row to the table with `options`.
fn write_error(options: &str) -> Error {
    let table = format!("CREATE TABLE t (id BIGINT, n BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH ({options});");
    run(format!("{table} INSERT INTO t VALUES (1, 2);")).unwrap_err()
}

/// Starts a server that runs `talk` on each connection, and returns its address. It lives until the test program ends.
fn serve(talk: impl Fn(&mut TcpStream) -> io::Result<()> + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let talk = Arc::new(talk);
    thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let talk = Arc::clone(&talk);
            thread::spawn(move || {
                let _ = talk(&mut socket);
                // closing with unread input would reset the connection, and the client might miss the last answer
                let _ = io::copy(&mut socket, &mut io::sink());
            });
        }
    });
    address
}

/// A TLS server whose certificate no client trusts by itself, and which demands one from each client.
struct Tls {
    address: String,
    pem: String,
}

impl Tls {
    /// `prelude` is the part of a protocol before the handshake.
    fn start(prelude: fn(&mut TcpStream) -> io::Result<()>) -> Tls {
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let provider = highwater_core::tls::provider();
        let mut roots = RootCertStore::empty();
        roots.add(identity.cert.der().clone()).unwrap();
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).build().unwrap();
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let config = config.with_client_cert_verifier(clients).with_single_cert(vec![identity.cert.der().clone()], key);
        let config = Arc::new(config.unwrap());
        let address = serve(move |socket| {
            prelude(socket)?;
            let mut connection = ServerConnection::new(Arc::clone(&config)).unwrap();
            while connection.read_tls(socket)? > 0 && connection.process_new_packets().is_ok() {
                connection.write_tls(socket)?;
            }
            // as over a network, the alert comes after the client's first request; Cassandra's driver loses an earlier one
            thread::sleep(std::time::Duration::from_millis(200));
            connection.write_tls(socket).map(drop)
        });
        Tls { address, pem: identity.cert.pem() }
    }
}

fn no_prelude(_: &mut TcpStream) -> io::Result<()> {
    Ok(())
}

#[test]
fn only_the_codes_of_openssl_make_an_error_one_of_certificates() {
    let connect = |address: &str| {
        let socket = TcpStream::connect(address).unwrap();
        native_tls::TlsConnector::new().unwrap().connect("127.0.0.1", socket).unwrap_err()
    };
    let untrusted = connect(&Tls::start(no_prelude).address);
    assert!(is_server_untrusted(&untrusted) && is_about_certificate(&untrusted), "{untrusted}");
    let without_tls = connect(&serve(|socket| socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")));
    assert!(!is_about_certificate(&without_tls), "{without_tls}");
    assert!(!is_about_certificate(&io::Error::other("no route to certificates.example")));
}

#[test]
fn http_does_not_wait_for_an_untrusted_server() {
    let Tls { address, .. } = Tls::start(no_prelude);
    let options = format!("'connector' = 'http', 'url' = 'https://{address}/rows', 'format' = 'json'");
    assert_invalid(&write_error(&options), "'http.ca-certificate'");
}

fn bucket(endpoint: &str) -> String {
    format!(
        "'connector' = 'file', 'path' = 's3://bucket/in/', 'format' = 'json', 's3.endpoint' = '{endpoint}',
         's3.region' = 'here', 's3.access-key' = 'key', 's3.secret-key' = 'secret'"
    )
}

#[test]
fn a_bucket_does_not_wait_for_an_untrusted_server() {
    let endpoint = format!("https://{}", Tls::start(no_prelude).address);
    assert_invalid(&read_error(&bucket(&endpoint)), "'storage.ca-certificate'");
}

#[test]
fn permanent_refusals_of_a_bucket_get_their_advice() {
    for (status, body, words) in [
        (301, "", "'s3.region'"),
        (401, "", "check the credentials"),
        (403, "", "check the credentials"),
        (404, "<Error><Code>NoSuchBucket</Code></Error>", "create the bucket"),
        (416, "", "must not be replaced"),
        (501, "", "conditional writes"),
    ] {
        let server = Web::start(move |_| (status, body.to_owned()));
        assert_invalid(&read_error(&bucket(&server.address)), words);
    }
}

fn topic(address: &str, properties: &str) -> String {
    format!(
        "'connector' = 'kafka', 'topic' = 't', 'format' = 'json', 'properties.bootstrap.servers' = '{address}', {properties}"
    )
}

#[test]
fn kafka_tells_an_untrusted_broker_from_a_refused_client() {
    let Tls { address, pem } = Tls::start(no_prelude);
    let tls = "'properties.security.protocol' = 'SSL'";
    let untrusted = read_error(&topic(&address, tls));
    assert_invalid(&untrusted, "'properties.ssl.ca.pem'");
    let refused = read_error(&topic(&address, &format!("{tls}, 'properties.ssl.ca.pem' = '{pem}'")));
    assert_invalid(&refused, "'properties.ssl.certificate.pem'");
    for error in [untrusted, refused] {
        assert!(!error.message().contains(".location"), "librdkafka's own advice is left: {error}");
    }
}

#[test]
fn kafka_tells_a_bad_token_from_a_refused_login() {
    // `{"alg":"none"}`, and `{"sub":"a","exp":1}`: it has expired
    let properties = "'properties.security.protocol' = 'SASL_PLAINTEXT', 'properties.sasl.mechanism' = 'OAUTHBEARER',
        'properties.sasl.oauthbearer.token' = 'eyJhbGciOiJub25lIn0.eyJzdWIiOiJhIiwiZXhwIjoxfQ.'";
    assert_invalid(&read_error(&topic(&serve(no_prelude), properties)), "check 'properties.sasl.oauthbearer.token'");
}

/// A commit counts only if librdkafka has logged both its request and the response.
#[test]
fn kafka_logs_the_end_of_a_transaction() {
    let broker = Broker::start(Config { listen: "127.0.0.1:0".into(), ..Config::default() }).unwrap();
    let store = tempfile::tempdir().unwrap();
    let options = topic(&broker.address(), "'topic.create' = 'true', 'delivery' = 'exactly-once'");
    let text = format!(
        "SET 'checkpoint_store' = '{}'; CREATE TABLE t (id BIGINT) WITH ({options}); INSERT INTO t VALUES (1);",
        store.path().display()
    );
    run(text).unwrap();
}

#[cfg(feature = "redis")]
#[test]
fn redis_does_not_wait_for_a_certificate() {
    let Tls { address, .. } = Tls::start(no_prelude);
    for (mode, words) in [("verify-full", "certificate verify failed"), ("require", "alert")] {
        let error = write_error(&format!(
            "'connector' = 'redis', 'nodes' = 'rediss://{address}', 'key' = 'k:{{id}}', 'format' = 'json', 'ssl.mode' = '{mode}'"
        ));
        assert_invalid(&error, words);
        assert_invalid(&error, "'ssl.ca.location'");
    }
}

#[cfg(feature = "postgres")]
#[test]
fn postgres_does_not_wait_for_a_certificate_or_a_password() {
    /// Reads the client's first message: a request for TLS, or to start.
    fn answer(socket: &mut TcpStream, response: &[u8]) -> io::Result<()> {
        let mut length = [0; 4];
        socket.read_exact(&mut length)?;
        socket.read_exact(&mut vec![0; u32::from_be_bytes(length) as usize - 4])?;
        socket.write_all(response)
    }
    let tls = Tls::start(|socket| answer(socket, b"S")).address;
    let without_tls = serve(|socket| answer(socket, b"N"));
    let wants_password = serve(|socket| answer(socket, b"R\0\0\0\x08\0\0\0\x03"));
    let wants_kerberos = serve(|socket| answer(socket, b"R\0\0\0\x08\0\0\0\x07"));
    for (address, mode, words) in [
        (&tls, "verify-full", "look at sslmode"),
        (&tls, "require", "look at sslmode"),
        (&without_tls, "require", "look at sslmode"),
        (&wants_password, "disable", "write 'username' and 'password'"),
        (&wants_kerberos, "disable", "write 'username' and 'password'"),
    ] {
        let url = format!("postgres://{address}/db?sslmode={mode}");
        let options = format!("'connector' = 'postgres', 'url' = '{url}', 'table-name' = 't', 'username' = 'ann'");
        assert_invalid(&write_error(&options), words);
    }
}

#[cfg(feature = "mysql")]
#[test]
fn mysql_does_not_wait_for_an_untrusted_server() {
    let Tls { address, .. } = Tls::start(|socket| {
        // protocol 10, version, connection, first part of the nonce; then capabilities with TLS, character set, status, and the rest
        let greeting: [&[u8]; 4] = [
            b"\x0a8.4.0\0\x01\0\0\x0012345678\0",
            b"\xff\xff\xff\x02\0\xff\0\x15",
            &[0; 10],
            b"123456789012\0mysql_native_password\0",
        ];
        let greeting = greeting.concat();
        socket.write_all(&[&[greeting.len() as u8, 0, 0, 0][..], &greeting].concat())?;
        socket.read_exact(&mut [0; 36])
    });
    let url = format!("mysql://{address}/db?ssl-mode=VERIFY_CA");
    let options = format!(
        "'connector' = 'mysql', 'url' = '{url}', 'table-name' = 't', 'username' = 'ann', 'scan.changes' = 'inserts'"
    );
    assert_invalid(&read_error(&options), "look at ssl-mode");
}

#[cfg(feature = "cassandra")]
#[test]
fn cassandra_does_not_wait_for_a_certificate_or_a_password() {
    /// Answers OPTIONS with none, STARTUP with AUTHENTICATE, and the login with the error of bad credentials.
    fn refuse_login(socket: &mut TcpStream) -> io::Result<()> {
        loop {
            let mut header = [0; 9];
            socket.read_exact(&mut header)?;
            socket.read_exact(&mut vec![0; u32::from_be_bytes(header[5..].try_into().unwrap()) as usize])?;
            let (opcode, body): (u8, &[u8]) = match header[4] {
                0x05 => (0x06, b"\0\0"),
                0x01 => (0x03, b"\0\x01a"),
                _ => (0x00, b"\0\0\x01\0\0\x02no"),
            };
            socket
                .write_all(&[&[0x84, 0, header[2], header[3], opcode, 0, 0, 0, body.len() as u8][..], body].concat())?;
        }
    }
    let tls = Tls::start(no_prelude).address;
    let plain = serve(refuse_login);
    for (address, more, words) in [
        (&tls, "'ssl.mode' = 'verify-full'", "'ssl.ca.location'"),
        (&tls, "'ssl.mode' = 'require'", "'ssl.certificate.location'"),
        (&plain, "'consistency' = 'ONE'", "look at 'username' and 'password'"),
        (&plain, "'username' = 'ann', 'password' = 'wrong'", "look at 'username' and 'password'"),
    ] {
        let options =
            format!("'connector' = 'cassandra', 'hosts' = '{address}', 'keyspace' = 'k', 'table-name' = 't', {more}");
        assert_invalid(&write_error(&options), words);
    }
}
