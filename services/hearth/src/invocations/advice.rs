//! The rules that explain an invocation in words. They are pure functions.

use std::collections::{BTreeMap, BTreeSet};

use hearth_core::limits::MEMORY_PER_VCPU_MIB;
use hearth_core::policy::{DenialMessage, PolicySource};
use hearth_records::{CallRecord, Decision, ErrorSummary, InvocationRecord, Outcome};

use crate::Advice;

/// A phase is worth advice if it takes this long, and at least a quarter of the wall time.
const NOTABLE_US: u64 = 50_000;
/// The maximum number of different denials that are explained.
const DENIALS_MAX: usize = 5;
/// The number of equal calls from which a batch is suggested.
const MANY_CALLS: usize = 10;
/// The length of the longest file name on Linux, in bytes.
const FILE_NAME_MAX: usize = 255;

fn advice(kind: &str, severity: &str, text: String) -> Advice {
    Advice {
        kind: Some(kind.to_owned()),
        severity: Some(severity.to_owned()),
        text: Some(text),
    }
}

fn duration(us: u64) -> String {
    match us / 1_000 {
        ms @ 0..1_000 => format!("{ms} ms"),
        ms @ ..120_000 => format!("{}.{} s", (ms + 50) / 1_000, (ms + 50) % 1_000 / 100),
        ms => format!("{} min", ms / 60_000),
    }
}

/// Returns the advice for an invocation and its calls, the most important first.
pub(super) fn advise(record: &InvocationRecord, calls: &[CallRecord]) -> Vec<Advice> {
    let mut actions = BTreeSet::new();
    let denials = calls.iter().filter_map(|call| match &call.decision {
        Decision::Denied { action } if actions.insert(action) => Some(denial(call, action)),
        _ => None,
    });
    let mut all: Vec<_> = denials.take(DENIALS_MAX).collect();
    let is_denial = |error: &ErrorSummary| DenialMessage::parse(&error.message).is_some();
    if all.is_empty() || !record.error.as_ref().is_some_and(is_denial) {
        let kind = format!("{:?}", record.outcome);
        all.extend(failure(record).map(|text| advice(&kind, "Error", text)));
    }
    all.extend(missing_credentials(record));
    all.extend(memory_pause(record));
    all.extend(cpu_throttle(record));
    all.extend(limits(record));
    all.extend(waits(record));
    all.extend(handler_time(record, calls));
    all.extend(shared_sandbox(record));
    all.extend(later_steps(record));
    all
}

/// Says which figures of an invocation in a shared sandbox are not its own.
fn shared_sandbox(record: &InvocationRecord) -> Option<Advice> {
    let company = match record.concurrency()?.saturating_sub(1) {
        0 => {
            "The sandbox is shared, but ran no other invocation at the start or the end".to_owned()
        }
        1 => "The sandbox ran one other invocation at the same time".to_owned(),
        others => format!("The sandbox ran {others} other invocations at the same time"),
    };
    let text = format!(
        "{company}. Its memory, its CPU and log lines without a request id belong to all of them. \
         The bill has this invocation's part of the busy time."
    );
    Some(advice("SharedSandbox", "Info", text))
}

/// The errors of AWS's SDKs that find no credentials: Python, JavaScript 3 and 2, Java 2 and 1, Ruby, Go.
const CREDENTIAL_ERRORS: [&str; 7] = [
    "Unable to locate credentials",
    "Could not load credentials",
    "Missing credentials in config",
    "Unable to load credentials",
    "Unable to load AWS credentials",
    "without credentials set",
    "no EC2 IMDS role found",
];

fn missing_credentials(record: &InvocationRecord) -> Option<Advice> {
    let message = &record.error.as_ref()?.message;
    let text = "The SDK found no credentials. A function gets them only if its role exists in IAM \
                and trusts lambda.amazonaws.com.";
    let is_missing = CREDENTIAL_ERRORS.iter().any(|part| message.contains(part));
    is_missing.then(|| advice("MissingCredentials", "Error", text.to_owned()))
}

/// Names the steps after the invocation that can fail, because its record does not show them.
fn later_steps(record: &InvocationRecord) -> Option<Advice> {
    let (trigger, is_success) = (&record.trigger, record.outcome == Outcome::Success);
    let text = match trigger.kind.as_str() {
        "url" | "apigateway" if is_success => {
            "The client still gets a 5xx status if the function's result is malformed. The gateway's \
             log then has the cause, in the line \"a request failed\" with the client's request id."
        }
        kind if kind != "sqs" && trigger.is_async && !is_success => {
            "This record does not show whether a dead-letter queue or a destination received the \
             failure. If one denied it, the gateway's log has a line with \"could not be notified\"."
        }
        _ => return None,
    };
    Some(advice("LaterSteps", "Info", text.to_owned()))
}

/// Names the shared library that the dynamic loader did not find, if the invocation failed. The
/// loader's message is in the error, or only in the log if a program could not start.
pub(super) fn missing_library<'a>(
    record: &'a InvocationRecord,
    log: impl Iterator<Item = &'a str>,
) -> Option<Advice> {
    let error = record.error.as_ref()?;
    let name = std::iter::once(error.message.as_str())
        .chain(log)
        .find_map(missing_library_name)?;
    let text = format!(
        "The shared library {name} was not found. Put it into the folder lib of the package or of \
         a layer, or into the function's image. If AWS's runtime has it, the operator can install \
         the runtime from AWS's image."
    );
    Some(advice("MissingLibrary", "Error", text))
}

fn missing_library_name(message: &str) -> Option<&str> {
    let (before, _) = message.split_once(": cannot open shared object file: No such file")?;
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || "._+-".contains(c);
    let name = before.rsplit(|c| !is_in_name(c)).next()?;
    (1..=FILE_NAME_MAX).contains(&name.len()).then_some(name)
}

/// Returns the notice for a trace that is too large to read.
pub(super) fn truncated_trace() -> Advice {
    let text = "The trace is too large. Only its last spans and the denied calls are shown.";
    advice("TruncatedTrace", "Warning", text.to_owned())
}

fn denial(call: &CallRecord, action: &str) -> Advice {
    let role = call.role_arn.rsplit('/').next().unwrap_or_default();
    let resource = call.resource.as_deref().unwrap_or("*");
    let message = call.error.as_ref().map_or("", |error| &error.message);
    let stated = DenialMessage::parse(message);
    let not_allowed_by = stated.and_then(|stated| stated.not_allowed_by);
    let conditional_allow = stated.and_then(|stated| stated.conditional_allow);
    let remedy = match stated.and_then(|stated| stated.denied_by) {
        Some(policy) => format!("A Deny in {policy} applies, so another Allow will not help."),
        None if let Some(allow) = conditional_allow => {
            format!("An Allow covers the call, but {allow}.")
        }
        None if not_allowed_by == Some(PolicySource::Boundary) => {
            "Allow it in the role's permissions boundary.".to_owned()
        }
        None if not_allowed_by == Some(PolicySource::Resource) => {
            "Allow it in the resource's own policy.".to_owned()
        }
        None if action.starts_with("sts:Assume") => {
            "Allow it in a policy of this role, and in the other role's trust policy.".to_owned()
        }
        None => "Allow it in a policy of the role.".to_owned(),
    };
    advice(
        "AccessDenied",
        "Error",
        format!("The role {role} may not call {action} on {resource}. {remedy}"),
    )
}

fn failure(record: &InvocationRecord) -> Option<String> {
    let (function, error) = (&record.function, record.error.clone().unwrap_or_default());
    let (kind, message) = (&error.kind, error.message.trim_end_matches('.'));
    Some(match record.outcome {
        Outcome::Success => return None,
        Outcome::Timeout if kind.starts_with("SnapStart") => {
            "The after-restore hooks of SnapStart took more than 10 s. Shorten them.".to_owned()
        }
        Outcome::InitError if kind.starts_with("SnapStart") => {
            format!("An after-restore hook of SnapStart failed: {message}.")
        }
        Outcome::Error if kind == "BatchItemFailures" => format!("{message}. See the log for details."),
        Outcome::Error if kind == "Function.ResponseSizeTooLarge" => {
            format!("{message}. Stream the response, or store it in S3.")
        }
        Outcome::Error => match message.lines().next() {
            Some(line) => format!("The handler failed with {kind}: {line}."),
            None => format!("The handler failed with {kind}. See the log for details."),
        },
        Outcome::Timeout => format!(
            "The function reached its timeout of {} s. Raise the timeout, or shorten the work.",
            function.timeout_seconds
        ),
        Outcome::OutOfMemory => format!(
            "The function needed more than its {} MB. Raise its memory size.",
            function.memory_mb
        ),
        Outcome::Crash => format!("The process exited without a response: {message}."),
        Outcome::InitError => format!(
            "The function failed before its handler ran: {message}. Check the handler's name, \
             the packaged dependencies and the code outside the handler."
        ),
        Outcome::Throttled if kind.starts_with("Recursive") => "The function was stopped in a recursive loop. Check whether it writes to its own trigger.".to_owned(),
        Outcome::Throttled if kind.starts_with("Reserved") => {
            "The function's reserved concurrency was used up. Raise or remove it.".to_owned()
        }
        Outcome::Throttled if kind == "InsufficientMemory" => format!(
            "No worker had room for another sandbox. Running sandboxes and the reservations of other \
             functions take memory, and each function must leave some to others. In its first few \
             invocations, a version counts with up to {} MB. Retry, or ask the operator for more \
             workers. Reserved concurrency sets memory aside; `hearth top` warns if it does not fit.",
            function.memory_mb
        ),
        Outcome::Throttled if !kind.contains("Invocation") => format!("{message}."),
        Outcome::Throttled => format!(
            "A limit of the account or the cluster was reached ({kind}). Reserve concurrency for \
             this function, or ask the operator for more."
        ),
        Outcome::PlatformError if kind == "MemoryPressure" => format!(
            "The worker ran out of memory, and pausing sandboxes did not make room in time. Retry; \
             events are retried automatically. If this sandbox was above the function's usual use, \
             the worker now sets aside the full {} MB for it. A timeout above {} s lets it wait \
             longer. Provisioned concurrency is never paused or terminated. Operators can lower \
             memory_overcommit.",
            function.memory_mb, function.timeout_seconds
        ),
        Outcome::PlatformError => format!(
            "The cluster failed, not the function: {message}. Operators can run hearth doctor."
        ),
        Outcome::Canceled => format!(
            "The caller stopped waiting after {}. Compare its timeout with the function's {} s.",
            duration(record.duration_us),
            function.timeout_seconds
        ),
    })
}

fn is_notable(record: &InvocationRecord, us: u64) -> bool {
    us >= NOTABLE_US && us >= (record.duration_us - record.phases.queue_us) / 4
}

fn memory_pause(record: &InvocationRecord) -> Option<Advice> {
    let paused_us = Some(record.phases.memory_pause_us).filter(|us| *us > 0)?;
    let text = format!(
        "The worker paused the handler for {}, because it needed more memory than usual while the \
         worker was full. This time is not billed, but counts towards the timeout.",
        duration(paused_us)
    );
    Some(advice("MemoryPause", "Warning", text))
}

fn cpu_throttle(record: &InvocationRecord) -> Option<Advice> {
    let cpu_us = record.sandbox.as_ref()?.cpu_us?;
    let memory_mb = record.function.memory_mb;
    let throttle_us = record.phases.cpu_throttle_us;
    // A handler that needs almost no CPU still waits if the sandbox has just used its share.
    let symptom = if cpu_us < 1_000 {
        format!("The handler waited {} for CPU", duration(throttle_us))
    } else {
        let elapsed = duration(record.phases.run_us + throttle_us);
        format!("{} of CPU took {elapsed}", duration(cpu_us))
    };
    let text = format!(
        "{symptom}: at {memory_mb} MB this function gets {} % of a core. More memory gives more \
         CPU, and {MEMORY_PER_VCPU_MIB} MB is one core.",
        memory_mb * 100 / MEMORY_PER_VCPU_MIB,
    );
    is_notable(record, throttle_us).then(|| advice("CpuThrottle", "Warning", text))
}

/// Warns about a success that was close to a limit.
fn limits(record: &InvocationRecord) -> Vec<Advice> {
    let (function, mut all) = (&record.function, Vec::new());
    let Some(sandbox) = record
        .sandbox
        .as_ref()
        .filter(|_| record.outcome == Outcome::Success)
    else {
        return all;
    };
    let (used_mb, memory_mb) = (sandbox.max_memory_used_mb, function.memory_mb);
    if used_mb >= memory_mb * 9 / 10 {
        let text =
            format!("The sandbox has used {used_mb} of its {memory_mb} MB. Raise its memory size.");
        all.push(advice("NearMemoryLimit", "Warning", text));
    }
    let (run_us, timeout_s) = (record.phases.handler_us(), function.timeout_seconds);
    if run_us >= u64::from(timeout_s) * 800_000 {
        let text = format!(
            "The handler took {}, and its timeout is {timeout_s} s.",
            duration(run_us)
        );
        all.push(advice("NearTimeout", "Warning", text));
    }
    all
}

/// Explains the long phases before the handler.
fn waits(record: &InvocationRecord) -> impl Iterator<Item = Advice> {
    let phases = &record.phases;
    let queue = if record.trigger.attempt > Some(1) {
        "was the delay before this retry."
    } else {
        "passed in the queue. A batching window, a delay or too little concurrency causes that."
    };
    let admission =
        "passed while waiting for a sandbox. Check the concurrency limits and the workers' memory.";
    let code = "went into fetching the code and creating the sandbox. A smaller package is faster.";
    let init = if record.concurrency().is_some() {
        "went into the init phase of a cold start. MinExecutionEnvironments of \
         PutFunctionScalingConfig avoids that."
    } else if record.function.version == "$LATEST" {
        "went into the init phase of a cold start. Import less, or invoke a published version \
         with SnapStart."
    } else {
        "went into the init or restore phase of a cold start. SnapStart shortens a long init \
         phase, and provisioned concurrency avoids both."
    };
    [
        ("Queue", phases.queue_us, queue),
        ("Admission", phases.admission_us, admission),
        ("Code", phases.code_us, code),
        ("ColdStart", phases.init_us, init),
    ]
    .into_iter()
    .filter(|(_, us, _)| is_notable(record, *us))
    .filter(|(kind, ..)| *kind != "ColdStart" || record.outcome != Outcome::InitError)
    .map(|(kind, us, text)| advice(kind, "Info", format!("{} {text}", duration(us))))
}

/// Explains a long run phase by its calls, by computing or by waiting.
fn handler_time(record: &InvocationRecord, calls: &[CallRecord]) -> Option<Advice> {
    let mut totals: BTreeMap<_, (u64, usize)> = BTreeMap::new();
    for call in calls {
        let total = totals.entry((&call.service, &call.operation)).or_default();
        *total = (total.0 + call.duration_us, total.1 + 1);
    }
    if let Some(((service, operation), (us, count))) =
        totals.iter().max_by_key(|(_, total)| **total)
        && is_notable(record, *us)
    {
        let calls = if *count == 1 {
            "One call".to_owned()
        } else {
            format!("{count} calls")
        };
        let hint = if *count >= MANY_CALLS {
            " Batch them, or send them in parallel."
        } else {
            ""
        };
        let text = format!(
            "{calls} of {service}:{operation} took {}.{hint}",
            duration(*us)
        );
        return Some(advice("Calls", "Info", text));
    }
    let cpu_us = record.sandbox.as_ref()?.cpu_us?;
    let calls_us: u64 = totals.values().map(|total| total.0).sum();
    let waited_us = record.phases.run_us.saturating_sub(cpu_us + calls_us);
    if is_notable(record, waited_us) && waited_us > cpu_us {
        let text = format!(
            "For {} the handler neither computed nor called an AWS service. It slept, waited for \
             another server, or waited for a CPU of a busy worker.",
            duration(waited_us)
        );
        return Some(advice("Waiting", "Info", text));
    }
    let text = format!("The handler computed for {}.", duration(cpu_us));
    (is_notable(record, cpu_us) && cpu_throttle(record).is_none())
        .then(|| advice("Cpu", "Info", text))
}

#[cfg(test)]
mod tests {
    use hearth_records::{Phases, SandboxInfo};

    use super::*;

    fn texts(phases: Phases, cpu_us: u64) -> Vec<String> {
        let mut record = InvocationRecord {
            duration_us: phases.total_us(),
            phases,
            sandbox: Some(SandboxInfo {
                cpu_us: Some(cpu_us),
                ..SandboxInfo::default()
            }),
            ..InvocationRecord::default()
        };
        (record.function.memory_mb, record.function.timeout_seconds) = (128, 30);
        advise(&record, &[])
            .into_iter()
            .filter_map(|one| one.text)
            .collect()
    }

    #[test]
    fn a_failed_init_phase_gets_no_advice_about_its_duration() {
        for (outcome, expected) in [(Outcome::Error, 1), (Outcome::InitError, 0)] {
            let mut record = InvocationRecord {
                outcome,
                duration_us: 900_000,
                ..InvocationRecord::default()
            };
            record.phases.init_us = 800_000;
            assert_eq!(waits(&record).count(), expected, "{outcome:?}");
        }
    }

    #[test]
    fn later_steps_are_named_only_where_they_can_fail() {
        for (kind, is_async, outcome, expected) in [
            ("url", false, Outcome::Success, true),
            ("invoke", true, Outcome::Error, true),
            ("invoke", false, Outcome::Error, false),
            ("sqs", true, Outcome::Error, false),
        ] {
            let mut record = InvocationRecord {
                outcome,
                ..InvocationRecord::default()
            };
            (record.trigger.kind, record.trigger.is_async) = (kind.to_owned(), is_async);
            assert_eq!(later_steps(&record).is_some(), expected, "{kind}");
        }
    }

    #[test]
    fn a_missing_library_is_named_from_the_error_or_the_log() {
        let missing = "libpq.so.5: cannot open shared object file: No such file or directory";
        let import = format!("Unable to import module 'app': {missing}");
        let start = format!("./bootstrap: error while loading shared libraries: {missing}");
        for (error, line, expected) in [
            (Some(import.as_str()), "", true),
            (Some("exit status 127"), start.as_str(), true),
            (Some("exit status 127"), "another line", false),
            (None, start.as_str(), false),
        ] {
            let record = InvocationRecord {
                error: error.map(|message| ErrorSummary {
                    message: message.to_owned(),
                    ..ErrorSummary::default()
                }),
                ..InvocationRecord::default()
            };
            let text = missing_library(&record, std::iter::once(line)).and_then(|one| one.text);
            let is_named = text.map(|text| text.starts_with("The shared library libpq.so.5 was"));
            assert_eq!(is_named, expected.then_some(true), "{error:?} {line}");
        }
    }

    #[test]
    fn throttling_and_waiting_are_told_apart() {
        let run = |run_us, cpu_throttle_us| Phases {
            run_us,
            cpu_throttle_us,
            ..Phases::default()
        };
        let [throttled] = texts(run(100_000, 2_000_000), 100_000).try_into().unwrap();
        assert!(
            throttled.starts_with("100 ms of CPU took 2.1 s: at 128 MB this function gets 7 %")
        );
        let [indebted] = texts(run(400, 200_000), 400).try_into().unwrap();
        assert!(indebted.starts_with("The handler waited 200 ms for CPU: at 128 MB"));
        let [waiting] = texts(run(2_100_000, 0), 100_000).try_into().unwrap();
        assert!(waiting.starts_with("For 2.0 s the handler neither"));
        assert!(texts(run(30_000, 0), 1_000).is_empty());
    }
}
