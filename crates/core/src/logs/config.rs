//! The `LoggingConfig` of a function, as in the service model of Lambda.

use serde::Deserialize;

use super::level::{ApplicationLevel, SystemLevel};
use crate::function::FunctionConfig;

/// `LogFormat`: "Select whether to capture your function's log events in structured JSON or plain
/// text."
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub enum LogFormat {
    /// Lines of plain text.
    #[default]
    Text,
    /// JSON records. The system log level decides which of the platform's own records are logged.
    #[serde(rename = "JSON")]
    Json,
}

impl LogFormat {
    /// Returns the value of `AWS_LAMBDA_LOG_FORMAT`. AWS's clients compare it with `JSON`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Text => "Text",
            Self::Json => "JSON",
        }
    }
}

/// The logging configuration of a function. Absent fields have AWS's defaults: text, and with JSON
/// all records at INFO and above.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoggingConfig {
    /// The format: text or JSON.
    pub format: LogFormat,
    /// The minimum level of the function's own log lines (`ApplicationLogLevel`). The runtime's
    /// client drops log records below this level, and the platform drops printed lines below it. It
    /// applies only to the JSON format.
    pub application_level: Option<ApplicationLevel>,
    /// The lowest level of the platform's records (`SystemLogLevel`). With JSON only.
    pub system_level: SystemLevel,
    /// The name of a custom log group. `None` means the function's default group.
    pub group: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StoredLoggingConfig {
    #[serde(default)]
    log_format: Option<LogFormat>,
    application_log_level: Option<ApplicationLevel>,
    system_log_level: Option<SystemLevel>,
    log_group: Option<String>,
}

impl LoggingConfig {
    /// Returns the logging configuration of a function. An unreadable field counts as absent, so
    /// that the function still runs.
    pub fn from_config(config: &FunctionConfig) -> Self {
        let stored = config.other_fields.get("LoggingConfig");
        // Harmless: the API validated the field against the model before it was stored.
        let stored =
            stored.and_then(|text| crate::json::from_str::<StoredLoggingConfig>(text).ok());
        let Some(stored) = stored else {
            return Self::default();
        };
        let format = stored.log_format.unwrap_or_default();
        let level = stored.application_log_level;
        let is_json = format == LogFormat::Json;
        Self {
            format,
            application_level: is_json.then(|| level.unwrap_or_default()),
            system_level: stored.system_log_level.unwrap_or_default(),
            group: stored.log_group.filter(|group| !group.is_empty()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> LoggingConfig {
        let mut config = FunctionConfig::with_defaults("r".to_owned());
        config
            .other_fields
            .insert("LoggingConfig".to_owned(), text.to_owned());
        LoggingConfig::from_config(&config)
    }

    #[test]
    fn missing_members_have_the_defaults_of_aws() {
        let none = FunctionConfig::with_defaults("r".to_owned());
        assert_eq!(LoggingConfig::from_config(&none), LoggingConfig::default());
        for text in [
            "{}",
            "",
            "[]",
            r#"{"LogFormat":"XML"}"#,
            r#"{"LogGroup":""}"#,
        ] {
            assert_eq!(of(text), LoggingConfig::default(), "{text}");
        }
        let json = of(r#"{"LogFormat":"JSON"}"#);
        assert_eq!(json.application_level, Some(ApplicationLevel::Info));
        assert_eq!(json.system_level, SystemLevel::Info);
    }

    #[test]
    fn levels_are_those_of_json() {
        let text = r#"{"LogFormat":"Text","ApplicationLogLevel":"DEBUG","LogGroup":"all"}"#;
        assert_eq!(
            of(text),
            LoggingConfig {
                group: Some("all".to_owned()),
                ..LoggingConfig::default()
            }
        );
        let text = r#"{"LogFormat":"JSON","ApplicationLogLevel":"FATAL","SystemLogLevel":"WARN"}"#;
        assert_eq!(
            of(text),
            LoggingConfig {
                format: LogFormat::Json,
                application_level: Some(ApplicationLevel::Fatal),
                system_level: SystemLevel::Warn,
                group: None,
            }
        );
    }
}
