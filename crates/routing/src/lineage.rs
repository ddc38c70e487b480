//! The detection of recursive loops: "Lambda uses AWS X-Ray tracing headers [...] The updated
//! metadata includes a count of the number of times that the event has invoked the function." The
//! header `X-Amzn-Trace-Id` has a count for each function of a chain of requests. The AWS SDKs in a
//! function forward the header:
//!
//! ```text
//! Root=1-5759e988-bd862e3fe1be46a994272793;Sampled=1;Lineage=a87bd80c:1|68fd508a:5|c512fbe3:2
//! ```

use std::fmt::Write as _;

use hearth_core::ids::UnixMs;
use hearth_core::limits::{CHAIN_FUNCTIONS_MAX, CHAIN_RUNS_MAX, TRACE_ID_MAX_BYTES};

const FIELD: &str = "Lineage=";

/// The number of bytes that the first function of a chain adds to a trace header.
pub const FIRST_BYTES: usize = ";Lineage=00000000:1".len();

/// The encodings of `|` by SDKs that URL-encode the header, as botocore does.
const QUOTED: [&str; 2] = ["%7C", "%7c"];

/// The length of a new trace id.
const TRACE_ID_BYTES: usize = 74;

/// Creates a new trace id in AWS's form: `Root=1-<seconds, hex>-<96 bits, hex>;Parent=<64 bits,
/// hex>;Sampled=0`. The parent repeats the end of the root, which `hearth_records::TraceHeader` reads
/// as a header without a sampling decision.
pub fn new_trace_id(now: UnixMs, [a, b]: [u64; 2]) -> String {
    // Build the string by hand. Every request gets a trace id, and `format!` with padding took 2 %
    // of the gateway's time.
    let mut id = String::with_capacity(TRACE_ID_BYTES);
    let mut put = |before: &str, number: u64, digits: u32| {
        id.push_str(before);
        let digit = |place: u32| b"0123456789abcdef"[(number >> (4 * place) & 0xf) as usize];
        id.extend((0..digits).rev().map(digit).map(char::from));
    };
    put("Root=1-", now.0 / 1_000, 8);
    put("-", a, 8);
    put("", b, 16);
    put(";Parent=", b, 16);
    id + ";Sampled=0"
}

/// The short hash that identifies a function in a lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LineageId(u32);

impl LineageId {
    /// Returns the lineage id of a function from its ARN without a qualifier: all versions count as
    /// one function. The hash is FNV-1a, so that every gateway and every release gets the same id.
    pub fn from_arn(arn: &str) -> Self {
        let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        Self(arn.bytes().fold(0x811c_9dc5, step))
    }
}

/// The error for a function that reached its limit of invocations in one chain of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "Lambda has detected your function being invoked in a recursive loop with other Amazon Web Services resources and stopped your function's invocation."
)]
pub struct RecursiveLoop;

/// Returns the functions of a chain, each with its number of invocations, in the header's order.
fn entries(lineage: &str) -> Vec<(LineageId, u32)> {
    let parts = lineage
        .split('|')
        .flat_map(|part| part.split(QUOTED[0]))
        .flat_map(|part| part.split(QUOTED[1]));
    let entry = |part: &str| {
        // Parse from the right, because AWS may put an extra number before the first entry:
        // `1:24b43051:0`.
        let (named, count) = part.rsplit_once(':')?;
        let hash = named.rsplit(':').next()?;
        let mark = u32::from_str_radix(hash, 16).ok()?;
        Some((LineageId(mark), count.parse().ok()?))
    };
    parts.filter_map(entry).collect()
}

fn lineage_of(trace_id: &str) -> Option<&str> {
    let mut fields = trace_id.split(';').map(str::trim);
    fields.find_map(|field| field.strip_prefix(FIELD))
}

/// Returns the number of times that the chain of a trace header has invoked the function.
pub fn invocation_count(trace_id: &str, function: LineageId) -> u32 {
    let entries = lineage_of(trace_id).map(entries).unwrap_or_default();
    let own = entries.iter().find(|(mark, _)| *mark == function);
    own.map_or(0, |(_, runs)| *runs)
}

/// Whether the function has reached its limit of invocations in the request chain that the trace
/// header describes.
pub fn is_limit_reached(trace_id: &str, function: LineageId, may_loop: bool) -> bool {
    !may_loop && invocation_count(trace_id, function) >= CHAIN_RUNS_MAX
}

/// Increments the function's invocation count in a trace header. `may_loop` is true for
/// `RecursiveLoop: Allow`. On error, the header is unchanged. An empty header belongs to no known
/// chain, and stays empty.
pub fn enter(
    trace_id: &mut String,
    function: LineageId,
    may_loop: bool,
) -> Result<(), RecursiveLoop> {
    if trace_id.is_empty() {
        return Ok(());
    }
    let Some(lineage) = lineage_of(trace_id) else {
        // This is the first function of a chain, as for nearly all invocations.
        push(trace_id, &[(function, 1)]);
        return Ok(());
    };
    let mut entries = entries(lineage);
    match entries.iter_mut().find(|(mark, _)| *mark == function) {
        Some((_, runs)) if *runs >= CHAIN_RUNS_MAX && !may_loop => return Err(RecursiveLoop),
        Some((_, runs)) => *runs = runs.saturating_add(1),
        None => entries.push((function, 1)),
    }
    if entries.len() > CHAIN_FUNCTIONS_MAX {
        // The lineage is too long. Remove the functions with the fewest invocations, oldest first,
        // because they are least likely to be in a loop.
        entries.sort_by_key(|(_, runs)| *runs);
        entries.drain(..entries.len() - CHAIN_FUNCTIONS_MAX);
    }
    let others = trace_id.split(';').filter(|f| !f.trim().starts_with(FIELD));
    *trace_id = others.collect::<Vec<_>>().join(";");
    push(trace_id, &entries);
    Ok(())
}

fn push(trace_id: &mut String, entries: &[(LineageId, u32)]) {
    if !trace_id.is_empty() {
        trace_id.push(';');
    }
    trace_id.push_str(FIELD);
    for (at, (mark, runs)) in entries.iter().enumerate() {
        let separator = if at == 0 { "" } else { "|" };
        let _ = write!(trace_id, "{separator}{:08x}:{runs}", mark.0);
    }
}

/// Returns the trace header to store with an asynchronous event. A header that is longer than any
/// valid chain cannot come from AWS, and is dropped.
pub fn stored_header(trace_id: &str) -> &str {
    if trace_id.len() > TRACE_ID_MAX_BYTES {
        return "";
    }
    trace_id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_trace_id_has_all_its_digits() {
        let id = new_trace_id(UnixMs(0x0abc_def0 * 1_000), [0x12, 0x34]);
        let expected = "Root=1-0abcdef0-000000120000000000000034;Parent=0000000000000034;Sampled=0";
        assert_eq!((id.as_str(), id.len()), (expected, TRACE_ID_BYTES));
    }
    use proptest::prelude::*;

    const ROOT: &str = "Root=1-5759e988-bd862e3fe1be46a994272793;Sampled=1";

    fn entered(trace_id: &str, function: LineageId) -> Result<String, RecursiveLoop> {
        let mut trace_id = trace_id.to_owned();
        enter(&mut trace_id, function, false).map(|()| trace_id)
    }

    #[test]
    fn a_function_that_invokes_itself_runs_sixteen_times() {
        let function = LineageId::from_arn("arn:aws:lambda:us-east-1:000000000000:function:f");
        let mut trace_id = ROOT.to_owned();
        for run in 1..=16 {
            trace_id = entered(&trace_id, function).unwrap();
            assert_eq!(invocation_count(&trace_id, function), run);
        }
        assert!(
            is_limit_reached(&trace_id, function, false)
                && !is_limit_reached(&trace_id, function, true)
        );
        assert_eq!(entered(&trace_id, function), Err(RecursiveLoop));
        let before = trace_id.clone();
        assert!(enter(&mut trace_id, function, false).is_err() && trace_id == before);
        enter(&mut trace_id, function, true).unwrap();
        assert_eq!(invocation_count(&trace_id, function), 17, "it may");
        let other = LineageId::from_arn("arn:aws:lambda:us-east-1:000000000000:function:g");
        assert_eq!(
            invocation_count(&entered(&trace_id, other).unwrap(), other),
            1
        );
    }

    #[test]
    fn the_header_is_as_aws_writes_it_whoever_has_handed_it_on() {
        let table = [
            ("Root=1", "Root=1;Lineage=0000000a:1"),
            (
                "Root=1;Lineage=a87bd80c:1|0000000a:5",
                "Root=1;Lineage=a87bd80c:1|0000000a:6",
            ),
            // The header as botocore sends it.
            (
                "Lineage=a87bd80c:1%7C0000000a:5;Root=1",
                "Root=1;Lineage=a87bd80c:1|0000000a:6",
            ),
            ("Lineage=1:0000000a:0", "Lineage=0000000a:1"),
            ("Lineage=nonsense|:|x:1", "Lineage=0000000a:1"),
            ("", ""),
        ];
        for (before, after) in table {
            assert_eq!(
                entered(before, LineageId(10)).as_deref(),
                Ok(after),
                "{before}"
            );
        }
    }

    /// The huge header also guards against quadratic time: searching all functions for each one to
    /// remove would take minutes.
    #[test]
    fn of_too_many_functions_those_that_ran_most_are_counted() {
        let others: Vec<String> = (100..200_000).map(|mark| format!("{mark:x}:1")).collect();
        let often: Vec<String> = (20..83).map(|mark| format!("{mark:x}:2")).collect();
        let sent = format!("Lineage={}|{}", often.join("|"), others.join("|"));
        let stored = entered(&sent, LineageId(10)).unwrap();
        let stored = entries(lineage_of(&stored).unwrap());
        assert_eq!(stored.len(), CHAIN_FUNCTIONS_MAX);
        assert!((20..83).all(|mark| stored.contains(&(LineageId(mark), 2))));
        assert!(stored.contains(&(LineageId(10), 1)));
    }

    #[test]
    fn an_event_keeps_the_header_of_the_longest_chain_and_nothing_longer() {
        let mut trace_id = format!("{ROOT};Parent=53995c3f42cd8ad8");
        for function in 0..2 * u32::try_from(CHAIN_FUNCTIONS_MAX).unwrap() {
            trace_id = entered(&trace_id, LineageId(function)).unwrap();
        }
        assert_eq!(stored_header(&trace_id), trace_id);
        assert_eq!(stored_header(&"x".repeat(TRACE_ID_MAX_BYTES + 1)), "");
    }

    proptest! {
        /// Every loop terminates, for any functions in it and any number of calls in a round.
        #[test]
        fn every_loop_ends(round in prop::collection::vec(0_u32..20, 1..30)) {
            let mut trace_id = ROOT.to_owned();
            let mut steps = 0;
            for function in round.iter().cycle() {
                steps += 1;
                match entered(&trace_id, LineageId(*function)) {
                    Ok(next) => trace_id = next,
                    Err(RecursiveLoop) => break,
                }
                prop_assert!(steps <= 16 * round.len());
            }
        }

        #[test]
        fn any_header_can_be_read(trace_id: String) {
            let mut after = trace_id.clone();
            if enter(&mut after, LineageId(7), false).is_ok() && !trace_id.is_empty() {
                prop_assert!(invocation_count(&after, LineageId(7)) >= 1);
            }
        }
    }
}
