//! Records of invocations, of their calls to AWS services, and of trace spans
//! (docs/internals/adr/0053). This crate has their formats and rules, and does no IO.
//!
//! A record is an event in an internal log group of its account ([`RecordGroup`]). Its stream
//! ([`RecordStream`]) names the function, and the log group whose retention applies.

mod buffer;
mod invocation;
mod mask;
mod phases;
mod record;
mod sampling;
mod trace_header;

pub use buffer::{BufferedRecord, RecordBuffer};
pub use hearth_core::logs::records::{RecordGroup, RecordStream};
pub use invocation::{
    ErrorSummary, FunctionInfo, InvocationRecord, Outcome, SandboxInfo, TraceContext, Trigger,
};
pub use mask::{Payload, PayloadPolicy, mask_attribute, mask_text};
pub use phases::{Measurements, Phases};
pub use record::{CallRecord, Decision, PayloadRecord, Record, SpanFormat, SpanRecord};
pub use sampling::{RecordClass, RecordSampler, TraceSampler};
pub use trace_header::TraceHeader;
