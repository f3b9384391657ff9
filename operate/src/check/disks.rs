//! The checks of each log directory: its file system, and the devices below that.

use std::io::ErrorKind;
use std::path::Path;

use super::flush::Medium;
use super::machine::{Device, Machine, Mount};
use super::probes::Dir;
use super::{Finding, Level, Section};

/// A fuller volume gets a warning, in percent.
const USED_PERCENT_MAX: u64 = 85;

/// Returns a section for each directory, and the drives that they use.
pub(super) fn examine(
    machine: &Machine,
    dirs: &[Dir],
    is_installed: bool,
) -> (Vec<Section>, Vec<Device>) {
    let (mut sections, mut used) = (Vec::new(), Vec::<(Device, &Path)>::new());
    for dir in dirs {
        let mount = machine.mount(&dir.real);
        let top = mount.as_ref().and_then(|mount| machine.device(mount));
        let stack = top.as_ref().map(Device::stack).unwrap_or_default();
        let drives = stack.iter().copied().filter(|device| device.below.is_empty());
        let mut findings: Vec<_> = mount.iter().flat_map(file_system).collect();
        findings.extend(dir.space.map(space));
        findings.extend(access(machine, dir).filter(|_| is_installed));
        findings.push(flush(dir, drives.clone().map(|drive| medium(machine, drive)).max()));
        findings.extend(stack.iter().filter_map(|device| write_cache(machine, device)));
        for drive in drives {
            if let Some((_, other)) = used.iter().find(|(known, _)| known.name == drive.name) {
                let (name, other) = (&drive.name, other.display());
                let text = format!("{name} also holds {other}. Both slow down and fail together.");
                let remedy = "Give each of log.dirs a drive of its own.";
                findings.push(Finding::new("shared drive", Level::Warning, text).remedy(remedy));
            } else {
                findings.extend(scheduler(machine, drive));
                used.push((drive.clone(), &dir.named));
            }
        }
        sections.push(Section { subject: dir.named.display().to_string(), findings });
    }
    (sections, used.into_iter().map(|(drive, _)| drive).collect())
}

/// A path as one word of a shell.
fn quoted(path: &str) -> String {
    match path.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
        true => path.into(),
        false => format!("'{}'", path.replace('\'', r"'\''")),
    }
}

fn file_system(mount: &Mount) -> Vec<Finding> {
    let Mount { point, kind, source, options, .. } = mount;
    let (level, harm) = match kind.split('.').next().unwrap_or_default() {
        "xfs" | "ext4" => (Level::Ok, ""),
        "tmpfs" | "ramfs" => (Level::Danger, " It is memory: a reboot loses every record."),
        "overlay" => (Level::Warning, " The records vanish with the container."),
        "nfs" | "nfs4" | "cifs" | "smb3" | "ceph" | "9p" | "virtiofs" | "fuse" | "fuseblk" => {
            (Level::Warning, " Flushes and locks depend on a server.")
        }
        "btrfs" | "zfs" | "bcachefs" => (Level::Note, " Copy on write adds work to each flush."),
        _ => (Level::Note, " This check does not know it."),
    };
    let mut first =
        Finding::new("file system", level, format!("{kind} on {source} at {point}.{harm}"));
    first.remedy =
        (level > Level::Note).then(|| "Put log.dirs on a drive with XFS or ext4.".into());
    let option = |option: &String| {
        let (level, harm, better) = match option.as_str() {
            "nobarrier" | "barrier=0" => {
                (Level::Danger, "Flushes do not reach the drive", Some("barrier"))
            }
            "volatile" | "fsync=volatile" => (Level::Danger, "Flushes do nothing", None),
            "ro" => (Level::Danger, "No write succeeds; dmesg may say why", Some("rw")),
            "sync" => (Level::Warning, "Every write waits for the drive", Some("async")),
            "data=journal" => (Level::Warning, "Every byte is written twice", None),
            "discard" => {
                (Level::Note, "Deletions can delay flushes; fstrim.timer avoids that", None)
            }
            _ => return None,
        };
        let remedy = match better {
            Some(it) => format!("mount -o remount,{it} {}    # also in /etc/fstab", quoted(point)),
            None => format!("Remove {option} in /etc/fstab, and mount {point} anew."),
        };
        Some(Finding::new("mount", level, format!("Option {option}. {harm}.")).remedy(remedy))
    };
    let options: std::collections::BTreeSet<_> = options.iter().collect();
    [first].into_iter().chain(options.into_iter().filter_map(option)).collect()
}

fn space((usable, total): (u64, u64)) -> Finding {
    let gib = |bytes| bytes as f64 / f64::from(1 << 30);
    let text = format!("{:.2} of {:.2} GiB are free.", gib(usable), gib(total));
    match usable < total / 100 * (100 - USED_PERCENT_MAX) {
        true => Finding::new("space", Level::Warning, text + " A full volume refuses records.")
            .remedy("ringbolt help incidents    # disk full"),
        false => Finding::new("space", Level::Ok, text),
    }
}

/// Finds a directory that the package's unit cannot use.
fn access(machine: &Machine, dir: &Dir) -> Option<Finding> {
    let hidden = ["/home", "/root", "/tmp", "/var/tmp", "/usr", "/etc", "/boot"];
    if let Some(top) = hidden.iter().find(|top| dir.real.starts_with(top)) {
        let text = format!("The unit keeps the node from writing to {top}.");
        let remedy = "Mount the drive elsewhere, for example below /srv.";
        return Some(Finding::new("access", Level::Danger, text).remedy(remedy));
    }
    let user: u32 = machine.field("/etc/passwd", "ringbolt:").split(':').nth(1)?.parse().ok()?;
    // At each start, systemd gives the state directory to the user.
    (dir.owner? != user && dir.real != Path::new("/var/lib/ringbolt")).then(|| {
        let text = format!("The user ringbolt does not own {}.", dir.real.display());
        let named = quoted(&dir.named.to_string_lossy());
        let remedy = format!("mkdir -p {named} && chown -R ringbolt: {named}");
        Finding::new("access", Level::Danger, text).remedy(remedy)
    })
}

fn flush(dir: &Dir, medium: Option<Medium>) -> Finding {
    let error = match &dir.flushes {
        Ok(flushes) => return flushes.finding(medium.unwrap_or(Medium::Unknown)),
        Err(error) => error,
    };
    let (level, remedy) = match error.kind() {
        ErrorKind::PermissionDenied => {
            (Level::Warning, "Run the check as root or as the node's user.")
        }
        ErrorKind::NotADirectory => (Level::Danger, "Name a directory in log.dirs."),
        _ => (Level::Danger, "ringbolt help incidents    # disk full, dead disk"),
    };
    let text = format!("A trial write in {} failed: {error}.", dir.real.display());
    Finding::new("flush", level, text).remedy(remedy)
}

fn medium(machine: &Machine, drive: &Device) -> Medium {
    let is_guest = machine.field("/proc/cpuinfo", "flags").contains("hypervisor");
    if is_guest || !["sd", "nvme", "mmcblk"].iter().any(|it| drive.name.starts_with(it)) {
        Medium::Unknown
    } else if machine.read(drive.file("queue/rotational")) == "1" {
        Medium::Platter
    } else if machine.read(drive.file("queue/write_cache")) == "write through" {
        Medium::ProtectedFlash
    } else {
        Medium::Flash
    }
}

/// `write through` in `queue/write_cache` turns no cache off: it makes the kernel drop all flushes.
fn write_cache(machine: &Machine, device: &Device) -> Option<Finding> {
    let (name, file) = (&device.name, device.file("queue/write_cache"));
    let scsi = device.file("device/scsi_disk");
    let mut claims = vec![device.file("cache_type")];
    claims.extend(machine.list(&scsi).iter().map(|id| format!("{scsi}/{id}/cache_type")));
    claims.extend(device.below.iter().map(|below| below.file("queue/write_cache")));
    let is_volatile = name.starts_with("loop")
        || claims.iter().any(|claim| machine.read(claim).starts_with("write back"));
    let found = |level, text| Finding::new("write cache", level, format!("{name} {text}."));
    Some(match machine.read(&file).as_str() {
        "write through" if is_volatile => {
            found(Level::Danger, "has a volatile cache, but the kernel sends it no flushes")
                .write(file, "write back")
        }
        _ if !device.below.is_empty() => return None,
        "write through" => found(Level::Ok, "reports no volatile cache"),
        "write back" => found(Level::Ok, "has a volatile cache, and the kernel flushes it"),
        _ => return None,
    })
}

fn scheduler(machine: &Machine, drive: &Device) -> Option<Finding> {
    let file = drive.file("queue/scheduler");
    let offered = machine.read(&file);
    let current = offered.split(['[', ']']).nth(1)?;
    let (wanted, why) = match medium(machine, drive) {
        Medium::Platter => ("mq-deadline", "A platter needs sorted requests with a deadline."),
        _ => ("none", "The drive orders requests itself, so a scheduler only adds work."),
    };
    let text = format!("{} uses {current}.", drive.name);
    Some(match current == wanted || !offered.contains(wanted) {
        true => Finding::new("scheduler", Level::Ok, text),
        false => {
            Finding::new("scheduler", Level::Warning, format!("{text} {why}")).write(file, wanted)
        }
    })
}
