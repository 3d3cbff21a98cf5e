//! What a screen has said already, so that it names each cause once.
//!
//! A cause is passed on from each member to an error, and from there to a condition. Each time, a few words around it differ.

/// A shorter message is repeated unless all of it was said.
const LONG_MESSAGE: usize = 150;
/// A long message is a repetition if this much of it was said.
const SAID_PERCENT: usize = 80;

#[derive(Default)]
pub(super) struct Said {
    messages: Vec<String>,
    steps: Vec<String>,
}

impl Said {
    /// Returns whether the message says something new, and remembers it if so.
    pub(super) fn add_message(&mut self, message: &str) -> bool {
        let was_said = |text: &&str| self.messages.iter().any(|earlier| earlier.contains(*text));
        let clauses = || message.split(['(', ')', ';', ':']).map(str::trim);
        let (all, said): (usize, usize) = (
            clauses().map(str::len).sum(),
            clauses().filter(was_said).map(str::len).sum(),
        );
        let is_repeated = was_said(&message) || (all > LONG_MESSAGE && said * 100 >= all * SAID_PERCENT);
        self.messages.extend((!is_repeated).then(|| message.to_owned()));
        !is_repeated
    }

    /// Steps that differ in one word may have commands for different members, so only the same step is a repetition.
    pub(super) fn add_step(&mut self, step: &str) -> bool {
        let is_new = self.steps.iter().all(|earlier| earlier != step);
        self.steps.extend(is_new.then(|| step.to_owned()));
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_cause_is_said_once_and_another_one_too() {
        let of = |member: &str, cause: &str| {
            format!(
                "{member}: the store refuses ({}) ({member} has no data)",
                cause.repeat(30)
            )
        };
        let mut said = Said::default();
        let messages = [
            of("main-0", "region "),
            of("main-1", "region "),
            of("main-2", "bucket "),
        ];
        assert_eq!(
            messages.map(|message| said.add_message(&message)),
            [true, false, true]
        );
    }
}
