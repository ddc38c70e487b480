//! Bucket setting documents: the validation of each kind, and the members that AWS adds to it.

use std::collections::BTreeSet;

use bytes::Bytes;
use hearth_aws_protocol::ApiError;
use hearth_aws_protocol::xml::Element;
use s3s::dto::*;
use s3s::xml::{Deserialize, Deserializer};
use s3s::{S3Result, s3_error};
use time::{OffsetDateTime, Time};

use super::error::{self, malformed_xml};
use super::lifecycle::RETAINED_MAX;
use super::{locks, tags, validate_cors, validate_website};

/// The longest id of a lifecycle rule.
const RULE_ID_MAX_CHARS: usize = 255;

fn read<'d, T: Deserialize<'d>>(document: &'d [u8]) -> S3Result<T> {
    let mut reader = Deserializer::new(document);
    let read = T::deserialize(&mut reader);
    let read = read.and_then(|read| reader.expect_eof().map(|()| read));
    read.map_err(|_| malformed_xml())
}

/// Checks that a document parses as the given type.
pub(super) fn valid<T: for<'d> Deserialize<'d>>(document: Bytes) -> S3Result<Bytes> {
    read::<T>(&document)?;
    Ok(document)
}

fn check_element(
    document: Bytes,
    validate: fn(&Element) -> Result<(), ApiError>,
) -> S3Result<Bytes> {
    let validated = Element::parse(&document).and_then(|element| validate(&element));
    validated.map_err(|error| error::from_api(&error))?;
    Ok(document)
}

pub(super) fn cors(document: Bytes) -> S3Result<Bytes> {
    check_element(valid::<CORSConfiguration>(document)?, validate_cors)
}

pub(super) fn website(document: Bytes) -> S3Result<Bytes> {
    check_element(valid::<WebsiteConfiguration>(document)?, validate_website)
}

/// Rejects the document of a setting that this server cannot honour.
pub(super) fn reject_unsupported(_: Bytes) -> S3Result<Bytes> {
    Err(s3_error!(
        NotImplemented,
        "This server does not have this setting."
    ))
}

/// Validates a policy, which is JSON.
pub(super) fn policy(document: Bytes) -> S3Result<Bytes> {
    match hearth_bounded::json::from_slice::<serde_json::Map<String, serde_json::Value>>(&document)
    {
        Ok(_) => Ok(document),
        Err(_) => Err(s3_error!(
            MalformedPolicy,
            "Policies must be valid JSON and the first byte must be '{{'"
        )),
    }
}

pub(super) fn payment(document: Bytes) -> S3Result<Bytes> {
    let payer = read::<RequestPaymentConfiguration>(&document)?.payer;
    if [Payer::BUCKET_OWNER, Payer::REQUESTER].contains(&payer.as_str()) {
        Ok(document)
    } else {
        Err(malformed_xml())
    }
}

/// Validates a bucket's tags. An empty tag set becomes an empty document, which means that the
/// setting is unset.
pub(super) fn tagging(document: Bytes) -> S3Result<Bytes> {
    let found = tags::of_document(read::<Tagging>(&document)?.tag_set, true)?;
    if found.is_empty() {
        Ok(Bytes::new())
    } else {
        Ok(document)
    }
}

/// Removes a valid `BlockedEncryptionTypes`, which s3s does not know. Gateways enforce it.
fn without_blocked_types(document: &str) -> String {
    let mut rest = document.to_owned();
    for kind in ["NONE", "SSE-C"] {
        rest = rest.replace(&format!("<EncryptionType>{kind}</EncryptionType>"), "");
    }
    let empty = "<BlockedEncryptionTypes></BlockedEncryptionTypes>";
    rest.replace(empty, "")
        .replace("<BlockedEncryptionTypes />", "")
}

/// Validates a bucket's default encryption setting. The setting does not decide whether objects are
/// encrypted, because this server always encrypts them.
pub(super) fn encryption(document: Bytes) -> S3Result<Bytes> {
    let known = Bytes::from(without_blocked_types(&String::from_utf8_lossy(&document)));
    let rules = read::<ServerSideEncryptionConfiguration>(&known)?.rules;
    let [rule] = rules.as_slice() else {
        return Err(malformed_xml());
    };
    let default = rule.apply_server_side_encryption_by_default.as_ref();
    let default = default.ok_or_else(malformed_xml)?;
    let has_key = default
        .kms_master_key_id
        .as_ref()
        .is_some_and(|id| !id.is_empty());
    if has_key && !default.sse_algorithm.as_str().starts_with("aws:kms") {
        let text = "a KMSMasterKeyID is not applicable if the default sse algorithm is not aws:kms";
        return Err(s3_error!(InvalidArgument, "{text}"));
    }
    if rule.bucket_key_enabled.is_some() {
        return Ok(document);
    }
    let text = String::from_utf8_lossy(&document);
    let key = "<BucketKeyEnabled>false</BucketKeyEnabled></Rule>";
    Ok(text.replacen("</Rule>", key, 1).into())
}

/// Fills in the members of a public access block. They are false if a client omits them.
pub(super) fn public_access(document: Bytes) -> S3Result<Bytes> {
    let read = read::<PublicAccessBlockConfiguration>(&document)?;
    let members = [
        ("BlockPublicAcls", read.block_public_acls),
        ("IgnorePublicAcls", read.ignore_public_acls),
        ("BlockPublicPolicy", read.block_public_policy),
        ("RestrictPublicBuckets", read.restrict_public_buckets),
    ];
    let members = members.map(|(name, value)| {
        let value = value.unwrap_or_default();
        format!("<{name}>{value}</{name}>")
    });
    let (name, members) = ("PublicAccessBlockConfiguration", members.concat());
    let space = "http://s3.amazonaws.com/doc/2006-03-01/";
    Ok(format!("<{name} xmlns=\"{space}\">{members}</{name}>").into())
}

/// Validates an Object Lock configuration.
pub(super) fn object_lock(document: Bytes) -> S3Result<Bytes> {
    default_retention(&document)?;
    Ok(document)
}

/// Returns the mode and the days of the default retention in a configuration of Object Lock.
pub(super) fn default_retention(document: &[u8]) -> S3Result<Option<(String, i64)>> {
    let read = read::<ObjectLockConfiguration>(document)?;
    let enabled = read.object_lock_enabled;
    if enabled.is_none_or(|enabled| enabled.as_str() != ObjectLockEnabled::ENABLED) {
        return Err(malformed_xml());
    }
    let Some(rule) = read.rule else {
        return Ok(None);
    };
    let default = rule.default_retention.ok_or_else(malformed_xml)?;
    let days = match (default.days, default.years) {
        (Some(days), None) => i64::from(days),
        (None, Some(years)) => i64::from(years) * 365,
        _ => return Err(malformed_xml()),
    };
    let mode = default
        .mode
        .filter(|mode| days > 0 && locks::MODES.contains(&mode.as_str()));
    let mode = mode.ok_or_else(malformed_xml)?.as_str().to_owned();
    Ok(Some((mode, days)))
}

/// Returns the bucket that gets the access logs of another one.
pub(super) fn log_target(document: &[u8]) -> S3Result<Option<String>> {
    let logging = read::<BucketLoggingStatus>(document)?.logging_enabled;
    Ok(logging.map(|logging| logging.target_bucket))
}

/// Returns the rules of a lifecycle configuration.
pub(super) fn lifecycle_rules(document: &[u8]) -> S3Result<LifecycleRules> {
    Ok(read::<BucketLifecycleConfiguration>(document)?.rules)
}

pub(super) fn lifecycle(document: Bytes) -> S3Result<Bytes> {
    let (rules, mut ids) = (lifecycle_rules(&document)?, BTreeSet::new());
    for rule in &rules {
        check_rule(rule)?;
        check_actions(rule)?;
        let Some(id) = rule.id.as_deref().filter(|id| !id.is_empty()) else {
            continue;
        };
        if id.chars().count() > RULE_ID_MAX_CHARS {
            let text = format!("ID length should not exceed allowed limit of {RULE_ID_MAX_CHARS}");
            return Err(s3_error!(InvalidArgument, "{text}"));
        }
        if !ids.insert(id) {
            let text = "Rule ID must be unique. Found same ID for more than one rule";
            return Err(s3_error!(InvalidArgument, "{text}"));
        }
    }
    Ok(with_rule_ids(&document, &rules).map_or(document, Bytes::from))
}

/// Gives each rule an id, as AWS does. `None`: the document does not spell its rules as SDKs do.
fn with_rule_ids(document: &[u8], rules: &[LifecycleRule]) -> Option<String> {
    let text = String::from_utf8_lossy(document);
    let pieces: Vec<&str> = text.split_inclusive("<Rule>").collect();
    let (last, pieces) = pieces.split_last()?;
    let digest = hex::encode(md5::compute(document).0);
    let named = pieces.iter().zip(rules).enumerate();
    let named = named.map(|(index, (piece, rule))| match rule.id {
        Some(_) => (*piece).to_owned(),
        None => format!("{piece}<ID>{digest}-{index}</ID>"),
    });
    (pieces.len() == rules.len()).then(|| named.collect::<String>() + last)
}

/// Rejects the actions that would delete data too early, or could never apply.
fn check_actions(rule: &LifecycleRule) -> S3Result<()> {
    let (old, expiration) = (
        rule.noncurrent_version_expiration.as_ref(),
        rule.expiration.as_ref(),
    );
    let abort = rule.abort_incomplete_multipart_upload.as_ref();
    let statuses = [ExpirationStatus::ENABLED, ExpirationStatus::DISABLED];
    if !statuses.contains(&rule.status.as_str())
        || expiration.is_some_and(|one| one.days.is_some() && one.date.is_some())
        || abort.is_some_and(|abort| abort.days_after_initiation.is_none())
    {
        return Err(malformed_xml());
    }
    let days = [
        expiration.and_then(|one| one.days),
        old.and_then(|old| old.noncurrent_days),
        abort.and_then(|abort| abort.days_after_initiation),
    ];
    if days.into_iter().flatten().any(|days| days < 1) {
        let text = "The number of days of an action must be a positive integer";
        return Err(s3_error!(InvalidArgument, "{text}"));
    }
    let retained = old.and_then(|old| old.newer_noncurrent_versions);
    if retained.is_some_and(|count| !(0..=RETAINED_MAX).contains(&count)) {
        let text = format!("'NewerNoncurrentVersions' must be at most {RETAINED_MAX}");
        return Err(s3_error!(InvalidArgument, "{text}"));
    }
    let needs_object = rule.filter.as_ref().is_some_and(|one| {
        let of_all = one.and.as_ref().is_some_and(|all| {
            all.tags.as_ref().is_some_and(|tags| !tags.is_empty())
                || all
                    .object_size_greater_than
                    .or(all.object_size_less_than)
                    .is_some()
        });
        of_all
            || one.tag.is_some()
            || one
                .object_size_greater_than
                .or(one.object_size_less_than)
                .is_some()
    });
    let for_markers = expiration.and_then(|one| one.expired_object_delete_marker) == Some(true);
    if needs_object && (abort.is_some() || for_markers) {
        let text = "AbortIncompleteMultipartUpload and ExpiredObjectDeleteMarker cannot be \
            specified with tags or object sizes.";
        return Err(s3_error!(InvalidRequest, "{text}"));
    }
    Ok(())
}

fn check_transition(class: Option<&TransitionStorageClass>, days: Option<i32>) -> S3Result<()> {
    const CLASSES: [&str; 6] = [
        TransitionStorageClass::DEEP_ARCHIVE,
        TransitionStorageClass::GLACIER,
        TransitionStorageClass::GLACIER_IR,
        TransitionStorageClass::INTELLIGENT_TIERING,
        TransitionStorageClass::ONEZONE_IA,
        TransitionStorageClass::STANDARD_IA,
    ];
    if !class.is_some_and(|class| CLASSES.contains(&class.as_str())) {
        let classes = CLASSES.join(", ");
        return Err(s3_error!(
            MalformedXML,
            "The StorageClass of a transition must be one of {classes}"
        ));
    }
    if days.is_some_and(|days| days < 0) {
        let text = "'Days' in Transition action must be a nonnegative integer";
        return Err(s3_error!(InvalidArgument, "{text}"));
    }
    Ok(())
}

fn check_rule(rule: &LifecycleRule) -> S3Result<()> {
    let (old, expiration) = (&rule.noncurrent_version_expiration, &rule.expiration);
    let is_empty = old.as_ref().is_some_and(|old| {
        old.newer_noncurrent_versions.is_none() && old.noncurrent_days.is_none()
    });
    let is_double = expiration.as_ref().is_some_and(|expiration| {
        let is_timed = expiration.days.is_some() || expiration.date.is_some();
        is_timed && expiration.expired_object_delete_marker.is_some()
    });
    let is_filtered = rule.filter.is_some() || rule.prefix.is_some();
    if !is_filtered || is_empty || is_double {
        return Err(malformed_xml());
    }
    if let Some(filter) = &rule.filter {
        let members = [
            filter.and.is_some(),
            filter.prefix.is_some(),
            filter.tag.is_some(),
            filter.object_size_greater_than.is_some(),
            filter.object_size_less_than.is_some(),
        ];
        if members.into_iter().filter(|is_there| *is_there).count() > 1 {
            return Err(malformed_xml());
        }
        let tags = filter.and.as_ref().and_then(|and| and.tags.as_ref());
        let mut keys: Vec<_> = tags.into_iter().flatten().map(|tag| &tag.key).collect();
        let all = keys.len();
        keys.sort_unstable();
        keys.dedup();
        if keys.len() < all {
            let text = "Duplicate Tag Keys are not allowed.";
            return Err(s3_error!(InvalidRequest, "{text}"));
        }
    }
    for one in rule.transitions.iter().flatten() {
        if one.days.is_some() == one.date.is_some() {
            return Err(s3_error!(
                MalformedXML,
                "A transition must have either Days or a Date"
            ));
        }
        check_transition(one.storage_class.as_ref(), one.days)?;
    }
    for one in rule.noncurrent_version_transitions.iter().flatten() {
        check_transition(one.storage_class.as_ref(), one.noncurrent_days)?;
    }

    let transitions = rule.transitions.iter().flatten().map(|one| &one.date);
    let dates = transitions.chain(expiration.as_ref().map(|one| &one.date));
    let mut dates = dates.flatten().cloned().map(OffsetDateTime::from);
    match dates.find(|date| date.time() != Time::MIDNIGHT) {
        Some(date) => {
            let (day, hour) = (date.date(), date.time());
            let value = format!(
                "{day}T{:02}:{:02}:{:02}.000Z",
                hour.hour(),
                hour.minute(),
                hour.second()
            );
            let error = s3_error!(InvalidArgument, "'Date' must be at midnight GMT");
            let elements = [("ArgumentName", "Date"), ("ArgumentValue", value.as_str())];
            Err(error::with(error, elements))
        }
        None => Ok(()),
    }
}

/// The maximum size of a configuration with an id, such as one for metrics. It is small because a
/// list response has up to 100 of them.
const WITH_ID_MAX_BYTES: usize = 16 << 10;

/// Validates a configuration with an id, such as one for metrics. The id in the document must match
/// the one in the request.
pub(super) fn with_id(name: &str, id: &str, document: Bytes) -> S3Result<Bytes> {
    let found = match name {
        "analytics" => read::<AnalyticsConfiguration>(&document)?.id,
        "inventory" => read::<InventoryConfiguration>(&document)?.id,
        "metrics" => read::<MetricsConfiguration>(&document)?.id,
        _ => read::<IntelligentTieringConfiguration>(&document)?.id,
    };
    if found == id && document.len() <= WITH_ID_MAX_BYTES {
        Ok(document)
    } else {
        Err(malformed_xml())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(checked: S3Result<Bytes>) -> String {
        checked.map_or_else(|error| error.code().as_str().to_owned(), |_| String::new())
    }

    #[test]
    fn rules_of_a_lifecycle_are_checked_as_aws_does() {
        for (rule, wanted) in [
            ("<Filter/><Expiration><Days>7</Days></Expiration>", ""),
            ("<Expiration><Days>7</Days></Expiration>", "MalformedXML"),
            ("<Filter/><NoncurrentVersionExpiration/>", "MalformedXML"),
            (
                "<Filter/><Transition><Days>0</Days><StorageClass>GLACIER</StorageClass></Transition>",
                "",
            ),
            (
                "<Filter/><Transition><Days>-1</Days><StorageClass>GLACIER</StorageClass></Transition>",
                "InvalidArgument",
            ),
            (
                "<Filter/><Transition><Days>0</Days><StorageClass>NOPE</StorageClass></Transition>",
                "MalformedXML",
            ),
            (
                "<Filter/><Transition><StorageClass>GLACIER</StorageClass></Transition>",
                "MalformedXML",
            ),
            ("<Filter/><NoncurrentVersionTransition/>", "MalformedXML"),
            (
                "<Filter/><Expiration><Days>7</Days></Expiration><DelMarkerExpiration><Days>7</Days></DelMarkerExpiration>",
                "MalformedXML",
            ),
            (
                "<Filter/><Expiration><Days>7</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>",
                "MalformedXML",
            ),
            (
                "<Filter><Prefix/><ObjectSizeGreaterThan>5</ObjectSizeGreaterThan></Filter>",
                "MalformedXML",
            ),
            (
                "<Filter/><Expiration><Date>2023-01-01T02:02:00Z</Date></Expiration>",
                "InvalidArgument",
            ),
        ] {
            let document = format!(
                "<LifecycleConfiguration><Rule><Status>Enabled</Status>{rule}</Rule>\
                    </LifecycleConfiguration>"
            );
            assert_eq!(code(lifecycle(document.into())), wanted, "{rule}");
        }
    }

    #[test]
    fn a_default_retention_has_days_or_years() {
        let document = |retention: &str| {
            let rule = format!("<Rule><DefaultRetention>{retention}</DefaultRetention></Rule>");
            format!(
                "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}\
                    </ObjectLockConfiguration>"
            )
        };
        let read = |retention: &str| {
            default_retention(document(retention).as_bytes())
                .ok()
                .flatten()
        };
        let governance = "<Mode>GOVERNANCE</Mode>";
        let wanted = Some(("GOVERNANCE".to_owned(), 365));
        assert_eq!(read(&format!("{governance}<Years>1</Years>")), wanted);
        assert_eq!(read(governance), None);
        assert_eq!(read("<Mode>BAD</Mode><Days>1</Days>"), None);
        assert_eq!(
            read(&format!("{governance}<Days>1</Days><Years>1</Years>")),
            None
        );
    }
}
