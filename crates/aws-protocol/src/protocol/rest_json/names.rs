//! Translates member names between the API model and JSON bodies. They differ for some services:
//! API Gateway's member `items`, for example, is called `item` in bodies.

use serde_json::{Map, Value};

use crate::shape::{Member, Shape, ShapeKind};

/// The direction of a translation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RenameDirection {
    /// From the names of a body to those of the model.
    Model,
    /// From the names of the model to those of a body.
    Body,
}

/// Renames the members inside a JSON value, in the direction `towards`. Members that the API model
/// does not declare keep their names.
pub(super) fn rename(shape: &Shape, value: &mut Value, towards: RenameDirection) {
    if !shape.is_renamed {
        return;
    }
    match (&shape.kind, value) {
        (ShapeKind::Structure { members }, Value::Object(provided)) => {
            rename_all(members, provided, towards)
        }
        (ShapeKind::List { member, .. }, Value::Array(elements)) => {
            elements
                .iter_mut()
                .for_each(|element| rename(member, element, towards));
        }
        (ShapeKind::Map { value: of, .. }, Value::Object(entries)) => {
            entries
                .values_mut()
                .for_each(|entry| rename(of, entry, towards));
        }
        _ => {}
    }
}

/// Renames the members of a structure, and those inside them.
pub(super) fn rename_all(
    members: &[Member],
    provided: &mut Map<String, Value>,
    towards: RenameDirection,
) {
    let mut renamed = Vec::new();
    for member in members {
        let (from, to) = match towards {
            RenameDirection::Model => (member.body_name, member.name),
            RenameDirection::Body => (member.name, member.body_name),
        };
        if from == to {
            if let Some(value) = provided.get_mut(from) {
                rename(member.shape, value, towards);
            }
        } else if let Some(mut value) = provided.remove(from) {
            rename(member.shape, &mut value, towards);
            renamed.push((to.to_owned(), value));
        }
    }
    // Two members may swap their names, so all old names are removed before new ones are added.
    provided.extend(renamed);
}
