//! `ringbolt check security`: tells in plain words what a node's settings leave open, and to whom. It
//! loads certificates and JWKS as a start would. It does not see the ACLs and users in the metadata.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use security::java_options::JAAS_FILE;
use security::sasl::Mechanism;
use security::settings::{ExternalLogin, Inbound, Outbound};
use security::tls::{ClientAuth, TlsSettings};
use security::{Principal, Security, Settings};

use config::admin::{Console, HTTPS_LISTENER};
use config::{BrokerConfig, Resolved, Source, security_settings};

use crate::console::access::{self, Identity};

/// A certificate with fewer days left gets a warning.
const RENEW_DAYS: i64 = 30;

/// The result of the check.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// The text to print.
    pub text: String,
    /// How many findings leave the node open to other machines, or keep it from working.
    pub dangers: usize,
    warnings: usize,
}

/// Checks the settings at the time `now`, in seconds since 1970.
pub(crate) fn run(resolved: &Resolved, now: i64) -> Report {
    let (config, mut report) = (&resolved.config, Report::default());
    let (settings, cluster) = (&config.security, config.cluster.as_ref());
    let control = config::listeners::of_controller(config);
    let hosts = config::listeners::advertised_hosts(config);
    for listener in config.listeners.iter().chain(&control) {
        let (name, host, port) = (&listener.name, &listener.host, listener.port);
        let inbound = settings.listeners.get(name).cloned().unwrap_or_default();
        let (purpose, harm) = if control.contains(listener) {
            ("the controller", "pose as a node and change the cluster's metadata")
        } else if cluster.is_some_and(|cluster| cluster.peer_listener == *name) {
            ("replicas", "pose as a broker and copy every partition")
        } else {
            ("clients", "read, write and delete everything")
        };
        report.head(&format!(
            "Listener {name}, for {purpose}: {} on {host}:{port}",
            inbound.protocol
        ));
        report.listener(settings, &inbound, is_local(host), harm);
        inbound.tls.iter().for_each(|tls| report.certificates(tls, now));
        if let Some((tls, host)) = inbound.tls.as_ref().zip(hosts.get(name))
            && tls.names_host(host) == Some(false)
        {
            report.warn(&format!(
                "The certificate does not name the advertised host {host}, so clients that check the host refuse it."
            ));
        }
    }
    if let Some(cluster) = cluster {
        report.head("Connections to other nodes");
        let is_far = !cluster.voters.iter().all(|(_, address)| is_local(host_of(address)));
        report.way(
            settings,
            "controllers",
            &settings.to_controllers,
            is_far,
            control.first().map(|it| &it.name),
        );
        if cluster.serves {
            report.way(
                settings,
                "brokers",
                &settings.to_brokers,
                is_far,
                Some(&cluster.peer_listener),
            );
        }
    }
    if let Some((host, port)) = &config.admin.listener {
        let address = &format!("{host}:{port}");
        let https = settings.listeners.get(HTTPS_LISTENER).filter(|_| config.admin.has_tls);
        let tls = https.and_then(|it| it.tls.as_ref());
        let protocol = if tls.is_some() { "HTTPS" } else { "HTTP" };
        report.head(&format!("Metrics and console: {protocol} on {address}"));
        tls.iter().for_each(|tls| report.certificates(tls, now));
        match is_local(host_of(address)) {
            true => report.say("Only this machine can connect."),
            false if tls.is_some_and(|it| it.client_auth == ClientAuth::Required) => {
                report.say("Only clients with a trusted certificate can connect.")
            }
            false if tls.is_some() => report.warn("Anybody who can connect reads the metrics."),
            false => {
                report.warn("Anybody who can connect reads the metrics, without TLS or a login.")
            }
        }
        report.console(config, is_local(host_of(address)));
    }
    #[cfg(feature = "registry")]
    report.registry(config);
    report.permissions(settings);
    report.files(resolved);
    report.text += &format!("\nDangers: {}. Warnings: {}.", report.dangers, report.warnings);
    report
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host.trim_matches(['[', ']']))
}

fn is_local(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

impl Report {
    fn head(&mut self, title: &str) {
        self.text += &format!("{}{title}\n", if self.text.is_empty() { "" } else { "\n" });
    }

    fn say(&mut self, sentence: &str) {
        self.text += &format!("  {sentence}\n");
    }

    fn warn(&mut self, sentence: &str) {
        self.find(false, sentence);
    }

    fn find(&mut self, is_danger: bool, sentence: &str) {
        *(if is_danger { &mut self.dangers } else { &mut self.warnings }) += 1;
        self.say(&format!("{}: {sentence}", if is_danger { "DANGER" } else { "warning" }));
    }

    fn listener(&mut self, settings: &Settings, inbound: &Inbound, is_local: bool, harm: &str) {
        let is_far = !is_local;
        self.say(if is_far {
            "Other machines can connect."
        } else {
            "Only this machine can connect."
        });
        if inbound.tls.is_none() {
            self.find(is_far, "Nothing is encrypted. Use SSL or SASL_SSL.");
        }
        for (mechanism, users) in &inbound.mechanisms {
            let users = match mechanism {
                Mechanism::Plain => format!("the users of the settings ({})", users.len()),
                Mechanism::Scram(_) => {
                    format!("the users of the settings ({}) and of the cluster", users.len())
                }
                Mechanism::OauthBearer => "the holders of signed tokens".into(),
                Mechanism::Gssapi => "the holders of Kerberos tickets".into(),
            };
            self.say(&format!("{} lets in {users}.", mechanism.name()));
            if inbound.tls.is_none()
                && matches!(mechanism, Mechanism::Plain | Mechanism::OauthBearer)
            {
                self.find(is_far, "Their passwords or tokens travel in clear text.");
            }
        }
        if let Some(oauth) = &inbound.oauth {
            if oauth.url.starts_with("http:") {
                self.warn("The JWKS comes without TLS, so the network can forge tokens.");
            }
            if oauth.issuer.is_none() || oauth.audiences.is_empty() {
                self.warn("Set sasl.oauthbearer.expected.issuer and .audience, or tokens for others may fit.");
            }
        }
        if inbound.tls.as_ref().is_some_and(|tls| tls.client_auth == ClientAuth::Required) {
            self.say("Every client shows a certificate of the trust store, or from one of its authorities.");
        } else if !inbound.protocol.has_sasl() {
            let anybody = "Anybody who connects is User:ANONYMOUS, and may";
            if !settings.authorizer || settings.super_users.contains(&Principal::anonymous().name) {
                self.find(is_far, &format!("{anybody} {harm}."));
            } else if settings.allow_if_no_acl {
                self.find(is_far, &format!("{anybody} {harm}, except where there is an ACL."));
            } else {
                self.warn(&format!("{anybody} do what ACLs allow to it or to User:*."));
            }
        }
    }

    fn console(&mut self, config: &BrokerConfig, is_local: bool) {
        let does = match access::mode(config, is_local) {
            Console::Read => "reads records and settings",
            Console::Write => {
                "reads and produces records, changes and deletes topics and resets groups"
            }
            _ => return self.say("The console is off."),
        };
        let anybody = |who| format!("Anybody who opens the console {does}, as {who}.");
        match Identity::of(config) {
            Identity::Missing => {
                return self.say("The console shows nothing, because a visitor cannot log in.");
            }
            Identity::Visitor(_) => self.say(&format!(
                "A visitor of the console {does}, with their own password and ACLs."
            )),
            Identity::Configured => {
                self.find(!is_local, &anybody("the client of admin.client.config"))
            }
            Identity::Anonymous(_) => self.find(!is_local, &anybody("User:ANONYMOUS")),
        }
        if !is_local && !config.admin.has_tls {
            self.find(true, "The console is plain HTTP: records and passwords travel in clear text. Set admin.listener=https://HOST:PORT, or keep it on loopback.");
        }
    }

    #[cfg(feature = "registry")]
    fn registry(&mut self, config: &BrokerConfig) {
        let Some(listener) = crate::built_in::listener(config) else { return };
        self.head(&format!("Schema registry on {}:{}", listener.host, listener.port));
        let (name, inbound, has_tls) =
            match crate::built_in::choose(config, listener.scheme.as_deref()) {
                Ok(chosen) => chosen,
                Err(why) => return self.find(true, &format!("The node does not start: {why}.")),
            };
        self.say(&format!("It has the users of the listener {name}."));
        let is_far = !is_local(&listener.host);
        let asks = inbound.tls.is_some_and(|tls| tls.client_auth == ClientAuth::Required);
        let settings = &config.security;
        let is_open = !settings.authorizer
            || settings.allow_if_no_acl
            || settings.super_users.contains(&Principal::anonymous().name);
        if !is_far {
            self.say("Only this machine can connect.");
        } else if inbound.protocol.has_sasl() && !has_tls {
            self.find(true, "It is plain HTTP, so passwords and tokens travel in clear text, also those of SCRAM users.");
        } else if !inbound.protocol.has_sasl() && !asks && is_open {
            self.find(
                true,
                "Anybody who connects is User:ANONYMOUS, and may read, add and delete schemas.",
            );
        } else if !has_tls {
            self.warn("Nothing is encrypted.");
        }
    }

    /// A store that cannot be read is reported by [`Report::files`].
    fn certificates(&mut self, tls: &TlsSettings, now: i64) {
        for (at, certificate) in tls.chain().unwrap_or_default().iter().enumerate() {
            let (subject, days) = (&certificate.subject, (certificate.not_after - now) / 86_400);
            let expires = format!("The certificate {subject} expires in {days} days.");
            if certificate.relies_on_sha1 {
                self.warn(&format!(
                    "The certificate {subject} is signed with SHA-1, which other nodes refuse."
                ));
            }
            if !certificate.is_valid_at(now) {
                let why =
                    if now < certificate.not_before { "is not valid yet" } else { "has expired" };
                self.find(true, &format!("The certificate {subject} {why}."));
            } else if days < RENEW_DAYS {
                self.warn(&expires);
            } else if at == 0 {
                self.say(&expires);
            }
        }
        for authority in tls.authorities().unwrap_or_default() {
            if authority.not_after < now + RENEW_DAYS * 86_400 {
                let subject = authority.subject;
                self.warn(&format!(
                    "The trusted certificate {subject} has less than {RENEW_DAYS} days left."
                ));
            }
        }
    }

    /// Assumes that the other nodes have the settings of this one. `own` is its listener of that kind.
    fn way(
        &mut self,
        settings: &Settings,
        to: &str,
        way: &Outbound,
        is_far: bool,
        own: Option<&String>,
    ) {
        let own = own.and_then(|name| settings.listeners.get(name));
        let asks = |tls: &TlsSettings| tls.client_auth != ClientAuth::None;
        let principal = match (&way.login, &way.external, &way.tls) {
            (Some(login), ..) => Some(Ok(Principal::of_user(&login.user))),
            (_, Some(ExternalLogin::Kerberos(kerberos)), _) => Some(kerberos.own_principal()),
            (_, Some(ExternalLogin::Bearer(bearer)), _) => {
                self.say(&format!(
                    "To {to} this node is the subject of a token from {}.",
                    bearer.url()
                ));
                None
            }
            (.., Some(tls)) if own.and_then(|own| own.tls.as_ref()).is_none_or(asks) => {
                Some(tls.own_principal())
            }
            _ => Some(Ok(Principal::anonymous())),
        };
        match principal.map(|principal| principal.map(|principal| principal.name)) {
            Some(Ok(name)) if settings.authorizer && !settings.super_users.contains(&name) => {
                self.find(true, &format!("To {to} this node is {name}, which super.users lacks."));
            }
            Some(Ok(name)) => self.say(&format!("To {to} this node is {name}.")),
            Some(Err(why)) => self.find(true, &format!("To {to} this node is nobody: {why}")),
            None => {}
        }
        if let (Some(login), Some(own)) = (&way.login, own) {
            let users = own.mechanisms.iter().find(|(mechanism, _)| *mechanism == login.mechanism);
            if users.and_then(|(_, users)| users.get(&login.user)) != Some(&login.password) {
                let (user, mechanism) = (&login.user, login.mechanism.name());
                self.warn(&format!("A new cluster needs user_{user} with its password in sasl.jaas.config of {mechanism}."));
            }
        }
        match &way.tls {
            None => self.find(is_far, &format!("Nothing is encrypted on the way to {to}.")),
            Some(tls) if tls.checks_host => {}
            Some(_) => self.warn(&format!(
                "Any trusted certificate can pose as one of the {to}: \
                 ssl.endpoint.identification.algorithm is empty."
            )),
        }
    }

    fn permissions(&mut self, settings: &Settings) {
        self.head("Permissions");
        if !settings.authorizer {
            return self
                .warn("Every client that gets in may do everything. Set authorizer.class.name.");
        }
        match settings.super_users.join("; ").as_str() {
            "" => self.warn("ACLs are enforced, but no super.users can write the first one."),
            users => self.say(&format!("ACLs are enforced, except on {users}.")),
        }
        if settings.allow_if_no_acl {
            self.warn("A resource without ACLs is open to all: allow.everyone.if.no.acl.found.");
        }
        let audit = settings.audit_file.as_deref().unwrap_or(Path::new("the log"));
        self.say(&format!("Denials and changes are written to {}.", audit.display()));
    }

    fn files(&mut self, resolved: &Resolved) {
        self.head("Files and settings");
        let settings = &resolved.config.security;
        match Security::load(settings) {
            Ok(_) => self.say("All keys and certificates that the settings name can be read."),
            Err(why) => self.find(true, &format!("The node will not start: {why}")),
        }
        let tls =
            settings.listeners.values().map(|it| &it.tls).chain([&settings.to_controllers.tls]);
        let keys = tls.flatten().filter_map(TlsSettings::key_file);
        let mut files: BTreeSet<_> = keys.map(|path| (path.to_owned(), "a private key")).collect();
        for shown in resolved.shown().filter(|shown| security_settings::is_secret(shown.name)) {
            if let Source::File { path, .. } = shown.source {
                files.insert((path, "secrets in clear text"));
            }
        }
        let keytabs =
            settings.listeners.values().filter_map(|it| it.kerberos.as_ref()?.keytab.clone());
        files.extend(keytabs.map(|path| (path, "Kerberos keys")));
        let jaas = resolved.shown().filter(|it| it.name == JAAS_FILE).filter_map(|it| it.value);
        files.extend(jaas.map(|path| (path.into(), "secrets in clear text")));
        for (path, content) in files {
            let holds = format!("{} holds {content}", path.display());
            match path.metadata().map(|it| it.permissions().mode() & 0o004 != 0) {
                Ok(true) => {
                    self.warn(&format!("{holds}, and every user may read it. Use chmod 600."))
                }
                Ok(false) => self.say(&format!("{holds}.")),
                Err(_) => {}
            }
        }
        resolved.warnings.iter().for_each(|warning| self.warn(warning));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use config::{Inputs, resolve};

    #[test]
    fn a_sound_node_has_no_danger_and_each_flaw_is_named() {
        const YEAR_2040: i64 = 2_208_988_800;
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../security/fixtures");
        let check = |flaw: &str, now| {
            let text = format!(
                "cluster.id=c\ncontroller.quorum.voters=1@h:3\nlisteners=A://h:1,R://h:2,C://h:3\n\
                 inter.broker.listener.name=R\ncontroller.listener.names=C\n\
                 listener.security.protocol.map=A:SSL,R:SSL,C:SSL\nssl.client.auth=required\n\
                 ssl.keystore.location={dir}/node.pem\nssl.truststore.location={dir}/ca.pem\n\
                 authorizer.class.name=StandardAuthorizer\nsuper.users=User:CN=node\n\
                 sasl.enabled.mechanisms=PLAIN\nsasl.jaas.config=PlainLoginModule required user_a=b;\n\
                 {flaw}"
            );
            run(
                &resolve(Inputs { file: Some(("f".into(), text)), ..Inputs::default() }).unwrap(),
                now,
            )
        };
        assert_eq!(check("", YEAR_2040).dangers, 0);
        assert!(
            check("", 3 * YEAR_2040).text.contains("DANGER: The certificate CN=node has expired")
        );
        for (flaw, dangers, expected) in [
            ("super.users=User:admin", 2, "is User:CN=node, which super.users lacks"),
            ("listener.name.r.ssl.client.auth=none", 1, "brokers this node is User:ANONYMOUS"),
            ("ssl.client.auth=requested\nauthorizer.class.name=", 3, "may pose as a node"),
            ("listener.security.protocol.map=A:SASL_PLAINTEXT,R:SSL,C:SSL", 2, "travel in clear"),
            ("ssl.truststore.location=/none", 1, "will not start"),
            ("admin.listener=:4", 0, "reads the metrics"),
            ("admin.listener=:4\nadmin.console=read", 0, "shows nothing"),
            ("admin.listener=:4\nadmin.console=read\nadmin.client.config=f", 2, "is plain HTTP"),
            ("admin.listener=https://:4\nadmin.console=read\nadmin.client.config=f", 1, "HTTPS on"),
            ("admin.listener=[::1]:4\nadmin.client.config=f", 0, "shows nothing"),
            (
                "admin.listener=[::1]:4\nadmin.client.config=f\nadmin.console=write",
                0,
                "groups, as the client",
            ),
        ] {
            let report = check(flaw, YEAR_2040);
            assert!(report.dangers == dangers && report.text.contains(expected), "{}", report.text);
        }
    }
}
