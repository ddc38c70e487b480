//! `hearth check`: shows how a template would differ from AWS, before any deployment.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use hearth_gateway::{Finding, Verdict, check_placeholders, check_template};

use crate::show;

const HELP: &str = "\
For the CDK, check cdk.out/*.template.json after `cdk synth`. For the Serverless Framework, check
.serverless/cloudformation-template-update-stack.json after `serverless package`.

The exit status is 1 if something would be rejected. Values that only a deployment can resolve, and
the templates of nested stacks, are not checked. Mistakes that AWS rejects too are the job of
`sam validate --lint` or cfn-lint.";

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct CheckArgs {
    /// CloudFormation or SAM templates, in YAML or JSON.
    #[arg(required = true, value_name = "TEMPLATE")]
    templates: Vec<PathBuf>,
    /// Print one line of JSON for each finding.
    #[arg(long)]
    json: bool,
    /// The cluster's placeholders, as in `hearth up --placeholders`, such as `preset`.
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = placeholder)]
    placeholders: Vec<String>,
}

/// Parses an entry of `--placeholders`.
pub(crate) fn placeholder(text: &str) -> Result<String, String> {
    let entry = text.to_owned();
    check_placeholders(std::slice::from_ref(&entry)).map(|()| entry)
}

pub(crate) fn run(args: &CheckArgs) -> anyhow::Result<ExitCode> {
    let mut status = ExitCode::SUCCESS;
    for file in &args.templates {
        let name = file.display().to_string();
        let text = std::fs::read_to_string(file).with_context(|| format!("reading {name}"))?;
        let folder = file.parent().unwrap_or(file);
        let read = |path: &str| std::fs::read_to_string(folder.join(path));
        let findings = check_template(&text, &args.placeholders, &read)
            .map_err(|error| anyhow::anyhow!("{name} is not a template: {error}"))?;
        if findings
            .iter()
            .any(|finding| finding.verdict == Verdict::Rejected)
        {
            status = ExitCode::FAILURE;
        }
        let mut lines = Vec::new();
        for finding in &findings {
            let mut json = serde_json::to_value(finding)?;
            json["file"] = name.as_str().into();
            let Finding {
                resource,
                message,
                line,
                ..
            } = finding;
            let (line, verdict) = (
                line.unwrap_or(1),
                json["verdict"].as_str().unwrap_or_default(),
            );
            lines.push(if args.json {
                format!("{json}\n")
            } else {
                format!("{name}:{line}: {verdict}: {resource}: {message}\n")
            });
        }
        if !args.json {
            let count = |verdict| {
                findings
                    .iter()
                    .filter(|finding| finding.verdict == verdict)
                    .count()
            };
            let [rejected, ignored, different] =
                [Verdict::Rejected, Verdict::Ignored, Verdict::Different].map(count);
            let placeholders = match count(Verdict::Placeholder) {
                0 => String::new(),
                1 => ", 1 placeholder".to_owned(),
                count => format!(", {count} placeholders"),
            };
            lines.push(format!(
                "{name}: {rejected} rejected, {ignored} ignored, {different} different{placeholders}\n"
            ));
        }
        show(std::io::stdout(), &lines.concat())?;
    }
    Ok(status)
}
