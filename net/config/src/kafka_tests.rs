//! The inputs that a Kafka user brings along: listeners, variables, providers and vendors' settings.

use super::*;

const ENV: &str = "config.providers=e\n\
    config.providers.e.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n";

/// The file of the container image.
const IMAGE: &str =
    "kafka.variables=true\nlog.dirs=/var/lib/ringbolt/data\nlisteners=PLAINTEXT://:9092\n";

/// Resolves a file and variables, given as `NAME=VALUE` between blanks, on the file system at `root`.
fn read_under(root: &Path, text: &str, variables: &str) -> Result<Resolved, String> {
    let pairs = variables.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    let inputs = Inputs {
        file: Some(("f".into(), text.into())),
        variables: pairs.map(|(name, value)| (name.into(), value.into())).collect(),
        hostname: "box".into(),
        ..Inputs::default()
    };
    resolve_under(root, inputs).map_err(|error| error.to_string())
}

fn read(text: &str, variables: &str) -> Result<Resolved, String> {
    read_under(tempfile::tempdir().unwrap().path(), text, variables)
}

fn write(root: &Path, path: &str, text: &str) {
    std::fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
    std::fs::write(root.join(path), text).unwrap();
}

#[test]
fn the_inter_broker_listener_has_kafkas_default() {
    let peer_listener = |listeners: &str| {
        let text = format!(
            "cluster.id=c\ncontroller.quorum.voters=1@h:9\ncontroller.listener.names=C\n\
             listeners=C://h:9,{listeners}"
        );
        read(&text, "").map(|it| it.config.cluster.unwrap().peer_listener)
    };
    assert_eq!(peer_listener("PLAINTEXT://h:1").unwrap(), "PLAINTEXT");
    assert_eq!(peer_listener("OUTER://h:1,PLAINTEXT://h:2").unwrap(), "PLAINTEXT");
    assert_eq!(peer_listener("ONLY://h:1").unwrap(), "ONLY");
    assert_eq!(peer_listener("A://h:1,B://h:2\ninter.broker.listener.name=b").unwrap(), "B");
    assert!(peer_listener("A://h:1,B://h:2").unwrap_err().ends_with("name one of these: A, B"));
}

#[test]
fn kafkas_variables_count_only_on_request_and_are_named_otherwise() {
    let variables = "KAFKA_NUM_PARTITIONS=7 KAFKA_CFG_LOG_RETENTION_HOURS=-1 KAFKA_HOME=/k \
                     KAFKA_HEAP_OPTS=-Xmx1g KAFKA_PORT=tcp://10.0.0.1:9092 KAFKA_JMX_PORT=1 \
                     KAFKA_PORT_9092_TCP_ADDR=10.0.0.1 KAFKA_SERVICE_HOST=10.0.0.1";
    let unread = read("", variables).unwrap();
    assert_eq!(unread.config, BrokerConfig::default());
    assert_eq!(
        unread.warnings,
        ["these variables count only with --kafka-variables: KAFKA_CFG_LOG_RETENTION_HOURS, \
          KAFKA_NUM_PARTITIONS"]
    );
    for (text, switch) in [("kafka.variables=true", ""), ("", "RINGBOLT_KAFKA_VARIABLES=true")] {
        let resolved = read(text, &format!("{variables} {switch}")).unwrap();
        assert_eq!(resolved.config.topics.num_partitions, 7);
        assert_eq!(resolved.config.log.text("retention.ms").as_deref(), Some("-1"));
        assert_eq!(resolved.warnings, [""; 0]);
    }
}

#[test]
fn kafkas_variables_lie_between_the_file_and_our_own() {
    let text = "kafka.variables=true\nnum.partitions=2";
    let partitions = |variables| read(text, variables).unwrap().config.topics.num_partitions;
    assert_eq!(partitions("KAFKA_NUM_PARTITIONS=3"), 3);
    assert_eq!(partitions("KAFKA_NUM_PARTITIONS=3 KAFKA_CFG_NUM_PARTITIONS=4"), 4);
    assert_eq!(partitions("RINGBOLT_NUM_PARTITIONS=5 KAFKA_CFG_NUM_PARTITIONS=4"), 5);
    let misspelt = read(text, "KAFKA_NUM_PARTITON=3 KAFKA_CLIENT_USERS=a").unwrap().warnings;
    assert!(misspelt[0].ends_with("set KAFKA_CFG_SASL_JAAS_CONFIG"), "{misspelt:?}");
    assert!(misspelt[1].ends_with("did you mean num.partitions?"), "{misspelt:?}");
    let unsafe_to_skip = read(text, "KAFKA_AUTHORIZER_CLASS=StandardAuthorizer").unwrap_err();
    assert!(unsafe_to_skip.starts_with("KAFKA_AUTHORIZER_CLASS: "), "{unsafe_to_skip}");
}

#[test]
fn the_images_fill_in_what_compose_files_leave_out() {
    let advertised = "KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://k:29092,HOST://localhost:9092";
    let resolved = read(IMAGE, advertised).unwrap();
    let bound = resolved.config.listeners.iter().map(|it| (&*it.name, &*it.host, it.port));
    assert!(bound.eq([("PLAINTEXT", "", 29092), ("HOST", "", 9092)]));
    let own = read("kafka.variables=true\nlisteners=127.0.0.1:1", "KAFKA_ADVERTISED_LISTENERS=k:2");
    assert_eq!(own.unwrap().config.listeners[0].host, "127.0.0.1");

    let node = |prefix: &str, voters: &str, more: &str| {
        let variables = format!(
            "{prefix}PROCESS_ROLES=broker,controller {prefix}CONTROLLER_LISTENER_NAMES=C \
             {prefix}LISTENERS=PLAINTEXT://:1,C://:2 {prefix}CONTROLLER_QUORUM_VOTERS={voters} {more}"
        );
        let config = read(IMAGE, &variables).unwrap().config;
        (config.cluster.unwrap().id, config.offsets_topic.replicas)
    };
    let (one, three) = ("1@a:2", "1@a:2,2@b:2,3@c:2");
    assert_eq!(node("KAFKA_", three, ""), ("5L6g3nShT-eMCtK--X86sw".into(), 3));
    assert_eq!(node("KAFKA_", one, "CLUSTER_ID=c"), ("c".into(), 3));
    assert_eq!(node("KAFKA_CFG_", one, "KAFKA_KRAFT_CLUSTER_ID=k"), ("k".into(), 1));
    assert_eq!(node("KAFKA_CFG_", three, "KAFKA_CLUSTER_ID=k"), ("k".into(), 3));
}

#[test]
fn mounted_files_and_secrets_are_found() {
    let root = tempfile::tempdir().unwrap();
    write(root.path(), "mnt/shared/config/server.properties", "num.partitions=9");
    write(root.path(), "etc/kafka/secrets/creds", "hunter2\n");
    let variables = "KAFKA_LISTENERS=SSL://h:1 KAFKA_SSL_KEYSTORE_FILENAME=k.jks \
                     KAFKA_SSL_KEYSTORE_CREDENTIALS=creds";
    let resolved = read_under(root.path(), IMAGE, variables).unwrap();
    assert_eq!(resolved.config.topics.num_partitions, 9);
    let text = format!(
        "listeners=SSL://h:1\nssl.keystore.password=hunter2\nssl.keystore.location={}",
        root.path().join("etc/kafka/secrets/k.jks").display()
    );
    assert_eq!(resolved.config.security, read(&text, "").unwrap().config.security);
    let error = read_under(root.path(), IMAGE, "KAFKA_SSL_KEY_CREDENTIALS=hunter2").unwrap_err();
    assert!(error.contains("/etc/kafka/secrets") && !error.contains("hunter2"), "{error}");
}

#[test]
fn a_volume_for_kafka_gets_the_data_unless_there_is_some_already() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = |variables| read_under(root.path(), IMAGE, variables).unwrap().config.data_dir;
    let volume = root.path().join("var/lib/kafka/data");
    std::fs::create_dir_all(&volume).unwrap();
    assert_eq!(data_dir(""), Path::new("/var/lib/ringbolt/data"), "nothing is mounted");
    // A link to another file system stands in for a mount, which needs root.
    std::fs::remove_dir(&volume).unwrap();
    std::os::unix::fs::symlink("/proc", &volume).unwrap();
    assert_eq!(data_dir(""), volume);
    assert_eq!(data_dir("KAFKA_LOG_DIRS=/x"), Path::new("/x"));
    write(root.path(), "var/lib/ringbolt/data/meta.properties", "");
    assert_eq!(data_dir(""), Path::new("/var/lib/ringbolt/data"));
}

#[test]
fn a_volume_counts_at_any_level_of_the_images_directory() {
    for (mount, expected) in [
        ("bitnami", "bitnami/kafka/data"),
        ("bitnami/kafka", "bitnami/kafka/data"),
        ("bitnami/kafka/data", "bitnami/kafka/data"),
        ("var/lib/kafka", "var/lib/kafka/data"),
        ("tmp/kraft-combined-logs", "tmp/kraft-combined-logs"),
        ("bitnami/kafka/config", "/var/lib/ringbolt/data"),
        ("tmp", "/var/lib/ringbolt/data"),
    ] {
        let (root, volume) =
            (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
        let mount = root.path().join(mount);
        std::fs::create_dir_all(mount.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(volume.path(), &mount).unwrap();
        let config = read_under(root.path(), IMAGE, "").unwrap().config;
        assert_eq!(config.data_dir, root.path().join(expected), "{mount:?}");
    }
}

#[test]
fn a_node_that_expects_others_is_no_cluster_of_its_own() {
    for (text, variables) in [
        ("broker.id=2\nzookeeper.connect=z:2181", ""),
        (IMAGE, "KAFKA_CFG_ZOOKEEPER_CONNECT=z:2181"),
        ("process.roles=broker", ""),
    ] {
        let error = read(text, variables).unwrap_err();
        assert!(error.contains("add controller.quorum.voters="), "{error}");
        let (_, line) = error.rsplit_once("add ").unwrap();
        assert_eq!(read(&format!("{text}\n{line}"), variables).unwrap().config.cluster, None);
    }
    read("zookeeper.connect=", "").unwrap();
}

#[test]
fn a_line_without_its_equals_sign_is_not_quoted() {
    let shown = |text: String| {
        let inputs = Inputs { file: Some(("f".into(), text)), ..Inputs::default() };
        match resolve(inputs) {
            Ok(resolved) => format!("{:?} {:?}", resolved.warnings, resolved.review),
            Err(error) => format!("{error:?}"),
        }
    };
    let names = [
        "ssl.key.password",
        "ssl.keystore.key",
        "sasl.jaas.config",
        "delegation.token.secret.key",
        "listener.name.plaintext.ssl.keystore.password",
        "listener.name.absent.plain.sasl.jaas.config",
        "rsm.config.storage.aws.secret.access.key",
        "rsm.config.storage.aws.access.key.id",
        "zookeeper.ssl.keystore.password",
        "confluent.metrics.reporter.basic.auth.user.info",
        "config.providers.vault.param.token",
    ];
    for name in names {
        for value in
            ["hunter", "-Hunter2", "hunter==", "hunter=2", "hunter two", "hunter:2", "\\uhunter"]
        {
            let line = format!("{name}{value}\n");
            let said = shown(line.repeat(2));
            assert!(!said.to_lowercase().contains("hunt") && said.len() > 60, "{line}{said}");
        }
    }
    for line in ["hunter", "hunter two", "hunter==", "ssl.key.paswordhunter", "ldap.pwhunter"] {
        let said = shown(line.into());
        assert!(!said.contains("hunt") && said.contains("NAME=VALUE"), "{line}: {said}");
    }
    let known = settings::SETTINGS.iter().chain(security_settings::rows()).map(|row| row.name);
    for name in known.chain(names::all_ignored()).chain(["listener.name.keycloak.ssl.key.password"])
    {
        assert_eq!(typos::before_secret(name), None, "{name} is shown whole");
    }
    read("ssl.endpoint.identification.algorithm\nnum.partitions 3\nldap.url: x", "").unwrap();
}

#[test]
fn providers_supply_values_under_any_alias() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), "rack", "zone-a\n");
    write(dir.path(), "more.properties", "n=4\nn=5\npass\\:word=hunter2");
    let path = dir.path().display();
    let text = format!(
        "{ENV}config.providers=e,F,d\nconfig.providers.F.class=FileConfigProvider\n\
         config.providers.d.param.allowed.paths={path}\n\
         log.dirs=${{e:ROOT}}/a,${{e:ROOT}}/${{b}}\nbroker.rack=${{d:{path}:rack}}\n\
         num.partitions=${{F:{path}/more.properties:n}}\nlog.retention.ms=${{e:MS}}\n\
         delegation.token.secret.key=${{F:{path}/more.properties:pass:word}}"
    );
    let variables = "ROOT=/r MS=9 RINGBOLT_CONFIG_PROVIDERS_D_CLASS=DirectoryConfigProvider";
    let resolved = read(&text, variables).unwrap();
    let config = &resolved.config;
    assert_eq!(config.data_dir, Path::new("/r/a"));
    assert_eq!(config.more_dirs, [Path::new("/r/${b}")]);
    assert_eq!((config.rack.as_deref(), config.topics.num_partitions), (Some("zone-a"), 5));
    assert_eq!(config.log.text("retention.ms").as_deref(), Some("9"));
    assert_eq!(config.security.token_secret.as_ref().unwrap().expose_text(), "hunter2");
    assert!(!format!("{resolved:?} {:?}", resolved.described()).contains("hunter2"));
}

#[test]
fn a_placeholder_that_is_not_resolved_stops_the_start_with_its_cure() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), "open/a", "k=v");
    write(dir.path(), "closed", "k=hunter2");
    let path = dir.path().display();
    let files = format!(
        "config.providers=f,d\nconfig.providers.f.class=FileConfigProvider\n\
         config.providers.f.param.allowed.paths={path}/open\n\
         config.providers.d.class=DirectoryConfigProvider\n"
    );
    let narrow = format!("{ENV}config.providers.e.param.allowlist.pattern=PW_.*|P\n");
    for (providers, value, expected) in [
        ("", "${env:PW}".to_owned(), "add env to config.providers"),
        (ENV, "${other:PW}".into(), "config.providers has only e"),
        (ENV, "${e:UNSET}".into(), "set the variable UNSET"),
        (ENV, "${e:PW}".into(), "num.partitions cannot be `${e:PW}`"),
        (&*narrow, "${e:PW}".into(), "does not allow PW"),
        ("config.providers=v\nconfig.providers.v.class=a.Vault\n", "${v:k}".into(), "runs no Java"),
        (&*files, "${f:k}".into(), "write ${f:PATH:KEY}"),
        (&*files, format!("${{f:{path}/open/a:other}}"), "has no key other"),
        (&*files, format!("${{f:{path}/open/../closed:k}}"), "is outside"),
        (&*files, format!("${{d:{path}/open:../closed}}"), "is not the name of a file"),
        (&*files, format!("${{d:{path}/open:b}}"), "No such file"),
    ] {
        let error = read(&format!("{providers}num.partitions={value}"), "PW=hunter2").unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{value}: {error}");
        assert_eq!(error.lines().count(), 1, "{error}");
    }
    let literal = read("delegation.token.secret.key=a${b:c}", "").unwrap().config;
    assert_eq!(literal.security.token_secret.unwrap().expose_text(), "a${b:c}");
}

#[test]
fn the_review_sorts_settings_by_their_effect_even_after_an_error() {
    let text = "num.partitions=3\nconfluent.balancer.enable=true\nnum.io.threads=4\n\
                leader.imbalance.per.broker.percentage=10\nremote.log.storage.system.enable=true\n\
                transaction.two.phase.commit.enable=false\nsuper.users=User:a\n";
    let resolved = read(text, "").unwrap();
    let review = &resolved.review;
    assert!(review.applied.iter().eq(["num.partitions", "super.users"]), "{review:?}");
    assert_eq!((review.ignored.len(), review.warnings.len()), (5, 1), "{review:?}");
    assert!(review.warnings[0].starts_with("f:5: remote.log.storage.system.enable has no effect"));
    assert!(resolved.warnings[1].ends_with("plug-ins were ignored: confluent.balancer.enable"));
    let file = Some(("f".into(), format!("{text}confluence.x=1\nshards=0")));
    let error = resolve(Inputs { file, ..Inputs::default() }).unwrap_err();
    assert_eq!((error.problems.len(), &error.review), (2, review));
}

#[test]
fn settings_that_ask_for_a_behaviour_reach_the_tree() {
    let text = "auto.leader.rebalance.enable=false\nleader.imbalance.check.interval.seconds=1\n\
                replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector\n\
                log.dirs=/a\nlog.dir=/b\nbroker.id=-1\nnode.id=2\nlog.cleaner.threads=3";
    let resolved = read(text, "").unwrap();
    let config = &resolved.config;
    assert_eq!((config.topics.leader_rebalance, config.prefers_rack), (None, true));
    assert_eq!((&*config.data_dir, config.node_id), (Path::new("/a"), BrokerId(2)));
    assert_eq!(resolved.warnings, [""; 0]);
    let mut dynamic = dynamic::Dynamic::default();
    assert_eq!(config.cleaner.concurrency(&dynamic), 3);
    dynamic.all.insert("log.cleaner.threads".into(), "2".into());
    assert_eq!(config.cleaner.concurrency(&dynamic), 2);
    assert_eq!(
        read("log.cleaner.enable=false", "").unwrap().config.cleaner.concurrency(&dynamic),
        0
    );
    assert!(read("replica.selector.class=a.Mine", "").unwrap_err().contains("runs no Java"));
}

#[test]
fn tools_find_kafkas_other_names() {
    let all = read("node.id=4\nlog.dirs=/a,/b\nnum.io.threads=2", "").unwrap().described();
    for (name, value) in [
        ("broker.id", Some("4")),
        ("log.dir", Some("/a")),
        ("log.retention.hours", Some("168")),
        ("log.retention.minutes", None),
        ("num.io.threads", Some("2")),
        ("replica.fetch.max.bytes", Some("1048576")),
    ] {
        let found = all.iter().filter(|shown| shown.name == name).map(|it| it.value.as_deref());
        assert_eq!(Vec::from_iter(found), [value], "{name}");
    }
}

#[test]
fn a_host_name_among_the_overrides_is_resolved_at_the_start() {
    let resolved = read("max.connections.per.ip.overrides=localhost:200, 10.0.0.1:3", "").unwrap();
    let max_of = |address: [u8; 4]| resolved.config.connections.max_of(address.into());
    assert_eq!([max_of([127, 0, 0, 1]), max_of([10, 0, 0, 1])], [200, 3]);
    for wrong in ["localhost", "localhost:many", "10.0.0:1"] {
        assert!(read(&format!("max.connections.per.ip.overrides={wrong}"), "").is_err(), "{wrong}");
    }
}
