//! Checks the dependencies in the source code: the modules of a crate have no cycles, and the decision logic is *pure*, which means that it
//! uses no I/O, clock or global random number generator.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod floors;
mod log_keys;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use syn::{
    Attribute, Item, ItemMod, UseTree,
    visit::{self, Visit},
};

/// The folder of each member of the workspace.
static CRATES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let manifest = fs::read_to_string(root("Cargo.toml")).unwrap();
    let members = manifest.lines().find_map(|line| line.strip_prefix("members = ")).unwrap();
    let expand = |member: &str| match member.strip_suffix('*') {
        Some(parent) => fs::read_dir(root(parent))
            .unwrap()
            .map(|entry| format!("{parent}{}", entry.unwrap().file_name().display()))
            .collect(),
        None => vec![member.to_owned()],
    };
    members.split('"').skip(1).step_by(2).flat_map(expand).collect()
});
/// The crates that must be entirely pure. In the other crates, this rule applies only to modules named `plan`.
const PURE: &[&str] = &["allocators", "api", "lab/machinery"];
/// The crates and modules that pure code must not use, as path prefixes.
const IMPURE_ROOTS: &[&str] = &[
    "tokio",
    "kube",
    "hyper",
    "http",
    "futures",
    "tracing",
    "std::fs",
    "std::process",
    "std::thread",
    "std::env",
    "std::time::Instant",
    "std::time::SystemTime",
];
/// The functions that pure code must not call, as path suffixes.
const IMPURE_CALLS: &[&str] =
    &["Timestamp::now", "Zoned::now", "Instant::now", "SystemTime::now", "rand::rng", "rand::random"];

fn crates() -> impl Iterator<Item = &'static str> {
    CRATES.iter().map(String::as_str)
}

/// The files of each crate, and the Rust paths that they refer to. Parsing takes seconds, so the tests share the result.
static SOURCES: LazyLock<BTreeMap<&str, Reader>> =
    LazyLock::new(|| crates().map(|name| (name, Reader::read(&root(name)))).collect());

/// One use of a Rust path: the module `from` refers to the path `to`. Both are relative to the crate root.
#[derive(Clone)]
struct Reference {
    from: Vec<String>,
    to: Vec<String>,
}

/// Collects the files of one crate and the paths that it uses, excluding its tests.
struct Reader {
    module: Vec<String>,
    /// The directory with the files of the child modules.
    folder: PathBuf,
    files: Vec<PathBuf>,
    references: Vec<Reference>,
}

impl Reader {
    fn read(root: &Path) -> Self {
        let main = ["lib.rs", "main.rs"].map(|name| root.join("src").join(name));
        let main = main.into_iter().find(|file| file.exists()).unwrap();
        let file = parse(&main);
        let mut reader =
            Self { module: Vec::new(), folder: root.join("src"), files: vec![main], references: Vec::new() };
        reader.visit_file(&file);
        reader
    }

    fn record_path(&mut self, path: &[String]) {
        let to = match path.first().map(String::as_str) {
            Some("crate") => path[1..].to_vec(),
            Some("self") => [&self.module[..], &path[1..]].concat(),
            Some("super") => {
                let super_count = path.iter().take_while(|part| *part == "super").count();
                let Some(depth) = self.module.len().checked_sub(super_count) else { return };
                [&self.module[..depth], &path[super_count..]].concat()
            }
            // Another crate, the standard library, or a name imported by `use`.
            _ => path.iter().map(|part| format!("::{part}")).collect(),
        };
        self.references.push(Reference { from: self.module.clone(), to });
    }

    fn record_use_tree(&mut self, prefix: &mut Vec<String>, tree: &UseTree) {
        match tree {
            UseTree::Path(path) => {
                prefix.push(path.ident.to_string());
                self.record_use_tree(prefix, &path.tree);
                prefix.pop();
            }
            UseTree::Group(group) => group.items.iter().for_each(|tree| self.record_use_tree(prefix, tree)),
            UseTree::Name(name) => self.record_path(&[&prefix[..], &[name.ident.to_string()]].concat()),
            UseTree::Rename(name) => self.record_path(&[&prefix[..], &[name.ident.to_string()]].concat()),
            UseTree::Glob(_) => self.record_path(&prefix.clone()),
        }
    }
}

impl<'ast> Visit<'ast> for Reader {
    fn visit_item(&mut self, item: &'ast Item) {
        let attributes: &[Attribute] = match item {
            Item::Mod(item) => &item.attrs,
            Item::Fn(item) => &item.attrs,
            Item::Impl(item) => &item.attrs,
            Item::Use(item) => &item.attrs,
            _ => &[],
        };
        if !attributes.iter().any(is_for_tests) {
            visit::visit_item(self, item);
        }
    }

    /// Skips attributes. They name a macro or its input (`#[kube(..)]`), not code that runs.
    fn visit_attribute(&mut self, _: &'ast Attribute) {}

    fn visit_item_mod(&mut self, item: &'ast ItemMod) {
        let name = item.ident.to_string();
        let folder = self.folder.join(&name);
        let file = [self.folder.join(format!("{name}.rs")), folder.join("mod.rs")];
        let parent_folder = std::mem::replace(&mut self.folder, folder);
        self.module.push(name);
        if item.content.is_some() {
            visit::visit_item_mod(self, item);
        } else {
            let file = file.iter().find(|file| file.exists()).unwrap_or_else(|| panic!("{file:?}"));
            self.files.push(file.clone());
            self.visit_file(&parse(file));
        }
        self.module.pop();
        self.folder = parent_folder;
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        self.record_use_tree(&mut Vec::new(), &item.tree);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let parts: Vec<String> = path.segments.iter().map(|part| part.ident.to_string()).collect();
        self.record_path(&parts);
        visit::visit_path(self, path);
    }

    // Skips macro calls, because their syntax is unknown. Most paths in macro calls also appear elsewhere in the module.
    fn visit_macro(&mut self, _: &'ast syn::Macro) {}
}

fn is_for_tests(attribute: &Attribute) -> bool {
    attribute.path().is_ident("test")
        || attribute.path().is_ident("cfg")
            && attribute.parse_args::<syn::Ident>().is_ok_and(|condition| condition == "test")
}

fn parse(file: &Path) -> syn::File {
    let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    syn::parse_file(&text).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

fn root(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name)
}

/// Returns the dependencies between sibling modules, grouped by parent module. Each child module is mapped to the siblings that it uses.
fn dependencies(references: &[Reference]) -> BTreeMap<&[String], BTreeMap<&str, BTreeSet<&str>>> {
    let modules: BTreeSet<&[String]> =
        references.iter().flat_map(|Reference { from, .. }| (1..=from.len()).map(|n| &from[..n])).collect();
    let mut dependencies: BTreeMap<&[String], BTreeMap<&str, BTreeSet<&str>>> = BTreeMap::new();
    for Reference { from, to } in references {
        let shared = from.iter().zip(to).take_while(|(from, to)| from == to).count();
        if shared < from.len() && shared < to.len() && modules.contains(&to[..=shared]) {
            let siblings = dependencies.entry(&from[..shared]).or_default();
            siblings.entry(&from[shared]).or_default().insert(&to[shared]);
        }
    }
    dependencies
}

/// Returns the modules that form cycles. Each is mapped to the modules that it uses.
fn cycles<'a>(dependencies: &BTreeMap<&'a str, BTreeSet<&'a str>>) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let mut remaining = dependencies.clone();
    // First repeatedly remove the modules that use no remaining module. That leaves the cycles and the modules that depend on a cycle.
    loop {
        let remaining_modules: BTreeSet<&str> = remaining.keys().copied().collect();
        for used in remaining.values_mut() {
            used.retain(|module| remaining_modules.contains(module));
        }
        let previous_len = remaining.len();
        remaining.retain(|_, used| !used.is_empty());
        if remaining.len() == previous_len {
            break;
        }
    }
    // Then repeatedly remove the modules that no remaining module uses. Such modules only depend on a cycle, and are not part of it.
    loop {
        let used: BTreeSet<&str> = remaining.values().flatten().copied().collect();
        let previous_len = remaining.len();
        remaining.retain(|module, _| used.contains(module));
        if remaining.len() == previous_len {
            return remaining;
        }
    }
}

#[test]
fn the_modules_of_a_crate_have_no_dependency_cycles() {
    let mut found = Vec::new();
    for name in crates() {
        for (parent, dependencies) in dependencies(&SOURCES[name].references) {
            for (module, used) in cycles(&dependencies) {
                let used: Vec<_> = used.into_iter().collect();
                found.push(format!("{name}: {}::{{{module} -> {}}}", parent.join("::"), used.join(", ")));
            }
        }
    }
    assert!(found.is_empty(), "modules that use each other:\n{}", found.join("\n"));
}

#[test]
fn decision_logic_is_pure() {
    let mut found = BTreeSet::new();
    for name in crates() {
        for Reference { from, to } in &SOURCES[name].references {
            if !PURE.contains(&name) && !from.iter().any(|module| module == "plan") {
                continue;
            }
            let path = to.iter().map(|part| part.trim_start_matches(':')).collect::<Vec<_>>().join("::");
            let foreign = to.first().is_some_and(|part| part.starts_with("::"));
            let is_prefix = |root: &&&str| {
                path.strip_prefix(**root).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
            };
            let impure = foreign && IMPURE_ROOTS.iter().find(is_prefix).is_some()
                || IMPURE_CALLS.iter().any(|call| path.ends_with(call));
            if impure {
                found.insert(format!("{name}: {}: {path}", from.join("::")));
            }
        }
    }
    let found: Vec<String> = found.into_iter().collect();
    assert!(found.is_empty(), "decision modules that are not pure:\n{}", found.join("\n"));
}

/// Collects the module folders that have a sibling `.rs` file of the same name.
fn folders_with_a_sibling_rs_file(folder: &Path, found: &mut Vec<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            if path.with_extension("rs").exists() {
                found.push(path.display().to_string());
            }
            folders_with_a_sibling_rs_file(&path, found);
        }
    }
}

#[test]
fn a_module_with_children_is_defined_in_mod_rs() {
    let mut found = Vec::new();
    for name in crates() {
        folders_with_a_sibling_rs_file(&root(name).join("src"), &mut found);
    }
    assert!(found.is_empty(), "a file has the same name as a sibling folder:\n{}", found.join("\n"));
}

#[test]
fn a_dependency_cycle_is_detected() {
    let reference = |from: &str, to: &str| {
        let path = |text: &str| text.split("::").map(ToOwned::to_owned).collect();
        Reference { from: path(from), to: path(to) }
    };
    let references = [
        reference("main", "a::Thing"),
        reference("a", "leaf"),
        reference("a::one", "b::two::Thing"),
        reference("b", "a::Thing"),
        reference("leaf::x", "leaf::y::Thing"),
        reference("leaf::y::deep", "leaf::x::function"),
        reference("leaf::z", "leaf::Thing"),
    ];
    let dependencies = dependencies(&references);
    let top = BTreeMap::from([("a", BTreeSet::from(["b"])), ("b", BTreeSet::from(["a"]))]);
    assert_eq!(cycles(&dependencies[&[][..]]), top);
    let nested = BTreeMap::from([("x", BTreeSet::from(["y"])), ("y", BTreeSet::from(["x"]))]);
    assert_eq!(cycles(&dependencies[&["leaf".to_owned()][..]]), nested);
}

/// Whether a path names one of kube's ways to start a watch. The watcher's event and error types do not count.
fn starts_a_watch(path: &[String]) -> bool {
    let names = ["watcher", "metadata_watcher", "watch_object", "WatchParams"];
    path.last().is_some_and(|last| names.contains(&last.trim_start_matches(':')))
        && path.first().is_some_and(|first| ["::kube", "::runtime", "::watcher"].contains(&first.as_str()))
        && path.len() > 1
}

#[test]
fn only_the_client_crate_starts_watches() {
    let watches =
        |name: &&str| SOURCES[*name].references.iter().any(|reference| starts_a_watch(&reference.to));
    assert_eq!(crates().filter(watches).collect::<Vec<_>>(), ["runtime/client"]);
}

#[test]
fn every_watch_is_supervised() {
    let mut found = BTreeSet::new();
    for name in crates().filter(|name| *name != "runtime/client") {
        for Reference { to, .. } in &SOURCES[name].references {
            let path: Vec<&str> = to.iter().map(|part| part.trim_start_matches(':')).collect();
            if matches!(path[..], [.., "stream", "follow" | "events"]) {
                found.insert(name);
            }
        }
    }
    // The proxy is the exception: its event loop polls its watches itself, so they have no tasks to supervise.
    assert_eq!(
        found,
        BTreeSet::from(["node/proxy"]),
        "only the proxy may start a watch outside a `WatchSet`"
    );
}

/// Searches a folder recursively, and collects each module that has no `mod` declaration in its parent.
fn undeclared_modules(folder: &Path, found: &mut Vec<PathBuf>) {
    const PARENTS: [&str; 3] = ["lib.rs", "main.rs", "mod.rs"];
    let parents: String =
        PARENTS.iter().filter_map(|name| fs::read_to_string(folder.join(name)).ok()).collect();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.join("mod.rs").exists() {
            undeclared_modules(&path, found);
        } else if path.extension().is_none_or(|extension| extension != "rs")
            || PARENTS.iter().any(|name| path.ends_with(name))
        {
            continue;
        }
        let name = path.file_stem().unwrap().display();
        if !parents.contains(&format!("mod {name};")) && !parents.contains(&format!("path = \"{name}.rs\"")) {
            found.push(path);
        }
    }
}

#[test]
fn every_source_file_is_a_module() {
    let mut found = Vec::new();
    for name in crates() {
        undeclared_modules(&root(name).join("src"), &mut found);
    }
    assert!(found.is_empty(), "no `mod` item declares these files, so they are not compiled: {found:#?}");
}

/// Reads the Rust sources under `folder`, and collects the files that they include with a macro or with `#[path]`.
fn included_files(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            included_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).unwrap();
            for marker in ["include!(", "include_str!(", "include_bytes!(", "#[path ="] {
                let literals = source.split(marker).skip(1).filter_map(|rest| rest.split('"').nth(1));
                found.extend(literals.map(|literal| folder.join(literal)));
            }
        }
    }
}

#[test]
fn every_published_crate_is_self_contained() {
    let license = fs::read(root("LICENSE")).unwrap();
    let mut checked = 0;
    for name in crates().filter(|name| *name != "tests") {
        let folder = root(name).canonicalize().unwrap();
        assert!(
            fs::read(folder.join("LICENSE")).is_ok_and(|text| text == license),
            "{name} needs a link to LICENSE"
        );
        let manifest = fs::read_to_string(folder.join("Cargo.toml")).unwrap();
        // Only the documented libraries have a readme. They cannot use the repository's README, which links to files that a package lacks.
        let readme = ["api", "allocators"].contains(&name).then_some("readme");
        for key in ["description", "license"].into_iter().chain(readme) {
            assert!(manifest.lines().any(|line| line.starts_with(key)), "{name} has no {key}");
        }
        let (sources, mut included) = (folder.join("src"), Vec::new());
        included_files(&sources, &mut included);
        checked += included.len();
        included.retain(|file| !file.canonicalize().is_ok_and(|file| file.starts_with(&sources)));
        assert!(included.is_empty(), "{name} includes files from outside its src folder: {included:?}");
    }
    assert!(checked > 0, "the web UI's embedded files were not found");
}
