//! Waits until `begin` of the event, and then holds nearly its whole memory limit until `end`. Both
//! are Unix times in seconds. An invocation that starts after `end` returns at once.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lambda_runtime::{Error, LambdaEvent, run, service_fn};
use serde_json::Value;

/// The part of the limit that the program and its page tables need, in MB.
const OWN_MIB: i32 = 12;

async fn handler(event: LambdaEvent<Value>) -> Result<(), Error> {
    let time_until = |name: &str| {
        let seconds = event.payload[name].as_f64().unwrap_or_default();
        let at = UNIX_EPOCH + Duration::from_secs_f64(seconds);
        at.duration_since(SystemTime::now()).unwrap_or_default()
    };
    std::thread::sleep(time_until("begin"));
    if !time_until("end").is_zero() {
        let mib = usize::try_from(event.context.env_config.memory - OWN_MIB)?;
        let _memory = std::hint::black_box(vec![1_u8; mib << 20]);
        std::thread::sleep(time_until("end"));
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    run(service_fn(handler)).await
}
