//! The files of the suite that run: those of the baseline, which are about features that this server has.

use std::path::Path;

use anyhow::{Result, ensure};

use super::record::Baseline;

/// A name with this prefix stands for the run of a file against an external server.
const EXTERNAL: &str = "external/";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Group {
    Default,
    /// For `--cluster`. The files below cluster/ start twenty nodes each.
    Cluster,
    /// For `--plain`.
    External,
}

impl Group {
    fn of(file: &str) -> Group {
        match file {
            _ if file.starts_with(EXTERNAL) => Group::External,
            _ if file.contains("cluster/") => Group::Cluster,
            _ => Group::Default,
        }
    }

    pub(super) fn files(self, baseline: &Baseline) -> Vec<String> {
        baseline.keys().filter(|file| Group::of(file) == self).cloned().collect()
    }
}

/// The suite's own name of a file.
pub(super) fn in_suite(file: &str) -> &str {
    file.strip_prefix(EXTERNAL).unwrap_or(file)
}

/// The files that `wanted` selects, by name or by prefix.
pub(super) fn choose(wanted: &[String], tree: &Path, baseline: &Baseline) -> Result<Vec<String>> {
    let mut chosen: Vec<String> = Vec::new();
    for want in wanted {
        let want = want.strip_prefix("tests/").unwrap_or(want);
        let want = want.strip_suffix(".tcl").unwrap_or(want).trim_end_matches('/');
        if exists(want, tree) {
            chosen.push(want.to_owned());
            continue;
        }
        let before = chosen.len();
        chosen.extend(baseline.keys().filter(|file| file.starts_with(want)).cloned());
        ensure!(chosen.len() > before, "the suite has no file {want}");
    }
    Ok(chosen)
}

fn exists(file: &str, tree: &Path) -> bool {
    tree.join("tests").join(format!("{}.tcl", in_suite(file))).is_file()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_chosen_by_name_by_path_and_by_beginning() {
        let tree = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(tree.path().join("tests/unit/type")).unwrap();
        for name in ["unit/type/list", "unit/geo"] {
            std::fs::write(tree.path().join(format!("tests/{name}.tcl")), "").unwrap();
        }
        let baseline = super::super::record::baseline().unwrap();
        let choose = |want: &str| choose(&[want.to_owned()], tree.path(), &baseline);
        assert_eq!(choose("unit/type/list").unwrap(), ["unit/type/list"]);
        assert_eq!(choose("tests/unit/geo.tcl").unwrap(), ["unit/geo"]);
        assert_eq!(choose("unit/type/list-").unwrap(), ["unit/type/list-2", "unit/type/list-3"]);
        assert!(choose("unit/absent").is_err());
        for (file, group) in [
            ("unit/cluster", Group::Default),
            ("unit/cluster/misc", Group::Cluster),
            ("external/unit/sort", Group::External),
        ] {
            assert!(group.files(&baseline).iter().any(|listed| listed == file), "{file}");
        }
    }
}
