//! This broker as its users run it: alone, or as three nodes that are both broker and controller.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::system::{Prepared, Ways};
use crate::broker::binary;
use crate::error::{PerfError, system};

/// Prepares to start Ringbolt in `dir`. `ports`: each node's client, replica and controller port.
pub fn prepare(ways: &Ways, dir: &Path, ports: &[[u16; 3]]) -> Result<Prepared, PerfError> {
    let binary = binary(ways.ringbolt.as_deref())?;
    let version = Command::new(&binary).arg("--version").output();
    let version = version.map_err(system(format!("running {}", binary.display())))?;
    let version = String::from_utf8_lossy(&version.stdout).trim().to_owned();
    let voter = |(id, ports): (usize, &[u16; 3])| format!("{}@127.0.0.1:{}", id + 1, ports[2]);
    let voters: Vec<_> = ports.iter().enumerate().map(voter).collect();
    let mut lines = Vec::new();
    for (id, &[clients, replicas, coordinator]) in ports.iter().enumerate() {
        let data = dir.join(format!("data-{}", id + 1));
        let mut line = vec![binary.clone().into(), "broker".into()];
        if ports.len() == 1 {
            line.extend(["--listen".into(), format!("127.0.0.1:{clients}").into()]);
            line.extend(["--data".into(), data.into()]);
        } else {
            let settings = dir.join(format!("ringbolt-{}.properties", id + 1));
            let text = format!(
                "node.id={}\nprocess.roles=broker,controller\ncluster.id=perf\n\
                 controller.quorum.voters={}\ncontroller.listener.names=CONTROLLER\n\
                 listeners=PLAINTEXT://127.0.0.1:{clients},REPLICATION://127.0.0.1:{replicas},\
                 CONTROLLER://127.0.0.1:{coordinator}\ninter.broker.listener.name=REPLICATION\n\
                 default.replication.factor={}\nmin.insync.replicas=2\nlog.dirs={}\n",
                id + 1,
                voters.join(","),
                ports.len(),
                data.display(),
            );
            fs::write(&settings, text).map_err(system("writing a node's settings"))?;
            line.extend(["--config".into(), settings.into()]);
        }
        if let Some(shards) = ways.shards {
            line.extend(["--shards".into(), shards.to_string().into()]);
        }
        lines.push(line);
    }
    Ok(Prepared { about: format!("{version}, default settings except for prompt deletion"), lines })
}
