//! Layering rules: the allowed dependencies between crates, checked in their manifests, and the
//! names that each module may use, checked in its text.

use std::fs;
use std::path::Path;

/// The top folders, lowest first. A crate may depend only on its own top folder and on earlier
/// ones.
#[rustfmt::skip]
const TOP_FOLDERS: &[&str] = &[
    "protocol", "storage", "state", "coordinator", "libs", "controller", "client", "replica",
    "broker", "services", "server", "cli", "testing", "bench", "compat-tests",
];

/// For each crate folder, the workspace crates that it may depend on.
const ARROWS: &[(&str, &[&str])] = &[
    ("protocol", &[]),
    ("libs/gssapi", &["ottla-os"]),
    ("libs/security", &["ottla-gssapi"]),
    ("libs/net", &[]),
    ("libs/platform", &[]),
    (
        "libs/store",
        &["ottla-platform", "ottla-security", "ottla-storage"],
    ),
    ("libs/service", &["ottla-platform", "ottla-protocol"]),
    (
        "client",
        &[
            "ottla-net",
            "ottla-platform",
            "ottla-service",
            "ottla-security",
            "ottla-protocol",
            "ottla-state",
            "ottla-store",
        ],
    ),
    ("state", &["ottla-protocol"]),
    (
        "state/engine",
        &["ottla-os", "ottla-protocol", "ottla-state", "ottla-storage"],
    ),
    ("services/schema", &[]),
    (
        "services/faults",
        &["ottla-client", "ottla-net", "ottla-protocol"],
    ),
    (
        "services/archive",
        &[
            "ottla-platform",
            "ottla-service",
            "ottla-security",
            "ottla-coordinator",
            "ottla-protocol",
            "ottla-storage",
            "ottla-state-engine",
            "ottla-state",
            "ottla-store",
            "ottla-client",
        ],
    ),
    (
        "services/link",
        &[
            "ottla-net",
            "ottla-platform",
            "ottla-protocol",
            "ottla-security",
            "ottla-service",
            "ottla-client",
        ],
    ),
    (
        "services/registry",
        &[
            "ottla-protocol",
            "ottla-client",
            "ottla-schema",
            "ottla-state",
        ],
    ),
    (
        "services/table",
        &[
            "ottla-client",
            "ottla-platform",
            "ottla-service",
            "ottla-protocol",
            "ottla-rows",
            "ottla-security",
            "ottla-state",
            "ottla-store",
        ],
    ),
    (
        "services/table/rows",
        &[
            "ottla-protocol",
            "ottla-registry",
            "ottla-schema",
            "ottla-state",
        ],
    ),
    ("storage", &["ottla-os", "ottla-protocol"]),
    ("coordinator", &["ottla-protocol"]),
    (
        "controller",
        &["ottla-security", "ottla-protocol", "ottla-storage"],
    ),
    (
        "client/admin",
        &[
            "ottla-platform",
            "ottla-coordinator",
            "ottla-protocol",
            "ottla-security",
            "ottla-state",
            "ottla-client",
            "ottla-controller",
        ],
    ),
    (
        "libs/config",
        &[
            "ottla-os",
            "ottla-security",
            "ottla-protocol",
            "ottla-coordinator",
        ],
    ),
    (
        "libs/metrics",
        &["ottla-protocol", "ottla-storage", "ottla-coordinator"],
    ),
    (
        "replica",
        &[
            "ottla-explored",
            "ottla-os",
            "ottla-protocol",
            "ottla-storage",
            "ottla-coordinator",
            "ottla-controller",
            "ottla-config",
            "ottla-metrics",
        ],
    ),
    (
        "replica/tier",
        &[
            "ottla-platform",
            "ottla-service",
            "ottla-protocol",
            "ottla-storage",
            "ottla-store",
            "ottla-controller",
            "ottla-config",
            "ottla-replica",
        ],
    ),
    (
        "broker",
        &[
            "ottla-service",
            "ottla-tier",
            "ottla-security",
            "ottla-state-engine",
            "ottla-state",
            "ottla-protocol",
            "ottla-client",
            "ottla-storage",
            "ottla-coordinator",
            "ottla-controller",
            "ottla-config",
            "ottla-metrics",
            "ottla-replica",
        ],
    ),
    (
        "services/http",
        &[
            "ottla-os",
            "ottla-net",
            "ottla-table",
            "ottla-admin",
            "ottla-link",
            "ottla-schema",
            "ottla-registry",
            "ottla-security",
            "ottla-state",
            "ottla-protocol",
            "ottla-client",
            "ottla-controller",
            "ottla-config",
            "ottla-metrics",
            "ottla-replica",
            "ottla-broker",
        ],
    ),
    (
        "services/host",
        &[
            "ottla-os",
            "ottla-platform",
            "ottla-service",
            "ottla-store",
            "ottla-state",
            "ottla-protocol",
            "ottla-controller",
            "ottla-config",
            "ottla-replica",
            "ottla-tier",
            "ottla-client",
            "ottla-broker",
            "ottla-archive",
            "ottla-link",
            "ottla-schema",
            "ottla-table",
            "ottla-rows",
            "ottla-registry",
        ],
    ),
    (
        "server",
        &[
            "ottla-os",
            "ottla-net",
            "ottla-host",
            "ottla-protocol",
            "ottla-security",
            "ottla-state",
            "ottla-storage",
            "ottla-controller",
            "ottla-config",
            "ottla-metrics",
            "ottla-replica",
            "ottla-client",
            "ottla-broker",
            "ottla-schema",
            "ottla-http",
        ],
    ),
    (
        "cli",
        &[
            "ottla-os",
            "ottla-faults",
            "ottla-net",
            "ottla-table",
            "ottla-admin",
            "ottla-archive",
            "ottla-link",
            "ottla-schema",
            "ottla-registry",
            "ottla-rows",
            "ottla-security",
            "ottla-state",
            "ottla-store",
            "ottla-http",
            "ottla-protocol",
            "ottla-client",
            "ottla-storage",
            "ottla-coordinator",
            "ottla-controller",
            "ottla-config",
            "ottla-server",
        ],
    ),
    (
        "testing/sim",
        &[
            "ottla-registry",
            "ottla-platform",
            "ottla-security",
            "ottla-service",
            "ottla-client",
            "ottla-admin",
            "ottla-archive",
            "ottla-link",
            "ottla-schema",
            "ottla-rows",
            "ottla-table",
            "ottla-host",
            "ottla-tier",
            "ottla-state",
            "ottla-protocol",
            "ottla-storage",
            "ottla-store",
            "ottla-coordinator",
            "ottla-controller",
            "ottla-config",
            "ottla-metrics",
            "ottla-replica",
            "ottla-broker",
        ],
    ),
    (
        "bench",
        &[
            "ottla-testkit",
            "ottla-security",
            "ottla-protocol",
            "ottla-client",
            "ottla-storage",
            "ottla-state",
            "ottla-controller",
        ],
    ),
    ("testing/testkit", &[]),
    ("testing/tidy", &[]),
    ("testing/features", &[]),
    (
        "testing/fuzz",
        &[
            "ottla-protocol",
            "ottla-schema",
            "ottla-archive",
            "ottla-controller",
            "ottla-config",
            "ottla-broker",
        ],
    ),
    ("compat-tests", &["ottla-testkit"]),
    ("storage/rocksdb-sys", &[]),
    ("storage/os", &[]),
    ("storage/explored", &[]),
];

/// Third-party crates that each pure crate must not depend on.
const PURE: &[(&str, &[&str])] = &[
    ("protocol", &["tokio", "rustix", "socket2", "parking_lot"]),
    ("client", &["tokio", "rustix", "socket2", "parking_lot"]),
    ("storage", &["tokio", "socket2", "axum"]),
    ("state", &["tokio", "socket2", "axum", "rustix"]),
    ("state/engine", &["tokio", "socket2", "axum", "rustix"]),
    (
        "coordinator",
        &["tokio", "socket2", "axum", "rustix", "parking_lot"],
    ),
    ("controller", &["tokio", "socket2", "axum", "rustix"]),
    ("libs/config", &["tokio", "socket2", "axum", "parking_lot"]),
    ("libs/metrics", &["tokio", "socket2", "axum", "rustix"]),
    ("broker", &["tokio", "socket2", "axum", "rustix", "ureq"]),
    ("services/host", &["tokio", "socket2", "axum", "rustix"]),
    ("replica", &["tokio", "socket2", "axum"]),
    ("replica/tier", &["tokio", "socket2", "axum", "rustix"]),
];

pub(crate) fn wrong_dependencies(root: &Path) -> Vec<String> {
    let workspace = fs::read_to_string(root.join("Cargo.toml")).unwrap_or_default();
    let mut wrong = Vec::new();
    for (folder, allowed) in ARROWS {
        let manifest = fs::read_to_string(root.join(folder).join("Cargo.toml")).unwrap_or_default();
        for name in dependencies(&manifest) {
            if name.starts_with("ottla-") && !allowed.contains(&name) {
                wrong.push(format!("{folder}/Cargo.toml: {name}"));
            }
            if folder_of(&workspace, name).is_some_and(|it| height(it) > height(folder)) {
                wrong.push(format!("{folder}/Cargo.toml: {name} (a higher folder)"));
            }
            let forbidden = PURE.iter().find(|(pure, _)| pure == folder);
            if forbidden.is_some_and(|(_, crates)| crates.contains(&name)) {
                wrong.push(format!("{folder}/Cargo.toml: {name} (this crate is pure)"));
            }
        }
    }
    let members = workspace.lines().find(|line| line.starts_with("members"));
    let members = members.expect("the workspace lists its members on one line");
    for member in members.split('"').skip(1).step_by(2) {
        if !ARROWS.iter().any(|(folder, _)| *folder == member) {
            wrong.push(format!(
                "{member}: a new crate needs a line in testing/tidy/src/layers.rs"
            ));
        }
    }
    wrong
}

/// Returns the crates that the map of the code does not name.
pub(crate) fn undescribed_crates(root: &Path) -> Vec<String> {
    let page = fs::read_to_string(root.join("docs/contributing/architecture.md"));
    let page = page.expect("the page");
    let folders = ARROWS.iter().map(|(folder, _)| format!("`{folder}/`"));
    folders.filter(|folder| !page.contains(folder)).collect()
}

/// Returns the folder of a crate of the workspace, or `None` for a third-party crate.
fn folder_of<'a>(workspace: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = workspace.split_once(&format!("\n{name} = {{ path = \""))?;
    rest.split('"').next()
}

fn height(folder: &str) -> usize {
    let top = folder.split('/').next();
    let height = TOP_FOLDERS.iter().position(|it| Some(*it) == top);
    height.expect("every top folder is listed")
}

/// Returns the names in `[dependencies]`. Tests may use additional crates.
fn dependencies(manifest: &str) -> Vec<&str> {
    let mut inside = false;
    let mut names = Vec::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            inside = line == "[dependencies]";
        } else if inside && line.contains('=') {
            let name = line.split(['.', '=', ' ']).next().unwrap_or_default();
            names.push(name);
        }
    }
    names
}

/// A name that only certain files may use.
pub(crate) struct NameRule {
    pub(crate) word: &'static str,
    /// The paths under which the rule applies.
    below: &'static [&'static str],
    /// The paths that are exempt, because the named item belongs there.
    home: &'static [&'static str],
    pub(crate) reason: &'static str,
}

impl NameRule {
    pub(crate) fn applies_to(&self, path: &str) -> bool {
        let starts = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
        starts(self.below) && !starts(self.home)
    }
}

/// The folders of deterministic logic, which must not use clocks, disks, sockets or randomness
/// directly.
const LOGIC: &[&str] = &[
    "protocol/src",
    "client/src/connection",
    "client/src/login.rs",
    "client/src/produce.rs",
    "client/src/proxy.rs",
    "storage/src",
    "state/src",
    "state/engine/src",
    "services/schema/src",
    "controller/src",
    "libs/config/src",
    "libs/metrics/src",
    "replica/src",
    "replica/tier/src",
    "broker/src",
    "testing/sim/src",
];
/// The I/O modules inside those folders, which are exempt.
const EDGES: &[&str] = &[
    // An `Instant` can only come from the real clock, so the simulator takes one and adds virtual
    // time to it.
    "testing/sim/src/clock.rs",
    "storage/src/disk",
    "storage/src/image/rocks.rs",
    "replica/src/clock.rs",
    "broker/src/observe/logging",
    "libs/config/src/load",
    "testing/sim/src/bin",
];

/// The folders of the product that use sockets.
const NETWORKED: &[&str] = &["client/src", "server/src", "services/", "cli/src"];

pub(crate) const NAMES: &[NameRule] = &[
    NameRule {
        word: "ToSocketAddrs",
        below: NETWORKED,
        home: &[],
        reason: "ottla_net resolves names",
    },
    NameRule {
        word: "TcpStream::connect",
        below: NETWORKED,
        home: &[],
        reason: "ottla_net opens connections",
    },
    NameRule {
        word: "TcpStream::connect_timeout",
        below: NETWORKED,
        home: &[],
        reason: "ottla_net opens connections",
    },
    NameRule {
        word: "TcpListener::bind",
        below: NETWORKED,
        home: &[],
        reason: "ottla_net binds listeners",
    },
    NameRule {
        word: "unsafe",
        below: &[""],
        home: &[
            "storage/src/disk/mmap.rs",
            "storage/os/",
            "libs/gssapi/src/library.rs",
            "storage/rocksdb-sys/src/bindings.rs",
        ],
        reason: "mapped memory, system calls and bindings are the only unsafe code",
    },
    NameRule {
        word: "target_os",
        below: &[""],
        home: &["storage/os/"],
        reason: "ottla_os has the calls that differ between systems",
    },
    NameRule {
        word: "raft::",
        below: &[""],
        home: &["controller/src/raft"],
        reason: "raft-rs stays behind one folder",
    },
    NameRule {
        word: "rocksdb::",
        below: &[""],
        home: &["storage/src/image/rocks.rs"],
        reason: "RocksDB stays behind one file",
    },
    NameRule {
        word: "kafka_protocol::",
        below: &[""],
        home: &[
            "protocol/src/messages",
            "protocol/src/guard/shapes.rs",
            "protocol/src/lib.rs",
        ],
        reason: "its decoders trust the wire; messages.rs guards first",
    },
    NameRule {
        word: "ottla_protocol::messages",
        below: &["storage/src"],
        home: &[],
        reason: "a log stores batches and knows no requests",
    },
    NameRule {
        word: "ottla_server",
        below: &["cli/src"],
        home: &["cli/src/commands/server", "cli/src/commands/dev"],
        reason: "online commands speak the protocol, offline ones open the storage",
    },
    NameRule {
        word: "ottla_faults",
        below: &["cli/src"],
        home: &["cli/src/commands/dev", "cli/src/commands/faults.rs"],
        reason: "`ottla server` must have no way to inject faults",
    },
    NameRule {
        word: "ottla_",
        below: &["testing/sim/src/cluster/copies/oracle"],
        home: &[],
        reason: "the oracle shares no code with the product",
    },
    NameRule {
        word: "tokio",
        below: LOGIC,
        home: EDGES,
        reason: "logic is synchronous",
    },
    NameRule {
        word: "std::fs",
        below: LOGIC,
        home: EDGES,
        reason: "go through the Disk seam",
    },
    NameRule {
        word: "Instant::now",
        below: LOGIC,
        home: EDGES,
        reason: "take `now` as an argument",
    },
    NameRule {
        word: "SystemTime::now",
        below: LOGIC,
        home: EDGES,
        reason: "take wall time as an argument",
    },
    NameRule {
        word: "thread::spawn",
        below: LOGIC,
        home: EDGES,
        reason: "only edges start threads",
    },
    NameRule {
        word: "rand::rng",
        below: LOGIC,
        home: EDGES,
        reason: "use the seeded generator you were given",
    },
];

/// Whether `line` contains `word` on its own, rather than as the end of a longer path. A `word`
/// that ends with an underscore is a prefix.
pub(crate) fn names(line: &str, word: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        let ends_in_word = word.ends_with(char::is_alphanumeric);
        let joined_before = before.is_some_and(|c| is_word(c) || c == ':');
        let joined_after = ends_in_word && after.is_some_and(is_word);
        !joined_before && !joined_after
    })
}

/// File extensions that mark a token in prose as a path in this repository.
const PATH_ENDINGS: &[&str] = &[".rs", ".md", ".toml", ".sh", ".tsv", ".py", ".mjs", ".yml"];

/// Returns the tokens in a line of prose that name a file in a folder.
pub(crate) fn named_paths(line: &str) -> Vec<&str> {
    let is_path_char = |c: char| c.is_ascii_alphanumeric() || "_-./*{}<>~$".contains(c);
    let tokens = line.split(|c: char| !is_path_char(c));
    let tokens = tokens.map(|token| token.trim_end_matches('.').trim_start_matches("./"));
    tokens.filter(|token| is_named_path(token)).collect()
}

fn is_named_path(token: &str) -> bool {
    let pattern = token.contains(['*', '{', '}', '<', '>', '~', '$']);
    let named = PATH_ENDINGS.iter().any(|ending| token.ends_with(ending));
    token.contains('/') && named && !pattern && !token.starts_with('/') && !token.contains("//")
}

/// Whether `path`, mentioned in the file `from`, exists relative to the repository root, that file
/// or its crate.
pub(crate) fn path_exists(root: &Path, from: &str, path: &str) -> bool {
    let here = root.join(from);
    let crate_folder = here.ancestors().find(|it| it.join("Cargo.toml").exists());
    let crate_folder = crate_folder.unwrap_or(root);
    let bases = [
        root,
        here.parent().unwrap_or(root),
        crate_folder,
        &crate_folder.join("src"),
    ];
    bases.iter().any(|base| base.join(path).exists())
}
