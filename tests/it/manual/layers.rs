//! The imports follow the layers of `src/lib.rs`, and `docs/architecture.md` lists the same layers.

use std::collections::{BTreeMap, BTreeSet};

use fancy_regex::Regex;

use super::{captures, files, read, root};

/// The modules of each layer, lowest first.
fn layers() -> Vec<BTreeSet<String>> {
    let (text, module) = (read("src/lib.rs"), Regex::new(r"\bmod (\w+);").unwrap());
    let layers = text.split("\n\n").filter(|it| it.starts_with("// Layer "));
    let modules = |layer| captures(&module, layer).into_iter().map(str::to_owned);
    layers.map(|layer| modules(layer).collect()).collect()
}

/// The other top-level modules that the code of `module` names, each with one such file.
fn imports(module: &str) -> BTreeMap<String, String> {
    // A comment may link upwards.
    let exempt = Regex::new(r"(?m)^\s*//.*|crate::test_support");
    let (exempt, path) = (exempt.unwrap(), Regex::new(r"\bcrate::(\w+|\{)").unwrap());
    let mut imports = BTreeMap::new();
    let directory = root().join("src").join(module);
    let sources = files(if directory.is_dir() {
        directory
    } else {
        directory.with_extension("rs")
    });
    for file in sources {
        let text = read(&file);
        for name in captures(&path, &exempt.replace_all(&text, "")) {
            imports.insert(name.to_owned(), file.display().to_string());
        }
    }
    imports.remove(module);
    imports
}

#[test]
fn no_module_imports_from_a_higher_layer_or_in_a_cycle() {
    let mut lower = BTreeSet::new();
    for layer in layers() {
        let mut rest: BTreeMap<_, _> = layer.iter().map(|it| (it, imports(it))).collect();
        while !rest.is_empty() {
            for imports in rest.values_mut() {
                imports.retain(|imported, _| !lower.contains(imported));
            }
            let next = rest.iter().find(|(_, imports)| imports.is_empty());
            let (&next, _) = next.unwrap_or_else(|| {
                panic!("upward, cyclic, or not written as crate::<module>: {rest:#?}")
            });
            rest.remove(next);
            lower.insert(next.clone());
        }
    }
    lower.extend(["lib", "main"].map(str::to_owned));
    let entries = std::fs::read_dir(root().join("src")).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let names: BTreeSet<_> = names.map(|name| name.replace(".rs", "")).collect();
    assert_eq!(names, lower, "every module is in a layer");
}

#[test]
fn the_architecture_page_has_the_same_layers() {
    let mut documented = vec![BTreeSet::new(); layers().len()];
    let row = Regex::new(r"(?m)^\| (\d) \| `(\w+)` \|").unwrap();
    for row in row.captures_iter(read("docs/architecture.md").as_str()) {
        let row = row.unwrap();
        documented[row[1].parse::<usize>().unwrap() - 1].insert(row[2].to_owned());
    }
    assert_eq!(documented, layers());
}

#[test]
fn no_folder_of_code_has_more_than_thirty_files() {
    let mut counts = BTreeMap::<_, usize>::new();
    for file in ["src", "tests", "benches", "sql"]
        .into_iter()
        .flat_map(files)
    {
        *counts.entry(file.parent().unwrap().to_owned()).or_default() += 1;
    }
    assert!(counts.contains_key(&root().join("src/config")));
    counts.retain(|_, count| *count > 30);
    assert!(
        counts.is_empty(),
        "group these by their design: {counts:#?}"
    );
}

/// A connector is an async task, so a command needs a channel, a notification or a token to wake it.
#[test]
fn observability_carries_no_commands_to_connectors() {
    let channel = Regex::new(r"\b(tokio::sync|mpsc|oneshot|Notify|CancellationToken)\b").unwrap();
    let mut strays = files(root().join("src/observability"));
    strays.retain(|file| channel.is_match(&read(file)).unwrap());
    assert!(
        strays.is_empty(),
        "see Status in docs/architecture.md: {strays:?}"
    );
}

#[test]
fn queries_are_not_methods_of_the_session() {
    let (src, block) = (
        root().join("src"),
        Regex::new(r"\bimpl (\w+::)*Session\b").unwrap(),
    );
    let mut strays = files(&src);
    strays.retain(|file| {
        !file.starts_with(src.join("postgres")) && block.is_match(&read(file)).unwrap()
    });
    assert!(
        strays.is_empty(),
        "see Threads and queries in docs/architecture.md: {strays:?}"
    );
}
