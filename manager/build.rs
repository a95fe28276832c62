//! Makes the linker place the functions of `function-order.txt` together, in `dist` builds for Linux.
//!
//! See `docs/decisions/0019-function-order.md`.

use std::{env, error::Error, fmt::Write as _, fs, path::Path, process::Command};

const ORDER: &str = "function-order.txt";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={ORDER}");
    let directory = env::var("OUT_DIR")?;
    // Only the directory tells `dist` from the profile that it inherits from.
    let is_dist = env::var("PROFILE")? == "release" && directory.contains("/dist/");
    if !is_dist || env::var("CARGO_CFG_TARGET_OS")? != "linux" {
        return Ok(());
    }
    let mut sections = String::new();
    for pattern in fs::read_to_string(ORDER)?.lines().filter(|line| !line.starts_with('#')) {
        // A crate's hash has one of two lengths. A `*` here would match too much and slow the linker down.
        for hash in ["Cs???????????_", "Cs??????????_"] {
            let name = pattern.replace('@', hash);
            writeln!(sections, "*(.text.{name}* .text.unlikely.{name}*)")?;
        }
    }
    let script = format!("{directory}/function-order.ld");
    fs::write(&script, format!("SECTIONS {{ .text.hot : {{\n{sections}}} }} INSERT BEFORE .text;\n"))?;
    let flag = format!("-T{script}");
    if links_with(&flag, directory.as_ref())? {
        println!("cargo::rustc-link-arg-bins={flag}");
    } else {
        println!("cargo::warning=the linker rejects {script}; the program will use more memory and CPU");
    }
    Ok(())
}

/// Whether the configured linker accepts a flag. mold and gold reject scripts with `INSERT`.
fn links_with(flag: &str, directory: &Path) -> Result<bool, Box<dyn Error>> {
    fs::write(directory.join("probe.rs"), "fn main() {}")?;
    let output = Command::new(env::var("RUSTC")?)
        .arg(directory.join("probe.rs"))
        .args(["--target", &env::var("TARGET")?, &format!("-Clink-arg={flag}"), "--out-dir"])
        .arg(directory)
        .args(env::var("CARGO_ENCODED_RUSTFLAGS")?.split_terminator('\x1f'))
        .args(env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .output()?;
    Ok(output.status.success())
}
