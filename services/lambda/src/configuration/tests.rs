//! Tests of the configurations built from requests: defaults, conditions, and members that are
//! stored without effect.

use crate::{FunctionRuntimeConfig, TenancyConfig, VpcConfig};

use super::*;

fn create() -> CreateFunctionRequest {
    CreateFunctionRequest {
        runtime: Some("python3.11".into()),
        handler: Some("main.handler".into()),
        role: "arn:aws:iam::000000000000:role/r".into(),
        ..CreateFunctionRequest::default()
    }
}

fn refusal(change: impl FnOnce(&mut CreateFunctionRequest)) -> String {
    let mut input = create();
    change(&mut input);
    from_create_request(input).unwrap_err().message().to_owned()
}

#[test]
fn members_without_effect_are_kept() {
    let mut input = create();
    input.tracing_config = Some(TracingConfig {
        mode: Some("Active".into()),
    });
    input.vpc_config = Some(VpcConfig {
        subnet_ids: Some(vec!["s".into()]),
        security_group_ids: Some(vec!["g".into()]),
        ..VpcConfig::default()
    });
    let config = from_create_request(input).unwrap();
    assert_eq!(config.kept["TracingConfig"], r#"{"Mode":"Active"}"#);
    assert!(config.kept["VpcConfig"].contains(r#""SubnetIds":["s"]"#));
    assert_eq!(
        (config.timeout_s, config.memory_mib, config.environment),
        (3, 128, None)
    );
}

#[test]
fn an_update_names_of_the_network_what_was_sent() {
    let input = UpdateFunctionConfigurationRequest {
        vpc_config: Some(VpcConfig {
            security_group_ids: Some(vec![]),
            ..VpcConfig::default()
        }),
        ..Default::default()
    };
    let kept = from_update_request(input).unwrap().kept;
    let sent: VpcConfig = serde_json::from_str(&kept[VPC]).unwrap();
    assert_eq!(
        (sent.subnet_ids, sent.security_group_ids),
        (None, Some(vec![]))
    );
}

#[test]
fn checks_beyond_the_model_speak_as_aws() {
    assert!(refusal(|i| i.handler = None).starts_with("Runtime and Handler are mandatory"));
    assert!(refusal(|i| i.handler = Some("a\0.b".into())).contains("NUL"));
    let nul = BTreeMap::from([("A".to_owned(), "\0".to_owned())]);
    let nul = Environment {
        variables: Some(nul),
    };
    assert!(refusal(|i| i.environment = Some(nul)).contains("value of A"));
    assert!(
        refusal(|i| i.runtime = Some("java8".into()))
            .starts_with("The runtime parameter of java8 is no")
    );
    assert_eq!(
        refusal(|i| i.package_type = Some("Image".into())),
        NOT_FOR_IMAGES
    );
    assert!(
        refusal(|i| i.image_config = Some(ImageConfig::default())).ends_with("PackageType is Zip.")
    );
    let layers = |count| Some(vec!["arn:l:1".to_owned(); count]);
    assert_eq!(
        refusal(|i| i.layers = layers(6)),
        "Cannot reference more than 5 layers."
    );
    assert!(
        refusal(|i| i.ephemeral_storage = Some(EphemeralStorage { size: 10_241 }))
            .contains("'ephemeralStorage.size'")
    );
    let snap_start = |apply_on: &str| {
        Some(SnapStart {
            apply_on: Some(apply_on.into()),
        })
    };
    assert_eq!(
        refusal(|i| i.snap_start = snap_start("PublishedVersions")),
        "python3.11 is not supported for SnapStart enabled functions."
    );
    let timeout = check_timeout(Some(901), 900).unwrap_err();
    assert!(timeout.message().ends_with("less than or equal to 900"));
    let variables = |name: &str, value: String| {
        Some(Environment {
            variables: Some([(name.to_owned(), value)].into()),
        })
    };
    assert!(
        refusal(|i| i.environment = variables("A", "x".repeat(5_000)))
            .contains("exceeded the 4KB limit")
    );
    for reserved in ["AWS_REGION", "AWS_ACCESS_KEY", "LAMBDA_RUNTIME_DIR"] {
        assert!(
            refusal(|i| i.environment = variables(reserved, "x".into()))
                .ends_with(&format!("request: {reserved}"))
        );
    }
    assert!(
        refusal(|i| i.runtime_config = Some(FunctionRuntimeConfig::default()))
            .contains("RuntimeConfig")
    );
}

#[test]
fn only_standard_queues_and_topics_are_dead_letter_targets() {
    for (arn, is_taken) in [
        ("", true),
        ("arn:aws:sqs:us-east-1:000000000000:q", true),
        ("arn:aws:sns:us-east-1:000000000000:t", true),
        ("arn:aws:sqs:us-east-1:000000000000:q.fifo", false),
        ("arn:aws:sns:us-east-1:000000000000:t.fifo", false),
        ("arn:aws:s3:::bucket", false),
        ("arn:aws:lambda:us-east-1:000000000000:function:f", false),
    ] {
        let dead_letter_config = Some(DeadLetterConfig {
            target_arn: Some(arn.into()),
        });
        let mut made = create();
        made.dead_letter_config = dead_letter_config.clone();
        let updated = UpdateFunctionConfigurationRequest {
            dead_letter_config,
            ..Default::default()
        };
        let taken = (
            from_create_request(made).is_ok(),
            from_update_request(updated).is_ok(),
        );
        assert_eq!(taken, (is_taken, is_taken), "{arn}");
    }
}

#[test]
fn a_function_isolates_tenants_from_its_beginning_and_has_no_snapshots_then() {
    let mut input = create();
    input.runtime = Some("python3.13".into());
    input.tenancy_config = Some(TenancyConfig {
        tenant_isolation_mode: "PER_TENANT".into(),
    });
    assert!(
        from_create_request(input.clone())
            .unwrap()
            .isolates_tenants()
    );
    assert!(!from_create_request(create()).unwrap().isolates_tenants());
    input.snap_start = Some(SnapStart {
        apply_on: Some("PublishedVersions".into()),
    });
    assert_eq!(
        from_create_request(input).unwrap_err().message(),
        "SnapStart is not supported for functions enabled with tenancy configuration."
    );
}

#[test]
fn an_empty_environment_is_not_an_absent_one() {
    let mut input = create();
    input.environment = Some(Environment::default());
    assert_eq!(
        from_create_request(input).unwrap().environment,
        Some(BTreeMap::new())
    );
}

#[test]
fn an_update_without_variables_changes_none_and_one_with_an_empty_map_takes_all() {
    let patch = |variables| {
        let environment = Some(Environment { variables });
        let input = UpdateFunctionConfigurationRequest {
            environment,
            ..Default::default()
        };
        from_update_request(input).unwrap()
    };
    assert_eq!(patch(None), ConfigPatch::default());
    let emptied = patch(Some(BTreeMap::new()));
    assert_eq!(emptied.environment, Some(BTreeMap::new()));
    assert!(emptied.kept.contains_key(EMPTIED_ENVIRONMENT));
}
