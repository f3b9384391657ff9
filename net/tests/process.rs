//! Tests that change their whole process: its signals and its limits. They run one after the other,
//! without the test harness, whose main thread would take the signals.

#[path = "process/descriptors.rs"]
mod descriptors;
#[path = "process/stop.rs"]
mod stop;

fn main() {
    stop::the_second_signal_ends_the_process();
    descriptors::accepting_waits_for_descriptors();
    println!("test signals, descriptors ... ok");
}
