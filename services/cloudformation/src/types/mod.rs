//! The types of resources that stacks can have, a file for each service. A type says how a resource is
//! made, changed and deleted by the operations of its service.

mod apigateway;
mod apigatewayv2;
mod buckets;
mod cfnresponse;
mod cloudwatch;
mod cognito;
mod convert;
mod custom;
mod data;
mod ec2;
mod ecr;
mod events;
mod firehose;
mod global_tables;
mod grants;
mod iam;
mod job;
mod keys;
mod lambda;
mod layers;
mod logs;
mod mappings;
mod patches;
mod pipes;
mod queues;
pub(crate) mod reading;
mod readings;
mod rows;
pub(crate) mod rules;
mod scheduler;
pub(crate) mod schema;
mod sns;
mod stages;
mod storage;
mod streams;
mod tables;
pub(crate) mod tags;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::LazyLock;

use hearth_kit::Failure;

pub(crate) use job::{Job, StackFacts};
pub(crate) use lambda::inline_archive;

use crate::documents::Physical;

/// A running change of a resource.
pub(crate) type Doing<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + Send + 'a>>;

/// A type of resources.
#[derive(Clone, Copy)]
pub(crate) struct Type {
    pub(crate) name: &'static str,
    /// The attributes for `Fn::GetAtt`. `*`: any.
    pub(crate) attributes: &'static [&'static str],
    pub(crate) create: for<'a> fn(&'a Job<'a>) -> Doing<'a, Physical>,
    /// Reconciles a resource with the desired state of the job. The changed properties may be in
    /// any state, because a rollback also follows an update that failed halfway.
    pub(crate) update: for<'a> fn(&'a Job<'a>) -> Doing<'a, Physical>,
    /// Deletes the physical resource of the job. A missing one is no failure.
    pub(crate) delete: for<'a> fn(&'a Job<'a>) -> Doing<'a, ()>,
}

impl std::fmt::Debug for Type {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Type").field(&self.name).finish()
    }
}

impl Type {
    /// Whether the type has an attribute. All properties are attributes too.
    pub(crate) fn has(&self, attribute: &str) -> bool {
        self.attributes.contains(&"*")
            || self.attributes.contains(&attribute)
            || self.schema().properties.contains_key(attribute)
    }
}

/// All types by name.
#[derive(Debug)]
pub(crate) struct Types(BTreeMap<&'static str, Type>);

impl Types {
    /// Returns the types that Hearth has.
    pub(crate) fn all() -> &'static Self {
        static ALL: LazyLock<Types> = LazyLock::new(|| {
            let all = [
                apigateway::TYPES,
                apigatewayv2::TYPES,
                cloudwatch::TYPES,
                cognito::TYPES,
                custom::TYPES,
                data::TYPES,
                ec2::TYPES,
                ecr::TYPES,
                events::TYPES,
                firehose::TYPES,
                global_tables::TYPES,
                grants::TYPES,
                iam::TYPES,
                keys::TYPES,
                lambda::TYPES,
                layers::TYPES,
                logs::TYPES,
                pipes::TYPES,
                queues::TYPES,
                scheduler::TYPES,
                sns::TYPES,
                storage::TYPES,
                streams::TYPES,
                tables::TYPES,
            ];
            let all = all.into_iter().flatten();
            Types(all.map(|one| (one.name, *one)).collect())
        });
        &ALL
    }

    /// Returns a type. All names that begin with `Custom::` are custom resources.
    pub(crate) fn get(&self, name: &str) -> Option<&Type> {
        let name = match name.starts_with("Custom::") {
            true => custom::NAME,
            false => name,
        };
        self.0.get(name)
    }

    /// Returns the names of all types.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.0.keys().copied()
    }
}
