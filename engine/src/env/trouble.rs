//! Classifies errors of the operating system. Most errors are final for the device. A full device
//! and a process without descriptors, threads or memory are not, and must not be treated as a device failure.

use std::io;
use std::time::Duration;

use super::Env;

/// Pause before something is opened again after the process ran out of descriptors.
const DESCRIPTOR_PAUSE: Duration = Duration::from_millis(100);

/// The class of an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorClass {
    /// The device has no room (ENOSPC, EDQUOT). Its data is intact. The exception is a sync that
    /// fails this way: then the device has lost data.
    Full,
    /// The process or the system is out of descriptors (EMFILE, ENFILE), memory (ENOMEM) or threads
    /// (EAGAIN, ECANCELED). A later retry works.
    Descriptors,
    /// Anything else: the device's content is no longer known.
    Device,
}

impl ErrorClass {
    /// The class of `error`.
    pub fn of(error: &io::Error) -> ErrorClass {
        use nix::libc::{EAGAIN, ECANCELED, EMFILE, ENFILE, ENOMEM};
        let is_shortage =
            matches!(error.raw_os_error(), Some(EMFILE | ENFILE | ENOMEM | EAGAIN | ECANCELED));
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ErrorClass::Full,
            _ if is_shortage => ErrorClass::Descriptors,
            _ => ErrorClass::Device,
        }
    }
}

/// Whether a read has failed because of its place: a bad sector, or a checksum of the file system or the device.
/// Writing the place again may mend it.
pub fn is_unreadable(error: &io::Error) -> bool {
    use nix::libc::{EBADMSG, EILSEQ, EIO, ENODATA, EUCLEAN};
    matches!(error.raw_os_error(), Some(EIO | EBADMSG | EILSEQ | ENODATA | EUCLEAN))
}

/// Retries `what` until the process has a descriptor for it. Not for maintenance that frees
/// descriptors.
pub async fn retry_on_emfile<E: Env, T>(
    env: &E,
    what: impl AsyncFn() -> io::Result<T>,
) -> io::Result<T> {
    loop {
        match what().await {
            Err(error) if ErrorClass::of(&error) == ErrorClass::Descriptors => {
                tracing::warn!(%error, "out of file descriptors, threads or memory; waiting");
                env.sleep_until(env.now().after(DESCRIPTOR_PAUSE)).await;
            }
            done => return done,
        }
    }
}
