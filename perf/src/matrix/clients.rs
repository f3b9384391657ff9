//! Kafka's Java clients in one JVM, which runs the turns of all systems: see `Turns.java`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use super::workload::Workload;
use crate::acks::key_store::KeyStore;
use crate::acks::system::System;
use crate::error::{PerfError, named, system};
use crate::latency::Latencies;
use crate::machine;

/// The first records of a turn are not measured: they open connections and sessions.
const UNMEASURED: Duration = Duration::from_secs(1);

/// Ends when it is dropped.
pub struct Clients {
    child: Child,
    output: BufReader<ChildStdout>,
    key_store: KeyStore,
}

/// The measured part of a turn.
pub struct Measured {
    /// Until the last consumer had the last record.
    pub took: Duration,
    /// The CPU time of all nodes, and that of their JIT compilers.
    pub cpu: Duration,
    pub jit_cpu: Duration,
    pub acknowledged: Latencies,
    pub consumed: Latencies,
}

impl Clients {
    /// Starts them with Kafka's `jars`, and their files in `dir`.
    pub fn start(jars: &Path, dir: &Path, key_store: KeyStore) -> Result<Clients, PerfError> {
        let (source, log) = (dir.join("Turns.java"), dir.join("clients.log"));
        fs::write(&source, include_str!("Turns.java")).map_err(named("writing", &source))?;
        let mut java = Command::new("java");
        java.args([
            "-Xmx1g",
            "-XX:+UseSerialGC",
            "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
            "-cp",
        ]);
        java.arg(jars.join("*")).arg(source).stdin(Stdio::piped()).stdout(Stdio::piped());
        java.stderr(File::create(&log).map_err(named("writing", &log))?);
        let mut child = java.spawn().map_err(system("starting java"))?;
        let output = BufReader::new(child.stdout.take().expect("it is a pipe"));
        Ok(Clients { child, output, key_store })
    }

    /// Runs a workload on its topic for `time`.
    pub fn turn(
        &mut self,
        on: &System,
        workload: &Workload,
        acks: &str,
        time: Duration,
    ) -> Result<Measured, PerfError> {
        let Workload {
            name,
            partitions,
            busy,
            value_bytes,
            rate,
            consumers,
            codec,
            transaction,
            ..
        } = *workload;
        let records = |time: Duration| (time.as_secs_f64() * f64::from(rate)).ceil();
        let address = on.secure_address().filter(|_| workload.is_secure).unwrap_or(on.address());
        let mut pairs = vec![
            format!(
                "bootstrap.servers={address}\tacks={acks}\tcompression.type={codec}\ttopic={name}"
            ),
            format!("partitions={partitions}\tbusy={busy}\tkeyed={}", u8::from(workload.is_keyed)),
            format!(
                "size={value_bytes}\trate={rate}\tconsumers={consumers}\ttransaction={transaction}"
            ),
            format!("unmeasured={}\trecords={}", records(UNMEASURED.min(time)), records(time)),
        ];
        if workload.is_secure {
            pairs.push("security.protocol=SSL".into());
            pairs.extend(self.key_store.properties("truststore"));
        }
        if transaction > 0 {
            pairs.push(format!("transactional.id={name}\tisolation.level=read_committed"));
        }
        let input = self.child.stdin.as_mut().expect("it is a pipe");
        writeln!(input, "{}", pairs.join("\t")).map_err(system("writing to the Java clients"))?;
        let mut clocks_at = |word: &str| {
            let line = self.line()?;
            let cpu = machine::cpu_of(on.pids()).filter(|_| line == word);
            let cpu =
                cpu.ok_or_else(|| PerfError::Wrong(format!("{name} on {}: {line}", on.name)))?;
            Ok::<_, PerfError>((
                Instant::now(),
                cpu,
                machine::jit_cpu(on.pids()).unwrap_or_default(),
            ))
        };
        let (begun, ended) = (clocks_at("begun")?, clocks_at("ended")?);
        Ok(Measured {
            took: ended.0 - begun.0,
            cpu: ended.1 - begun.1,
            jit_cpu: ended.2.saturating_sub(begun.2),
            acknowledged: self.latencies()?,
            consumed: self.latencies()?,
        })
    }

    fn line(&mut self) -> Result<String, PerfError> {
        let mut line = String::new();
        match self.output.read_line(&mut line).map_err(system("reading from the Java clients"))? {
            0 => Err(PerfError::Wrong("the Java clients have ended; they need a JDK".into())),
            _ => Ok(line.trim_end().into()),
        }
    }

    fn latencies(&mut self) -> Result<Latencies, PerfError> {
        let mut latencies = Latencies::new();
        for word in self.line()?.split(' ') {
            latencies.record(
                word.parse().map_err(|_| PerfError::Wrong(format!("{word:?} is no latency")))?,
            );
        }
        Ok(latencies)
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
