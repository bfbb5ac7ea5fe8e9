//! TLS and passwords, with a server in this process whose certificate and token the test changes.

use super::{answer, connect, state_of};
use highwater::time::SystemClock;
use highwater_core::access::Policy;
use highwater_server::node::{Network, NodeOptions, Places, Server};
use highwater_server::postgres::{self, Access};
use native_tls::{Certificate, TlsConnector};
use postgres_native_tls::MakeTlsConnector;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, Mutex};
use tokio_postgres::{Client, Error};

/// A configuration with a new certificate, and a connector that trusts it.
fn certificate() -> (Arc<ServerConfig>, MakeTlsConnector) {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(highwater_core::tls::provider());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let trusting =
        TlsConnector::builder().add_root_certificate(Certificate::from_der(made.cert.der()).unwrap()).build();
    (
        config.with_single_cert(vec![made.cert.der().clone()], key).unwrap().into(),
        MakeTlsConnector::new(trusting.unwrap()),
    )
}

/// Starts a server without pipelines, and returns its port.
fn serve(folder: &Path, access: Access) -> u16 {
    let places = Places {
        store: folder.join("store").display().to_string(),
        directory: folder.to_owned(),
        policy: Policy::default(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let node_options = NodeOptions {
        name: None,
        address: format!("http://{address}"),
        slots: 1,
        memory: None,
        rebalance_after: None,
        mesh_ports: (0, 0),
    };
    let network = Network { listen: address.ip(), tls: None, tokens: None, admits_owner: false };
    let (server, _) = Server::open(places, node_options, network, Arc::new(SystemClock::default())).unwrap();
    postgres::serve(server, listener, access).unwrap();
    address.port()
}

async fn connect_tls(options: &str, tls: &MakeTlsConnector) -> Result<Client, Error> {
    let (client, connection) = tokio_postgres::connect(&format!("{options} sslmode=require"), tls.clone()).await?;
    tokio::spawn(connection);
    Ok(client)
}

#[tokio::test]
async fn clients_need_the_current_certificate_and_token() {
    let ((old_config, old), (new_config, new)) = (certificate(), certificate());
    let current = Arc::new(Mutex::new((old_config, "first")));
    let (for_tls, for_token) = (Arc::clone(&current), Arc::clone(&current));
    let access = Access {
        tls: Some(Arc::new(move || Arc::clone(&for_tls.lock().unwrap().0))),
        accepts: Some(Arc::new(move |password| password == for_token.lock().unwrap().1)),
        ..Access::default()
    };
    let folder = tempfile::tempdir().unwrap();
    let port = serve(folder.path(), access);
    let with = |options| format!("host=127.0.0.1 port={port} user=postgres {options}");

    // this client has no password, and would fail by itself if it were asked for one
    assert_eq!(state_of(&connect(&with("")).await.unwrap_err()), "28000");
    for (options, expected) in
        [("password=wrong", "28P01"), ("password=wrong dbname=x", "28P01"), ("password=first dbname=x", "3D000")]
    {
        assert_eq!(state_of(&connect_tls(&with(options), &old).await.unwrap_err()), expected, "{options}");
    }
    let simple = connect_tls(&with("password=first"), &old).await.unwrap();
    let extended = connect_tls(&with("password=first sslnegotiation=direct"), &old).await.unwrap();
    let prepared = extended.prepare("SELECT 1").await.unwrap();
    assert_eq!(answer(&simple, "SELECT current_user").await, "postgres");

    *current.lock().unwrap() = (new_config, "second");
    assert_eq!(answer(&simple, "SELECT 1").await, "28P01");
    assert!(extended.query(&prepared, &[]).await.is_err());
    assert!(connect_tls(&with("password=second"), &old).await.is_err());
    assert_eq!(answer(&connect_tls(&with("password=second"), &new).await.unwrap(), "SELECT 1").await, "1");
}
