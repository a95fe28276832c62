//! Provides the Git commit that `service-controller-manager --version` prints.
//!
//! The commit comes from a macro because a build script would recompile the manager's library, and every test, after each commit. The macro
//! is expanded only in `main.rs`.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use proc_macro::TokenStream;

/// A file that identifies this project's repository, because no other repository tracks it.
const MARKER_FILE: &str = "manager/commit/Cargo.toml";

/// Expands to the checked-out commit as an `Option<&str>`. The calling package must be directly below the repository's root.
#[doc(hidden)]
#[proc_macro]
pub fn checked_out(_: TokenStream) -> TokenStream {
    let package = env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let expression = package.and_then(|package| Head::of(package.parent()?)).map(|head| {
        // Cargo recompiles the caller when an included file changes. Unused constants are not linked.
        let files: Vec<_> = head.files.iter().map(|file| format!("include_bytes![{file:?}]")).collect();
        format!("{{ const _: &[&[u8]] = &[{}]; Some({:?}) }}", files.join(", "), head.commit)
    });
    expression.as_deref().unwrap_or("None").parse().unwrap_or_default()
}

struct Head {
    commit: String,
    /// The Git files that Cargo must watch. All of them exist, and at least one changes when another commit is checked out or created.
    files: Vec<String>,
}

impl Head {
    /// Reads the checked-out commit. Returns `None` if Git is not installed, or if `root` is not the root of a checkout of this project.
    fn of(root: &Path) -> Option<Self> {
        git(root, &["cat-file", "-e", &format!("HEAD:{MARKER_FILE}")])?;
        let commit = git(root, &["rev-parse", "--short=12", "HEAD"])?;
        let file = |name: &str| {
            let path = root.join(git(root, &["rev-parse", "--git-path", name])?);
            path.to_str().filter(|_| path.is_file()).map(str::to_owned)
        };
        // A packed branch has no ref file until its next commit, so watch the reflog instead, which also records that commit.
        let branch = git(root, &["symbolic-ref", "--quiet", "HEAD"])
            .and_then(|branch| file(&branch).or_else(|| file("logs/HEAD")));
        let files = [file("HEAD"), branch, file("reftable/tables.list")].into_iter().flatten().collect();
        Some(Self { commit, files })
    }
}

/// Runs Git and returns its output, or `None` if it fails. `--git-dir` keeps Git from searching the directories above `root`.
fn git(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(root).arg("--git-dir=.git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok().filter(|_| output.status.success())?;
    Some(text.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Runs a script without the user's Git configuration, and without the variables that Git sets for hooks.
    fn sh(dir: &Path, script: &str) -> String {
        let script = format!(
            "commit() {{ git -c user.name=t -c user.email=t@test commit -q --allow-empty -m m; }}; {script}"
        );
        let mut shell = Command::new("sh");
        shell.args(["-ec", &script]).current_dir(dir).env_clear().env("PATH", env::var("PATH").unwrap());
        let output = shell.output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    #[ignore = "needs Git"]
    fn reading_head_requires_a_checkout_and_committing_changes_a_watched_file() {
        let dir = env::temp_dir().join(format!("service-commit-{}", std::process::id()));
        let (root, linked) = (dir.join("project"), dir.join("linked"));
        fs::create_dir_all(root.join("manager/commit")).unwrap();
        fs::write(root.join(MARKER_FILE), "").unwrap();
        assert!(Head::of(&root).is_none(), "an unpacked archive has no commit");
        sh(&dir, "git init -q; git add .; commit");
        assert!(Head::of(&root).is_none(), "an archive within another repository has no commit");
        sh(&root, "git init -q; commit");
        assert!(Head::of(&root).is_none(), "an archive unpacked over another repository has no commit");

        sh(&root, "git add .; commit; git worktree add -q ../linked");
        for checkout in [&root, &linked] {
            for before in ["true", "git pack-refs --all", "git checkout -q --detach"] {
                let commit = sh(checkout, &format!("{before}; git rev-parse HEAD"));
                let head = Head::of(checkout).unwrap();
                assert_eq!(head.commit, commit[..12]);
                let contents = || head.files.iter().map(|file| fs::read(file).unwrap()).collect::<Vec<_>>();
                let old = contents();
                sh(checkout, "commit");
                assert_ne!(contents(), old, "{before}: {:?}", head.files);
            }
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
