//! Generates the constants for a service's error codes.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::ensure;
use hearth_aws_protocol::codes::SHARED;
use hearth_aws_protocol::model::source::{ModelFile, Shape};

use super::names::{check_distinct, constant};

/// The name of the Smithy RPC v2 CBOR protocol. Services that use it also accept the query
/// protocol, so their models contain the query protocol's error codes.
const RPC_CBOR: &str = "smithy-rpc-v2-cbor";
const SENDER_FAULT: u16 = 400;
const SERVICE_FAULT: u16 = 500;

pub(crate) fn emit(model: &ModelFile) -> anyhow::Result<String> {
    let exceptions = model.shapes.iter().filter(|(_, shape)| shape.exception);
    let mut rows = BTreeMap::new();
    for (name, shape) in exceptions {
        let code = shape.error.as_ref().and_then(|error| error.code.as_deref());
        // For RPC v2 CBOR, use the shape's name as the code. The model's `code` is the query
        // protocol's, which appears only in a header.
        let code = code.filter(|_| model.metadata.protocol != RPC_CBOR);
        let code = code.unwrap_or(name);
        if SHARED.iter().all(|shared| shared.name != code) {
            rows.insert(code, row(code, shape, &model.metadata.protocol)?);
        }
    }
    // The model of EC2 names no errors.
    if !model.shapes.values().any(|shape| shape.exception) {
        return Ok(String::new());
    }
    let named = |code: &str| {
        let short = short(code);
        // If another error's code equals this code's short form, that error keeps the short name
        // and this one uses its full code.
        let is_taken = short != code && rows.contains_key(short);
        constant(if is_taken { code } else { short })
    };
    let names: Vec<String> = rows.keys().map(|code| named(code)).collect();
    check_distinct(names.iter().map(String::as_str))?;
    let mut out = String::from(
        "\n/// The codes of errors: those of the model, and those that all services share.\n\
         pub mod codes {\nuse hearth_aws_protocol::ErrorCode;\n\
         pub use hearth_aws_protocol::codes::*;\n\n",
    );
    for (code, row) in &rows {
        writeln!(out, "pub const {}: ErrorCode = {row};", named(code))?;
    }
    out.push_str("}\n");
    Ok(out)
}

fn short(code: &str) -> &str {
    code.strip_suffix("Exception").unwrap_or(code)
}

fn row(code: &str, shape: &Shape, protocol: &str) -> anyhow::Result<String> {
    let default = if shape.fault {
        SERVICE_FAULT
    } else {
        SENDER_FAULT
    };
    let status = shape
        .error
        .as_ref()
        .map_or(default, |error| error.http_status_code);
    let mut out = format!("ErrorCode::new(\"{code}\", {status})");
    if protocol == RPC_CBOR {
        let older = shape.error.as_ref().and_then(|error| error.code.as_deref());
        let older = older.unwrap_or(code);
        let in_body = if status < SERVICE_FAULT {
            SENDER_FAULT
        } else {
            status
        };
        write!(
            out,
            ".with_protocol_overrides({in_body}, \"{older}\", {status})"
        )?;
        return Ok(out);
    }
    let members = shape.members.0.iter().map(|(name, _)| name.as_str());
    let members: Vec<&str> = members.collect();
    let message = members
        .iter()
        .find(|name| name.eq_ignore_ascii_case("message"));
    let has_capital = message == Some(&"Message");
    if protocol != "rest-json" {
        if protocol == "json" && has_capital {
            out.push_str(".with_capital()");
        }
        return Ok(out);
    }
    ensure!(message.is_some(), "{code} has no message");
    for (method, applies) in [
        ("with_type", members.contains(&"Type")),
        ("with_reason", members.contains(&"Reason")),
        ("with_capital", has_capital),
    ] {
        if applies {
            write!(out, ".{method}()")?;
        }
    }
    Ok(out)
}
