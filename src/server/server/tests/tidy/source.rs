//! Reads the repository's files, with the minimal Rust lexing that the architecture rules need.

use std::fs;
use std::path::Path;

/// A text file in the repository.
#[derive(Debug)]
pub(crate) struct Source {
    /// Its path below the root, with `/`.
    pub(crate) path: String,
    pub(crate) text: String,
}

/// All text files that belong to the project.
pub(crate) fn repository_files() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(3)
        .unwrap();
    let mut files = Vec::new();
    walk(root, root, &mut files);
    files
}

fn walk(root: &Path, directory: &Path, files: &mut Vec<Source>) {
    let ignored = [
        ".git",
        "target",
        ".venv",
        ".tools",
        ".pytest_cache",
        ".ruff_cache",
        "sarsen-data",
        "__pycache__",
        "node_modules",
    ];
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() && !ignored.contains(&name.as_str()) {
            walk(root, &path, files);
        } else if path.is_file() && name != "Cargo.lock" && name != ".git" {
            // Skip binary files.
            let Ok(text) = fs::read_to_string(&path) else {
                continue;
            };
            let path = path
                .strip_prefix(root)
                .unwrap()
                .to_string_lossy()
                .replace('\\', "/");
            files.push(Source { path, text });
        }
    }
}

/// Removes comments and string and character literals, keeping line breaks.
pub(crate) fn code_only(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        let skipped = match c {
            '/' if rest.starts_with("//") => rest.find('\n').unwrap_or(rest.len()),
            '/' if rest.starts_with("/*") => comment_len(rest),
            '"' => string_len(rest),
            'r' if !out.ends_with(|c: char| c.is_alphanumeric() || c == '_') => {
                raw_string_len(rest)
            }
            '\'' => char_literal_len(rest),
            _ => 0,
        };
        if skipped == 0 {
            out.push(c);
            rest = &rest[c.len_utf8()..];
        } else {
            out.push(' ');
            let (removed, next) = rest.split_at(skipped);
            out.extend(removed.chars().filter(|c| *c == '\n'));
            rest = next;
        }
    }
    out
}

fn comment_len(text: &str) -> usize {
    let mut depth = 0;
    let mut pos = 0;
    while pos < text.len() {
        match text.get(pos..pos + 2) {
            Some("/*") => {
                depth += 1;
                pos += 2;
            }
            Some("*/") => {
                depth -= 1;
                pos += 2;
            }
            _ => pos += 1,
        }
        if depth == 0 {
            return pos;
        }
    }
    text.len()
}

fn string_len(text: &str) -> usize {
    let mut escaped = false;
    for (pos, c) in text.char_indices().skip(1) {
        match c {
            '"' if !escaped => return pos + 1,
            _ => escaped = c == '\\' && !escaped,
        }
    }
    text.len()
}

fn raw_string_len(text: &str) -> usize {
    let hashes = text[1..].chars().take_while(|c| *c == '#').count();
    let open = 1 + hashes;
    if !text[open..].starts_with('"') {
        return 0;
    }
    let close = format!("\"{}", "#".repeat(hashes));
    text[open + 1..]
        .find(&close)
        .map_or(text.len(), |pos| open + 1 + pos + close.len())
}

/// Returns the length of a character literal, or zero for a lifetime.
fn char_literal_len(text: &str) -> usize {
    let mut chars = text.char_indices().skip(1);
    match chars.next() {
        Some((_, '\\')) => text[3.min(text.len())..]
            .find('\'')
            .map_or(0, |pos| pos + 4),
        Some(_) => match chars.next() {
            Some((pos, '\'')) => pos + 1,
            _ => 0,
        },
        None => 0,
    }
}

/// Returns the code before the test module, without comments and literals. Expands nested `std`
/// imports, so that `use std::{fmt, fs}` matches `std::fs`.
pub(crate) fn production(text: &str) -> String {
    let mut code = code_only(text);
    if let Some(pos) = code.find("#[cfg(test)]\nmod tests") {
        code.truncate(pos);
    }
    let nested = code
        .match_indices("use std::{")
        .map(|(pos, _)| &code[pos..]);
    let inside: Vec<String> = nested
        .map(|rest| rest.split(';').next().unwrap_or_default())
        .flat_map(|list| {
            list.split(['{', ',', '}'])
                .skip(1)
                .map(|name| format!("std::{}\n", name.trim()))
        })
        .collect();
    code.extend(inside);
    code
}

/// Counts whole-word occurrences of an identifier or path.
pub(crate) fn count_word(code: &str, word: &str) -> usize {
    let is_ident = |c: char| c.is_alphanumeric() || c == '_';
    let is_whole_word = |(pos, _): &(usize, &str)| {
        !code[..*pos].ends_with(is_ident) && !code[pos + word.len()..].starts_with(is_ident)
    };
    code.match_indices(word).filter(is_whole_word).count()
}

/// The text from an opening brace to its closing one.
pub(crate) fn block(code: &str) -> String {
    let mut depth = 0;
    for (pos, c) in code.char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return code[..pos].to_owned();
        }
    }
    code.to_owned()
}

/// The paths, without their `.rs`, of modules that are compiled for tests only.
pub(crate) fn test_modules(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
        let (folder, name) = file.path.rsplit_once('/').unwrap_or(("", &file.path));
        let stem = name.trim_end_matches(".rs");
        let folder = match stem {
            "lib" | "main" | "mod" => folder.to_owned(),
            _ => format!("{folder}/{stem}"),
        };
        let code = code_only(&file.text);
        for (pos, attribute) in code.match_indices("#[cfg(test)]") {
            let line = code[pos + attribute.len()..]
                .trim_start()
                .lines()
                .next()
                .unwrap_or_default();
            let module = line
                .split_once("mod ")
                .and_then(|(_, rest)| rest.strip_suffix(';'));
            found.extend(module.map(|module| format!("{folder}/{module}")));
        }
    }
    found
}

#[test]
fn strips_comments_and_literals() {
    let table = [
        ("a // b\nc", "a  \nc"),
        ("a /* b /* c */ d */ e", "a   e"),
        ("a \"b \\\" c\" d", "a   d"),
        ("a r#\"b \" c\"# d", "a   d"),
        ("a '\\'' b '\"' c", "a   b   c"),
        ("fn f<'a>(x: &'a str)", "fn f<'a>(x: &'a str)"),
        ("var\"x\"", "var "),
        ("'\\u{41}' b", "  b"),
    ];
    for (text, expected) in table {
        assert_eq!(code_only(text), expected, "{text}");
    }
}
