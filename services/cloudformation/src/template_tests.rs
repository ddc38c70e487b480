//! The checks of templates.

use super::*;

fn check(text: &str) -> String {
    let checked = Template::read(text)
        .and_then(|template| template.check(&crate::tests::resource_types(), |_| true));
    checked.map_or_else(|error| error.message().to_owned(), |()| "fine".to_owned())
}

#[test]
fn mistakes_are_named_before_anything_is_made() {
    let parameter = "Type: AWS::SSM::Parameter";
    for (text, expected) in [
        (format!("Resources:\n  A:\n    {parameter}"), "fine"),
        ("Resources: {}".to_owned(), "At least one Resources member"),
        ("[]".to_owned(), "unsupported structure"),
        (
            "Resources:\n  A:\n    Type: AWS::X::Y\n  B:\n    Type: AWS::X::Z".to_owned(),
            "Unrecognized resource types: [AWS::X::Y, AWS::X::Z]. Hearth does not have them (A in line 2, B in line 4)",
        ),
        (
            format!("Resources:\n  A:\n    {parameter}\n    Properties: {{Value: !Ref B}}"),
            "Unresolved resource dependencies [B] in the Resources block",
        ),
        (
            format!(
                "Resources:\n  A:\n    {parameter}\n    Properties: {{Value: !GetAtt A.Nothing}}"
            ),
            "resource A does not support attribute type Nothing",
        ),
        (
            format!(
                "Resources:\n  A:\n    {parameter}\n    DependsOn: B\n  B:\n    {parameter}\n    Properties: {{Value: !Ref A}}\n  C:\n    {parameter}\n    DependsOn: A"
            ),
            "Circular dependency between resources: [A, B]",
        ),
        (
            format!("Resources:\n  A-1:\n    {parameter}"),
            "Resource name A-1 is non alphanumeric",
        ),
        (
            format!("Resource: 1\nResources:\n  A:\n    {parameter}"),
            "Invalid template property or properties [Resource]",
        ),
    ] {
        let found = check(&text);
        assert!(found.contains(expected), "{text}\n{found}");
    }
}
