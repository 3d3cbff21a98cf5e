//! Questions before something is lost or stopped.

use std::io;

use super::{
    escape_line,
    page::{Page, Tone},
    write_to_stderr,
};
use crate::error::{Result, io_error, refuse};

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Consent {
    /// Don't ask for confirmation.
    #[arg(short, long)]
    pub(crate) yes: bool,
}

impl Consent {
    /// Fails unless the user agrees to the consequence.
    pub(crate) fn confirm(self, consequence: &str) -> Result<()> {
        self.require(consequence, "Continue? [y/N]", &["y", "yes"])
    }

    /// Fails unless the user agrees to a loss of data. Typing the name takes more thought than `y`.
    pub(crate) fn confirm_loss(self, consequence: &str, name: &str) -> Result<()> {
        self.require(consequence, &format!("Type {name} to continue:"), &[name])
    }

    fn require(self, consequence: &str, question: &str, answers: &[&str]) -> Result<()> {
        Page::for_stderr()
            .paragraph(&[Tone::Warning.of("! ")], &Tone::Strong.of(consequence))
            .note();
        if self.yes || answers.contains(&ask(question, "--yes")?.to_lowercase().as_str()) {
            return Ok(());
        }
        refuse("not confirmed, so nothing was changed")
    }
}

/// Reads a line. `flag` is what a script passes in place of the answer.
pub(crate) fn ask(question: &str, flag: &str) -> Result<String> {
    write_to_stderr(&format!("{} ", escape_line(question)));
    let mut answer = String::new();
    if io::stdin()
        .read_line(&mut answer)
        .map_err(io_error("read your answer"))?
        == 0
    {
        write_to_stderr("\n");
        return refuse(format!(
            "the prompt got no answer, so nothing was changed: in a script, pass {flag}"
        ));
    }
    Ok(answer.trim().to_owned())
}
