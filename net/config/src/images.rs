//! The conventions of Apache's, Confluent's and Bitnami's container images, so that a compose file needs
//! only another `image:` line. Each step is a layer, and a later one wins:
//!
//! 1. a `server.properties` that is mounted where those images look for one,
//! 2. the variables that their start scripts translate, such as `CLUSTER_ID`,
//! 3. `KAFKA_*`, then Bitnami's `KAFKA_CFG_*`.
//!
//! The images' own defaults fill in what these leave open.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use security::zeroize::Zeroizing;

use super::variables::{Meaning, is_from_kubernetes, key_of};
use super::{Layers, Source, did_you_mean, properties};

const PREFIX: &str = "KAFKA_";
const BITNAMI_PREFIX: &str = "KAFKA_CFG_";

/// Paths are relative to the root of the file system.
const MOUNTED_FILES: [&str; 2] =
    ["mnt/shared/config/server.properties", "bitnami/kafka/config/server.properties"];
const SECRETS_DIR: &str = "etc/kafka/secrets";
/// The log directories of Kafka's images, each with the highest directory above it at which compose files mount a volume.
const VOLUMES: [(&str, &str); 4] = [
    ("var/lib/kafka/data", "var/lib/kafka"),
    ("bitnami/kafka/data", "bitnami"),
    ("tmp/kraft-combined-logs", "tmp/kraft-combined-logs"),
    ("tmp/kafka-logs", "tmp/kafka-logs"),
];

/// The values in the file of Ringbolt's own image. They yield to the conventions of the others.
const OWN_LOG_DIR: &str = "/var/lib/ringbolt/data";
const OWN_LISTENERS: &str = "PLAINTEXT://:9092";

/// The cluster id of Apache's image without `CLUSTER_ID`.
const APACHE_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";

const VOTERS: &str = "controller.quorum.voters";

/// The way from a variable's value to its setting's.
#[derive(Clone, Copy)]
enum Translation {
    Same,
    /// The path of the file with this name in [`SECRETS_DIR`].
    SecretPath,
    /// The content of that file.
    SecretContent,
    /// Voters, each without its directory id.
    Voters,
}

const TRANSLATED: [(&str, &str, Translation); 9] = [
    ("CLUSTER_ID", "cluster.id", Translation::Same),
    ("KAFKA_INITIAL_CONTROLLERS", VOTERS, Translation::Voters),
    ("KAFKA_KRAFT_CLUSTER_ID", "cluster.id", Translation::Same),
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password", Translation::SecretContent),
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location", Translation::SecretPath),
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password", Translation::SecretContent),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password", Translation::SecretContent),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location", Translation::SecretPath),
    ("KAFKA_TLS_CLIENT_AUTH", "ssl.client.auth", Translation::Same),
];

/// Variables by which Bitnami's scripts set up security, and the settings to write instead.
const UNTRANSLATED: [(&str, &str); 5] = [
    ("KAFKA_CERTIFICATE_PASSWORD", "SSL_KEYSTORE_PASSWORD and KAFKA_CFG_SSL_TRUSTSTORE_PASSWORD"),
    ("KAFKA_CLIENT_USERS", "SASL_JAAS_CONFIG"),
    ("KAFKA_CONTROLLER_USER", "SASL_JAAS_CONFIG"),
    ("KAFKA_INTER_BROKER_USER", "SASL_JAAS_CONFIG"),
    ("KAFKA_TLS_TYPE", "SSL_KEYSTORE_LOCATION and KAFKA_CFG_SSL_TRUSTSTORE_LOCATION"),
];

/// Whether a variable is for the JVM, for its logging, or from Kubernetes.
fn is_for_others(variable: &str) -> bool {
    let prefixes = ["KAFKA_JMX_", "KAFKA_LOG4J_", "KAFKA_TOOLS_"];
    let names = ["KAFKA_ENABLE_KRAFT", "KAFKA_HOME", "KAFKA_VERSION"];
    variable.ends_with("_OPTS")
        || prefixes.iter().any(|prefix| variable.starts_with(prefix))
        || names.contains(&variable)
        || is_from_kubernetes(variable) && variable != "KAFKA_ADVERTISED_PORT"
}

/// The name without its prefix, of a variable that may stand for the setting of that name.
fn suffix_of(variable: &str) -> Option<&str> {
    let is_translated = TRANSLATED.iter().any(|row| row.0 == variable);
    let suffix = variable.strip_prefix(BITNAMI_PREFIX).or(variable.strip_prefix(PREFIX));
    suffix.filter(|_| !is_translated && !is_for_others(variable))
}

impl Layers {
    /// Names the variables that would be settings in the container image.
    pub(super) fn warn_of_kafka_variables(&mut self, variables: &[(String, String)]) {
        let is_setting = |name: &&str| {
            TRANSLATED.iter().any(|row| row.0 == *name)
                || suffix_of(name).is_some_and(|it| matches!(Meaning::of(it), Meaning::Setting(_)))
        };
        let names = Vec::from_iter(variables.iter().map(|it| &*it.0).filter(is_setting));
        if !names.is_empty() {
            self.warnings.push(format!(
                "these variables count only with --kafka-variables: {}",
                names.join(", ")
            ));
        }
    }

    /// Reads all layers of Kafka's images, on the file system at `root`.
    pub(super) fn read_kafka_variables(&mut self, root: &Path, variables: &[(String, String)]) {
        let names = ["listeners", "advertised.listeners", VOTERS];
        let before = names.map(|name| self.given.get(name).cloned());
        self.read_mounted_files(root);
        self.read_translated(root, variables);
        let (of_bitnami, others): (Vec<_>, Vec<_>) =
            variables.iter().partition(|it| it.0.starts_with(BITNAMI_PREFIX));
        self.read_prefixed(&others);
        self.read_prefixed(&of_bitnami);
        let [has_listeners, has_advertised, has_voters] =
            [0, 1, 2].map(|at| self.given.get(names[at]) != before[at].as_ref());

        self.begin();
        if has_advertised && !has_listeners {
            self.listen_where_advertised();
        }
        if !of_bitnami.is_empty() {
            self.default_to_one_replica();
        } else if has_voters {
            self.give_default("cluster.id", APACHE_CLUSTER_ID);
        }
        self.use_mounted_volume(root);
    }

    fn read_mounted_files(&mut self, root: &Path) {
        for path in MOUNTED_FILES.map(|path| root.join(path)) {
            match properties::read(&path) {
                Ok(text) => self.read_file(path, &Zeroizing::new(text)),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => self.problem(Source::File { path, line: 1 }, error.to_string()),
            }
        }
    }

    fn read_translated(&mut self, root: &Path, variables: &[(String, String)]) {
        self.begin();
        for (variable, value) in variables.iter().filter(|it| !it.1.trim().is_empty()) {
            let Some(&(_, name, translation)) = TRANSLATED.iter().find(|row| row.0 == variable)
            else {
                continue;
            };
            let source = Source::Variable(variable.clone());
            match translate(root, translation, value.trim()) {
                // Security settings from variables go by the variable's name.
                Ok(text) if name.starts_with("ssl.") => {
                    self.give(&super::variable_name(name), text, source);
                }
                Ok(text) => self.give(name, text, source),
                Err(why) => self.problem(source, why),
            }
        }
    }

    fn read_prefixed(&mut self, variables: &[&(String, String)]) {
        self.begin();
        for (variable, value) in variables {
            let Some(suffix) = suffix_of(variable) else { continue };
            // The images take these for unset.
            let may_be_blank =
                !["LISTENERS", "ADVERTISED_LISTENERS", "CLUSTER_ID"].contains(&suffix);
            if !may_be_blank && value.trim().is_empty() {
                continue;
            }
            if let Some((_, instead)) = UNTRANSLATED.iter().find(|row| row.0 == variable) {
                self.warnings
                    .push(format!("{variable} is not read; set {BITNAMI_PREFIX}{instead}"));
            } else if !self.give_variable(Meaning::of(suffix), variable, value) {
                let guess = did_you_mean(&key_of(suffix));
                self.warnings.push(format!("{variable} is no setting of this broker{guess}"));
            }
        }
    }

    /// Opens each advertised port on every interface, unless the file has listeners of its own.
    fn listen_where_advertised(&mut self) {
        if self.given.get("listeners").is_some_and(|given| given.text.trim() != OWN_LISTENERS) {
            return;
        }
        let advertised = self.given["advertised.listeners"].clone();
        let on_every_interface = |item: &str| {
            let (name, address) = item.trim().split_once("://")?;
            Some(format!("{name}://:{}", address.rsplit_once(':')?.1))
        };
        let listeners: Option<Vec<_>> =
            advertised.text.split(',').map(on_every_interface).collect();
        if let Some(listeners) = listeners {
            self.give("listeners", listeners.join(","), advertised.source);
        }
    }

    /// Bitnami's image has one replica of the internal topics, so its single nodes never say so. Three nodes
    /// that are all brokers keep the safer default.
    fn default_to_one_replica(&mut self) {
        let roles = self.text("process.roles");
        let is_combined = roles.contains("broker") && roles.contains("controller");
        if is_combined && self.text(VOTERS).split(',').count() >= 3 {
            return;
        }
        self.give_default("offsets.topic.replication.factor", "1");
        if !self.given.contains_key("transaction.state.log.replication.factor") {
            self.give_default("transaction.state.log.replication.factor", "1");
            self.give_default("transaction.state.log.min.isr", "1");
        }
    }

    /// Stores the data on a volume that was mounted for Kafka. It would vanish with the container otherwise.
    fn use_mounted_volume(&mut self, root: &Path) {
        if self.text("log.dirs").trim() != OWN_LOG_DIR {
            return;
        }
        let device = |path: &Path| path.metadata().map(|it| it.dev()).ok();
        let is_mount_point =
            |dir: &Path| device(dir).is_some() && device(dir) != dir.parent().and_then(device);
        let mounted = VOLUMES.iter().filter_map(|(dir, highest)| {
            let (dir, highest) = (root.join(dir), root.join(highest));
            let is_mounted =
                dir.ancestors().take_while(|it| it.starts_with(&highest)).any(is_mount_point);
            is_mounted.then_some(dir)
        });
        let has_run = |dir: &Path| dir.join("meta.properties").exists();
        let Some(dir) = mounted.min_by_key(|dir| !has_run(dir)) else { return };
        if has_run(&root.join(OWN_LOG_DIR.trim_start_matches('/'))) {
            self.warnings.push(format!(
                "the volume for {0} is not used, because this node has its data in {OWN_LOG_DIR}; to use it, stop \
                 the node, move that data to {0}, and set log.dirs={0}",
                dir.display()
            ));
        } else {
            self.give("log.dirs", dir.display().to_string(), IMAGE_DEFAULT);
        }
    }

    fn give_default(&mut self, name: &str, text: &str) {
        if !self.given.contains_key(name) {
            self.give(name, text.to_owned(), IMAGE_DEFAULT);
        }
    }
}

/// The source of a default that comes with Kafka's images.
pub const IMAGE_DEFAULT: Source = Source::Flag("--kafka-variables");

fn translate(root: &Path, translation: Translation, value: &str) -> Result<String, String> {
    let path = root.join(SECRETS_DIR).join(value);
    match translation {
        Translation::Same => Ok(value.to_owned()),
        Translation::SecretPath => Ok(path.display().to_string()),
        Translation::SecretContent => match properties::read(&path).map(Zeroizing::new) {
            Ok(text) => Ok(text.trim().to_owned()),
            // The value may be the password itself, by mistake.
            Err(error) => Err(format!("it has to name a file in /{SECRETS_DIR}: {error}")),
        },
        Translation::Voters => {
            let voters = value.split(',').map(|it| it.rsplit_once(':').map_or(it, |it| it.0));
            Ok(Vec::from_iter(voters).join(","))
        }
    }
}
