//! The ARNs and ids of IAM's entities.

use super::IamKey;
use crate::Arn;
use crate::error::{Error, Result};
use crate::ids::AccountId;

/// Characters of an id after its prefix.
const ID_LENGTH: u32 = 17;
const ID_DIGITS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// Returns an id derived from a UUID: a prefix for the kind, and 17 letters and digits.
pub fn unique_id(prefix: &str, uuid: &str) -> String {
    let digits = uuid.chars().filter_map(|c| c.to_digit(16));
    let bits = digits.fold(0_u128, |bits, digit| bits << 4 | u128::from(digit));
    let letters = (0..ID_LENGTH).map(|n| {
        let digit = usize::try_from(bits >> (5 * n) & 31).expect("at most 31");
        char::from(ID_DIGITS[digit])
    });
    letters.fold(prefix.to_owned(), |mut id, letter| {
        id.push(letter);
        id
    })
}

/// Returns the prefix of the ids of a kind.
pub fn id_prefix(key: &IamKey) -> &'static str {
    match key {
        IamKey::Role(_) => "AROA",
        IamKey::User(_) => "AIDA",
        IamKey::Group(_) => "AGPA",
        IamKey::Policy(_) => "ANPA",
    }
}

/// Parses the ARN of one of this account's policies. Returns `None` if the policy belongs to
/// another account or to AWS, or if the text is not a policy ARN. The path in the ARN is not
/// checked, so the caller must compare it with the stored policy's path.
pub fn policy_key_from_arn(account: &AccountId, arn: &str) -> Option<IamKey> {
    let rest = arn.strip_prefix("arn:aws:iam::")?;
    let rest = rest.strip_prefix(account.as_str())?;
    let path = rest.strip_prefix(":policy/")?;
    let name = path.rsplit('/').next().filter(|name| !name.is_empty())?;
    Some(IamKey::Policy(name.to_owned()))
}

/// Parses a role ARN into its account and role. The path in the ARN is not checked, so the caller
/// must compare it with the stored role's path.
pub fn role_key_from_arn(arn: &str) -> Option<(AccountId, IamKey)> {
    let rest = arn.strip_prefix("arn:aws:iam::")?;
    let (account, path) = rest.split_once(":role/")?;
    let name = path.rsplit('/').next().filter(|name| !name.is_empty())?;
    Some((account.parse().ok()?, IamKey::Role(name.to_owned())))
}

/// Checks that a text is the ARN of a policy.
pub fn check_policy_arn(arn: &str) -> Result<()> {
    match Arn::parse_for("iam", arn) {
        Some(Arn {
            partition: "aws",
            region: "",
            account: owner,
            resource: path,
            ..
        }) if path.starts_with("policy/")
            && (owner == "aws" || owner.parse::<AccountId>().is_ok()) =>
        {
            Ok(())
        }
        _ => Err(Error::invalid(format!("ARN {arn} is not valid."))),
    }
}
