//! Sample functions for the unit tests of this crate and of the gateway.

use hearth_core::function::{
    CodeRef, Function, FunctionConfig, FunctionVersion, State, UpdateStatus,
};
use hearth_core::ids::{Digest, UnixMs, Version};

/// 2020-01-01T00:00:00Z.
pub(crate) const NEW_YEAR: UnixMs = UnixMs(1_577_836_800_000);

/// An active function of the default account.
pub(crate) fn function(name: &str, generation: u64) -> Function {
    let mut config = FunctionConfig::with_defaults("arn:aws:iam::000000000000:role/r".into());
    config.runtime = Some("python3.11".into());
    config.handler = Some("main.handler".into());
    let latest = FunctionVersion {
        version: Version::Latest,
        generation,
        config,
        code: CodeRef::archive(Digest([7; 32]), 123),
        last_modified: NEW_YEAR,
        revision_id: "5d7b5dc5-7e3c-4b5e-8d4b-000000000001".into(),
    };
    Function {
        state: State::Active,
        update: UpdateStatus::Successful,
        ..Function::new(
            "000000000000".parse().unwrap(),
            name.parse().unwrap(),
            latest,
        )
    }
}
