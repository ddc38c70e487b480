//! Decides which CPU architecture a function needs. The declared architecture alone does not
//! decide: interpreted code runs anywhere. Only machine code ties a function to an architecture.

use serde::{Deserialize, Serialize};

use crate::function::{CodeRef, Function, FunctionConfig, FunctionVersion};
use crate::isolation::PlacedAccount;
use crate::provider::{Selector, WorkerPlacement};

/// Lambda's name for 64-bit x86.
pub const X86_64: &str = "x86_64";
/// Lambda's name for 64-bit ARM.
pub const ARM64: &str = "arm64";
/// The architecture of this machine, as Lambda names it.
pub const NATIVE: &str = if cfg!(target_arch = "aarch64") {
    ARM64
} else {
    X86_64
};

/// The path of the program in the package of an OS-only runtime.
pub const PROGRAM: &str = "bootstrap";

/// The length of an ELF header up to and including its `e_machine` field, in bytes.
pub const ELF_HEAD_BYTES: usize = 20;

/// The machine code in a package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineCode {
    /// [`X86_64`] or [`ARM64`].
    pub architecture: String,
    /// One of the files, for error messages. For a container image, its reference.
    pub file: String,
}

/// Returns the architecture of an ELF file. `None` for other files and other architectures.
pub fn of_elf(head: &[u8; ELF_HEAD_BYTES]) -> Option<&'static str> {
    match (head.starts_with(b"\x7fELF"), [head[18], head[19]]) {
        (true, [62, 0]) => Some(X86_64),
        (true, [183, 0]) => Some(ARM64),
        _ => None,
    }
}

/// Returns the machine code that ties a function to an architecture.
///
/// ARM code in a function that is declared as x86 does not count: on AWS that function runs on x86,
/// so the code is unused. The function's own program always counts.
pub fn required<'a>(config: &'a FunctionConfig, code: &'a CodeRef) -> Option<&'a MachineCode> {
    let find = |architecture: &str| {
        let packages = std::iter::once(code).chain(&config.layer_contents);
        let mut found = packages.filter_map(|package| package.machine_code.as_deref());
        found.find(|code| code.architecture == architecture)
    };
    let is_declared_arm = config.architectures.iter().any(|name| name == ARM64);
    find(ARM64)
        .filter(|code| is_declared_arm || code.file == PROGRAM)
        .or_else(|| find(X86_64))
}

/// Returns the message for a function whose machine code no worker can run.
pub fn no_workers_message(architecture: &str) -> String {
    let other = if architecture == ARM64 { X86_64 } else { ARM64 };
    format!(
        "The function has machine code for {architecture}, and the cluster has no {architecture} worker. \
         Set its Architectures to [{other}] and build it again, or add an {architecture} worker."
    )
}

impl Function {
    /// Returns the workers that may run a version: those of its capacity provider, of the
    /// architecture of its machine code, and of its account.
    pub fn placement(&self, version: &FunctionVersion) -> WorkerPlacement {
        let provided = version.config.placement.as_deref();
        let is_fixed =
            provided.is_some_and(|placement| !placement.selector.architectures.is_empty());
        let code = required(&version.config, &version.code).filter(|_| !is_fixed);
        let architecture = code.map(|code| code.architecture.clone());
        let mut placement = provided.cloned().unwrap_or_else(|| WorkerPlacement {
            provider: architecture.clone().unwrap_or_default(),
            selector: Selector::default(),
        });
        placement.selector.architectures.extend(architecture);
        placement.selector.account = Some(PlacedAccount {
            id: self.account.clone(),
            reserved_workers: self.isolation.reserved_workers,
        });
        placement
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Digest;

    fn package(architecture: Option<&str>) -> CodeRef {
        let code = |name: &str| MachineCode {
            architecture: name.to_owned(),
            file: "a.so".to_owned(),
        };
        CodeRef {
            digest: Digest([0; 32]),
            size_bytes: 1,
            unpacked_bytes: 1,
            image: None,
            signed: None,
            kms_key: None,
            machine_code: architecture.map(code).map(Box::new),
        }
    }

    #[test]
    fn only_machine_code_that_aws_would_run_or_that_is_x86_ties_a_function() {
        let (arm, x86) = (Some(ARM64), Some(X86_64));
        for (declared, code, layer, expected) in [
            (ARM64, None, None, None),
            (ARM64, arm, None, arm),
            (ARM64, None, arm, arm),
            (ARM64, x86, arm, arm),
            (ARM64, None, x86, x86),
            (X86_64, None, None, None),
            (X86_64, arm, None, None),
            (X86_64, arm, x86, x86),
        ] {
            let mut config = FunctionConfig::with_defaults(String::new());
            config.architectures = vec![declared.to_owned()];
            config.layer_contents = vec![package(layer)];
            let code = package(code);
            let found = required(&config, &code).map(|code| code.architecture.as_str());
            assert_eq!(found, expected, "{declared} {code:?} {layer:?}");
        }
    }
}
