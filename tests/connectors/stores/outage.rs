//! A store that is away, and answers that are lost: S3 behind a proxy.

use super::*;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

#[derive(Default)]
struct Proxy {
    /// While set, requests reach the server, but no answer comes back.
    down: AtomicBool,
    /// Sets `down` at the next conditional write.
    down_at_commit: AtomicBool,
    lost: AtomicUsize,
}

impl Proxy {
    fn before(table: &Definition) -> (Arc<Proxy>, Definition) {
        let (listener, proxy) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(Proxy::default()));
        let proxied = table.with("s3.endpoint", &format!("http://{}", listener.local_addr().unwrap()));
        let (address, shared) = (table.0["s3.endpoint"].replace("http://", ""), Arc::clone(&proxy));
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = TcpStream::connect(&address).unwrap();
                for (from, to, answers) in [(&client, &server, false), (&server, &client, true)] {
                    let (from, to, proxy) = (from.try_clone().unwrap(), to.try_clone().unwrap(), Arc::clone(&shared));
                    std::thread::spawn(move || proxy.forward(from, to, answers));
                }
            }
        });
        (proxy, proxied)
    }

    fn forward(&self, mut from: TcpStream, mut to: TcpStream, answers: bool) {
        let mut buffer = [0; 16 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if String::from_utf8_lossy(&buffer[..length]).contains("if-none-match")
                && self.down_at_commit.swap(false, SeqCst)
            {
                self.down.store(true, SeqCst);
            }
            if (answers && self.down.load(SeqCst)) || to.write_all(&buffer[..length]).is_err() {
                self.lost.fetch_add(1, SeqCst);
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    }
}

fn is_waited_for(table: Definition, fault: fn(&Proxy) -> &AtomicBool) {
    let (proxy, proxied) = Proxy::before(&table);
    let mut shard = proxied.with("delivery", "at-least-once").sink().unwrap().open(0, 1, &context()).unwrap();
    fault(&proxy).store(true, SeqCst);
    shard.write(rows(0..10)).unwrap();
    eventually("the sink reports the outage", || {
        assert!(!shard.flush().unwrap());
        shard.retried_error().is_some()
    });
    proxy.down.store(false, SeqCst);
    eventually("the rows are acknowledged", || shard.flush().unwrap());
    assert_ids(table.read(), 0..10);

    let source = proxied.source().unwrap();
    let start = SplitStart::whole(source.splits(&context()).unwrap().remove(0));
    let mut split = source.open(&[start], &context()).unwrap().remove(0);
    proxy.lost.store(0, SeqCst);
    proxy.down.store(true, SeqCst);
    eventually("the client's own retries are used up", || {
        assert!(matches!(split.poll(100).unwrap(), Polled::Pending) && !split.caught_up());
        proxy.lost.load(SeqCst) > 5
    });
    proxy.down.store(false, SeqCst);
    assert_ids(next(split.as_mut(), 100).map(Option::unwrap), 0..10);
}

#[test]
#[ignore = "needs S3"]
fn files_wait_for_their_store() {
    let directory = server::s3();
    is_waited_for(directory.files("json"), |proxy| &proxy.down);
}

#[cfg(feature = "delta")]
#[test]
#[ignore = "needs S3"]
fn a_delta_commit_whose_answer_is_lost_is_not_repeated() {
    let directory = server::s3();
    is_waited_for(directory.delta(), |proxy| &proxy.down_at_commit);
    assert_refused(directory.delta().with("versionAsOf", "2").read(), "version");
}
