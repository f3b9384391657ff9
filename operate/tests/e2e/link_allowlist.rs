//! A link uses a broker's files, addresses and credentials only if that broker's configuration lists them.

use std::fs;
use std::net::TcpListener;

use client::admin::{Admin, Alter, Resource, Target};
use coordinator::cluster::access::Hidden;
use coordinator::cluster::links::Link;

use super::grow::until;
use super::quorum::ringbolt;
use super::*;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../security/fixtures");

fn admin(broker: &Broker) -> Admin {
    Admin::new(Target { timeout: PATIENCE, ..Target::plain(&broker.address.to_string()) })
}

/// Runs `ringbolt link`, and returns its exit code and all that it has printed.
fn link_command(broker: &Broker, words: &[&str]) -> (Option<i32>, String) {
    let output = ringbolt(&[&["link", "-b", &broker.address.to_string()], words].concat());
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

fn link_to(source: &str, bootstrap: &str, client: &str) -> Link {
    Link {
        source: source.into(),
        bootstrap: bootstrap.into(),
        client: Hidden(client.into()),
        topics: ".*".into(),
        excluded_topics: String::new(),
        groups: String::new(),
        acls: false,
        keeps_deleted: false,
        accepts_gaps: false,
        throttle: 0,
        sync_ms: 200,
        replication_factor: -1,
        paused: false,
    }
}

/// A broker with one record in the topic `t`, and the address of its listener that demands a certificate.
fn tls_source(dir: &Path) -> (Broker, String) {
    let free = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr()).expect("a port");
    let mut command = Command::new("sh");
    // The flag would replace both listeners by one.
    command.args(["-c", r#"shift 2; exec "$0" "$@""#, env!("CARGO_BIN_EXE_ringbolt")]).envs([
        ("RINGBOLT_LISTENERS", format!("PLAINTEXT://127.0.0.1:0,SSL://{free}")),
        ("RINGBOLT_SSL_KEYSTORE_LOCATION", format!("{FIXTURES}/node.pem")),
        ("RINGBOLT_SSL_TRUSTSTORE_LOCATION", format!("{FIXTURES}/ca.pem")),
        ("RINGBOLT_SSL_CLIENT_AUTH", "required".into()),
    ]);
    let source = Broker::start_by(&mut command, dir);
    create(&mut source.client(), "t");
    produce(&mut source.client(), "t", "first", -1);
    (source, free.to_string())
}

fn await_end(broker: &Broker, end: i64) {
    until("the mirror's records", || {
        let status = admin(broker).link("old").ok()?;
        (status.mirror("t")?.partitions.first()?.end == end).then_some(())
    });
}

#[test]
fn a_request_that_names_something_unlisted_is_refused_with_the_line_to_add() {
    let data = tempfile::tempdir().expect("a directory");
    let broker = Broker::start(data.path());
    let peer = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (admin, at) = (&mut admin(&broker), peer.local_addr().expect("it is bound").to_string());
    let paused = Link { paused: true, ..link_to("other", &at, "security.protocol=PLAINTEXT") };
    admin.create_link("old", &paused).expect("it needs no entry");
    let (key, sasl) = (format!("{FIXTURES}/node.pem"), "security.protocol=SASL_PLAINTEXT");
    let bearer = format!("{sasl}\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url");
    let secret = "sasl.oauthbearer.client.id=a\nsasl.oauthbearer.client.secret=b";
    for (client, setting, entry) in [
        (format!("{bearer}=file:{key}"), "urls", format!("file:{key}")),
        (format!("{bearer}=http://{at}/\n{secret}"), "urls", format!("http://{at}/")),
        (format!("security.protocol=SSL\nssl.keystore.location={key}"), "files", key.clone()),
        (format!("{sasl}\njava.security.auth.login.config={key}"), "files", key.clone()),
        (format!("{sasl}\nsasl.mechanism=GSSAPI"), "credentials", "kerberos".into()),
    ] {
        let (link, setting) = (link_to("other", &at, &client), format!("link.allowed.{setting}"));
        for resource in [Resource::Cluster, Resource::Broker(1)] {
            let refusal = admin.alter_configs(&resource, &[(&setting, Alter::Set(&entry))]);
            assert!(refusal.expect_err("it is static").to_string().contains("dynamically"));
        }
        let outcomes = [
            admin.create_link("new", &link),
            admin.update_link("old", &link),
            admin.update_link("old", &Link { paused: true, ..link.clone() }),
        ];
        for outcome in outcomes {
            let refusal = outcome.expect_err(&client).to_string();
            assert!(refusal.contains(&format!("`{setting}={entry}`")), "{refusal}");
        }
    }
    assert_eq!(admin.links().expect("the links").len(), 1);
    peer.set_nonblocking(true).expect("it is a socket");
    assert!(peer.accept().is_err(), "the broker has connected");
}

#[test]
fn the_command_line_sends_its_stores_so_that_a_tls_link_needs_no_entry() {
    let data = tempfile::tempdir().expect("a directory");
    let (source, address) = tls_source(&data.path().join("source"));
    let mut broker = Broker::start(&data.path().join("target"));
    let own = data.path().join("own");
    fs::create_dir(&own).expect("a directory");
    for name in ["openssl.p12", "trust.jks"] {
        fs::copy(format!("{FIXTURES}/{name}"), own.join(name)).expect("a copy");
    }
    let dir = own.display();
    let from = format!("{dir}/old.properties");
    let text = format!(
        "bootstrap.servers={address}\nsecurity.protocol=SSL\nssl.keystore.password=secret\n\
         ssl.keystore.location={dir}/openssl.p12\nssl.truststore.location={dir}/trust.jks\n"
    );
    fs::write(&from, text).expect("it is written");
    let (code, said) = link_command(&broker, &["create", "old", "--from", &from, "--topics", "t"]);
    assert_eq!(code, Some(0), "{said}");
    fs::remove_dir_all(own).expect("they are ours");
    broker.signal(Signal::SIGTERM);
    let broker = Broker::start(&data.path().join("target"));
    produce(&mut source.client(), "t", "second", -1);
    await_end(&broker, 2);
}

#[test]
fn a_stored_link_pauses_while_its_entry_is_missing() {
    let data = tempfile::tempdir().expect("a directory");
    let (source, address) = tls_source(&data.path().join("source"));
    let (target, files) =
        (data.path().join("target"), format!("{FIXTURES}/ca.pem,{FIXTURES}/node.pem"));
    let listed = [("RINGBOLT_LINK_ALLOWED_FILES", &*files)];
    let client = format!(
        "security.protocol=SSL\nssl.keystore.location={FIXTURES}/node.pem\n\
         ssl.truststore.location={FIXTURES}/ca.pem\n"
    );
    let id = admin(&source).cluster().expect("its id").id;
    let mut broker = Broker::start_with(&target, &listed);
    admin(&broker).create_link("old", &link_to(&id, &address, &client)).expect("both are listed");
    await_end(&broker, 1);
    broker.signal(Signal::SIGTERM);
    produce(&mut source.client(), "t", "second", -1);

    let mut broker = Broker::start(&target);
    let line = format!("`link.allowed.files={files}`");
    let status = until("the refusals of the link's thread and of the shard", || {
        let status = admin(&broker).link("old").ok()?;
        let reasons = [status.problems.first()?, status.mirror("t")?.reason.as_ref()?];
        reasons.iter().all(|it| it.contains(&line)).then_some(status)
    });
    assert_eq!(status.mirrors[0].state.word(), "paused");
    assert_eq!(status.mirrors[0].partitions[0].end, 1);
    let (code, said) = link_command(&broker, &["status", "old", "--wait"]);
    assert!(code == Some(1) && said.contains("): paused") && said.contains(&line), "{said}");
    let (code, said) = link_command(&broker, &["resume", "old"]);
    assert!(code == Some(1) && said.contains(&line), "{said}");
    broker.signal(Signal::SIGTERM);

    await_end(&Broker::start_with(&target, &listed), 2);
}
