//! Shapes: the data types of an API model, with their constraints.
//!
//! `validate` checks values against them, and `protocol` uses them to decode and encode members.

use crate::pattern::Pattern;

/// A data type in a service's API model, with its constraints.
#[derive(Debug)]
pub struct Shape {
    pub name: &'static str,
    /// Whether values of this shape are secret, so that error messages must not show them.
    pub sensitive: bool,
    /// Whether any member, at any depth, has a different name in JSON bodies than in the API model.
    pub is_renamed: bool,
    pub kind: ShapeKind,
}

/// The kind of a shape, and the inclusive bounds of its values.
///
/// Bounds count the characters of strings, the bytes of blobs and the elements of collections.
#[derive(Debug)]
pub enum ShapeKind {
    Structure {
        members: &'static [Member],
    },
    List {
        member: &'static Shape,
        min: Option<i64>,
        max: Option<i64>,
    },
    Map {
        key: &'static Shape,
        value: &'static Shape,
        min: Option<i64>,
        max: Option<i64>,
    },
    String {
        min: Option<i64>,
        max: Option<i64>,
        pattern: Option<&'static Pattern>,
        /// The allowed values. Empty if the string is not an enum.
        values: &'static [&'static str],
    },
    Integer {
        min: Option<i64>,
        max: Option<i64>,
    },
    Long {
        min: Option<i64>,
        max: Option<i64>,
    },
    Double {
        min: Option<f64>,
        max: Option<f64>,
    },
    Boolean,
    Blob {
        min: Option<i64>,
        max: Option<i64>,
    },
    Timestamp,
}

/// A member of a structure.
#[derive(Debug)]
pub struct Member {
    pub name: &'static str,
    /// The member's name in a JSON body. It is usually the same as its name in the API model.
    pub body_name: &'static str,
    pub shape: &'static Shape,
    pub required: bool,
    pub location: Location,
}

/// The location of a member in a request or a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// The JSON body, as one of its members.
    Body,
    /// A header, by its lower-case name.
    Header(&'static str),
    /// The whole body.
    Payload,
    /// A query parameter.
    Query(&'static str),
    /// The status of the response.
    StatusCode,
    /// A placeholder (label) in the path template, by its name.
    Uri(&'static str),
}

impl Shape {
    /// Returns the members of a structure. Other shapes have none.
    pub fn members(&self) -> &'static [Member] {
        match self.kind {
            ShapeKind::Structure { members } => members,
            ShapeKind::List { .. }
            | ShapeKind::Map { .. }
            | ShapeKind::String { .. }
            | ShapeKind::Integer { .. }
            | ShapeKind::Long { .. }
            | ShapeKind::Double { .. }
            | ShapeKind::Boolean
            | ShapeKind::Blob { .. }
            | ShapeKind::Timestamp => &[],
        }
    }

    /// Whether any member, at any depth, has a different name in JSON bodies than in the API model.
    pub(crate) fn has_renamed(kind: &ShapeKind) -> bool {
        match kind {
            ShapeKind::Structure { members } => members
                .iter()
                .any(|member| member.body_name != member.name || member.shape.is_renamed),
            ShapeKind::List { member, .. } => member.is_renamed,
            ShapeKind::Map { value, .. } => value.is_renamed,
            ShapeKind::String { .. }
            | ShapeKind::Integer { .. }
            | ShapeKind::Long { .. }
            | ShapeKind::Double { .. }
            | ShapeKind::Boolean
            | ShapeKind::Blob { .. }
            | ShapeKind::Timestamp => false,
        }
    }

    /// Returns the member that is the whole raw body, if the structure has one.
    pub fn raw_payload(&self) -> Option<&'static Member> {
        self.members().iter().find(|member| {
            member.location == Location::Payload
                && matches!(member.shape.kind, ShapeKind::Blob { .. })
        })
    }
}
