//! `perf worker`: carries out the orders on its standard input, and ends with that input, also in the middle of a turn.

use std::io::{self, BufRead, Write};
use std::sync::mpsc::{self, Receiver};
use std::thread;

use super::messages::{self, GREETING, HEARTBEAT, Order, Reply, Share};
use super::survey;
use crate::acks::metrics;
use crate::connection::connect;
use crate::error::PerfError;
use crate::load::Clock;
use crate::machine::{self, Noise};
use crate::produce::measure_from;
use crate::topic;

/// Runs the command.
pub fn run() -> Result<(), PerfError> {
    println!("{GREETING}{}", messages::version());
    let (sender, orders) = mpsc::channel();
    thread::spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            match serde_json::from_str(&line) {
                Ok(order) => _ = sender.send(order),
                // The error could quote a secret.
                Err(_) => reply(&Reply::Failed("an order is not understood".into())),
            }
        }
        std::process::exit(0);
    });
    thread::spawn(|| {
        loop {
            thread::sleep(HEARTBEAT);
            reply(&Reply::Alive);
        }
    });
    while let Ok(order) = orders.recv() {
        reply(&carry_out(order, &orders).unwrap_or_else(|error| Reply::Failed(error.to_string())));
    }
    Ok(())
}

fn reply(reply: &Reply) {
    let line = serde_json::to_string(reply).expect("its keys are texts") + "\n";
    if io::stdout().lock().write_all(line.as_bytes()).is_err() {
        std::process::exit(1);
    }
}

fn carry_out(order: Order, orders: &Receiver<Order>) -> Result<Reply, PerfError> {
    let text = |error: PerfError| error.to_string();
    Ok(match order {
        Order::Describe => Reply::Machine(machine::hardware()),
        Order::Access(access) => access.install().map(|()| Reply::Done)?,
        Order::Prepare(share) => take_turn(&share, orders)?,
        Order::Start { .. } => return Err(PerfError::Usage("no turn is prepared".into())),
        Order::MeasureDisk(dir) => Reply::Disk(survey::disk(dir).map_err(text)),
        Order::MeasureNetwork(route) => Reply::Network(survey::network(&route).map_err(text)),
        Order::FindOwn(brokers) => Reply::Own(survey::own(brokers)),
        Order::ReadPage(url) => Reply::Page(metrics::read_page(&url)),
    })
}

fn take_turn(share: &Share, orders: &Receiver<Order>) -> Result<Reply, PerfError> {
    let ((number, count), each) = (share.worker, share.load.partitions as usize);
    let mut client = connect(&share.bootstrap)?;
    let part = |name: &String| {
        Ok(topic::wait(&mut client, name, each * count)?.part(each * number..each * (number + 1)))
    };
    let topics = share.topics.iter().map(part).collect::<Result<Vec<_>, PerfError>>()?;
    let mut noise = None;
    let start = || {
        reply(&Reply::Done);
        let Ok(Order::Start { after }) = orders.recv() else {
            return Err(PerfError::Usage("a prepared turn was not started".into()));
        };
        let clock = Clock::starting(after);
        noise = Some(Noise::watch(&[]));
        Ok(clock)
    };
    let measured =
        measure_from(&share.load, &topics, (share.rate, share.acks), share.consumes, &[], start)?;
    Ok(Reply::Measured(Box::new(measured), noise.expect("it has started").since()))
}
