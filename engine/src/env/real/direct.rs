//! Reads past the page cache while their device does not sync. They go through the shard's ring.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use super::device::Device;
use super::file::has_not_run;
use super::{RealEnv, paced, syscalls};
use crate::env::descriptor::Descriptor;
use crate::env::read_buffer::ReadBuffer;
use crate::env::{BLOCK_ALIGN, Env, Slice};
use crate::wait::SemaphorePermit;

/// The direct descriptor of the file that a shard has last read on a device. The reader of a backlog comes back for it.
#[derive(Default)]
pub(super) struct Reopened(RefCell<Option<(Weak<Descriptor>, Arc<File>)>>);

impl Reopened {
    fn of(&self, file: &Arc<Descriptor>) -> Option<Arc<File>> {
        let mut last = self.0.borrow_mut();
        last.take_if(|(of, _)| of.as_ptr() != Arc::as_ptr(file));
        if last.is_none() {
            *last = Some((Arc::downgrade(file), paced::reopen_direct(file)?.into()));
        }
        last.as_ref().map(|(_, direct)| direct.clone())
    }

    /// Closes the descriptor if it is that of `file`, which must still be open.
    pub(super) fn forget(&self, file: &Arc<Descriptor>) {
        self.0.borrow_mut().take_if(|(of, _)| of.as_ptr() == Arc::as_ptr(file));
    }
}

/// A read that has its descriptor and its memory.
pub(super) struct DirectRead {
    env: RealEnv,
    device: Rc<Device>,
    /// It keeps the close of the direct descriptor from being the last one, which may wait for the device.
    file: Arc<Descriptor>,
    direct: Arc<File>,
    range: Range<u64>,
    buffer: ReadBuffer,
}

impl DirectRead {
    /// `None` if the file system has no direct I/O, or could make the shard wait for the descriptor. `buffer` has room for
    /// the [blocks](paced::blocks) of the range.
    pub(super) fn new(
        env: &RealEnv,
        device: &Rc<Device>,
        file: &Arc<Descriptor>,
        range: Range<u64>,
        buffer: ReadBuffer,
    ) -> Option<DirectRead> {
        let direct = device.is_local().then(|| device.reopened.of(file))??;
        let (env, device, file) = (env.clone(), device.clone(), file.clone());
        Some(DirectRead { env, device, file, direct, range, buffer })
    }

    /// The bytes of the range; fewer only at the end of the file.
    pub(super) async fn run(self, permit: Option<SemaphorePermit>) -> io::Result<Slice> {
        let DirectRead { env, device, file, direct, range, mut buffer } = self;
        let (skip, len) = (range.start as usize % BLOCK_ALIGN, (range.end - range.start) as usize);
        let (pos, blocks) = (range.start - skip as u64, paced::blocks(range.start, len));
        buffer.populate();
        let (begun, mut files, mut permit, mut done) = (env.now(), (direct, file), permit, 0);
        if let Some(ring) = env.ring() {
            // A submission waits for room in the device's queue, and the shard's other devices must not wait with it.
            let may_sleep = env.0.volumes.borrow().len() > 1;
            let read;
            (read, (buffer, files, permit)) =
                ring.read_direct((buffer, files, permit), blocks, pos, may_sleep).await;
            done = match read {
                Err(error) if has_not_run(&error) => 0,
                read => read?,
            };
        }
        // Only a blocking read tells the end of the file from a short result.
        if done < skip + len {
            let read = move || {
                syscalls::read_blocks(&files.0, &mut buffer[..blocks], pos)
                    .map(|done| (buffer, done, files))
            };
            (buffer, done, _) = device.threads.run(read).await?;
        }
        drop(permit);
        if let Some(scheduler) = &*device.scheduler.borrow() {
            scheduler.on_direct_read(done as u64, begun..env.now());
        }
        Ok(Slice::of_direct_read(buffer, skip.min(done)..done.min(skip + len)))
    }
}

#[test]
fn a_direct_descriptor_serves_its_own_file_until_that_is_forgotten() {
    use std::os::unix::fs::MetadataExt;
    let dir = std::env::current_exe().unwrap().with_file_name("");
    let threads = Arc::new(crate::env::pool::Pool::here(1).unwrap());
    let open =
        |()| Arc::new(Descriptor::new(tempfile::tempfile_in(&dir).unwrap(), threads.clone()));
    let ([one, other], reopened) = ([(); 2].map(open), Reopened::default());
    for file in [&one, &other, &one] {
        let direct = reopened.of(file).expect("the build directory allows direct I/O");
        assert_eq!(direct.metadata().unwrap().ino(), file.metadata().unwrap().ino());
        assert!(Arc::ptr_eq(&direct, &reopened.of(file).unwrap()));
    }
    let direct = Arc::downgrade(&reopened.of(&one).unwrap());
    reopened.forget(&other);
    assert_eq!(direct.strong_count(), 1);
    reopened.forget(&one);
    assert_eq!(direct.strong_count(), 0);
}
