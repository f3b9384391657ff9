//! The dynamic settings of this broker's key stores and trust stores.

use coordinator::cluster::Overrides;
use security::settings::Properties;
use security::{Settings, stores};

use crate::broker::options::Options;

/// The stores among these dynamic settings, if the broker's configuration allows them.
pub(crate) fn allowed(security: &Settings, dynamic: &Overrides) -> Result<Properties, String> {
    let given = stores::among(dynamic);
    stores::check(security, &security.allowed_store_files, &given).map(|()| given)
}

/// Whether a broker could use the stores of these dynamic settings. It reads them.
pub(crate) fn check(options: &Options, dynamic: &Overrides) -> Result<(), String> {
    options.security.check_stores(&allowed(&options.broker.security, dynamic)?)
}

/// Has new connections use the stores of these dynamic settings.
pub(crate) fn apply(options: &Options, dynamic: &Overrides) {
    let given = allowed(&options.broker.security, dynamic);
    if let Err(why) = given.and_then(|given| options.security.set_stores(given)) {
        tracing::warn!("the previous key and trust stores stay in use: {why}");
    }
}
