//! `ringbolt completion` and `ringbolt man`. Both come from the definition of the command line.

use std::path::Path;

use super::{Outcome, command, output};

pub(super) fn completion(shell: clap_complete::Shell) -> Outcome {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "ringbolt", &mut script);
    output::write(&script).map(drop)
}

pub(super) fn man(dir: &Path) -> Outcome {
    let mut command = command().disable_help_subcommand(true);
    command.build();
    let written = std::fs::create_dir_all(dir).and_then(|()| pages(&command, dir));
    written.map_err(|error| format!("{}: {error}", dir.display()).into())
}

fn pages(command: &clap::Command, dir: &Path) -> std::io::Result<()> {
    let man = clap_mangen::Man::new(command.clone())
        .source(concat!("ringbolt ", env!("CARGO_PKG_VERSION")));
    let mut page = Vec::new();
    man.render(&mut page)?;
    // Examples and tables keep their lines.
    let page = String::from_utf8_lossy(&page).replace(".SH EXTRA\n", ".SH NOTES\n.nf\n");
    std::fs::write(dir.join(man.get_filename()), page)?;
    command.get_subcommands().filter(|it| !it.is_hide_set()).try_for_each(|it| pages(it, dir))
}
