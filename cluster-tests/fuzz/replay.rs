//! Runs every fuzz target on its committed inputs, without libFuzzer.

mod targets;

use std::collections::BTreeSet;
use std::fs;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use targets::Target;

fn directory(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz")
        .join(name)
}

/// Decodes one line of an input file. The escapes are `\\`, `\n`, `\r` and `\xHH`.
fn unescape(line: &str) -> Option<Vec<u8>> {
    let mut bytes = line.bytes();
    let mut input = Vec::new();
    while let Some(byte) = bytes.next() {
        input.push(match byte {
            b'\\' => match bytes.next()? {
                b'\\' => b'\\',
                b'n' => b'\n',
                b'r' => b'\r',
                b'x' => {
                    let digits = [bytes.next()?, bytes.next()?];
                    u8::from_str_radix(str::from_utf8(&digits).ok()?, 16).ok()?
                }
                _ => return None,
            },
            byte => byte,
        });
    }
    Some(input)
}

/// Runs each input of a target's file, and returns the lines that panic or fail `is_expected`.
fn replay(kind: &str, target: &Target, is_expected: fn(bool) -> bool) -> Vec<String> {
    let path = directory(kind).join(format!("{}.txt", target.name));
    let text = fs::read_to_string(&path).unwrap_or_default();
    let inputs: Vec<_> = (1..)
        .zip(text.lines())
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .collect();
    if inputs.is_empty() {
        return vec![format!("{}: no inputs", path.display())];
    }
    let describe_failure = |(number, line)| {
        let failure = match unescape(line).map(|input| catch_unwind(|| target.run(&input))) {
            None => "invalid escape",
            Some(Err(_)) => "panicked",
            Some(Ok(accepted)) if is_expected(accepted) => return None,
            Some(Ok(_)) => "rejected",
        };
        Some(format!("{}:{number}: {failure}", path.display()))
    };
    inputs.into_iter().filter_map(describe_failure).collect()
}

fn replay_all(kind: &str, is_expected: fn(bool) -> bool) {
    let failures: Vec<_> = targets::ALL
        .iter()
        .flat_map(|target| replay(kind, target, is_expected))
        .collect();
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

/// A seed that no longer parses would leave the fuzzer in the parser's first error branch.
#[test]
fn every_target_accepts_its_seeds() {
    replay_all("seeds", |accepted| accepted);
}

#[test]
fn no_corpus_input_panics() {
    replay_all("corpus", |_| true);
}

#[test]
fn every_input_file_belongs_to_a_target() {
    let names = targets::ALL
        .iter()
        .map(|target| format!("{}.txt", target.name));
    let expected: BTreeSet<String> = names.collect();
    for kind in ["seeds", "corpus"] {
        let files = fs::read_dir(directory(kind)).unwrap();
        let files = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        assert_eq!(files.collect::<BTreeSet<_>>(), expected, "{kind}");
    }
}

#[test]
#[should_panic(expected = "bytes at its peak")]
fn a_large_allocation_fails_even_if_it_is_never_written() {
    let check = |_: &[u8]| {
        std::hint::black_box(Vec::<u8>::with_capacity(1 << 30));
        Some(())
    };
    Target::new("large", check).run(b"");
}
