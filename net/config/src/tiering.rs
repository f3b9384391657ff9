//! The settings of tiered storage. Those of the bucket have the names of Aiven's plug-in for Kafka.

use std::path::Path;
use std::time::Duration;

use security::Secret;
use security::zeroize::Zeroizing;
use tiering::bucket::{AccessKeys, CredentialsFile, Location, S3Settings};
use tiering::policy::Settings;

use super::dynamic::Dynamic;
use super::settings::{Apply, Setting, Values, duration, flag, number, row, section};
use super::{Layers, Source, properties};

/// A broker's bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketConfig {
    /// Its place, and the keys to it.
    pub location: Location,
    /// The text that all its keys begin with.
    pub prefix: String,
}

impl TieringConfig {
    /// The values in force. A dynamic one comes before that of the start.
    pub fn in_force(&self, dynamic: &Dynamic) -> Settings {
        let value = |row: Setting, at_start: u64| {
            let given = dynamic.text(row.name).and_then(|text| text.trim().parse::<i64>().ok());
            given.filter(|it| *it > 0).map_or(at_start, |it| it as u64)
        };
        let millis = |row, at_start| Duration::from_millis(value(row, at_start).min(1 << 40));
        // Any level that forbids writes counts, so that a broker's own value cannot overrule a copied cluster's.
        let levels = [&dynamic.own, &dynamic.all].map(|level| level.get(READ_ONLY.name));
        let is_forbidden = levels.into_iter().flatten().any(|text| flag(text.trim()) == Ok(true));
        Settings {
            task_interval: millis(TASK_INTERVAL, self.task_interval_ms),
            upload_interval: millis(UPLOAD_INTERVAL, self.upload_interval_ms),
            upload_rate: value(COPY_RATE, self.upload_rate),
            download_rate: value(FETCH_RATE, self.download_rate),
            lookup_timeout: millis(LOOKUP_TIMEOUT, self.lookup_timeout_ms),
            fetch_wait: millis(FETCH_WAIT, self.fetch_wait_ms),
            readers: value(READERS, self.readers) as usize,
            writers: value(COPIERS, self.writers) as usize,
            is_read_only: self.is_read_only || is_forbidden,
        }
    }
}

/// Reads a file with the three settings of an access key.
fn read_keys(path: &Path) -> Result<AccessKeys, String> {
    let wrong = |why: String| format!("{} {}: {why}", CREDENTIALS_FILE.name, path.display());
    let text = Zeroizing::new(properties::read(path).map_err(|error| wrong(error.to_string()))?);
    let entries =
        properties::parse(&text).map_err(|it| wrong(format!("line {} is malformed", it.line)))?;
    let all = Vec::from_iter(entries.into_iter().map(|it| (it.key, Secret::from(it.value))));
    let [id, secret, session_token] = [KEY_ID, SECRET, SESSION_TOKEN].map(|row| {
        // Aiven's plug-in also takes the names without their prefix.
        let short = row.name.strip_prefix("rsm.config.storage.");
        let given = all.iter().rfind(|(name, _)| name == row.name || Some(name.as_str()) == short);
        Secret::from(given.map_or("", |(_, value)| value.expose_text().trim()))
    });
    match [(KEY_ID, &id), (SECRET, &secret)].iter().find(|it| it.1.expose_text().is_empty()) {
        Some((row, _)) => Err(wrong(format!("it lacks {}", row.name))),
        None => Ok(AccessKeys { id, secret, session_token }),
    }
}

impl Layers {
    /// Notes a plug-in's setting that is ignored here, in case it asks for encryption.
    pub(super) fn note_encryption(&mut self, name: &str, text: &str, source: &Source) {
        let (words, value) = (name.to_lowercase(), text.trim().to_lowercase());
        let is_of_bucket = words.starts_with("rsm.config.") || words.contains(".tier.");
        let names_it = |word: &str| {
            word.contains("encrypt") || word.contains("kms") || ["sse", "ssea"].contains(&word)
        };
        let is_about_it = match words.strip_prefix("rsm.config.encryption.") {
            // The keys of Aiven's plug-in do nothing without its switch.
            Some(rest) => rest == "enabled",
            // The name may be misspelt.
            None => {
                words.split('.').any(names_it) || value == "aes256" || value.starts_with("aws:kms")
            }
        };
        self.unmet_encryption.remove(name);
        if is_of_bucket && is_about_it && !matches!(&*value, "" | "false" | "none") {
            self.unmet_encryption.insert(name.into(), source.clone());
        }
    }

    /// Reads the bucket's settings. The keys leave the table, so that nothing can show them.
    pub(super) fn finish_bucket(&mut self, config: &TieringConfig) -> Option<BucketConfig> {
        let [key_id, secret, session_token] =
            [KEY_ID.name, SECRET.name, SESSION_TOKEN.name].map(|name| {
                let text = self
                    .given
                    .get_mut(name)
                    .map(|given| Secret::from(std::mem::take(&mut given.text)));
                Secret::from(text.unwrap_or_default().expose_text().trim())
            });
        let text = |row: &Setting| self.text(row.name).trim().to_owned();
        let (prefix, root) = (text(&PREFIX), text(&ROOT));
        let mut s3 = S3Settings::default();
        (s3.endpoint, s3.bucket, s3.region) = (text(&ENDPOINT), text(&BUCKET), text(&REGION));
        (s3.key_id, s3.secret, s3.is_path_style) = (key_id, secret, config.is_path_style);
        s3.trust_store = Some(text(&TRUST_STORE)).filter(|path| !path.is_empty());
        (s3.session_token, s3.encryption, s3.kms_key_id) =
            (session_token, text(&ENCRYPTION), text(&KMS_KEY_ID));
        let file = Some(text(&CREDENTIALS_FILE)).filter(|path| !path.is_empty());
        s3.credentials_file =
            file.map(|path| CredentialsFile { path: path.into(), read: read_keys });
        let (encrypts, uses_kms) =
            (!s3.encryption.is_empty(), s3.encryption.starts_with("aws:kms"));
        let has_kms_key = !s3.kms_key_id.is_empty();
        s3.timeout = config.timeout;
        let location = match (s3.bucket.is_empty(), root.is_empty()) {
            _ if !config.is_enabled => return None,
            (true, true) => {
                let (source, name) = (&self.given[ENABLE.name].source, ENABLE.name);
                let (bucket, root) = (BUCKET.name, ROOT.name);
                self.warnings.push(format!("{source}: {name} has no effect: there is no tiered storage without {bucket} or {root}"));
                self.ignored.push(name.into());
                return None;
            }
            (true, false) => Location::Directory(root.into()),
            (false, true) => self.checked(s3),
            (false, false) => {
                self.wrong(ROOT.name, &format!("{} is set, too", BUCKET.name));
                return None;
            }
        };
        for (name, source) in std::mem::take(&mut self.unmet_encryption) {
            let message = format!(
                "{name} asks for an encryption that Ringbolt does not have, so records would be uploaded in plain \
                 text. Remove it, and let the server encrypt them with {}",
                ENCRYPTION.name
            );
            self.problem(source, message);
        }
        if encrypts && matches!(location, Location::Directory(_)) {
            self.wrong(ENCRYPTION.name, &format!("the directory of {} cannot encrypt", ROOT.name));
        }
        if has_kms_key && !uses_kms {
            self.wrong(KMS_KEY_ID.name, &format!("it needs {}=aws:kms", ENCRYPTION.name));
        }
        Some(BucketConfig { location, prefix })
    }

    fn checked(&mut self, s3: S3Settings) -> Location {
        let keys = [(KEY_ID, &s3.key_id), (SECRET, &s3.secret), (SESSION_TOKEN, &s3.session_token)];
        let keys = keys.map(|(row, text)| (row.name, text.expose_text()));
        let has_file = s3.credentials_file.is_some();
        let needed = [(ENDPOINT.name, &*s3.endpoint)]
            .into_iter()
            .chain(keys.into_iter().take(if has_file { 0 } else { 2 }));
        for (name, _) in needed.filter(|(_, text)| text.is_empty()) {
            self.wrong(BUCKET.name, &format!("it needs {name}, which is never searched for"));
        }
        if let Some((name, _)) = keys.iter().find(|(_, text)| has_file && !text.is_empty()) {
            self.wrong(CREDENTIALS_FILE.name, &format!("{name} is set, too"));
        }
        if let Some(why) = s3.check().err().filter(|_| !s3.endpoint.is_empty()) {
            self.wrong(ENDPOINT.name, &why);
        }
        Location::S3(s3)
    }
}

const fn text(name: &'static str, default: &'static str, sentence: &'static str) -> Setting {
    row(name, Values::Text, default, "", sentence, Apply::Together)
}

const INT_MAX: i64 = i32::MAX as i64;

section! {
    /// The switches, rates and timeouts of tiered storage, as of the start.
    pub struct TieringConfig in tiering {
        ENABLE => is_enabled: bool = flag,
            "remote.log.storage.system.enable", Values::Flag, "false", "",
            "Whether topics may have a second tier in a bucket or a directory.";
        READ_ONLY => is_read_only: bool = flag,
            coordinator::cluster::tiers::READ_ONLY, Values::Flag, "false", "",
            "Whether nothing is uploaded, evicted or deleted; a cluster sets it when it is in a new place.";
        PATH_STYLE => is_path_style: bool = flag,
            "rsm.config.storage.s3.path.style.access.enabled", Values::Flag, "false", "",
            "Whether the bucket's name goes into the path of a request, as MinIO needs it.";
        TIMEOUT => timeout: Duration = duration,
            "rsm.config.storage.s3.api.call.attempt.timeout", Values::Number(1, INT_MAX), "30000", "milliseconds",
            "The longest time in which a request to the bucket makes no progress.";
        TASK_INTERVAL => task_interval_ms: u64 = number,
            "remote.log.manager.task.interval.ms", Values::Number(1, i64::MAX), "30000", "milliseconds",
            "How often tiered topics apply retention, groups' offsets are saved, and the bucket is tried.";
        UPLOAD_INTERVAL => upload_interval_ms: u64 = number,
            "remote.log.upload.interval.ms", Values::Number(1, i64::MAX), "3600000", "milliseconds",
            "Longest wait of a record for its upload, if its segment does not end before.";
        COPY_RATE => upload_rate: u64 = number,
            "remote.log.manager.copy.max.bytes.per.second", Values::Number(1, i64::MAX), "9223372036854775807", "bytes per second",
            "How fast this broker uploads records.";
        FETCH_RATE => download_rate: u64 = number,
            "remote.log.manager.fetch.max.bytes.per.second", Values::Number(1, i64::MAX), "9223372036854775807", "bytes per second",
            "How fast this broker downloads records.";
        COPIERS => writers: u64 = number,
            "remote.log.manager.copier.thread.pool.size", Values::Number(1, INT_MAX), "10", "threads",
            "Most uploads, listings and deletions at a time.";
        READERS => readers: u64 = number,
            "remote.log.reader.threads", Values::Number(1, INT_MAX), "10", "threads",
            "Most downloads at a time.";
        FETCH_WAIT => fetch_wait_ms: u64 = number,
            "remote.fetch.max.wait.ms", Values::Number(1, INT_MAX), "500", "milliseconds",
            "How long an empty Fetch waits for the bucket, even if its own wait is shorter.";
        LOOKUP_TIMEOUT => lookup_timeout_ms: u64 = number,
            "remote.list.offsets.request.timeout.ms", Values::Number(1, i64::MAX), "30000", "milliseconds",
            "The longest time for a lookup by timestamp in the bucket.";
    }
}

pub(super) const BUCKET: Setting = text(
    "rsm.config.storage.s3.bucket.name",
    "",
    "The S3 bucket for tiered storage; it must exist.",
);

pub(super) const ENDPOINT: Setting = text(
    "rsm.config.storage.s3.endpoint.url",
    "",
    "The bucket's server, as in https://s3.eu-west-1.amazonaws.com.",
);

pub(super) const REGION: Setting =
    text("rsm.config.storage.s3.region", "us-east-1", "The region that requests are signed for.");

pub(super) const KEY_ID: Setting =
    text("rsm.config.storage.aws.access.key.id", "", "The id of the access key to the bucket.");

pub(super) const SECRET: Setting =
    text("rsm.config.storage.aws.secret.access.key", "", "The secret of that key.");

pub(super) const SESSION_TOKEN: Setting =
    text("rsm.config.storage.aws.session.token", "", "The token of that key, if it is temporary.");

pub(super) const CREDENTIALS_FILE: Setting = text(
    "rsm.config.storage.aws.credentials.file",
    "",
    "A file with the three settings of the key; a change of it counts within a second.",
);

pub(super) const ENCRYPTION: Setting = Setting {
    apply: Apply::Text(|_, text| match text.trim() {
        "" | "AES256" | "aws:kms" | "aws:kms:dsse" => Ok(()),
        _ => Err("write AES256, aws:kms or aws:kms:dsse".into()),
    }),
    ..text(
        "rsm.config.storage.s3.server.side.encryption",
        "",
        "The encryption that the server must confirm for each object: AES256, aws:kms or aws:kms:dsse.",
    )
};

pub(super) const KMS_KEY_ID: Setting = Setting {
    apply: Apply::Text(|_, text| {
        let is_plain = text.trim().bytes().all(|it| it.is_ascii_graphic());
        is_plain.then_some(()).ok_or("write the key's id, alias or ARN".into())
    }),
    ..text(
        "rsm.config.storage.s3.sse.kms.key.id",
        "",
        "The key for aws:kms; empty: the server's default.",
    )
};

pub(super) const TRUST_STORE: Setting = text(
    "rsm.config.storage.ssl.truststore.location",
    "",
    "PEM file with the authorities of the bucket's server; empty: those of the system.",
);

pub(super) const ROOT: Setting = text(
    "rsm.config.storage.root",
    "",
    "A directory that stands in for the bucket; it must exist, and all brokers must share it.",
);

pub(super) const PREFIX: Setting = Setting {
    apply: Apply::Text(|_, text| {
        let is_plain = |part: &str| {
            !matches!(part, "" | "." | "..")
                && part.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.=".contains(&it))
        };
        let text = text.trim_matches('/');
        let is_valid = text.is_empty() || text.len() <= 256 && text.split('/').all(is_plain);
        is_valid.then_some(()).ok_or(
            "write up to 256 letters, digits, '-', '_', '.' and '=', with '/' between names".into(),
        )
    }),
    ..text(
        "rsm.config.key.prefix",
        "",
        "The directory in the bucket that holds all objects; it must never change.",
    )
};

#[test]
fn a_bucket_needs_its_endpoint_and_keys_and_never_shows_them() {
    let resolve = |more: &str| {
        let text = format!("{}=true\n{}=b\n{more}", ENABLE.name, BUCKET.name);
        super::resolve(super::Inputs { file: Some(("f".into(), text)), ..Default::default() })
    };
    let problems = resolve("").unwrap_err().to_string();
    assert!([ENDPOINT, KEY_ID, SECRET].iter().all(|row| problems.contains(row.name)), "{problems}");
    let keys = format!("{}=the-id\n{}=the-secret\n{}=", KEY_ID.name, SECRET.name, ENDPOINT.name);
    let resolved = resolve(&format!("{keys}https://s3.example")).unwrap();
    let all = format!("{resolved:?} {:?}", resolved.described());
    assert!(!all.contains("the-id") && !all.contains("the-secret"));
    let Some(Location::S3(s3)) = resolved.bucket().map(|it| &it.location) else {
        panic!("no bucket")
    };
    assert_eq!((s3.secret.expose_text(), resolved.config.has_bucket), ("the-secret", true));
    for wrong in
        ["s3.example", "ftp://s3.example", "https://a:b@s3.example", "http://127.0.0.1:9000"]
    {
        assert!(resolve(&format!("{keys}{wrong}")).is_err(), "{wrong}");
    }
    assert!(resolve(&format!("{keys}https://s3.example\n{}=a/../b", PREFIX.name)).is_err());
}

#[test]
fn no_level_overrules_a_read_only_bucket() {
    let level = |text: Option<&str>| {
        text.map(|it| (READ_ONLY.name.into(), it.into())).into_iter().collect()
    };
    let is_read_only = |own, all| {
        let dynamic = Dynamic { own: level(own), all: level(all), ..Dynamic::default() };
        TieringConfig::default().in_force(&dynamic).is_read_only
    };
    assert!(is_read_only(Some("false"), Some("true")) && is_read_only(Some("true"), Some("false")));
    assert!(!is_read_only(None, Some("false")));
}

#[test]
fn encryption_is_obeyed_or_stops_the_start() {
    let resolve = |place: &str, more: &str| {
        let text = format!("{}=true\n{place}\n{more}", ENABLE.name);
        let resolved =
            super::resolve(super::Inputs { file: Some(("f".into(), text)), ..Default::default() });
        resolved.map(|it| it.bucket().cloned()).map_err(|it| it.to_string())
    };
    let s3 = format!(
        "{}=b\n{}=https://s3.example\n{}=keys",
        BUCKET.name, ENDPOINT.name, CREDENTIALS_FILE.name
    );
    for unmet in [
        "rsm.config.encryption.enabled=true",
        "rsm.config.storage.s3.sse.customer.key=k",
        "rsm.config.storage.s3.server.side.encrytion=AES256",
        "rsm.config.storage.s3.serverSideEncryption=yes",
        "confluent.tier.s3.sse.algorithm=AES256",
    ] {
        assert!(resolve(&s3, unmet).unwrap_err().contains("plain text"), "{unmet}");
        assert_eq!(resolve("", unmet), Ok(None), "nothing is uploaded");
    }
    assert!(
        resolve(&s3, "rsm.config.encryption.enabled=false\nrsm.config.encryption.key.pair.id=a")
            .is_ok()
    );
    let (kms, key) = (format!("{}=aws:kms", ENCRYPTION.name), format!("{}=k", KMS_KEY_ID.name));
    let Location::S3(both) = resolve(&s3, &format!("{kms}\n{key}")).unwrap().unwrap().location
    else {
        panic!("no bucket")
    };
    assert_eq!((&*both.encryption, &*both.kms_key_id), ("aws:kms", "k"));
    assert!(resolve(&s3, &key).is_err() && resolve(&format!("{}=/d", ROOT.name), &kms).is_err());
    assert!(resolve(&s3, &format!("{}=aes", ENCRYPTION.name)).is_err());
}
