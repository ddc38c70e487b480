//! VPC links: connections to load balancers in a private network. Hearth has neither VPCs nor load
//! balancers, so no link ever exists. Integrations reach private servers without a link, if the
//! operator allows it.

use hearth_kit::{Context, Error};

use crate::entity::{Entity, EntityPage};
use crate::errors::{bad_request, missing};
use crate::model::{
    CreateVpcLinkRequest, DeleteVpcLinkRequest, GetVpcLinkRequest, GetVpcLinksRequest,
    UpdateVpcLinkRequest,
};

fn no_link() -> Error {
    missing("Invalid Vpc Link identifier specified")
}

/// Always fails, because Hearth has no VPC links. Invalid input still gets AWS's validation error
/// first.
pub(crate) async fn create_vpc_link(
    _: &Context,
    input: CreateVpcLinkRequest,
) -> Result<Entity, Error> {
    if input.name.is_empty() {
        return Err(bad_request("Name cannot be empty"));
    }
    let arns = input.target_arns;
    if let Some(arn) = arns.iter().find(|arn| !arn.starts_with("arn:")) {
        return Err(bad_request(format!(
            "Invalid ARN. ARN is not well formed {arn}"
        )));
    }
    let text = "Hearth has no network load balancers. Integrations reach private servers without a VPC link.";
    Err(bad_request(text))
}

pub(crate) async fn get_vpc_link(_: &Context, _: GetVpcLinkRequest) -> Result<Entity, Error> {
    Err(no_link())
}

pub(crate) async fn get_vpc_links(_: &Context, _: GetVpcLinksRequest) -> Result<EntityPage, Error> {
    Ok(EntityPage::default())
}

pub(crate) async fn update_vpc_link(_: &Context, _: UpdateVpcLinkRequest) -> Result<Entity, Error> {
    Err(no_link())
}

pub(crate) async fn delete_vpc_link(_: &Context, _: DeleteVpcLinkRequest) -> Result<(), Error> {
    Err(no_link())
}
