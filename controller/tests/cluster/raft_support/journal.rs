//! The state machine that the consensus tests replicate, and a helper that waits for a condition.
#![expect(unreachable_pub, reason = "this is a module of a test program")]

use std::time::Duration;

use hearth_controller::raft::{Machine, RestoreError, StateInstaller};

/// Time within which every awaited condition becomes true.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// A state machine that only records all applied commands.
#[derive(Debug, Default)]
pub struct Journal {
    commands: Vec<String>,
    restored: usize,
    applied: usize,
}

impl Journal {
    pub fn commands(&self) -> Vec<String> {
        self.commands.clone()
    }
    pub fn len(&self) -> usize {
        self.commands.len()
    }
    pub fn restored(&self) -> usize {
        self.restored
    }
    pub fn applied(&self) -> usize {
        self.applied
    }
}

impl Machine for Journal {
    fn apply(&mut self, index: u64, command: &[u8]) -> Vec<u8> {
        self.commands
            .push(String::from_utf8_lossy(command).into_owned());
        self.applied += 1;
        format!("ok {index}").into_bytes()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.commands.join("\n").into_bytes()
    }

    fn thaw(bytes: &[u8]) -> Result<StateInstaller<Self>, RestoreError> {
        let text = std::str::from_utf8(bytes).map_err(|error| RestoreError(error.to_string()))?;
        let mut commands: Vec<String> = text.lines().map(str::to_owned).collect();
        Ok(Box::new(move |journal: &mut Self| {
            std::mem::swap(&mut journal.commands, &mut commands);
            journal.restored += 1;
        }))
    }
}

/// Waits until `condition` holds.
pub async fn until(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        let mut tick = tokio::time::interval(Duration::from_millis(5));
        while !condition() {
            tick.tick().await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.expect(what);
}
