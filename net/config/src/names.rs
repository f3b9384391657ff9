//! Names of Kafka's broker settings that mean nothing here. A file that holds some is accepted,
//! and one warning lists them, so that a Kafka broker's file can be brought along as it is.
//!
//! The names are those of Kafka 4.4's `ConfigDef`s, without the ones that have a row in [`super::settings`], in
//! [`super::security_settings`] or in `engine::config`. `scripts/operate/kafka_setups` compares them with the pinned jars.

/// Why a Kafka setting is ignored here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ignored {
    /// Kafka has the setting, but this broker has no equivalent.
    Meaningless,
    /// Kafka 4 removed the setting.
    Removed,
    /// The setting belongs to a vendor's distribution or to a plug-in.
    Vendor,
}

/// Whether `name` is a Kafka setting that is ignored here.
pub fn ignored(name: &str) -> Option<Ignored> {
    let is = |names: &str| names.split_ascii_whitespace().any(|known| known == name);
    let begins_with_any = |prefixes: &[&str]| prefixes.iter().any(|it| name.starts_with(it));
    let is_own = || super::settings::SETTINGS.iter().any(|row| row.name == name);
    if is(MEANINGLESS) || is(OF_CLIENTS) || begins_with_any(&PREFIXES) && !is_own() {
        Some(Ignored::Meaningless)
    } else if is(REMOVED) || name.starts_with("zookeeper.") {
        Some(Ignored::Removed)
    } else if begins_with_any(&VENDOR_PREFIXES) {
        Some(Ignored::Vendor)
    } else {
        None
    }
}

/// All ignored names, for suggestions and for the manual.
pub fn all_ignored() -> impl Iterator<Item = &'static str> {
    MEANINGLESS.split_ascii_whitespace().chain(REMOVED.split_ascii_whitespace())
}

/// Prefixes of names that belong to a plug-in.
const PREFIXES: [&str; 2] = ["rsm.config.", "rlmm.config."];

/// Prefixes of the settings of distributions, and of the plug-ins that they ship.
const VENDOR_PREFIXES: [&str; 9] = [
    "aiven.",
    "client.quota.callback.static.",
    "confluent.",
    "cruise.control.",
    "kafka.rest.",
    "ldap.",
    "log4j.",
    "prometheus.metrics.reporter.",
    "strimzi.",
];

/// Settings of clients that brokers' files often hold. Kafka skips them, too.
const OF_CLIENTS: &str = "bootstrap.servers sasl.mechanism security.protocol";

/// Settings that Kafka 4.4 has.
const MEANINGLESS: &str = "
    add.partitions.to.txn.retry.backoff.max.ms add.partitions.to.txn.retry.backoff.ms
    alter.log.dirs.replication.quota.window.num
    alter.log.dirs.replication.quota.window.size.seconds auto.include.jmx.reporter
    background.threads controlled.shutdown.enable
    controller.performance.always.log.threshold.ms controller.performance.sample.period.ms
    controller.quorum.append.linger.ms controller.quorum.auto.join.enable
    controller.quorum.election.backoff.max.ms
    controller.quorum.fetch.max.bytes controller.quorum.fetch.snapshot.max.bytes
    controller.quorum.fetch.timeout.ms controller.quorum.request.timeout.ms
    controller.quorum.retry.backoff.ms controller.quota.window.num
    controller.quota.window.size.seconds controller.socket.timeout.ms cordoned.log.dirs
    delegation.token.expiry.check.interval.ms delete.records.purgatory.purge.interval.requests
    early.start.listeners
    fetch.purgatory.purge.interval.requests
    follower.fetch.last.tiered.offset.enable follower.replication.throttled.rate
    group.consumer.assignor.offload.enable
    group.consumer.regex.refresh.interval.ms group.coordinator.append.linger.ms
    group.coordinator.background.threads group.coordinator.cached.buffer.max.bytes
    group.coordinator.threads
    group.share.assignor.offload.enable group.share.assignors group.share.dlq.manager.class.name
    group.share.initialize.retry.interval.ms
    group.share.persister.class.name
    group.streams.acceptable.recovery.lag group.streams.assignor.offload.enable group.streams.assignors
    group.streams.max.warmup.replicas group.streams.min.task.offset.interval.ms
    group.streams.num.warmup.replicas group.streams.rack.aware.assignment.tags
    group.streams.task.offset.interval.ms group.streams.topology.description.plugin.class
    initial.broker.registration.timeout.ms internal.metadata.delete.delay.millis
    internal.metadata.log.segment.bytes internal.metadata.max.batch.size.in.bytes
    kafka.csv.metrics.dir kafka.metrics.polling.interval.secs kafka.metrics.reporters
    leader.replication.throttled.rate log.cleaner.io.buffer.load.factor log.cleaner.io.buffer.size
    log.cleaner.io.max.bytes.per.second log.dir.failure.timeout.ms
    log.flush.offset.checkpoint.interval.ms log.flush.start.offset.checkpoint.interval.ms
    log.initial.task.delay.ms metadata.log.max.snapshot.interval.ms
    metadata.log.segment.bytes metadata.log.segment.ms metadata.max.idle.interval.ms
    metadata.max.retention.bytes metadata.max.retention.ms metric.reporters metrics.jmx.exclude
    metrics.jmx.include metrics.num.samples metrics.recording.level metrics.sample.window.ms
    num.io.threads num.network.threads num.recovery.threads.per.data.dir
    num.replica.alter.log.dirs.threads num.replica.fetchers offsets.load.buffer.size
    offsets.topic.compression.codec producer.id.expiration.check.interval.ms
    producer.purgatory.purge.interval.requests queued.max.request.bytes queued.max.requests
    quota.window.num quota.window.size.seconds
    remote.log.index.file.cache.total.size.bytes
    remote.log.index.file.cache.ttl.ms
    remote.log.manager.copy.quota.window.num
    remote.log.manager.copy.quota.window.size.seconds
    remote.log.manager.expiration.thread.pool.size
    remote.log.manager.fetch.quota.window.num remote.log.manager.fetch.quota.window.size.seconds
    remote.log.manager.follower.thread.pool.size
    remote.log.manager.task.retry.backoff.max.ms remote.log.manager.task.retry.backoff.ms
    remote.log.manager.task.retry.jitter remote.log.manager.thread.pool.size
    remote.log.metadata.custom.metadata.max.bytes remote.log.metadata.manager.class.name
    remote.log.metadata.manager.class.path remote.log.metadata.manager.impl.prefix
    remote.log.metadata.manager.listener.name remote.log.reader.max.pending.tasks
    remote.log.storage.manager.class.name
    remote.log.storage.manager.class.path remote.log.storage.manager.impl.prefix
    replica.alter.log.dirs.io.max.bytes.per.second
    replica.fetch.backoff.ms
    replica.fetch.min.bytes replica.fetch.wait.max.ms
    replica.high.watermark.checkpoint.interval.ms
    replica.socket.receive.buffer.bytes replica.socket.timeout.ms replication.quota.window.num
    replication.quota.window.size.seconds request.timeout.ms sasl.kerberos.kinit.cmd
    sasl.kerberos.min.time.before.relogin
    sasl.kerberos.ticket.renew.jitter
    sasl.kerberos.ticket.renew.window.factor sasl.login.connect.timeout.ms
    sasl.login.read.timeout.ms sasl.login.refresh.buffer.seconds
    sasl.login.refresh.min.period.seconds sasl.login.refresh.window.factor
    sasl.login.refresh.window.jitter sasl.login.retry.backoff.max.ms sasl.login.retry.backoff.ms
    sasl.oauthbearer.allow.unverified.audience
    sasl.oauthbearer.assertion.algorithm sasl.oauthbearer.assertion.claim.aud
    sasl.oauthbearer.assertion.claim.exp.seconds sasl.oauthbearer.assertion.claim.iss
    sasl.oauthbearer.assertion.claim.jti.include sasl.oauthbearer.assertion.claim.nbf.seconds
    sasl.oauthbearer.assertion.claim.sub sasl.oauthbearer.assertion.file
    sasl.oauthbearer.assertion.private.key.file sasl.oauthbearer.assertion.private.key.passphrase
    sasl.oauthbearer.assertion.template.file
    sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms
    sasl.oauthbearer.jwks.endpoint.retry.backoff.ms sasl.oauthbearer.jwt.retriever.class
    server.max.startup.time.ms share.coordinator.append.linger.ms
    share.coordinator.cached.buffer.max.bytes
    share.coordinator.cold.partition.snapshot.interval.ms share.coordinator.load.buffer.size
    share.coordinator.snapshot.update.records.per.snapshot
    share.coordinator.state.topic.compression.codec share.coordinator.state.topic.min.isr
    share.coordinator.state.topic.num.partitions share.coordinator.state.topic.prune.interval.ms
    share.coordinator.state.topic.replication.factor share.coordinator.state.topic.segment.bytes
    share.coordinator.threads share.coordinator.write.timeout.ms
    share.fetch.purgatory.purge.interval.requests socket.connection.setup.timeout.max.ms
    socket.connection.setup.timeout.ms socket.listen.backlog.size socket.receive.buffer.bytes
    socket.send.buffer.bytes ssl.allow.dn.changes ssl.allow.san.changes ssl.keymanager.algorithm
    ssl.protocol ssl.secure.random.implementation ssl.trustmanager.algorithm telemetry.max.bytes
    transaction.abort.timed.out.transaction.cleanup.interval.ms
    transaction.partition.verification.enable transaction.state.log.load.buffer.size
    transaction.two.phase.commit.enable unclean.leader.election.interval.ms
    unstable.api.versions.enable unstable.feature.versions.enable
";

/// Settings that earlier releases of Kafka had.
const REMOVED: &str = "
    advertised.host.name advertised.port broker.id.generation.enable
    control.plane.listener.name controlled.shutdown.max.retries
    controlled.shutdown.retry.backoff.ms delegation.token.master.key host.name
    inter.broker.protocol.version log.message.downconversion.enable log.message.format.version
    log.message.timestamp.difference.max.ms offsets.commit.required.acks
    password.encoder.cipher.algorithm password.encoder.iterations password.encoder.key.length
    password.encoder.keyfactory.algorithm password.encoder.old.secret password.encoder.secret
    controller.message.queue.size eligible.leader.replicas.enable group.coordinator.new.enable
    group.share.enable
    leader.imbalance.per.broker.percentage metadata.log.segment.min.bytes replica.lag.max.messages
    port quota.consumer.default quota.producer.default reserved.broker.max.id
    zookeeper.clientCnxnSocket zookeeper.connect zookeeper.connection.timeout.ms
    zookeeper.max.in.flight.requests zookeeper.metadata.migration.enable
    zookeeper.metadata.migration.min.batch.size zookeeper.session.timeout.ms zookeeper.set.acl
    zookeeper.ssl.cipher.suites zookeeper.ssl.client.enable zookeeper.ssl.crl.enable
    zookeeper.ssl.enabled.protocols zookeeper.ssl.endpoint.identification.algorithm
    zookeeper.ssl.keystore.location zookeeper.ssl.keystore.password
    zookeeper.ssl.keystore.type zookeeper.ssl.ocsp.enable zookeeper.ssl.protocol
    zookeeper.ssl.truststore.location zookeeper.ssl.truststore.password
    zookeeper.ssl.truststore.type zookeeper.sync.time.ms
";
