//! Gives the registry's tasks to one confined worker, in the order of their arrival.

use std::io;
use std::sync::mpsc::{self, Sender};

use registry::{Parser, Task};

use crate::schemas::worker::Worker;

type Reply = io::Result<Result<String, String>>;

/// The way to the thread that owns the worker. A worker ends with the thread that has started it.
pub(super) struct Queue(Sender<(Vec<u8>, Sender<Reply>)>);

pub(super) fn start(memory_bytes: usize) -> io::Result<Queue> {
    let (sender, tasks) = mpsc::channel::<(Vec<u8>, Sender<Reply>)>();
    std::thread::Builder::new().name("schema-parser".into()).spawn(move || {
        let mut worker = Worker::new(memory_bytes);
        for (task, reply) in tasks {
            _ = reply.send(worker.run(&task));
        }
    })?;
    Ok(Queue(sender))
}

impl Parser for Queue {
    fn run(&self, task: &Task) -> Reply {
        let (reply, replies) = mpsc::channel();
        self.0.send((serde_json::to_vec(task)?, reply)).map_err(io::Error::other)?;
        replies.recv().map_err(io::Error::other)?
    }
}
