//! The division of an invocation's wall time into phases.

use serde::{Deserialize, Serialize};

/// The phases of an invocation in their order, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Phases {
    /// The event waited in a queue or a stream, or for its retry.
    pub queue_us: u64,
    /// The invocation waited for a permit and a free sandbox.
    pub admission_us: u64,
    /// The worker fetched the code and created the sandbox.
    pub code_us: u64,
    /// The runtime and the function initialized.
    pub init_us: u64,
    /// The handler computed or waited.
    pub run_us: u64,
    /// The handler was paused by its CPU quota. This time is spread over the run phase.
    pub cpu_throttle_us: u64,
    /// The handler was paused, because its worker lacked memory. This time is not billed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub memory_pause_us: u64,
    /// The event and the response were in transit between gateway and worker.
    pub response_us: u64,
}

fn is_zero(us: &u64) -> bool {
    *us == 0
}

/// The durations that a gateway and a worker measure, in microseconds. Each comes from one clock,
/// so the machines' clocks need not agree.
#[derive(Clone, Copy, Debug, Default)]
pub struct Measurements {
    /// The age of the event when the gateway started the invocation.
    pub queue_us: u64,
    /// From that start to the response.
    pub gateway_us: u64,
    /// From sending the invocation to the response.
    pub round_trip_us: u64,
    /// From the arrival at the worker to the response.
    pub worker_us: u64,
    /// From the delivery to the runtime to the response.
    pub run_us: u64,
    pub throttled_us: u64,
    pub paused_us: u64,
    /// The phases of the sandbox's start, and its idle time after them. They may precede the
    /// invocation.
    pub code_us: u64,
    pub init_us: u64,
    pub idle_us: u64,
}

impl Phases {
    /// Divides the wall time, starting from its end. So an invocation gets only that part of a
    /// sandbox's start for which it waited.
    pub fn from_measurements(measured: &Measurements) -> Self {
        let mut left = measured.gateway_us;
        let mut take = |wanted: u64| {
            let taken = wanted.min(left);
            left -= taken;
            taken
        };
        let response_us = take(measured.round_trip_us.saturating_sub(measured.worker_us));
        let handler_us = take(measured.run_us);
        let idle_us = take(measured.idle_us);
        let (init_us, code_us) = (take(measured.init_us), take(measured.code_us));
        let memory_pause_us = measured.paused_us.min(handler_us);
        let cpu_throttle_us = measured.throttled_us.min(handler_us - memory_pause_us);
        Self {
            queue_us: measured.queue_us,
            admission_us: left + idle_us,
            code_us,
            init_us,
            run_us: handler_us - memory_pause_us - cpu_throttle_us,
            cpu_throttle_us,
            memory_pause_us,
            response_us,
        }
    }

    /// Returns the time before the handler started.
    pub fn before_handler_us(&self) -> u64 {
        self.queue_us + self.admission_us + self.code_us + self.init_us
    }

    /// Returns the wall time of the handler.
    pub fn handler_us(&self) -> u64 {
        self.run_us + self.cpu_throttle_us + self.memory_pause_us
    }

    /// Returns the wall time.
    pub fn total_us(&self) -> u64 {
        self.before_handler_us() + self.handler_us() + self.response_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_awaited_part_of_a_start_counts() {
        let start = |gateway_us, idle_us| {
            let phases = Phases::from_measurements(&Measurements {
                gateway_us,
                round_trip_us: 12,
                worker_us: 10,
                run_us: 10,
                code_us: 30,
                init_us: 100,
                idle_us,
                ..Measurements::default()
            });
            [phases.admission_us, phases.code_us, phases.init_us]
        };
        assert_eq!(start(150, 1), [8, 30, 100]);
        assert_eq!(start(53, 1), [1, 0, 40]);
        assert_eq!(start(13, 5_000), [1, 0, 0]);
    }

    proptest::proptest! {
        #[test]
        fn phases_add_up_whatever_a_worker_reports(own: [u32; 3], worker: [u64; 7]) {
            let [queue_us, gateway_us, round_trip_us] = own.map(u64::from);
            let [worker_us, run_us, throttled_us, paused_us, code_us, init_us, idle_us] =
                worker.map(|us| us >> (us % 64));
            let phases = Phases::from_measurements(&Measurements {
                queue_us, gateway_us, round_trip_us, worker_us, run_us, throttled_us, code_us,
                init_us, idle_us, paused_us,
            });
            assert_eq!(phases.total_us(), queue_us + gateway_us);
        }
    }
}
