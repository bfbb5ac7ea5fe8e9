//! Clusters with a policy for new topics, as managed ones have.

use super::*;
use crate::support::kafka::frame;
use crate::support::landing::Run;
use highwater_checkpoint::store::Store;
use std::io::Write;
use std::net::{TcpListener, TcpStream};

const CREATE_TOPICS: [u8; 2] = [0, 19];
const POLICY_VIOLATION: i16 = 44;

/// A proxy of `broker` that refuses each new topic whose request contains `forbidden`. Returns its address and the accepted requests.
fn with_policy(broker: &str, forbidden: &'static str) -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let broker: std::net::SocketAddr = broker.parse().unwrap();
    let accepted: Arc<Mutex<Vec<String>>> = Arc::default();
    let requests = Arc::clone(&accepted);
    let serve = move |mut client: TcpStream| {
        let mut upstream = TcpStream::connect(broker).ok()?;
        loop {
            let request = frame(&client)?;
            let text = String::from_utf8_lossy(&request).into_owned();
            if request[4..6] == CREATE_TOPICS {
                if text.contains(forbidden) {
                    client.write_all(&refusal(&request, &format!("{forbidden} is not allowed here"))).ok()?;
                    continue;
                }
                requests.lock().unwrap().push(text);
            }
            upstream.write_all(&request).ok()?;
            let mut response = frame(&upstream)?;
            let place = |port: u16| [b"127.0.0.1".as_slice(), &u32::from(port).to_be_bytes()].concat();
            topics::replace(&mut response, &place(broker.port()), &place(address.port()));
            client.write_all(&response).ok()?;
        }
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            std::thread::spawn(move || -> Option<()> { serve(client) });
        }
    });
    (address.to_string(), accepted)
}

/// The response that refuses the only topic of `request`, which has version 4.
fn refusal(request: &[u8], message: &str) -> Vec<u8> {
    let end_of_text = |at: usize| at + 2 + usize::from(u16::from_be_bytes([request[at], request[at + 1]]));
    let name = end_of_text(12) + 4;
    let body = [
        &request[8..12],
        &0_i32.to_be_bytes(),
        &1_i32.to_be_bytes(),
        &request[name..end_of_text(name)],
        &POLICY_VIOLATION.to_be_bytes(),
        &(message.len() as u16).to_be_bytes(),
        message.as_bytes(),
    ]
    .concat();
    [(body.len() as u32).to_be_bytes().as_slice(), &body].concat()
}

fn insert_exactly_once(bootstrap: &str, topic: &str) -> Run {
    let text = format!(
        "SET 'checkpoint_store' = 'store';
         CREATE TABLE t (line STRING) WITH ('connector' = 'kafka', 'topic' = '{topic}', '{BOOTSTRAP}' = '{bootstrap}', 'format' = 'raw');
         INSERT INTO t VALUES ('a');"
    );
    Run::start(&text, 1, Some(&Store::in_memory("pipeline")))
}

#[test]
fn the_progress_topic_is_created_without_the_segment_settings_that_a_policy_refuses() {
    let broker = development_broker();
    let topic = create_topic(&broker.address(), "out", 1);
    let (proxy, accepted) = with_policy(&broker.address(), "segment.");
    insert_exactly_once(&proxy, &topic).finish();
    assert_eq!(read_all(&source(&broker.address(), &topic, &[TO_THE_END])), [["a"]]);
    let accepted = accepted.lock().unwrap();
    assert!(accepted.len() == 1 && accepted[0].contains("compact"), "{accepted:?}");
}

#[test]
fn a_refused_topic_shows_the_reason_of_the_broker() {
    let broker = development_broker();
    let (proxy, _) = with_policy(&broker.address(), "compact");
    let message = said(&insert_exactly_once(&proxy, &create_topic(&broker.address(), "out", 1)).error());
    assert!(message.contains("progress topic") && message.contains("compact is not allowed here"), "{message}");

    let refuse = |policy: &str| {
        let options = [("topic.create", "true"), ("topic.config.cleanup.policy", policy)];
        said(&KafkaSink::new(&lines(&proxy, "new", &options)).unwrap().open(0, 1, &context()).err().unwrap())
    };
    assert!(refuse("compact").contains("compact is not allowed here"));
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "compact").unwrap();
    assert!(refuse(&format!("${{file:{}}}", secret.path().display())).contains("*** is not allowed here"));
}

#[test]
fn a_compacted_topic_keeps_its_tombstones_for_a_week_unless_a_policy_refuses_that() {
    let broker = development_broker();
    for (topic, forbidden, is_kept) in [("kept", "no such setting", true), ("usual", "delete.retention.ms", false)] {
        let (proxy, accepted) = with_policy(&broker.address(), forbidden);
        let table = keyed_lines(&proxy, topic, &[0], &[("topic.create", "true")]);
        KafkaSink::new(&table).unwrap().open(0, 1, &context()).unwrap();
        let request = accepted.lock().unwrap().concat();
        assert!(request.contains("compact") && request.contains("604800000") == is_kept, "{request:?}");
    }
}

#[test]
fn the_progress_topic_is_replicated_like_the_topics_of_its_sink() {
    let broker = development_broker();
    let (proxy, accepted) = with_policy(&broker.address(), "no such setting");
    let text = format!(
        "SET 'checkpoint_store' = 'store';
         CREATE TABLE t (line STRING) WITH ('connector' = 'kafka', 'topic' = 'out', '{BOOTSTRAP}' = '{proxy}', 'format' = 'raw',
           'topic.create' = 'true', 'topic.replication-factor' = '3');
         INSERT INTO t VALUES ('a');"
    );
    Run::start(&text, 1, Some(&Store::in_memory("pipeline"))).finish();
    // A topic's name is followed by the number of its partitions and its replication factor.
    let accepted = accepted.lock().unwrap();
    assert!(accepted.iter().any(|request| request.contains(".progress\0\0\0\x08\0\x03")), "{accepted:?}");
}
