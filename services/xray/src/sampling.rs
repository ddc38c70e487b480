//! The default sampling rule, which is the only one. SDKs outside of Lambda poll for it.

use std::collections::BTreeMap;

use hearth_kit::{Context, Error, timestamp};

use crate::model::{
    GetSamplingRulesRequest, GetSamplingRulesResult, GetSamplingTargetsRequest,
    GetSamplingTargetsResult, SamplingRule, SamplingRuleRecord, SamplingTargetDocument,
    UnprocessedStatistics,
};

const NAME: &str = "Default";
const FIXED_RATE: f64 = 0.05;
/// Requests per second. Each client gets the whole reservoir.
const RESERVOIR: i32 = 1;
const QUOTA_TTL_MS: u64 = 300_000;
const REPORT_INTERVAL_S: i32 = 10;

pub(crate) async fn get_sampling_rules(
    cx: &Context,
    _: GetSamplingRulesRequest,
) -> Result<GetSamplingRulesResult, Error> {
    let any = || Some("*".to_owned());
    let rule = SamplingRule {
        rule_name: Some(NAME.to_owned()),
        rule_arn: Some(cx.arn("xray", &format!("sampling-rule/{NAME}"))),
        resource_arn: any(),
        priority: Some(10_000),
        fixed_rate: Some(FIXED_RATE),
        reservoir_size: Some(RESERVOIR),
        service_name: any(),
        service_type: any(),
        host: any(),
        http_method: any(),
        url_path: any(),
        version: Some(1),
        attributes: Some(BTreeMap::new()),
        sampling_rate_boost: None,
    };
    Ok(GetSamplingRulesResult {
        sampling_rule_records: Some(vec![SamplingRuleRecord {
            sampling_rule: Some(rule),
            created_at: Some(timestamp(0)),
            modified_at: Some(timestamp(0)),
        }]),
        next_token: None,
    })
}

pub(crate) async fn get_sampling_targets(
    cx: &Context,
    input: GetSamplingTargetsRequest,
) -> Result<GetSamplingTargetsResult, Error> {
    let (mut targets, mut unprocessed) = (Vec::new(), Vec::new());
    for statistics in input.sampling_statistics_documents {
        if statistics.rule_name == NAME {
            targets.push(SamplingTargetDocument {
                rule_name: Some(statistics.rule_name),
                fixed_rate: Some(FIXED_RATE),
                reservoir_quota: Some(RESERVOIR),
                reservoir_quota_ttl: Some(timestamp(cx.platform.unix_ms() + QUOTA_TTL_MS)),
                interval: Some(REPORT_INTERVAL_S),
                sampling_boost: None,
            });
        } else {
            unprocessed.push(UnprocessedStatistics {
                rule_name: Some(statistics.rule_name),
                error_code: Some("400".to_owned()),
                message: Some("Unknown rule".to_owned()),
            });
        }
    }
    Ok(GetSamplingTargetsResult {
        sampling_target_documents: Some(targets),
        last_rule_modification: Some(timestamp(0)),
        unprocessed_statistics: Some(unprocessed),
        unprocessed_boost_statistics: Some(Vec::new()),
    })
}
