//! Dependency cycles among the files of one crate.
//!
//! A file depends on another if it names a path into that file's module. A cycle is allowed only
//! if it consists of one module and its own descendants, and that module is not the crate root.

use std::collections::{BTreeMap, BTreeSet};

use super::source::{SourceFile, test_files};

/// The path of a module from the crate root.
type Module = Vec<String>;
type Graph = BTreeMap<Module, BTreeSet<Module>>;

/// Describes each forbidden cycle among the files below `folder`, such as `broker/src/`.
pub(crate) fn forbidden(sources: &[SourceFile], folder: &str) -> Vec<String> {
    let graph = graph(sources, folder);
    let reached: BTreeMap<_, _> = graph
        .keys()
        .map(|from| (from, reach(&graph, from)))
        .collect();
    let mut cycles = BTreeSet::new();
    for (module, others) in &reached {
        let leads_back = |other: &&Module| reached[other].contains(module);
        cycles.insert(Vec::from_iter(others.iter().copied().filter(leads_back)));
    }
    // A cycle is sorted, so a module comes before its descendants.
    cycles.retain(|cycle| {
        cycle
            .first()
            .is_some_and(|top| top.is_empty() || !cycle.iter().all(|one| one.starts_with(top)))
    });
    let name = |module: &Module| {
        if module.is_empty() {
            "crate".to_owned()
        } else {
            module.join("::")
        }
    };
    let describe = |cycle: &Vec<&Module>| {
        let edges = cycle.iter().map(|from| {
            let targets = graph[*from].iter().filter(|to| cycle.contains(to));
            format!(
                "{} -> {}",
                name(from),
                Vec::from_iter(targets.map(name)).join(", ")
            )
        });
        format!("{folder}: {}", Vec::from_iter(edges).join("; "))
    };
    cycles.iter().map(describe).collect()
}

fn graph(sources: &[SourceFile], folder: &str) -> Graph {
    let tests = test_files(sources);
    let mut modules: BTreeMap<Module, String> = BTreeMap::new();
    for file in sources {
        let is_in = |test: &String| file.path.starts_with(&test.replace(".rs", "/"));
        if let Some(path) = file.path.strip_prefix(folder)
            && !tests.contains(&file.path)
            && !tests.iter().any(is_in)
        {
            let names = path.trim_end_matches(".rs").split('/');
            let names = names.filter(|name| !["lib", "main", "mod"].contains(name));
            let code = modules.entry(names.map(str::to_owned).collect());
            code.or_default().push_str(&file.code_outside_tests());
        }
    }
    let edges = modules.iter().map(|(from, code)| {
        let targets = paths(code)
            .into_iter()
            .filter_map(|path| resolve(&modules, from, &path));
        (from.clone(), targets.filter(|to| to != from).collect())
    });
    edges.collect()
}

/// The paths of two or more segments in `code`. The groups of a `use` are expanded.
fn paths(code: &str) -> Vec<Vec<&str>> {
    let mut all = Vec::new();
    let mut path = Vec::new();
    let mut open_groups: Vec<Vec<&str>> = Vec::new();
    let mut previous = "";
    for token in tokens(code) {
        match (previous, token) {
            (_, "::") => {}
            ("::", "{") => open_groups.push(std::mem::take(&mut path)),
            ("::", _) => path.push(token),
            _ => {
                all.push(std::mem::take(&mut path));
                if token == "}" {
                    open_groups.pop();
                } else {
                    if matches!(previous, "{" | ",") {
                        path.extend(open_groups.last().into_iter().flatten());
                    }
                    path.push(token);
                }
            }
        }
        previous = token;
    }
    all.retain(|path| path.len() > 1);
    all
}

/// Splits `code` into words, `::` and single other characters.
fn tokens(mut code: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        code = code.trim_start();
        let first = code.chars().next()?;
        let len = match code.find(|c: char| !c.is_alphanumeric() && c != '_') {
            Some(0) if code.starts_with("::") => 2,
            Some(0) => first.len_utf8(),
            end => end.unwrap_or(code.len()),
        };
        let token;
        (token, code) = code.split_at(len);
        Some(token)
    })
}

/// The module that `path` leads into from the module `from`. A path that leads out of the crate
/// resolves to `from`.
fn resolve(modules: &BTreeMap<Module, String>, from: &Module, path: &[&str]) -> Option<Module> {
    let mut module = from.clone();
    for segment in path {
        match *segment {
            "crate" => module.clear(),
            "super" => drop(module.pop()),
            "self" => {}
            name => {
                module.push(name.to_owned());
                if !modules.contains_key(&module) {
                    module.pop();
                    break;
                }
            }
        }
    }
    modules.contains_key(&module).then_some(module)
}

/// The modules that `from` depends on, directly or not.
fn reach<'a>(graph: &'a Graph, from: &Module) -> BTreeSet<&'a Module> {
    let mut reached = BTreeSet::new();
    let mut pending = Vec::from_iter(&graph[from]);
    while let Some(module) = pending.pop() {
        if reached.insert(module) {
            pending.extend(&graph[module]);
        }
    }
    reached
}
