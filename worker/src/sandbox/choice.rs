//! The choice between several sandbox drivers on one worker. A function can name the driver that it
//! wants.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use hearth_node::disk::DiskSpace;

use super::driver::{
    Checkpointer, CpuTimes, Diagnosis, Driver, DriverError, MemoryUsage, PreparedSandbox,
    SandboxSpec, StartedSandbox,
};
use super::native::NativeDriver;
use super::oci::OciDriver;
use super::private::PrivateNetworks;

pub use hearth_core::isolation::NATIVE;

/// The sandbox drivers of this worker, by name.
#[derive(Debug)]
pub struct DriverSet {
    native: Arc<NativeDriver>,
    others: BTreeMap<String, OciDriver>,
    /// The name of the weakest driver that the worker allows.
    default: String,
}

impl DriverSet {
    /// Returns a set of the native driver and `others`, which are named drivers.
    ///
    /// # Errors
    /// [`DriverError::Unsupported`] if `default` is not the name of a driver.
    pub fn new(
        native: Arc<NativeDriver>,
        others: BTreeMap<String, OciDriver>,
        default: String,
    ) -> Result<Self, DriverError> {
        let choice = Self {
            native,
            others,
            default,
        };
        if choice.default != NATIVE && !choice.others.contains_key(&choice.default) {
            return Err(choice.unknown(&choice.default));
        }
        Ok(choice)
    }

    fn unknown(&self, name: &str) -> DriverError {
        let known: Vec<&str> = std::iter::once(NATIVE)
            .chain(self.others.keys().map(String::as_str))
            .collect();
        DriverError::Unsupported(format!(
            "this worker has no sandbox driver {name:?}, only {}; correct the tag hearth:sandbox, or name the driver in the worker's [oci] table",
            known.join(", ")
        ))
    }
}

#[async_trait]
impl Driver for DriverSet {
    async fn start(&self, spec: SandboxSpec) -> Result<StartedSandbox, DriverError> {
        let name = spec.driver.as_deref().unwrap_or(&self.default);
        if name == NATIVE && self.default == NATIVE {
            return self.native.start(spec).await;
        }
        match self.others.get(name) {
            Some(other) => other.start(spec).await,
            None => Err(self.unknown(name)),
        }
    }

    async fn prepare(&self, spec: SandboxSpec) -> Result<Box<dyn PreparedSandbox>, DriverError> {
        self.native.prepare(spec).await
    }

    fn can_prepare(&self) -> bool {
        self.default == NATIVE && self.native.can_prepare()
    }

    fn cpu_times(&self) -> Option<CpuTimes> {
        self.native.cpu_times()
    }

    fn sandboxes_max(&self) -> u32 {
        self.native.sandboxes_max()
    }

    fn limit_memory(&self, mib: u64) -> std::io::Result<()> {
        self.native.limit_memory(mib)
    }

    fn memory_usage(&self) -> Option<MemoryUsage> {
        self.native.memory_usage()
    }

    fn scratch_space(&self) -> Option<DiskSpace> {
        self.native.scratch_space()
    }

    fn private_networks(&self) -> Option<&dyn PrivateNetworks> {
        self.native.private_networks()
    }

    fn checkpointer(&self, driver: Option<&str>) -> Option<&dyn Checkpointer> {
        let is_native = driver.unwrap_or(&self.default) == NATIVE;
        self.native.checkpointer(driver).filter(|_| is_native)
    }

    fn diagnose(&self) -> Vec<Diagnosis> {
        self.native.diagnose()
    }

    async fn shutdown(&self) {
        // Only the native driver needs a shutdown. The other drivers' sandboxes terminate when
        // their control handles are dropped, which the worker has done by now.
        self.native.shutdown().await;
    }
}
