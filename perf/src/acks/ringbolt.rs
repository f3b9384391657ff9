//! This broker as its users run it: alone, or as three nodes that are both broker and controller.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::key_store::KeyStore;
use super::system::{Prepared, Ways};
use crate::broker::binary;
use crate::error::{PerfError, system};

/// Prepares to start Ringbolt in `dir`. `ports`: each node's client, replica, controller and TLS port.
pub fn prepare(ways: &Ways, dir: &Path, ports: &[[u16; 4]]) -> Result<Prepared, PerfError> {
    let binary = binary(ways.ringbolt.as_deref())?;
    let version = Command::new(&binary).arg("--version").output();
    let version = version.map_err(system(format!("running {}", binary.display())))?;
    let version = String::from_utf8_lossy(&version.stdout).trim().to_owned();
    let voter = |(id, ports): (usize, &[u16; 4])| format!("{}@127.0.0.1:{}", id + 1, ports[2]);
    let voters: Vec<_> = ports.iter().enumerate().map(voter).collect();
    let mut lines = Vec::new();
    for (id, &[clients, replicas, coordinator, secure]) in ports.iter().enumerate() {
        let data = dir.join(format!("data-{}", id + 1));
        let settings = dir.join(format!("ringbolt-{}.properties", id + 1));
        let (secure, keys) = KeyStore::settings(ways.key_store.as_ref(), secure);
        let mut line = vec![binary.clone().into(), "broker".into()];
        let mut configure = |text: String| {
            line.extend(["--config".into(), settings.clone().into()]);
            fs::write(&settings, text + &keys).map_err(system("writing a node's settings"))
        };
        if ports.len() == 1 && secure.is_empty() {
            line.extend(["--listen".into(), format!("127.0.0.1:{clients}").into()]);
            line.extend(["--data".into(), data.into()]);
        } else if ports.len() == 1 {
            configure(format!(
                "listeners=PLAINTEXT://127.0.0.1:{clients}{secure}\nlog.dirs={}\n",
                data.display()
            ))?;
        } else {
            let text = format!(
                "node.id={}\nprocess.roles=broker,controller\ncluster.id=perf\n\
                 controller.quorum.voters={}\ncontroller.listener.names=CONTROLLER\n\
                 listeners=PLAINTEXT://127.0.0.1:{clients},REPLICATION://127.0.0.1:{replicas},\
                 CONTROLLER://127.0.0.1:{coordinator}{secure}\ninter.broker.listener.name=REPLICATION\n\
                 listener.security.protocol.map=PLAINTEXT:PLAINTEXT,REPLICATION:PLAINTEXT,\
                 CONTROLLER:PLAINTEXT,SSL:SSL\n\
                 default.replication.factor={}\nmin.insync.replicas=2\nlog.dirs={}\n",
                id + 1,
                voters.join(","),
                ports.len(),
                data.display(),
            );
            configure(text)?;
        }
        if let Some(shards) = ways.shards {
            line.extend(["--shards".into(), shards.to_string().into()]);
        }
        lines.push(line);
    }
    Ok(Prepared { about: format!("{version}, default settings except for prompt deletion"), lines })
}
