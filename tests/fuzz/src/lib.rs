//! Fuzz targets: each runs one parser or evaluator on arbitrary bytes, and must not panic, hang or
//! exhaust memory.
//!
//! To add a target, write a function in `targets`, add it to [`TARGETS`], and put a valid input into
//! `corpus/NAME/`. NUL bytes separate the fields of an input, such as a pattern and its text.
//!
//! Pure modules of services are included by path. So they stay private, and the instrumented build
//! does not need the services' dependencies.

#![expect(
    dead_code,
    unreachable_pub,
    unused_imports,
    reason = "the included modules have more items than the targets use"
)]

#[path = "../../../services/cloudwatch/src/calculate.rs"]
mod calculate;
#[path = "../../../services/cloudformation/src/cidr.rs"]
mod cidr;
#[path = "../../../services/storage-proxy/src/document.rs"]
mod document;
#[path = "../../../services/cloudformation/src/foreach.rs"]
mod foreach;
#[path = "../../../services/cloudformation/src/functions.rs"]
mod functions;
#[path = "../../../services/logs/src/insights/mod.rs"]
mod insights;
#[path = "../../../services/cloudwatch/src/math.rs"]
mod math;
#[path = "../../../services/stepfunctions/src/language/mod.rs"]
mod states;
mod targets;
#[path = "../../../services/apigateway-shared/src/vtl/mod.rs"]
mod vtl;
#[path = "../../../services/xray/src/filter.rs"]
mod xray_filter;
#[path = "../../../services/xray/src/trace.rs"]
mod xray_trace;

/// A function that runs one input.
pub type FuzzTarget = fn(&[u8]);

/// The targets by the names of their folders in `corpus/`.
pub const TARGETS: &[(&str, FuzzTarget)] = &[
    ("cloudformation", targets::cloudformation),
    ("dynamodb", targets::dynamodb),
    ("event_pattern", targets::event_pattern),
    ("insights", targets::insights),
    ("json", targets::json),
    ("json_path", targets::json_path),
    ("jsonata", targets::jsonata),
    ("log_pattern", targets::log_pattern),
    ("metric_math", targets::metric_math),
    ("policy", targets::policy),
    ("protocols", targets::protocols),
    ("regex", targets::regex),
    ("schedule", targets::schedule),
    ("schema", targets::schema),
    ("states", targets::states),
    ("traces", targets::traces),
    ("vtl", targets::vtl),
    ("wildcard", targets::wildcard),
    ("yaml", targets::yaml),
];
