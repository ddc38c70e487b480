//! `hearth doctor`: checks this machine and its cluster, and says how to fix each finding.

mod advice;
mod bundle;
mod capacity;
mod cluster;
mod data;
mod host;
mod local;

use std::fmt::Write as _;
use std::path::PathBuf;

use self::advice::Problem;
use crate::cli::MembersArgs;
use crate::context::{ClusterContext, HelmRelease};
use crate::machine::Machine;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DoctorArgs {
    /// Also write a ZIP archive for support: the findings, and the options, metrics and logs of
    /// this machine's nodes. Secrets are left out.
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    #[command(flatten)]
    at: MembersArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Ok,
    Warning,
    Failure,
}

/// The result of one check.
#[derive(Clone, Debug)]
struct Finding {
    severity: Severity,
    subject: &'static str,
    text: String,
    /// The instructions for the operator. Empty if all is well.
    fix: String,
}

/// The results of all checks, in the order in which they ran.
#[derive(Debug, Default)]
struct Report {
    findings: Vec<Finding>,
    /// The release that is checked, if the cluster is on Kubernetes.
    release: Option<HelmRelease>,
}

impl Report {
    /// Returns the instructions for a problem whose repair depends on how the cluster is run.
    fn advice(&self, problem: Problem<'_>) -> String {
        match &self.release {
            Some(release) => problem.on_kubernetes(&release.namespace, &release.name),
            None => problem.on_machines(),
        }
    }

    fn add(&mut self, severity: Severity, subject: &'static str, text: String, fix: String) {
        self.findings.push(Finding {
            severity,
            subject,
            text,
            fix,
        });
    }

    fn ok(&mut self, subject: &'static str, text: impl Into<String>) {
        self.add(Severity::Ok, subject, text.into(), String::new());
    }

    fn warn(&mut self, subject: &'static str, text: impl Into<String>, fix: impl Into<String>) {
        self.add(Severity::Warning, subject, text.into(), fix.into());
    }

    fn fail(&mut self, subject: &'static str, text: impl Into<String>, fix: impl Into<String>) {
        self.add(Severity::Failure, subject, text.into(), fix.into());
    }

    /// Adds a positive finding, unless the subject has a finding already.
    fn otherwise_ok(&mut self, subject: &'static str, text: impl Into<String>) {
        if !self
            .findings
            .iter()
            .any(|finding| finding.subject == subject)
        {
            self.ok(subject, text);
        }
    }

    fn count(&self, severity: Severity) -> usize {
        self.findings
            .iter()
            .filter(|f| f.severity == severity)
            .count()
    }

    fn text(&self) -> String {
        let mut text = String::new();
        for finding in &self.findings {
            let mark = match finding.severity {
                Severity::Ok => "ok",
                Severity::Warning => "WARN",
                Severity::Failure => "FAIL",
            };
            let _ = writeln!(text, "{mark:<5} {:<13} {}", finding.subject, finding.text);
            if !finding.fix.is_empty() {
                let _ = writeln!(text, "{:<19} fix: {}", "", finding.fix);
            }
        }
        text
    }
}

pub(crate) async fn run(args: DoctorArgs) -> anyhow::Result<()> {
    let release = HelmRelease::of_this_pod()?;
    let context = args.at.context()?;
    let context = context.or_else(|| release.clone().map(ClusterContext::Kubernetes));
    let mut report = Report {
        findings: Vec::new(),
        release,
    };
    let machine = Machine::load()?;
    let is_remote = machine.is_none() && (context.is_some() || args.at.controller.is_some());
    if !is_remote {
        local::check(&mut report, machine.as_ref(), args.at.data_dir.as_deref()).await?;
    }
    let summary = cluster::check(&mut report, &args.at, context.as_ref()).await?;
    crate::show(std::io::stdout(), &report.text())?;
    if let Some(path) = &args.bundle {
        bundle::write(path, &report, machine.as_ref(), summary.as_ref()).await?;
        println!("The support archive is in {}.", path.display());
    }
    let failures = report.count(Severity::Failure);
    anyhow::ensure!(failures == 0, "{failures} check(s) failed");
    Ok(())
}
