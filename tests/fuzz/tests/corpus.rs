//! Replays the committed corpus in the ordinary build, without libFuzzer.

#[cfg(test)]
mod corpus {
    use std::collections::BTreeSet;
    use std::path::{Path, PathBuf};

    use hearth_fuzz::TARGETS;

    fn entries(folder: &str) -> BTreeSet<PathBuf> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("corpus")
            .join(folder);
        let entries = std::fs::read_dir(folder).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    #[test]
    fn each_target_passes_its_corpus() {
        assert_eq!(entries("").len(), TARGETS.len(), "a folder has no target");
        for (name, target) in TARGETS {
            for path in entries(name) {
                let input = std::fs::read(&path).unwrap();
                let passed = std::panic::catch_unwind(|| target(&input));
                assert!(passed.is_ok(), "{}", path.display());
            }
        }
    }
}
