//! Amazon MSK's login by IAM, OAuth, and services whose certificates have an authority of their own. All keys are made up, all servers on loopback.

use super::{Cluster, assert_contains, fixture, read, run};
use crate::support::kafka::frame;
use crate::support::pipeline::{Shape, run_by};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use highwater::connector::builtin::Builtin;
use highwater::time::{Clock, Micros, SystemClock};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Starts a server that runs `talk` on each connection, and returns its address. It lives until the test program ends.
fn serve(talk: impl Fn(TcpStream) -> io::Result<()> + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let talk = Arc::new(talk);
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let talk = Arc::clone(&talk);
            std::thread::spawn(move || talk(socket));
        }
    });
    address
}

/// A broker that refuses each OAUTHBEARER login, and adds its token to `tokens`. If it `hangs_up`, it does so during the handshake.
fn refuse_login(mut socket: TcpStream, tokens: &Mutex<Vec<String>>, hangs_up: bool) -> io::Result<()> {
    const SASL_HANDSHAKE: u8 = 17;
    const API_VERSIONS: u8 = 18;
    const SASL_AUTHENTICATE: u8 = 36;
    while let Some(request) = frame(&socket) {
        let body = match request[5] {
            API_VERSIONS => {
                let apis = [(API_VERSIONS, 3), (SASL_HANDSHAKE, 1), (SASL_AUTHENTICATE, 0)];
                [&[0, 0, 4], apis.map(|(key, newest)| [0, key, 0, 0, 0, newest, 0]).as_flattened(), &[0; 5]].concat()
            }
            SASL_HANDSHAKE if hangs_up => break,
            SASL_HANDSHAKE if request.ends_with(b"OAUTHBEARER") => b"\0\0\0\0\0\x01\0\x0bOAUTHBEARER".to_vec(),
            _ => {
                let message = String::from_utf8_lossy(&request).into_owned();
                let token = message.split("auth=Bearer ").nth(1).unwrap().split('\x01').next().unwrap();
                tokens.lock().unwrap().push(token.to_owned());
                b"\0\x3a\0\x06denied\0\0\0\0".to_vec()
            }
        };
        socket.write_all(&[&(4 + body.len() as u32).to_be_bytes(), &request[8..12], &body].concat())?;
    }
    Ok(())
}

/// A clock whose wall time stands still.
struct FixedClock(Micros, SystemClock);

impl Clock for FixedClock {
    fn wall(&self) -> Micros {
        self.0
    }

    fn monotonic(&self) -> Duration {
        self.1.monotonic()
    }

    fn sleep(&self, time: Duration) {
        self.1.sleep(time);
    }
}

fn kafka_table(brokers: &str, options: &str) -> String {
    format!(
        "CREATE TABLE t (v STRING) WITH ('connector' = 'kafka', 'topic' = 't', 'format' = 'raw', 'properties.bootstrap.servers' = '{brokers}', {options});"
    )
}

#[test]
fn the_token_for_msk_is_that_of_amazons_signer() {
    let java = "'properties.sasl.mechanism' = 'AWS_MSK_IAM', 'properties.sasl.jaas.config' = 'software.amazon.msk.auth.iam.IAMLoginModule required;',
        'properties.sasl.client.callback.handler.class' = 'software.amazon.msk.auth.iam.IAMClientCallbackHandler'";
    let uses =
        [(java, "SELECT * FROM t;"), ("'properties.sasl.mechanism' = 'OAUTHBEARER'", "INSERT INTO t VALUES ('a');")];
    for ((region, case), (login, statement)) in fixture("msk.json").as_object().unwrap().iter().zip(uses) {
        let tokens = Arc::<Mutex<Vec<String>>>::default();
        let noted = Arc::clone(&tokens);
        let broker = serve(move |socket| refuse_login(socket, &noted, false));
        let keys: String = case["options"]
            .as_object()
            .unwrap()
            .iter()
            .map(|(name, value)| format!(", 'aws.{name}' = '{}'", value.as_str().unwrap()))
            .collect();
        let options =
            format!("{login}, 'properties.security.protocol' = 'SASL_PLAINTEXT', 'aws.region' = '{region}'{keys}");
        let clock: Arc<dyn Clock> =
            Arc::new(FixedClock(case["seconds"].as_i64().unwrap() * 1_000_000, SystemClock::default()));
        let text = format!("{} {statement}", kafka_table(&broker, &options));
        let error = run_by(&text, &Builtin::default(), Shape::Threads(1), &|_| Arc::clone(&clock)).1.unwrap_err();
        assert_contains(&error.to_string(), "denied");
        assert_contains(error.advice().unwrap(), "kafka-cluster:Connect");
        let url = String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(&tokens.lock().unwrap()[0]).unwrap()).unwrap();
        // the name of the program comes last, and is not signed
        let (signed, _) = case["url"].as_str().unwrap().split_once("&User-Agent=").unwrap();
        assert_eq!(url, format!("{signed}&User-Agent=highwater"));
    }
}

#[test]
fn a_login_for_msk_that_cannot_work_is_refused_when_it_is_planned() {
    let iam = "'properties.sasl.mechanism' = 'AWS_MSK_IAM'";
    let plan = |brokers: &str, options: &str| {
        let sql = &format!("{} SELECT * FROM t;", kafka_table(brokers, options));
        let planned = highwater::sql::plan(highwater::sql::Text { name: "test.sql", sql }, &[], &Builtin::default());
        planned.err().map(|error| error.to_string()).unwrap_or_default()
    };
    // planning connects to nothing
    assert_eq!(plan("b-1.shop.c2.kafka.eu-west-1.amazonaws.com.invalid:9098", iam), "");
    for (options, expected) in [
        (format!("{iam}, 'aws.region' = 'x/y'"), "not the name of a region"),
        (format!("{iam}, 'aws.region' = 'x', 'aws.access-key' = 'k'"), "credentials are incomplete"),
        (
            format!("{iam}, 'aws.region' = 'x', 'properties.sasl.oauthbearer.token' = 't'"),
            "cannot be used with the IAM login",
        ),
        (
            format!(
                "{iam}, 'aws.role-arn' = 'r', 'properties.sasl.jaas.config' = 'IAMLoginModule required awsRoleArn=r;'"
            ),
            "the role is given twice",
        ),
        ("'properties.sasl.login.callback.handler.class' = 'my.Handler'".to_owned(), "handler.class' is not supported"),
        ("'aws.region' = 'x'".to_owned(), "'aws.region' has no effect"),
    ] {
        assert_contains(&plan("127.0.0.1:1", &options), expected);
    }
}

const BEARER: &str = "'properties.security.protocol' = 'SASL_PLAINTEXT', 'properties.sasl.mechanism' = 'OAUTHBEARER'";

#[test]
fn a_connection_that_is_lost_during_login_is_opened_again() {
    let is_first = AtomicBool::new(true);
    let broker = serve(move |socket| refuse_login(socket, &Mutex::default(), is_first.swap(false, Ordering::SeqCst)));
    let table = kafka_table(&broker, &format!("{BEARER}, 'properties.sasl.oauthbearer.token' = 't'"));
    // a refusal of the token is the only error that ends the run
    assert_contains(&run(&format!("{table} SELECT * FROM t;")), "denied");
}

/// A token endpoint that knows the client `shop` with the secret `s3cret`, and the scopes `a` and `b:c`.
fn issue_token(socket: TcpStream) -> io::Result<()> {
    let mut stream = BufReader::new(socket);
    let mut head = String::new();
    while stream.read_line(&mut head)? > "\r\n".len() {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap().parse().unwrap();
    let mut form = vec![0; length];
    stream.read_exact(&mut form)?;
    let is_known = head.starts_with("POST /token?tenant=1 ") && head.contains("Basic c2hvcDpzM2NyZXQ=\r\n");
    let (status, body) = if is_known && form == b"grant_type=client_credentials&scope=a+b%3Ac" {
        ("200 OK", r#"{"access_token": "issued", "expires_in": 600}"#)
    } else {
        ("401 Unauthorized", r#"{"error": "invalid_client", "error_description": "hunter2 is wrong"}"#)
    };
    write!(stream.get_mut(), "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

#[test]
fn client_credentials_are_read_from_the_properties_of_librdkafka_and_of_java() {
    let endpoint =
        format!("'properties.sasl.oauthbearer.token.endpoint.url' = 'http://{}/token?tenant=1'", serve(issue_token));
    let log_in = |login: &str| {
        let tokens = Arc::<Mutex<Vec<String>>>::default();
        let noted = Arc::clone(&tokens);
        let broker = serve(move |socket| refuse_login(socket, &noted, false));
        let error =
            run(&format!("{} SELECT * FROM t;", kafka_table(&broker, &format!("{BEARER}, {endpoint}, {login}"))));
        tokens.lock().unwrap().pop().unwrap_or(error)
    };
    let native = "'properties.sasl.oauthbearer.method' = 'oidc', 'properties.sasl.oauthbearer.scope' = 'a b:c',
        'properties.sasl.oauthbearer.client.id' = 'shop', 'properties.sasl.oauthbearer.client.secret' = 's3cret'";
    let java = r#"'properties.sasl.login.callback.handler.class' = 'org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler',
        'properties.sasl.jaas.config' = 'OAuthBearerLoginModule required clientId="shop" clientSecret="s3cret" scope="a b:c";'"#;
    assert_eq!(log_in(native), "issued");
    assert_eq!(log_in(java), "issued");
    let refused = log_in(&native.replace("s3cret", "hunter2"));
    assert!(refused.contains("401 Unauthorized with invalid_client") && !refused.contains("hunter2"), "{refused}");
    assert_contains(&log_in("'properties.sasl.oauthbearer.client.id' = 'shop'"), "id or secret is missing");
}

#[test]
fn a_registry_and_a_service_are_trusted_by_the_authority_of_their_table() {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(highwater_core::tls::provider());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(vec![identity.cert.der().clone()], key).unwrap());
    let address = serve(move |socket| {
        let mut stream = BufReader::new(StreamOwned::new(ServerConnection::new(Arc::clone(&config)).unwrap(), socket));
        while stream.read_line(&mut String::new())? > "\r\n".len() {}
        let body = json!({ "schema": "\"int\"" }).to_string();
        write!(
            stream.get_mut(),
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        )?;
        stream.get_mut().flush()?;
        io::copy(&mut stream, &mut io::sink()).map(drop)
    });
    let cluster = Cluster::start(json!({}));
    cluster.fill("t", &json!([{ "value": "00000000070e" }]));
    let registry = |more: &str| {
        let options = format!("'format' = 'avro', 'schema.registry.url' = 'https://{address}'{more}");
        read(&format!("(n INT) WITH ({}, {options})", cluster.topic("t")), "n")
    };
    let service = |more: &str, statement: &str| {
        run(&format!(
            "CREATE TABLE s (id BIGINT, \"schema\" STRING) WITH ('connector' = 'http', 'url' = 'https://{address}/{{id}}', 'format' = 'json'{more});
             CREATE TABLE ids (id BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1');
             CREATE TABLE out (v BIGINT) WITH ('connector' = 'memory'); {statement}"
        ))
    };
    let sink = |more: &str| service(more, "INSERT INTO s SELECT id, 'a' FROM ids;");
    let lookup = |more: &str| {
        service(
            more,
            "INSERT INTO out SELECT length(s.\"schema\") FROM ids JOIN s FOR SYSTEM_TIME AS OF PROCTIME() ON s.id = ids.id;",
        )
    };
    let check = |client: &dyn Fn(&str) -> String, option: &str, expected: &str| {
        assert_contains(&client(""), &format!("trust its authority: '{option}'"));
        assert_contains(&client(&format!(", '{option}' = 'ca.pem'")), "has no certificate in PEM");
        assert_eq!(client(&format!(", '{option}' = '{}'", identity.cert.pem())), expected);
    };
    check(&registry, "schema.registry.ca-certificate", "7");
    check(&sink, "http.ca-certificate", "");
    check(&lookup, "http.ca-certificate", "5");
}
