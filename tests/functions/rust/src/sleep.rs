//! Runs for `ms` of the event, and keeps `kib` of memory resident. The response tells whether the
//! invocation was the first of its sandbox.

use std::fs::File;
use std::io::Read as _;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use lambda_runtime::{Error, LambdaEvent, run, service_fn};
use serde_json::{Value, json};

static MEMORY: OnceLock<Vec<u8>> = OnceLock::new();

async fn handler(event: LambdaEvent<Value>) -> Result<Value, Error> {
    let began = Instant::now();
    let number = |name: &str| event.payload[name].as_u64().unwrap_or_default();
    let is_cold = MEMORY.get().is_none();
    if is_cold {
        // Random bytes keep the kernel from merging or compressing the pages.
        let mut memory = vec![0; usize::try_from(number("kib") << 10)?];
        File::open("/dev/urandom")?.read_exact(&mut memory)?;
        MEMORY.get_or_init(|| memory);
    }
    // tokio's timer would add up to 2 ms.
    std::thread::sleep(Duration::from_millis(number("ms")).saturating_sub(began.elapsed()));
    Ok(json!({ "cold": is_cold }))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    run(service_fn(handler)).await
}
