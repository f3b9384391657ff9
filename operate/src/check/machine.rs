//! The kernel's view of a machine: `/proc` and `/sys` below a root. All paths leave that root out.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Most layers of block devices that are followed below a file system.
pub(super) const LAYERS_MAX: usize = 8;

/// A machine, by the absolute path of its root directory. The path has no symbolic links.
#[derive(Debug)]
pub(crate) struct Machine(pub PathBuf);

/// A line of `mountinfo`.
pub(super) struct Mount {
    pub point: String,
    pub kind: String,
    pub source: String,
    /// The device as `MAJOR:MINOR`.
    number: String,
    /// The options of the mount and of its file system.
    pub options: Vec<String>,
}

/// A whole block device: never a partition.
#[derive(Clone)]
pub(super) struct Device {
    pub name: String,
    /// The devices that dm or md builds it from.
    pub below: Vec<Device>,
}

impl Device {
    /// The path of one of its attributes.
    pub(super) fn file(&self, name: &str) -> String {
        format!("/sys/block/{}/{name}", self.name)
    }

    /// This device and all below it, each once.
    pub(super) fn stack(&self) -> Vec<&Device> {
        let mut all = vec![self];
        for device in self.below.iter().flat_map(Device::stack) {
            if all.iter().all(|known| known.name != device.name) {
                all.push(device);
            }
        }
        all
    }
}

impl Machine {
    fn at(&self, path: impl AsRef<Path>) -> PathBuf {
        self.0.join(path.as_ref().strip_prefix("/").unwrap_or(path.as_ref()))
    }

    /// The trimmed text of a file; empty if it cannot be read.
    pub(super) fn read(&self, file: impl AsRef<Path>) -> String {
        String::from_utf8_lossy(&fs::read(self.at(file)).unwrap_or_default()).trim().into()
    }

    /// The rest of the first line that begins with `key`; empty if there is none.
    pub(super) fn field(&self, file: impl AsRef<Path>, key: &str) -> String {
        self.read(file).lines().find_map(|line| line.strip_prefix(key)).unwrap_or("").trim().into()
    }

    pub(super) fn write(&self, file: &Path, value: &str) -> io::Result<()> {
        OpenOptions::new()
            .write(true)
            .truncate(true)
            .open(self.at(file))?
            .write_all(value.as_bytes())
    }

    /// The names in a directory, with `cpu2` before `cpu10`.
    pub(super) fn list(&self, dir: impl AsRef<Path>) -> Vec<String> {
        let entries = fs::read_dir(self.at(dir)).into_iter().flatten().flatten();
        let mut names: Vec<_> =
            entries.filter_map(|it| it.file_name().into_string().ok()).collect();
        names.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
        names
    }

    fn follow(&self, path: impl AsRef<Path>) -> Option<PathBuf> {
        Some(Path::new("/").join(self.at(path).canonicalize().ok()?.strip_prefix(&self.0).ok()?))
    }

    /// The attribute `name` of a device, or of the nearest device on its bus that has one.
    pub(super) fn inherited(&self, device: &str, name: &str) -> Option<PathBuf> {
        self.follow(device)?.ancestors().map(|dir| dir.join(name)).find(|it| self.at(it).exists())
    }

    /// The directories in `/proc` of the processes with this name.
    pub(super) fn processes(&self, name: &str) -> Vec<String> {
        let all = self.list("/proc").into_iter().map(|id| format!("/proc/{id}"));
        all.filter(|dir| self.read(format!("{dir}/comm")) == name).collect()
    }

    /// The mount that holds an absolute path without symbolic links.
    pub(super) fn mount(&self, path: &Path) -> Option<Mount> {
        let parse = |line: &str| {
            let (mount, system) = line.split_once(" - ")?;
            let (mut mount, mut system) = (mount.split(' '), system.split(' '));
            let (number, point) = (mount.nth(2)?.into(), mount.nth(1)?.replace("\\040", " "));
            let (kind, source) = (system.next()?.into(), system.next()?.into());
            let options = mount.next()?.split(',').chain(system.next()?.split(','));
            Some(Mount { point, kind, source, number, options: options.map(Into::into).collect() })
        };
        let text = self.read("/proc/self/mountinfo");
        let above = text.lines().filter_map(parse).filter(|mount| path.starts_with(&mount.point));
        // Among mounts on one point, the last hides the others.
        above.max_by_key(|mount| mount.point.len())
    }

    /// The device of a mount. Btrfs makes up its number, so the source's name is the second try.
    pub(super) fn device(&self, mount: &Mount) -> Option<Device> {
        self.device_at(&Path::new("/sys/dev/block").join(&mount.number), LAYERS_MAX).or_else(|| {
            let source = self.follow(&mount.source)?;
            self.device_at(&Path::new("/sys/class/block").join(source.file_name()?), LAYERS_MAX)
        })
    }

    fn device_at(&self, link: &Path, layers: usize) -> Option<Device> {
        let (mut dir, layers) = (self.follow(link)?, layers.checked_sub(1)?);
        if self.at(dir.join("partition")).exists() {
            dir.pop();
        }
        let links = dir.join("slaves");
        let names = self.list(&links);
        let below = names.iter().filter_map(|name| self.device_at(&links.join(name), layers));
        Some(Device { name: dir.file_name()?.to_str()?.into(), below: below.collect() })
    }
}
