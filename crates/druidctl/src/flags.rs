//! Finds flags where the parser doesn't look: among the arguments of etcdctl, and in an unfinished line.

use std::ffi::OsString;

use clap::Arg;

/// Splits `words` into these flags with their values, and the rest. Nothing after `--` is a flag.
pub(crate) fn extract(
    words: impl IntoIterator<Item = OsString>,
    flags: &[&Arg],
) -> (Vec<OsString>, Vec<OsString>) {
    let (mut words, mut found, mut rest) = (words.into_iter().peekable(), Vec::new(), Vec::new());
    while let Some(word) = words.next_if(|word| word != "--") {
        match flags.iter().find_map(|flag| values_after(word.to_str()?, flag)) {
            Some(count) => found.extend([word].into_iter().chain(words.by_ref().take(count))),
            None => rest.push(word),
        }
    }
    rest.extend(words);
    (found, rest)
}

/// How many further words belong to `word`, if it is this flag.
fn values_after(word: &str, flag: &Arg) -> Option<usize> {
    let attached = match word.strip_prefix("--") {
        Some(long) => long
            .strip_prefix(flag.get_long()?)
            .filter(|rest| rest.is_empty() || rest.starts_with('='))?,
        None => word.strip_prefix('-')?.strip_prefix(flag.get_short()?)?,
    };
    Some(usize::from(
        attached.is_empty() && flag.get_action().takes_values(),
    ))
}
