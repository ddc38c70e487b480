//! Layers: archives that functions share. Each publication is a permanent version. A function
//! references up to five layers, which are merged under `/opt` in their order. A version's own
//! policy says which other accounts may use it.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Arn;
use crate::account::ORGANIZATION_ID;
use crate::error::{Error, ErrorCode, Result};
use crate::function::CodeRef;
use crate::ids::{AccountId, IdError, UnixMs, string_conversions};
use crate::limits::UNZIPPED_MAX_BYTES;
use crate::store::{Blob, DocumentType};

/// Longest name of a layer, characters. The limit is from AWS's model.
const NAME_MAX: usize = 140;

/// The maximum number of statements in the policy of one layer version. This limit is Hearth's own.
/// It keeps the policy below AWS's size limit of 20 kB.
pub const STATEMENTS_MAX: usize = 64;

/// The name of a layer, unique in its account.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display,
)]
#[serde(try_from = "String", into = "String")]
#[display("{_0}")]
pub struct LayerName(String);

impl LayerName {
    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for LayerName {
    type Err = IdError;
    fn from_str(s: &str) -> std::result::Result<Self, IdError> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
        if (1..=NAME_MAX).contains(&s.len()) && s.bytes().all(is_allowed) {
            Ok(Self(s.to_owned()))
        } else {
            Err(IdError::layer_name(s))
        }
    }
}

string_conversions!(LayerName);

/// The ARN of a layer, or of one version of a layer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LayerArn {
    pub region: String,
    /// The account that owns the layer.
    pub account: AccountId,
    pub name: LayerName,
    /// The version. It is absent in the ARN of a layer.
    pub version: Option<u64>,
}

impl FromStr for LayerArn {
    type Err = IdError;
    fn from_str(s: &str) -> std::result::Result<Self, IdError> {
        let arn = Arn::parse_for("lambda", s).unwrap_or_default();
        let (region, account) = (arn.region, arn.account);
        let id = arn.id("layer").ok_or_else(|| IdError::layer_arn(s))?;
        let (name, version) = id
            .split_once(':')
            .map_or((id, None), |(name, version)| (name, Some(version)));
        let version = version.map(str::parse).transpose();
        Ok(Self {
            region: region.to_owned(),
            account: account.parse()?,
            name: name.parse()?,
            version: version.map_err(|_| IdError::layer_arn(s))?,
        })
    }
}

impl fmt::Display for LayerArn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (region, account, name) = (&self.region, self.account.as_str(), &self.name);
        write!(f, "arn:aws:lambda:{region}:{account}:layer:{name}")?;
        match self.version {
            Some(version) => write!(f, ":{version}"),
            None => Ok(()),
        }
    }
}

/// A version of a layer. Only its policy can change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerVersion {
    /// The account that owns the layer.
    pub account: AccountId,
    pub name: LayerName,
    /// The number of the version, from 1. No number is used twice.
    pub version: u64,
    /// The archive.
    pub content: CodeRef,
    /// The description that the publisher sent.
    pub description: LayerDescription,
    /// Time of the publication.
    pub created: UnixMs,
    /// The resource policy that lets other accounts use this layer version.
    pub policy: LayerPolicy,
}

impl DocumentType for LayerVersion {
    const KIND: &'static str = "lambda/layer-version";

    fn blobs(&self) -> Vec<Blob> {
        vec![Blob {
            digest: self.content.digest,
            size_bytes: self.content.size_bytes,
        }]
    }
}

impl LayerVersion {
    /// Returns the prefix that the names of a layer's versions share in the document store.
    pub fn prefix(layer: &LayerName) -> String {
        format!("{layer}/")
    }

    /// Returns the name of a layer version in the document store. The version number is inverted,
    /// so that newer versions sort before older ones.
    pub fn document_name(layer: &LayerName, version: u64) -> String {
        format!("{layer}/{:016x}", u64::MAX - version)
    }

    /// Parses the version number from a layer version's name in the document store.
    pub fn number(document: &str) -> Option<u64> {
        let (_, inverted) = document.split_once('/')?;
        let inverted = u64::from_str_radix(inverted, 16).ok()?;
        Some(u64::MAX - inverted)
    }
}

/// The record of a layer. It remains after all its versions are deleted, so that no version number
/// is reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// The highest version number ever assigned.
    pub last_version: u64,
}

impl DocumentType for Layer {
    const KIND: &'static str = "lambda/layer";
}

/// A publisher's description of a version. None of it is enforced, as with AWS.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerDescription {
    /// Free text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// The licence: a text, an SPDX identifier or a URL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub license: Option<String>,
    /// Compatible runtimes, as sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtimes: Option<Vec<String>>,
    /// Compatible architectures, as sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub architectures: Option<Vec<String>>,
}

/// Selects the versions to list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerFilter {
    /// Only versions that list this runtime.
    pub runtime: Option<String>,
    /// Only versions that list this instruction set.
    pub architecture: Option<String>,
}

impl LayerFilter {
    /// Whether a version is to be listed.
    pub fn matches(&self, version: &LayerVersion) -> bool {
        let names = |named: &Option<Vec<String>>, expected: &Option<String>| {
            expected
                .as_ref()
                .is_none_or(|expected| named.as_ref().is_some_and(|all| all.contains(expected)))
        };
        names(&version.description.runtimes, &self.runtime)
            && names(&version.description.architectures, &self.architecture)
    }
}

/// The permissions of other accounts for one version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerPolicy {
    /// The revision of the policy. Every change of the policy changes it.
    pub revision_id: String,
    /// The statements by their ids.
    pub statements: BTreeMap<String, LayerStatement>,
}

impl LayerPolicy {
    /// Returns the policy of a public layer, which every account may use.
    pub fn public() -> Self {
        let statement = LayerStatement {
            principal: "*".to_owned(),
            organization: None,
        };
        Self {
            revision_id: "00000000-0000-4000-8000-000000000000".to_owned(),
            statements: [("public".to_owned(), statement)].into(),
        }
    }

    /// Whether the policy has no statement.
    pub fn is_empty(&self) -> bool {
        self.statements.is_empty()
    }

    fn check_revision(&self, expected: Option<&str>) -> Result<()> {
        if expected.is_some_and(|expected| expected != self.revision_id) {
            return Err(Error::new(
                ErrorCode::PreconditionFailed,
                "The Revision Id provided does not match the latest Revision Id. Call the GetLayerPolicy API to retrieve the latest Revision Id",
            ));
        }
        Ok(())
    }
}

/// A statement, which allows `lambda:GetLayerVersion` to a principal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerStatement {
    /// The principal: `*`, an account's number, or the ARN of an account's root.
    pub principal: String,
    /// The AWS organization that the account must belong to. All accounts of a cluster are in one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub organization: Option<String>,
}

impl LayerStatement {
    fn allows(&self, account: &AccountId) -> bool {
        let named = self.principal.strip_suffix(":root").map_or_else(
            || self.principal.as_str(),
            |arn| arn.rsplit(':').next().unwrap_or_default(),
        );
        let organization = self.organization.as_deref();
        organization.is_none_or(|id| id == ORGANIZATION_ID)
            && (named == "*" || named == account.as_str())
    }
}

impl LayerVersion {
    /// Whether an account may read the version and use it in its functions.
    pub fn allows(&self, account: &AccountId) -> bool {
        let statements = &self.policy.statements;
        *account == self.account || statements.values().any(|s| s.allows(account))
    }

    /// Adds a statement to the policy, and sets the policy's revision to `next`.
    ///
    /// # Errors
    /// The current revision is not the expected one, or the statement id is taken.
    pub fn permit(
        &mut self,
        id: &str,
        statement: &LayerStatement,
        expected: Option<&str>,
        next: &str,
    ) -> Result<()> {
        self.policy.check_revision(expected)?;
        let statements = &mut self.policy.statements;
        if statements.contains_key(id) {
            return Err(Error::new(
                ErrorCode::ResourceConflict,
                format!(
                    "The statement id ({id}) provided already exists. Please provide a new statement id, or remove the existing statement."
                ),
            ));
        }
        if statements.len() >= STATEMENTS_MAX {
            return Err(Error::invalid(format!(
                "A layer version's policy has at most {STATEMENTS_MAX} statements."
            )));
        }
        statements.insert(id.to_owned(), statement.clone());
        next.clone_into(&mut self.policy.revision_id);
        Ok(())
    }

    /// Removes a statement from the policy, and sets the policy's revision to `next`.
    ///
    /// # Errors
    /// The current revision is not the expected one, or there is no such statement.
    pub fn revoke(&mut self, id: &str, expected: Option<&str>, next: &str) -> Result<()> {
        self.policy.check_revision(expected)?;
        if self.policy.statements.remove(id).is_none() {
            let text = format!("Statement {id} is not found in resource policy.");
            return Err(Error::new(ErrorCode::NotFound, text));
        }
        next.clone_into(&mut self.policy.revision_id);
        Ok(())
    }

    /// The ARN of the version.
    pub fn arn(&self, region: &str) -> LayerArn {
        LayerArn {
            region: region.to_owned(),
            account: self.account.clone(),
            name: self.name.clone(),
            version: Some(self.version),
        }
    }
}

/// Returns the archives of a function's layers, in the order of their ARNs. `find` looks up each
/// layer once. For layers that do not exist or may not be used, `find` returns AWS's error.
pub fn resolve<'a>(
    region: &str,
    arns: &[String],
    mut find: impl FnMut(&LayerArn) -> Result<&'a LayerVersion>,
) -> Result<Vec<CodeRef>> {
    let reject = |text: String| Err(Error::invalid(text));
    let mut named: Vec<LayerArn> = Vec::new();
    let mut found = Vec::new();
    for text in arns {
        let Ok(arn) = text.parse::<LayerArn>() else {
            return reject(format!("Layer version {text} does not exist."));
        };
        if arn.region != region {
            return reject(format!(
                "Layers are not in the same region as the function. Layers are expected to be in region {region}."
            ));
        }
        let is_same = |other: &&LayerArn| other.account == arn.account && other.name == arn.name;
        if let Some(other) = named.iter().find(is_same) {
            return reject(format!(
                "Two different versions of the same layer are not allowed to be referenced in the same function. {other} and {arn} are versions of the same layer."
            ));
        }
        found.push(find(&arn)?.content.clone());
        named.push(arn);
    }
    Ok(found)
}

/// Checks AWS's limit for code and layers together, unpacked.
///
/// # Errors
/// [`ErrorCode::InvalidParameterValue`], with AWS's message.
pub fn check_unpacked(code: &CodeRef, layers: &[CodeRef]) -> Result<()> {
    let sizes = layers.iter().map(|layer| layer.unpacked_bytes);
    let taken = sizes.fold(0, u64::saturating_add);
    if layers.is_empty() || taken.saturating_add(code.unpacked_bytes) <= UNZIPPED_MAX_BYTES {
        return Ok(());
    }
    Err(Error::invalid(
        match UNZIPPED_MAX_BYTES.checked_sub(taken) {
            Some(left) => format!("Unzipped size must be smaller than {left} bytes"),
            None => {
                format!("Layers consume more than the available size of {UNZIPPED_MAX_BYTES} bytes")
            }
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Digest;

    fn version(name: &str, unpacked_bytes: u64) -> LayerVersion {
        LayerVersion {
            account: "123456789012".parse().unwrap(),
            name: name.parse().unwrap(),
            version: 1,
            content: CodeRef {
                unpacked_bytes,
                ..CodeRef::archive(Digest([1; 32]), 10)
            },
            description: LayerDescription::default(),
            created: UnixMs(0),
            policy: LayerPolicy::default(),
        }
    }

    #[test]
    fn arns_read_and_print_alike() {
        for text in [
            "arn:aws:lambda:us-east-1:123456789012:layer:a_b-c",
            "arn:aws:lambda:us-east-1:123456789012:layer:l:7",
        ] {
            assert_eq!(text.parse::<LayerArn>().unwrap().to_string(), text);
        }
        for text in [
            "l",
            "arn:aws:lambda:r:123456789012:layer:l:x",
            "arn:aws:lambda:r:1:layer:l:1",
        ] {
            assert!(text.parse::<LayerArn>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_function_names_each_layer_once_and_in_its_region() {
        let found = version("l", 1);
        let resolve = |arns: &[&str]| {
            let arns: Vec<String> = arns.iter().map(ToString::to_string).collect();
            resolve("r", &arns, |_| Ok(&found)).map(|found| found.len())
        };
        let arn = |name: &str| format!("arn:aws:lambda:r:123456789012:layer:{name}");
        assert_eq!(resolve(&[&arn("a:1"), &arn("b:1")]), Ok(2));
        let twice = resolve(&[&arn("a:1"), &arn("a:2")]).unwrap_err().message;
        assert!(
            twice.ends_with(":layer:a:2 are versions of the same layer."),
            "{twice}"
        );
        let elsewhere = "arn:aws:lambda:eu-west-1:123456789012:layer:a:1";
        assert!(
            resolve(&[elsewhere])
                .unwrap_err()
                .message
                .contains("in region r.")
        );
    }

    #[test]
    fn layers_and_code_share_one_limit() {
        let code = version("x", 200).content;
        assert_eq!(check_unpacked(&code, &[]), Ok(()));
        let half = version("l", UNZIPPED_MAX_BYTES - 200).content;
        assert_eq!(check_unpacked(&code, std::slice::from_ref(&half)), Ok(()));
        let more = version("m", 1).content;
        let over = check_unpacked(&code, &[half.clone(), more]).unwrap_err();
        assert_eq!(over.message, "Unzipped size must be smaller than 199 bytes");
        let over = check_unpacked(&code, &[half.clone(), half]).unwrap_err();
        assert_eq!(
            over.message,
            "Layers consume more than the available size of 262144000 bytes"
        );
    }

    #[test]
    fn a_policy_has_revisions_and_each_statement_once() {
        let mut layer = version("l", 1);
        let statement = LayerStatement {
            principal: "*".into(),
            organization: None,
        };
        layer.permit("a", &statement, None, "r1").unwrap();
        let permit = |layer: &mut LayerVersion, id, expected| {
            let rejected = layer.permit(id, &statement, expected, "r2");
            rejected.unwrap_err().code
        };
        assert_eq!(permit(&mut layer, "a", None), ErrorCode::ResourceConflict);
        assert_eq!(
            permit(&mut layer, "b", Some("old")),
            ErrorCode::PreconditionFailed
        );
        let missing = layer.revoke("b", None, "r2").unwrap_err();
        assert_eq!(missing.code, ErrorCode::NotFound);
        layer.revoke("a", Some("r1"), "r2").unwrap();
        assert!(layer.policy.is_empty());
        assert_eq!(layer.policy.revision_id, "r2");
    }

    #[test]
    fn a_policy_names_accounts_or_the_organization() {
        let mut layer = version("l", 1);
        let other: AccountId = "210987654321".parse().unwrap();
        assert!(layer.allows(&layer.account) && !layer.allows(&other));
        for (principal, organization, expected) in [
            ("*", None, true),
            ("*", Some("o-1234567890"), false),
            ("*", Some(ORGANIZATION_ID), true),
            ("210987654321", None, true),
            ("arn:aws:iam::210987654321:root", None, true),
            ("123456789012", None, false),
        ] {
            let statement = LayerStatement {
                principal: principal.into(),
                organization: organization.map(str::to_owned),
            };
            layer.policy.statements = BTreeMap::from([("s".into(), statement)]);
            assert_eq!(
                layer.allows(&other),
                expected,
                "{principal} {organization:?}"
            );
        }
    }
}
