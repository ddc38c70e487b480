//! Tests of the rules that involve several entities, on the in-memory platform.

use hearth_kit::{InMemoryPlatform, run};

use super::*;

fn context() -> Context {
    InMemoryPlatform::new(7).context(&"123456789012".parse().unwrap())
}

fn create(key: IamKey) -> IamChange {
    IamChange::Create {
        key,
        path: "/".into(),
        description: String::new(),
        tags: BTreeMap::new(),
        document: Some("{}".into()),
        max_session_s: 3_600,
        boundary: None,
    }
}

fn made(cx: &Context, keys: &[IamKey]) {
    for key in keys {
        run(change(cx, create(key.clone()))).unwrap();
    }
}

fn refused<T: std::fmt::Debug>(result: Result<T, ApiError>) -> String {
    let error = result.unwrap_err();
    format!("{}: {}", error.code().name, error.message())
}

const POLICY: &str = "arn:aws:iam::123456789012:policy/P";

#[test]
fn names_that_differ_in_case_alone_are_one_name() {
    let cx = context();
    made(&cx, &[IamKey::Role("R".into())]);
    let again = refused(run(change(&cx, create(IamKey::Role("r".into())))));
    assert!(
        again.ends_with("Role with name R already exists."),
        "{again}"
    );
    assert!(run(read(&cx, IamKey::Role("r".into()))).is_err());
    made(&cx, &[IamKey::User("r".into())]);
}

#[test]
fn entities_in_use_cannot_be_deleted() {
    let cx = context();
    let (role, policy) = (IamKey::Role("r".into()), IamKey::Policy("P".into()));
    let (user, group) = (IamKey::User("u".into()), IamKey::Group("G".into()));
    made(
        &cx,
        &[role.clone(), policy.clone(), user.clone(), group.clone()],
    );
    let attach = IamChange::Attach {
        key: role.clone(),
        arn: POLICY.into(),
    };
    run(change(&cx, attach)).unwrap();
    let (user_name, group_name) = ("u".to_owned(), "G".to_owned());
    let join = IamChange::Join {
        user: user_name.clone(),
        group: group_name.clone(),
    };
    run(change(&cx, join)).unwrap();
    for key in [&role, &policy, &user, &group] {
        let text = refused(run(delete(&cx, key.clone())));
        assert!(text.starts_with("DeleteConflict"), "{text}");
    }
    let names = |used: &str| -> Vec<String> {
        let users = run(users(&cx, used)).unwrap();
        users.into_iter().map(|one| one.name).collect()
    };
    assert_eq!(
        (names(POLICY), names("group/g")),
        (vec!["r".to_owned()], vec!["u".to_owned()])
    );
    let detach = IamChange::Detach {
        key: role.clone(),
        arn: POLICY.into(),
    };
    run(change(&cx, detach)).unwrap();
    let leave = IamChange::Leave {
        user: user_name,
        group: group_name,
    };
    run(change(&cx, leave)).unwrap();
    for key in [role, policy, user, group] {
        run(delete(&cx, key)).unwrap();
    }
}

#[test]
fn only_what_exists_can_be_used() {
    let cx = context();
    made(&cx, &[IamKey::Role("r".into()), IamKey::User("u".into())]);
    let attach = |arn: &str| {
        let (key, arn) = (IamKey::Role("r".into()), arn.to_owned());
        run(change(&cx, IamChange::Attach { key, arn }))
    };
    assert!(refused(attach(POLICY)).contains("is not attachable"));
    made(&cx, &[IamKey::Policy("P".into())]);
    let elsewhere = POLICY.replace("policy/P", "policy/path/P");
    assert!(refused(attach(&elsewhere)).contains("is not attachable"));
    attach(POLICY).unwrap();
    attach("arn:aws:iam::aws:policy/AWSLambda_FullAccess").unwrap();
    let (user, group) = ("u".to_owned(), "g".to_owned());
    let joined = run(change(&cx, IamChange::Join { user, group }));
    assert!(refused(joined).contains("The group with name g cannot be found."));
}

#[test]
fn lists_go_on_where_they_ended() {
    let cx = context();
    made(&cx, &["c", "A", "b"].map(|name| IamKey::Role(name.into())));
    let page = |after: &str| {
        let request = PageParams {
            after: after.into(),
            size: 2,
        };
        let (found, marker) = run(list(&cx, IamKey::Role, None, request)).unwrap();
        let names: Vec<String> = found.into_iter().map(|one| one.name).collect();
        (names, marker)
    };
    let (first, next) = page("");
    assert_eq!(
        (first, next),
        (vec!["A".into(), "b".into()], Some(marker("b")))
    );
    assert_eq!(page("b"), (vec!["c".to_owned()], None));
}
