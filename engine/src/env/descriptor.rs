//! An open file that is closed on a blocking thread. The last close of a removed file frees its
//! blocks, and XFS trims a written one: both wait for the device.

use std::fs::File;
use std::ops::Deref;
use std::sync::Arc;

use super::pool::Pool;

/// The file, and the threads of its device.
#[derive(Debug)]
pub(super) struct Descriptor {
    file: Option<File>,
    threads: Arc<Pool>,
}

impl Descriptor {
    pub(super) fn new(file: File, threads: Arc<Pool>) -> Descriptor {
        Descriptor { file: Some(file), threads }
    }

    /// Closes it on the calling thread.
    pub(super) fn close(mut self) {
        self.file = None;
    }
}

impl Deref for Descriptor {
    type Target = File;

    fn deref(&self) -> &File {
        self.file.as_ref().expect("it is open until it is dropped")
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            self.threads.close(file);
        }
    }
}
