//! The runtime of a function, as the platform logs it at the start of an init phase. Functions that
//! use images have none.

/// A managed runtime.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RuntimeVersion {
    /// The runtime's name, for example `python:3.13`. AWS appends a build number, but Hearth has
    /// none.
    pub(crate) name: String,
    /// The ARN in the function's `RuntimeVersionConfig`.
    pub(crate) arn: String,
}

impl RuntimeVersion {
    /// Creates the runtime version from the name in a function's configuration.
    pub(crate) fn new(runtime: &str, arn: String) -> Self {
        let end = runtime.find(|c: char| !c.is_ascii_alphabetic());
        let (family, number) = runtime.split_at(end.unwrap_or(runtime.len()));
        let number = number.trim_start_matches('.').trim_end_matches(".x");
        let name = if number.is_empty() {
            runtime.to_owned()
        } else {
            format!("{family}:{number}")
        };
        Self { name, arn }
    }

    /// Returns the line, with a newline, that a text log has for each init phase.
    pub(crate) fn line(&self) -> String {
        let Self { name, arn } = self;
        format!("INIT_START Runtime Version: {name}\tRuntime Version ARN: {arn}\n")
    }

    /// Returns the line with which a restore phase starts.
    pub(crate) fn restore_line(&self) -> String {
        self.line().replacen("INIT", "RESTORE", 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtimes_are_named_as_on_aws() {
        for (runtime, name) in [
            ("python3.13", "python:3.13"),
            ("nodejs22.x", "nodejs:22"),
            ("java8.al2", "java:8.al2"),
            ("provided.al2023", "provided:al2023"),
            ("own", "own"),
        ] {
            assert_eq!(RuntimeVersion::new(runtime, String::new()).name, name);
        }
        let line = RuntimeVersion::new("ruby3.3", "arn".to_owned()).line();
        assert_eq!(
            line,
            "INIT_START Runtime Version: ruby:3.3\tRuntime Version ARN: arn\n"
        );
    }
}
