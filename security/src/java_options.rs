//! The system properties in `KAFKA_OPTS`, through which Kafka's users name a JAAS file, `krb5.conf`, a
//! proxy and the default trust store.

use crate::settings::Properties;

/// The variable that holds the options.
pub const VARIABLE: &str = "KAFKA_OPTS";
/// The property, and the setting, that names a JAAS file.
pub const JAAS_FILE: &str = "java.security.auth.login.config";

/// Each `-Dname=value` under the key `-Dname`. Like Kafka's scripts, it splits at blanks.
pub fn parse(options: &str) -> Properties {
    let mut properties = Properties::new();
    for option in options.split_whitespace().filter(|option| option.starts_with("-D")) {
        let (key, value) = option.split_once('=').unwrap_or((option, ""));
        properties.insert(key.into(), value.into());
    }
    properties
}

/// The options of this process.
pub fn of_process() -> Properties {
    parse(&std::env::var(VARIABLE).unwrap_or_default())
}

/// The value of a system property, unless it is empty.
pub fn property<'a>(all: &'a Properties, name: &str) -> Option<&'a str> {
    Some(all.get(&format!("-D{name}"))?.expose_text()).filter(|value| !value.is_empty())
}

/// Passes `-Djava.security.krb5.conf` on to the Kerberos library, which reads only `KRB5_CONFIG`. Call it
/// first in `main`: it does nothing if that variable is set, or once a second thread runs.
#[allow(unsafe_code, reason = "it changes the environment")]
pub fn export_krb5_conf() {
    let is_alone = || std::fs::read_dir("/proc/self/task").is_ok_and(|all| all.count() == 1);
    if let Some(path) = property(&of_process(), "java.security.krb5.conf")
        && std::env::var_os("KRB5_CONFIG").is_none()
        && is_alone()
    {
        // SAFETY: no other thread exists that could read the environment.
        unsafe { std::env::set_var("KRB5_CONFIG", path) };
    }
}
