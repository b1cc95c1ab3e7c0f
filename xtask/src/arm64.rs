//! `cargo xtask arm64`: builds for arm64 on Debian for x86-64, and tests the result under QEMU.
//!
//! The emulator keeps the memory order of its host. So this finds no missing barrier; the models of loom are for those.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};

use crate::architecture::{AMD64, ARM64};
use crate::workspace::{self, output, succeed};
use crate::{interop, peers};

const EMULATOR: &str = "qemu-aarch64-static";
/// A processor that is common in clouds. With its default one and pages of 64 KiB, QEMU 7.2 raises a false fault in the last page of the
/// dynamic loader.
const PROCESSOR: &str = "neoverse-n1";
/// These crates compute with floats, vectors, checksums or raw memory.
const TESTED: [&str; 5] = ["values", "keyspace", "formats", "commands", "scripting"];
/// The sizes of a page that kernels for arm64 use, bytes.
const PAGES: [u32; 3] = [4 << 10, 16 << 10, 64 << 10];

/// Test the build for arm64 under emulation; needs root to install the compilers and QEMU
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Binary for arm64 to test (default: a new build with the profile release)
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<ExitCode> {
    ensure!(AMD64.is_native(), "this check is for a machine with x86-64; on arm64, run cargo test");
    install_tools()?;
    run_unit_tests()?;
    let binary = match &options.binary {
        Some(binary) => binary.canonicalize().with_context(|| format!("can't find {}", binary.display()))?,
        None => ARM64.server("release")?,
    };
    let script = workspace::scratch("arm64")?.join("quorate");
    fs::write(&script, format!("#!/bin/sh\nexec {EMULATOR} \"$QUORATE_EMULATED\" \"$@\"\n"))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    for page in PAGES {
        println!("== pages of {page} bytes");
        let mut tests = workspace::cargo();
        tests.args(["test", "--package", "quorate-interop", "--test", "it", "production::architectures::"]);
        tests.env("QUORATE_OTHER_BINARY", &script).env("QUORATE_EMULATED", &binary);
        tests.env("QEMU_PAGESIZE", page.to_string()).env("QEMU_CPU", PROCESSOR);
        interop::name_server(&mut tests, interop::ordinary_server)?;
        succeed(&mut tests)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn install_tools() -> Result<()> {
    let mut packages = vec!["g++-aarch64-linux-gnu", "qemu-user-static", "libstdc++6:arm64", "redis-server"];
    if !ARM64.is_known_to("rustc") {
        packages.extend(["rustc-web", "libstd-rust-web-dev:arm64"]);
    }
    packages.retain(|package| !is_installed(package));
    if !packages.is_empty() {
        output(Command::new("dpkg").args(["--add-architecture", ARM64.name])).context("run this as root on Debian")?;
    }
    peers::install_packages(&packages)
}

fn is_installed(package: &str) -> bool {
    let status = output(Command::new("dpkg-query").args(["--show", "--showformat", "${db:Status-Status}", package]));
    status.is_ok_and(|status| status == "installed")
}

fn run_unit_tests() -> Result<()> {
    let mut tests = ARM64.cargo()?;
    tests.args(["test", "--quiet", "--lib", "--no-fail-fast"]);
    tests.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER", EMULATOR).env("QEMU_CPU", PROCESSOR);
    for name in TESTED {
        tests.args(["--package", &format!("quorate-{name}")]);
    }
    succeed(&mut tests)
}
