//! GetParameter and GetParameters.

use crate::model::codes;
use std::collections::{BTreeMap, BTreeSet};

use crate::model::{
    GetParameterRequest, GetParameterResult, GetParametersRequest, GetParametersResult,
    Parameter as Answer,
};
use hearth_kit::{Context, Error, Found, timestamp};

use crate::documents::{Parameter, Revealed, versions};
use crate::names::{Name, Reference, Selector};
use crate::not_found;

/// Reads a version of a parameter.
pub(crate) async fn get_parameter(
    cx: &Context,
    input: GetParameterRequest,
) -> Result<GetParameterResult, Error> {
    let name = input.name.as_str();
    let reference = Reference::new(cx.scope(), name)?;
    let mut answers = read(cx, &[reference], input.with_decryption).await?;
    let answer = answers.pop().unwrap_or_else(|| Err(not_found()))?;
    Ok(GetParameterResult {
        parameter: Some(answer),
    })
}

/// Reads versions of several parameters, and lists those that do not exist.
pub(crate) async fn get_parameters(
    cx: &Context,
    input: GetParametersRequest,
) -> Result<GetParametersResult, Error> {
    let names: BTreeSet<String> = input.names.into_iter().collect();
    let (mut asked, mut references, mut missing) = (Vec::new(), Vec::new(), Vec::new());
    for name in names {
        match Reference::new(cx.scope(), &name) {
            Ok(reference) => {
                asked.push(name);
                references.push(reference);
            }
            Err(_) => missing.push(name),
        }
    }
    let mut parameters = Vec::new();
    let answers = read(cx, &references, input.with_decryption).await?;
    for (name, answer) in asked.into_iter().zip(answers) {
        match answer {
            Ok(answer) => parameters.push(answer),
            Err(_) => missing.push(name),
        }
    }
    parameters.sort_by(|one, other| one.name.cmp(&other.name));
    missing.sort();
    Ok(GetParametersResult {
        parameters: Some(parameters),
        invalid_parameters: Some(missing),
    })
}

/// Reads the versions that the references name, in their order.
async fn read(
    cx: &Context,
    references: &[Reference],
    with_decryption: Option<bool>,
) -> Result<Vec<Result<Answer, Error>>, Error> {
    let names = references.iter().map(|reference| reference.name.document());
    let names: Vec<&str> = names.collect::<BTreeSet<_>>().into_iter().collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let found = cx.get_all::<Parameter>(&names).await?;
    let found: BTreeMap<&str, &Found<Parameter>> = found
        .iter()
        .map(|found| (found.name.as_str(), found))
        .collect();
    let choose = |reference: &Reference| {
        let found = *found.get(reference.name.document()).ok_or_else(not_found)?;
        Ok((found, number(reference, &found.value)?))
    };
    let chosen: Vec<Result<_, Error>> = references.iter().map(choose).collect();
    let wanted: Vec<_> = chosen.iter().flatten().copied().collect();
    let mut read = versions(cx, &wanted).await?.into_iter();
    let mut answers = Vec::new();
    for (reference, chosen) in references.iter().zip(chosen) {
        let revealed = match chosen.and_then(|_| read.next().flatten().ok_or_else(not_found)) {
            Ok(revealed) => revealed,
            Err(error) => {
                answers.push(Err(error));
                continue;
            }
        };
        let mut answer = answer(cx, &reference.name, &revealed, with_decryption).await?;
        answer.name = Some(reference.spelling.clone());
        answer.selector = match &reference.selector {
            Selector::Latest => None,
            Selector::Number(number) => Some(format!(":{number}")),
            Selector::Label(label) => Some(format!(":{label}")),
        };
        answers.push(Ok(answer));
    }
    Ok(answers)
}

/// Returns the number of the version that a reference names.
fn number(reference: &Reference, parameter: &Parameter) -> Result<i64, Error> {
    let name = &reference.spelling;
    match &reference.selector {
        Selector::Latest => Ok(parameter.latest.number),
        Selector::Number(number) if parameter.has(*number) => Ok(*number),
        Selector::Number(number) => Err(no_version(name, *number)),
        Selector::Label(label) => parameter.labels.get(label).copied().ok_or_else(|| {
            let text = format!(
                "Systems Manager could not find a version of {name} that has the specified label, \
                 {label}. Verify the parameter label and try again."
            );
            Error::new(codes::PARAMETER_VERSION_NOT_FOUND, text)
        }),
    }
}

/// Returns the error for a version that does not exist.
pub(crate) fn no_version(name: &str, number: i64) -> Error {
    let text = format!(
        "Systems Manager could not find version {number} of {name}. Verify the version and try \
         again."
    );
    Error::new(codes::PARAMETER_VERSION_NOT_FOUND, text)
}

/// Returns a version in the format of read responses.
pub(crate) async fn answer(
    cx: &Context,
    name: &Name,
    revealed: &Revealed,
    with_decryption: Option<bool>,
) -> Result<Answer, Error> {
    let arn = name.arn(cx.scope());
    let version = &revealed.version;
    Ok(Answer {
        name: Some(name.shown().to_owned()),
        type_: Some(version.kind.clone()),
        value: Some(revealed.value(cx, &arn, with_decryption).await?),
        version: Some(version.number),
        selector: None,
        source_result: None,
        last_modified_date: Some(timestamp(version.modified_ms)),
        arn: Some(arn),
        data_type: Some(version.data_type.clone()),
    })
}
