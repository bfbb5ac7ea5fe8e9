//! `highwater dev completions` and `highwater dev man`: shell completions and manual pages, generated from the command line's definition.

use clap::{Args, Command};
use clap_complete::Shell;
use highwater_core::error::{Error, Result};
use std::path::PathBuf;

/// Help text: where each shell looks for the script.
pub const COMPLETIONS_HELP: &str = "\
bash: highwater dev completions bash > ~/.local/share/bash-completion/completions/highwater
zsh:  highwater dev completions zsh > a folder of $fpath, as _highwater
fish: highwater dev completions fish > ~/.config/fish/completions/highwater.fish";

/// Arguments of `dev completions`.
#[derive(Debug, Args)]
pub struct CompletionArguments {
    /// Shell to generate the script for
    shell: Shell,
}

/// Arguments of `dev man`.
#[derive(Debug, Args)]
pub struct ManArguments {
    /// Create this directory and write a man page for each command into it; otherwise the main page is printed
    dir: Option<PathBuf>,
}

/// Prints the completion script of a shell.
pub fn completions(mut command: Command, arguments: &CompletionArguments) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut command, "highwater", &mut script);
    print(script)
}

/// Prints the manual page, or writes one for each command.
pub fn man(command: Command, arguments: &ManArguments) -> Result<()> {
    let Some(dir) = &arguments.dir else {
        let mut page = Vec::new();
        clap_mangen::Man::new(command)
            .render(&mut page)
            .map_err(|error| Error::internal(format!("the man page cannot be written: {error}")))?;
        return print(page);
    };
    let failed = |error: std::io::Error| Error::unavailable(format!("{}: {error}", dir.display())).caused_by(error);
    std::fs::create_dir_all(dir).map_err(failed)?;
    clap_mangen::generate_to(command, dir).map_err(failed)
}

fn print(text: Vec<u8>) -> Result<()> {
    super::print_line(String::from_utf8_lossy(&text).trim_end())
}
