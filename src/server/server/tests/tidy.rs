//! Architecture rules, checked against manifests and sources. Each rule maps the repository's files
//! to a list of violations, and is itself tested with a known violation.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "tidy/imports.rs"]
mod imports;
#[path = "tidy/source.rs"]
mod source;

use std::collections::{BTreeMap, BTreeSet};

use source::{Source, count_word, production, repository_files, test_modules};

/// Its first diagram defines the layers.
const ARCHITECTURE: &str = include_str!("../../../../ARCHITECTURE.md");
/// The most crates in a chain of dependencies.
const CHAIN_LEN_MAX: usize = 12;
/// Crates with large futures that several other crates await.
const BOXED_FUTURE_CRATES: [&str; 8] = [
    "cluster-state",
    "store",
    "internal-bucket",
    "maintenance",
    "node-drives",
    "node-join",
    "server-node",
    "admin",
];
/// The files that may contain `unsafe`. Each must justify it.
const UNSAFE_FILES: [&str; 7] = [
    "src/cluster/rpc/packet_loss.rs",
    "src/storage/erasure/kernel/x86.rs",
    "src/storage/erasure/md5/x86.rs",
    "src/server/server/allocator.rs",
    "src/server/server-host/allocator.rs",
    "src/server/admin/update/process/sys.rs",
    "src/services/maintenance/tests/sim/entropy.rs",
];
/// The files that may use thread-local state: for the owner of drive time, the panic hook, the
/// allocator, and tests.
const THREAD_LOCAL_FILES: [&str; 6] = [
    "src/common/support/io_owner.rs",
    "src/server/server-host/panics.rs",
    "src/services/kms/zeroizing.rs",
    "src/storage/quorum/mutants.rs",
    "src/common/crypto/recorder.rs",
    "src/services/maintenance/tests/sim/entropy.rs",
];
/// The admin API files that may return `NotImplemented`: the central list, and the STS protocol.
const NOT_IMPLEMENTED_FILES: [&str; 5] = [
    "src/server/admin/unsupported.rs",
    "src/server/admin/unsupported/routes.rs",
    "src/api/sts/providers/oidc.rs",
    "src/api/sts/handler.rs",
    "src/api/sts/request.rs",
];
/// Features that must not be enabled in a release binary.
const TEST_FEATURES: [&str; 6] = [
    "\"fixture\"",
    "\"fuzz\"",
    "\"recorder\"",
    "\"memory\"",
    "\"suite\"",
    "\"mutants\"",
];
/// Dependencies that are forbidden in pure crates.
const IMPURE_CRATES: [&str; 9] = [
    "tokio",
    "tonic",
    "hyper",
    "hyper-util",
    "rand",
    "getrandom",
    "rustix",
    "libc",
    "openraft",
];
/// Names that are forbidden in pure crates.
const IMPURE_NAMES: [&str; 16] = [
    "tokio",
    "tonic",
    "hyper",
    "getrandom",
    "rand",
    "std::fs",
    "std::thread",
    "std::process",
    "std::env",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "UnixStream",
    "ToSocketAddrs",
    "Instant::now",
    "SystemTime::now",
];

/// A line of the diagram.
struct Crate {
    layer: &'static str,
    name: &'static str,
    is_pure: bool,
}

/// Returns the crates of the diagram, highest first.
fn diagram() -> impl Iterator<Item = Crate> {
    let lines = ARCHITECTURE.split("```").nth(1).unwrap().lines().skip(1);
    let mut layer = "";
    lines.filter_map(move |line| {
        let mut words = line.split_whitespace().peekable();
        layer = words.next_if(|word| word.ends_with('/')).unwrap_or(layer);
        let word = words.next()?;
        Some(Crate {
            layer,
            name: word.trim_end_matches('*'),
            is_pure: word.ends_with('*'),
        })
    })
}

fn crate_of(path: &str) -> Option<Crate> {
    diagram().find(|entry| path.starts_with(&format!("src/{}{}/", entry.layer, entry.name)))
}

/// Returns whether an import is forbidden although the layers allow it.
fn is_forbidden_import(importer: &str, imported: &str) -> bool {
    match imported {
        "cli" => importer != "server",
        "admin" | "sts" | "s3-api" => {
            ["server-host", "server-config", "server-http"].contains(&importer)
        }
        // The console could reach data without authorization (decision 0051).
        "cluster-state" | "drive" | "kms" | "rpc" | "store" => importer == "console",
        _ => false,
    }
}

fn long_chains(files: &[Source]) -> Vec<String> {
    let mut chains: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for Crate { layer, name, .. } in Vec::from_iter(diagram()).into_iter().rev() {
        let path = format!("src/{layer}{name}/Cargo.toml");
        let Some(manifest) = files.iter().find(|file| file.path == path) else {
            return vec![format!("{path}: is in ARCHITECTURE.md, but does not exist")];
        };
        let imports = table(&manifest.text, "dependencies").into_iter();
        let longest = imports
            .filter_map(|other| chains.get(other))
            .max_by_key(|chain| chain.len());
        let mut chain = longest.cloned().unwrap_or_default();
        chain.push(name);
        if chain.len() > CHAIN_LEN_MAX {
            return vec![format!("chain of dependencies is too long: {chain:?}")];
        }
        chains.insert(name, chain);
    }
    Vec::new()
}

#[test]
fn chain_of_thirteen_crates_is_too_long() {
    for (imports, violations) in [(11, 0), (12, 1)] {
        let mut below = diagram().skip(1).take(imports);
        let manifest = |entry: Crate| Source {
            path: format!("src/{}{}/Cargo.toml", entry.layer, entry.name),
            text: format!(
                "[dependencies]\n{} = 1",
                below.next().map_or("tokio", |next| next.name)
            ),
        };
        let files: Vec<Source> = diagram().map(manifest).collect();
        assert_eq!(long_chains(&files).len(), violations);
    }
}

/// Finds a way from `cluster-state` to `admin-types`, by which a change of the API could change the
/// Raft format.
fn stored_api_types(files: &[Source]) -> Vec<String> {
    let mut reached = BTreeSet::from(["cluster-state"]);
    let mut found = Vec::new();
    // A crate precedes all that it imports.
    for Crate { layer, name, .. } in diagram() {
        let path = format!("src/{layer}{name}/Cargo.toml");
        let manifest = files.iter().find(|file| file.path == path);
        if let Some(manifest) = manifest.filter(|_| reached.contains(name)) {
            let imports = table(&manifest.text, "dependencies");
            if imports.contains(&"admin-types") {
                found.push(format!(
                    "{path}: cluster-state must not depend on admin-types"
                ));
            }
            reached.extend(imports);
        }
    }
    found
}

#[test]
fn cluster_state_must_not_reach_admin_types() {
    let manifest = |name: &str, import: &str| Source {
        path: format!("src/cluster/{name}/Cargo.toml"),
        text: format!("[dependencies]\n{import}.workspace = true\n"),
    };
    for (import, violations) in [("admin-types", 1), ("rollout", 1), ("stored-types", 0)] {
        let files = [
            manifest("cluster-state", import),
            manifest("rollout", "admin-types"),
        ];
        assert_eq!(stored_api_types(&files).len(), violations, "{import}");
    }
}

/// The names in one table of a manifest, such as `dependencies`.
fn table<'a>(manifest: &'a str, table: &str) -> Vec<&'a str> {
    let mut inside = false;
    let mut names = Vec::new();
    for line in manifest.lines().map(str::trim) {
        if line.starts_with('[') {
            inside = line == format!("[{table}]");
        } else if inside && let Some((name, _)) = line.split_once('=') {
            names.push(name.trim().split('.').next().unwrap_or_default());
        }
    }
    names
}

fn layer_violations(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files
        .iter()
        .filter(|file| file.path.ends_with("/Cargo.toml"))
    {
        if !file.path.starts_with("src/") {
            continue;
        }
        let Some(Crate { name, is_pure, .. }) = crate_of(&file.path) else {
            found.push(format!(
                "{}: crate is not in this layer in ARCHITECTURE.md",
                file.path
            ));
            continue;
        };
        for kind in ["dependencies", "dev-dependencies", "build-dependencies"] {
            for other in table(&file.text, kind) {
                let mut above = diagram().take_while(|entry| entry.name != name);
                if above.any(|entry| entry.name == other) {
                    found.push(format!(
                        "{name} imports {other}, which ARCHITECTURE.md lists above it"
                    ));
                }
            }
        }
        for other in table(&file.text, "dependencies") {
            let is_impure_member = diagram().any(|entry| entry.name == other && !entry.is_pure);
            if is_pure && (is_impure_member || IMPURE_CRATES.contains(&other)) {
                found.push(format!("{name} is pure and depends on {other}"));
            }
            if is_forbidden_import(name, other) {
                found.push(format!("{name} must not depend on {other}"));
            }
        }
    }
    found
}

fn impure_names(files: &[Source]) -> Vec<String> {
    let tests = test_modules(files);
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
        let Some(Crate { is_pure, .. }) = crate_of(&file.path) else {
            continue;
        };
        let outside = [
            "/build.rs",
            "/tests/",
            "/benches/",
            "/examples/",
            "/crypto/recorder.rs",
        ];
        let tested = tests.iter().any(|module| file.path.starts_with(module));
        if !is_pure || tested || outside.iter().any(|part| file.path.contains(part)) {
            continue;
        }
        let code = production(&file.text);
        for name in IMPURE_NAMES
            .iter()
            .filter(|name| count_word(&code, name) > 0)
        {
            found.push(format!("{}: a pure crate uses {name}", file.path));
        }
    }
    found
}

/// Finds public `async fn`s that every calling crate would compile again.
///
/// Generic functions are exempt: the caller compiles them whether they are boxed or not.
fn unboxed_futures(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
        if !crate_of(&file.path).is_some_and(|entry| BOXED_FUTURE_CRATES.contains(&entry.name)) {
            continue;
        }
        for function in production(&file.text).split("pub async fn ").skip(1) {
            let signature = function.split('{').next().unwrap_or_default();
            let name = signature.split('(').next().unwrap_or_default();
            if !name.contains(':') && count_word(signature, "impl") == 0 {
                found.push(format!("{}: {name} must return a BoxFuture", file.path));
            }
        }
    }
    found
}

/// Finds lock guards in the fields of a struct literal. Such a guard lives until the end of the
/// literal, so a later field that takes the same lock deadlocks, even if both only read.
fn guards_in_literals(files: &[Source]) -> Vec<String> {
    const LOCKS: [&str; 4] = [".borrow()", ".lock()", ".read()", ".write()"];
    let is_name = |text: &str| text.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
        if crate_of(&file.path).is_none() || file.path.contains("tests") {
            continue;
        }
        let code = production(&file.text);
        let mut field = None;
        for line in code.lines().map(str::trim) {
            // A line that starts with a method call continues the one before.
            if !line.starts_with('.') || line.starts_with("..") {
                field = line
                    .split_once(": ")
                    .map(|(name, _)| name)
                    .filter(|name| is_name(name));
            }
            if let Some(field) = field.filter(|_| LOCKS.iter().any(|lock| line.contains(lock))) {
                found.push(format!(
                    "{}: read `{field}` before the struct literal",
                    file.path
                ));
            }
        }
    }
    found
}

fn statics(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
        let mut before = "";
        for line in production(&file.text).lines() {
            let mut line = line.trim();
            if line.starts_with("pub") {
                line = line.split_once(' ').map_or("", |(_, rest)| rest);
            }
            let attribute = std::mem::replace(&mut before, line);
            let allocator = attribute == "#[global_allocator]" || attribute.contains("export_name");
            let state = line.starts_with("static ") || line.starts_with("thread_local!");
            if state && !allocator && !THREAD_LOCAL_FILES.contains(&file.path.as_str()) {
                found.push(format!("{}: global state: {line}", file.path));
            }
        }
    }
    found
}

fn unsafe_code(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".rs")) {
        let has_unsafe = count_word(&source::code_only(&file.text), "unsafe") > 0;
        let is_listed = UNSAFE_FILES.contains(&file.path.as_str());
        if has_unsafe && !is_listed {
            found.push(format!(
                "{}: contains unsafe but is not in UNSAFE_FILES",
                file.path
            ));
        }
        if is_listed && !(has_unsafe && file.text.contains("SAFETY")) {
            found.push(format!(
                "{}: is in UNSAFE_FILES but has no unsafe code or no SAFETY comment",
                file.path
            ));
        }
    }
    found
}

/// Finds test features on regular dependencies, which would end up in the binary.
fn test_features(files: &[Source]) -> Vec<String> {
    let mut found = Vec::new();
    for file in files
        .iter()
        .filter(|file| file.path.ends_with("/Cargo.toml"))
    {
        let mut inside = false;
        for line in file.text.lines() {
            if line.starts_with('[') {
                inside = line.trim() == "[dependencies]";
            }
            if inside && TEST_FEATURES.iter().any(|feature| line.contains(feature)) {
                found.push(format!("{}: for tests only: {line}", file.path));
            }
        }
    }
    found
}

/// Finds unimplemented admin routes outside the central list, which gives an alternative for each.
fn unlisted_stubs(files: &[Source]) -> Vec<String> {
    let is_route = |file: &&Source| {
        let name = ["src/api/sts/", "src/server/admin/"]
            .into_iter()
            .find_map(|folder| file.path.strip_prefix(folder));
        name.is_some_and(|name| name.ends_with(".rs"))
            && !NOT_IMPLEMENTED_FILES.contains(&file.path.as_str())
    };
    let has_stub = |file: &&Source| {
        let code = production(&file.text);
        count_word(&code, "NotImplemented") + count_word(&code, "not_implemented") > 0
    };
    let describe = |file: &Source| {
        format!(
            "{}: move this to the list of unimplemented routes",
            file.path
        )
    };
    files
        .iter()
        .filter(is_route)
        .filter(has_stub)
        .map(describe)
        .collect()
}

/// The folders that may have ignored tests, and the reasons that those tests may give. `scripts/test
/// --full` or `scripts/soak` runs them, unless they are tools.
const IGNORED_TESTS: [(&str, &str); 5] = [
    ("src/cluster/cluster-state/", "a tool; see golden/README.md"),
    ("src/storage/drive/", "needs root"),
    ("src/storage/store/tests/objects/", "scripts/soak races"),
    (
        "src/services/maintenance/tests/sim/",
        "scripts/soak mutants",
    ),
    (
        "src/services/maintenance/tests/sim/",
        "a tool; see README.md",
    ),
];

/// Finds markers of unfinished work and machine-specific paths. The patterns are split so that this
/// file passes.
fn banned_markers(files: &[Source]) -> Vec<String> {
    let banned = [
        concat!("TO", "DO"),
        concat!("FIX", "ME"),
        concat!("#[ig", "nore"),
        concat!("to", "do!("),
        concat!("unimple", "mented!("),
        concat!("/wo", "rk/"),
        concat!("/ro", "ot/"),
    ];
    let mut found = Vec::new();
    for file in files {
        for (number, line) in (1..).zip(file.text.lines()) {
            let is_run_by_script = |(folder, reason): &(&str, &str)| {
                file.path.starts_with(folder) && line.ends_with(&format!("= \"{reason}\"]"))
            };
            if IGNORED_TESTS.iter().any(is_run_by_script) {
                continue;
            }
            for word in banned.iter().filter(|word| line.contains(**word)) {
                found.push(format!("{}:{number}: {word}", file.path));
            }
        }
    }
    found
}

/// Finds crates that are neither workspace members nor workspaces of their own.
fn non_members(files: &[Source]) -> Vec<String> {
    let manifest = |file: &&Source| file.path.ends_with("/Cargo.toml");
    let root = files.iter().find(|file| file.path == "Cargo.toml");
    let line = root.and_then(|root| root.text.lines().find(|line| line.starts_with("members")));
    let members: BTreeSet<&str> = line
        .unwrap_or_default()
        .split('"')
        .skip(1)
        .step_by(2)
        .collect();
    let is_non_member = |file: &&Source| {
        let dir = file.path.trim_end_matches("/Cargo.toml");
        let below = match dir.split('/').collect::<Vec<_>>()[..] {
            [top, _, _] => Some(format!("{top}/*/*")),
            _ => None,
        };
        let member =
            members.contains(dir) || below.is_some_and(|all| members.contains(all.as_str()));
        !member && !file.text.lines().any(|line| line.trim() == "[workspace]")
    };
    files
        .iter()
        .filter(manifest)
        .filter(is_non_member)
        .map(|file| format!("{}: not a workspace member", file.path))
        .collect()
}

#[test]
fn repository_follows_architecture_rules() {
    let files = repository_files();
    assert!(
        files
            .iter()
            .any(|file| file.path == "src/server/server/tests/tidy.rs"),
        "{}",
        files.len()
    );
    let rules = [
        layer_violations,
        long_chains,
        stored_api_types,
        impure_names,
        unboxed_futures,
        imports::import_cycles,
        guards_in_literals,
        statics,
        unsafe_code,
        test_features,
        unlisted_stubs,
        banned_markers,
        non_members,
    ];
    let found: Vec<String> = rules.into_iter().flat_map(|rule| rule(&files)).collect();
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

#[test]
fn all_listed_unsafe_files_exist() {
    let paths: BTreeMap<String, String> = repository_files()
        .into_iter()
        .map(|f| (f.path, f.text))
        .collect();
    assert!(UNSAFE_FILES.iter().all(|path| paths.contains_key(*path)));
}

fn check_file(rule: Rule, path: &str, text: &str) -> Vec<String> {
    rule(&[Source {
        path: path.to_owned(),
        text: text.to_owned(),
    }])
}

type Rule = fn(&[Source]) -> Vec<String>;
type Case = (Rule, &'static str, &'static str);

/// Rules, each with a file that violates it once.
const VIOLATIONS: [Case; 23] = [
    (
        guards_in_literals,
        "src/storage/store/lib.rs",
        "Report {\n    usage: self\n        .usage\n        .borrow()\n        .total(),\n}\n",
    ),
    (
        layer_violations,
        "src/server/server-config/Cargo.toml",
        "[dependencies]\ncli.workspace = true\n",
    ),
    (
        unboxed_futures,
        "src/storage/store/lib.rs",
        "pub async fn f(a: u8) {}\n",
    ),
    (
        test_features,
        "src/storage/store/Cargo.toml",
        "[dependencies]\nquorum = { workspace = true, features = [\"mutants\"] }\n",
    ),
    (
        layer_violations,
        "src/common/s3-types/Cargo.toml",
        "[dependencies]\nquorum.workspace = true\n",
    ),
    (
        layer_violations,
        "src/storage/store/Cargo.toml",
        "[dependencies]\ns3-api = { path = \"../s3-api\" }\n",
    ),
    (
        layer_violations,
        "src/api/s3-api/Cargo.toml",
        "[dev-dependencies]\nserver.workspace = true\n",
    ),
    (layer_violations, "src/attic/Cargo.toml", "[dependencies]\n"),
    (
        layer_violations,
        "src/storage/quorum/Cargo.toml",
        "[dependencies]\ntokio.workspace = true\n",
    ),
    (
        impure_names,
        "src/storage/quorum/lib.rs",
        "use std::fs::File;\n",
    ),
    (
        impure_names,
        "src/storage/quorum/lib.rs",
        "use std::{fmt, fs};\n",
    ),
    (
        impure_names,
        "src/common/types/lib.rs",
        "fn f() { let t = std::time::Instant::now(); }\n",
    ),
    (
        impure_names,
        "src/common/auth/a/b.rs",
        "async fn f() { tokio::spawn(async {}); }\n",
    ),
    (
        statics,
        "src/storage/store/lib.rs",
        "pub(crate) static COUNT: AtomicU64 = AtomicU64::new(0);\n",
    ),
    (
        statics,
        "src/storage/store/lib.rs",
        "    thread_local! { }\n",
    ),
    (
        unsafe_code,
        "src/storage/store/lib.rs",
        "fn f() { unsafe { g() } }\n",
    ),
    (unsafe_code, UNSAFE_FILES[0], "fn f() { unsafe { g() } }\n"),
    (
        unlisted_stubs,
        "src/api/sts/providers/ldap.rs",
        "fn f() { g(ErrorCode::NotImplemented) }\n",
    ),
    (
        unlisted_stubs,
        "src/server/admin/heal.rs",
        "fn f() { g(ErrorCode::NotImplemented) }\n",
    ),
    (banned_markers, "docs/a.md", concat!("a\nTO", "DO: b\n")),
    (
        banned_markers,
        "src/storage/store/lib.rs",
        concat!("#[ig", "nore = \"slow\"]\n"),
    ),
    (
        banned_markers,
        "scripts/bench",
        concat!("cd /wo", "rk/main\n"),
    ),
    (non_members, "src/de/ep/er/Cargo.toml", "[package]\n"),
];

#[test]
fn rules_detect_known_violations() {
    for (rule, path, text) in VIOLATIONS {
        assert_eq!(check_file(rule, path, text).len(), 1, "{path}: {text}");
    }
}

#[test]
fn rules_accept_valid_code() {
    let cases: [Case; 10] = [
        (
            unboxed_futures,
            "src/storage/store/lib.rs",
            "pub async fn f<B: Body>(b: B) {}\n",
        ),
        (
            layer_violations,
            "src/storage/store/Cargo.toml",
            "[dependencies]\ndrive.workspace = true\ntokio = \"1\"\n",
        ),
        (
            layer_violations,
            "src/storage/quorum/Cargo.toml",
            "[dev-dependencies]\ntokio.workspace = true\n",
        ),
        (
            impure_names,
            "src/storage/quorum/lib.rs",
            "// std::fs\nconst A: &str = \"tokio\";\nlet operand = 1;\n",
        ),
        (
            impure_names,
            "src/storage/quorum/lib.rs",
            "fn f() {}\n#[cfg(test)]\nmod tests { use std::fs; }\n",
        ),
        (
            impure_names,
            "src/storage/drive/lib.rs",
            "use std::fs::File;\n",
        ),
        (
            statics,
            "src/storage/store/lib.rs",
            "const A: &'static str = \"static A\";\nfn f(a: &'static str) {}\n",
        ),
        (
            unsafe_code,
            "src/storage/store/lib.rs",
            "// unsafe\n#![deny(unsafe_code)]\nlet a = \"unsafe\";\n",
        ),
        (
            unlisted_stubs,
            "src/server/admin/unsupported.rs",
            "fn f() { g(ErrorCode::NotImplemented) }\n",
        ),
        (
            non_members,
            "scripts/engines/Cargo.toml",
            "[workspace]\n[package]\n",
        ),
    ];
    for (rule, path, text) in cases {
        assert_eq!(
            check_file(rule, path, text),
            Vec::<String>::new(),
            "{path}: {text}"
        );
    }
}
