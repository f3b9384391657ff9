//! One shard with two log directories, both under load, of which the second is frozen.

use std::path::Path;
use std::thread;
use std::time::Duration;

use wire::describe_log_dirs::DescribeLogDirsRequest;

use super::loop_disk::LoopDisk;
use super::{Args, Felt, Name, single};
use crate::broker::{Launcher, OwnArgs};
use crate::connection::Client;
use crate::device::Device;
use crate::error::PerfError;
use crate::machine;
use crate::produce::{Acks, LoadArgs, measure};
use crate::topic::{self, Topic};
use crate::units::{self, Rate};

/// How long the second disk is frozen.
const FREEZE: Duration = Duration::from_secs(5);
/// The load is measured for this long before and after.
const MARGIN: Duration = Duration::from_millis(500);
/// Room on the second disk beside the records, for the journal and the broker's reserve.
const SPARE_BYTES: u64 = 4 << 30;

/// Measures the latency of a partition on the sound disk.
pub fn run(args: &Args, own: &OwnArgs) -> Result<Felt, PerfError> {
    let calm = LoadArgs { connections: 2, ..single::load(args) };
    let disturbed = LoadArgs { seconds: FREEZE + 2 * MARGIN, ..calm.clone() };
    let bytes = args.rate * calm.size as f64 * (calm.seconds + disturbed.seconds).as_secs_f64();
    // Declared before the broker, so that it is unmounted after the broker has ended.
    let mut disk = LoopDisk::mount(own.data.as_deref(), SPARE_BYTES + bytes as u64)?;
    let second = disk.path().join("data");
    // With more shards the two partitions might not share a thread.
    let mut launcher = Launcher::new(&OwnArgs { shards: Some(1), ..own.clone() })?;
    launcher.add_log_dir(&second);
    let mut broker = launcher.start()?;
    let [sound, frozen] = topics(&mut broker.connect()?, &second)?;
    let put = |load: &LoadArgs, topic: &Topic| {
        let rate = Rate::PerSecond(args.rate / 2.0);
        let measured = measure(load, topic, rate, Acks::All, false, &[])?;
        measured.verify().map(|()| measured.outcome.timings)
    };
    let put_both = |load: &LoadArgs| {
        thread::scope(|scope| {
            let other = scope.spawn(|| put(load, &frozen));
            Ok::<_, PerfError>([put(load, &sound)?, other.join().expect("no load panics")?])
        })
    };
    let device = Device::under(&launcher.data());
    device.quiesce()?;
    let [before, _] = put_both(&calm)?;
    let (timings, device_stall) = thread::scope(|scope| {
        let load = scope.spawn(|| device.watch(|| put_both(&disturbed)));
        thread::sleep(disturbed.warm_up + MARGIN);
        disk.freeze(FREEZE).map(|()| load.join().expect("no load panics"))
    })?;
    let [on_sound, on_frozen] = timings?;
    Ok(Felt {
        name: Name::FrozenDisk,
        calm: before.response,
        disturbed: on_sound.response,
        send_delay: on_sound.delay,
        device_stall,
        peak_resident_bytes: machine::process_memory(broker.pid(), "VmHWM"),
        note: Some(format!(
            "frozen-disk shows the sound disk. On the frozen one the max latency was {}.",
            units::time(on_frozen.response.max())
        )),
    })
}

/// A topic in the first log directory, and one in `second`.
fn topics(client: &mut Client, second: &Path) -> Result<[Topic; 2], PerfError> {
    // A new partition goes to the directory with the fewest.
    let mut create = |name| {
        let topic = topic::create(client, name, 1, &[])?;
        // A partition gets its directory no later than with its first record.
        crate::fetch::fill(&topic, 1).map(|()| topic)
    };
    let [one, other] = [create("perf-disk-a")?, create("perf-disk-b")?];
    let response = client.call(&DescribeLogDirsRequest { topics: None })?;
    let dir = response.results.iter().find(|dir| Path::new(&*dir.log_dir) == second);
    let is_there = |topic: &Topic| {
        dir.as_ref().is_some_and(|dir| dir.topics.iter().any(|found| found.name == topic.name))
    };
    match (is_there(&one), is_there(&other)) {
        (false, true) => Ok([one, other]),
        (true, false) => Ok([other, one]),
        _ => Err(PerfError::Broker("it put both partitions into one log directory".into())),
    }
}
