//! Finds import cycles between the top-level modules of a crate.
//!
//! An import is any path that starts with `crate` or `super`, outside test code. Method calls name
//! no module and are not detected.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::source::{Source, block, production, test_modules};

/// The crates whose top-level modules must not form an import cycle.
const ACYCLIC_CRATES: [&str; 10] = [
    "storage/store",
    "api/sts",
    "api/s3-api",
    "server/server-host",
    "server/node-drives",
    "server/node-join",
    "server/server-node",
    "server/server-http",
    "server/server-telemetry",
    "server/admin",
];
/// The module name for items that the crate root defines itself.
const ROOT: &str = "lib";

/// For each module, the modules that it imports, each with a file that does so.
type Graph = BTreeMap<String, BTreeMap<String, String>>;

/// A path in the code. A `use` tree has one for each leaf.
struct Path {
    segments: Vec<String>,
    /// The last segment, or the alias after `as`.
    name: String,
}

/// Reports at least one cycle for each group of modules that import each other.
pub(crate) fn import_cycles(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for name in ACYCLIC_CRATES {
        let mut graph = module_graph(files, &format!("src/{name}/"));
        while let Some(start) = graph.keys().next().cloned() {
            if let Some(cycle) = shortest_cycle(&graph, &start) {
                found.push(format!("{name}: import cycle: {cycle}"));
            }
            graph.remove(&start);
        }
    }
    found
}

fn shortest_cycle(graph: &Graph, start: &str) -> Option<String> {
    let mut visited = BTreeSet::new();
    let mut queue = VecDeque::from([(start, start.to_owned())]);
    while let Some((module, chain)) = queue.pop_front() {
        for (imported, file) in graph.get(module).into_iter().flatten() {
            let chain = format!("{chain} ({file}) -> {imported}");
            if imported == start {
                return Some(chain);
            }
            if visited.insert(imported) {
                queue.push_back((imported, chain));
            }
        }
    }
    None
}

fn module_graph(files: &[Source], folder: &str) -> Graph {
    let tests = test_modules(files);
    let is_test = |file: &Source| {
        let mut suffixes = tests.iter().filter_map(|test| file.path.strip_prefix(test));
        suffixes.any(|suffix| suffix.starts_with(['/', '.']))
    };
    let sources: BTreeMap<Vec<&str>, String> = files
        .iter()
        .filter(|file| !is_test(file))
        .filter_map(|file| {
            let module = file.path.strip_prefix(folder)?.strip_suffix(".rs")?;
            let module = module.trim_end_matches("/mod").split('/').collect();
            Some((module, without_test_items(&file.text)))
        })
        .collect();
    let modules: BTreeSet<&str> = sources.keys().map(|module| module[0]).collect();

    // Maps each name that the root imports or re-exports to the module that provides it.
    let mut origins = BTreeMap::new();
    let mut root_paths = Vec::new();
    for statement in sources
        .get(&vec![ROOT])
        .map_or("", String::as_str)
        .split(';')
    {
        let mut paths = parse_paths(statement).into_iter();
        root_paths.extend(
            paths
                .by_ref()
                .take_while(|path| path.name != "use" && path.name != "mod"),
        );
        origins.extend(paths.filter_map(|path| Some((path.name.clone(), root_name(&path, 0)?))));
    }

    let mut graph = Graph::new();
    for (module, code) in &sources {
        let names: Vec<String> = match module[0] {
            ROOT => root_paths
                .iter()
                .filter_map(|path| root_name(path, 0))
                .collect(),
            _ => parse_paths(code)
                .iter()
                .filter_map(|path| root_name(path, module.len()))
                .collect(),
        };
        for name in &names {
            let imported = modules.get(name.as_str()).copied();
            let imported = imported
                .or(origins.get(name).map(String::as_str))
                .unwrap_or(ROOT);
            if imported != module[0] {
                let imports = graph.entry(module[0].to_owned()).or_default();
                imports.insert(imported.to_owned(), format!("{}.rs", module.join("/")));
            }
        }
    }
    graph
}

/// Returns the name that `path` looks up in the crate root, from a module `depth` levels below it.
fn root_name(path: &Path, depth: usize) -> Option<String> {
    let supers = path
        .segments
        .iter()
        .take_while(|segment| *segment == "super")
        .count();
    let index = match (path.segments.first()?.as_str(), depth) {
        ("crate", _) | ("self", 0) => 1,
        _ if supers == depth => supers,
        _ => return None,
    };
    path.segments.get(index).cloned()
}

/// Returns the production code of a file, without its `#[cfg(test)]` items.
fn without_test_items(text: &str) -> String {
    let mut code = production(text);
    while let Some(start) = code.find("#[cfg(test)]") {
        let end = start + code[start..].find(['{', ';', '}']).unwrap();
        code.replace_range(start..=end + block(&code[end..]).len(), "");
    }
    code
}

/// Returns all paths in `code`. A single identifier or keyword counts as a path.
fn parse_paths(mut code: &str) -> Vec<Path> {
    let mut paths = Vec::new();
    while let Some(start) = code.find(is_identifier) {
        code = &code[start..];
        parse_tree(&mut code, Vec::new(), &mut paths);
    }
    paths
}

/// Consumes one path or `use` tree, whose leading `segments` have been read already.
fn parse_tree(code: &mut &str, mut segments: Vec<String>, paths: &mut Vec<Path>) {
    if take_token(code, "{") {
        parse_tree(code, segments.clone(), paths);
        while take_token(code, ",") {
            parse_tree(code, segments.clone(), paths);
        }
        take_token(code, "}");
        return;
    }
    match take_identifier(code) {
        "" if code.starts_with('}') => return,
        "" => {}
        "self" if !segments.is_empty() => {}
        segment => segments.push(segment.to_owned()),
    }
    if take_token(code, "::") {
        return parse_tree(code, segments, paths);
    }
    // The alias is not consumed if it starts a path, as in `<T as crate::Trait>`.
    let mut name = segments.last().cloned().unwrap_or_default();
    let mut rest = *code;
    if take_token(&mut rest, "as ") {
        let alias = take_identifier(&mut rest);
        if !rest.starts_with("::") {
            name = alias.to_owned();
            *code = rest;
        }
    }
    paths.push(Path { segments, name });
}

fn take_token(code: &mut &str, token: &str) -> bool {
    let rest = code.trim_start().strip_prefix(token);
    *code = rest.unwrap_or(code).trim_start();
    rest.is_some()
}

fn take_identifier<'a>(code: &mut &'a str) -> &'a str {
    let len = code.find(|c| !is_identifier(c)).unwrap_or(code.len());
    let (identifier, rest) = code.split_at(len);
    *code = rest;
    identifier
}

fn is_identifier(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Adds a file to a crate in which `a` imports `b` and `b` imports `c`, and returns the cycles.
fn cycles_with(path: &str, text: &str) -> Vec<String> {
    let root = "mod a;\nmod b;\nmod c;\npub use a::{A, inner::Old as New};\npub struct Root(A);\n";
    let files = [
        ("lib.rs", root),
        ("a.rs", "use crate::b::B;"),
        ("b.rs", "use crate::c::C;\n#[cfg(test)]\nmod fixture;"),
        (path, text),
    ];
    import_cycles(&files.map(|(path, text)| Source {
        path: format!("src/api/s3-api/{path}"),
        text: text.to_owned(),
    }))
}

#[test]
fn detects_cycle_through_each_form_of_import() {
    assert_eq!(
        cycles_with("c/d.rs", "use crate::a::A;"),
        ["api/s3-api: import cycle: a (a.rs) -> b (b.rs) -> c (c/d.rs) -> a"]
    );
    for (path, text) in [
        ("c.rs", "use crate::{\n c::{self, D as E},\n b,\n};"),
        ("c.rs", "fn f() { crate::a::g::<u8>() }"),
        ("c.rs", "type T = <C as crate::a::Trait>::T;"),
        ("c.rs", "use crate::A;"),
        ("c.rs", "use crate::New;"),
        ("c.rs", "use crate::Root;"),
        ("c.rs", "use super::A;"),
        ("c.rs", "#[cfg(test)]\nuse d::D;\nuse crate::A;"),
        ("c/d.rs", "use super::super::a::A;"),
        ("b/fixtures.rs", "use crate::A;"),
    ] {
        assert_eq!(cycles_with(path, text).len(), 1, "{path}: {text}");
    }
}

#[test]
fn ignores_tests_comments_and_imports_within_a_module() {
    for (path, text) in [
        (
            "c.rs",
            "/// [`crate::a`]\npub(crate) struct C(other::a::A);",
        ),
        ("c.rs", "#[cfg(test)]\nmod tests { use crate::A; }"),
        ("c.rs", "#[cfg(test)]\nfn f() { g(); crate::a::g(); }"),
        ("c/d.rs", "use super::a::A;\nuse crate::{c::C,};"),
        ("b/fixture.rs", "use crate::A;"),
    ] {
        assert_eq!(cycles_with(path, text), [""; 0], "{path}: {text}");
    }
}
