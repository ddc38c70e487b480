//! The single path for changing an API: the definition is rewritten, and auto-deploy stages get it
//! in the same transaction.

use std::collections::BTreeSet;

use hearth_apigateway_shared::roles::RoleUses;
use hearth_kit::{Context, Error, NewDocument, StoredDocument, TransactionBuilder, transact};
use serde_json::{Value, json};

use crate::documents::{Api, Definition, Deployment, MemberMap, Stage, text};
use crate::responses::{bad_request, format_timestamp, not_found};

/// The maximum size of a stored API definition after compression, in bytes. The limit is Hearth's
/// own: a transaction is limited to 160 KB, and contains the definition twice (for the API and for
/// a deployment). Compression reduces a definition to about a tenth.
const STORED_MAX_BYTES: usize = 60_000;
/// The maximum number of stages. AWS's quota is 10.
pub(crate) const STAGES_MAX: usize = 30;
const AUTOMATIC: &str = "Automatic deployment triggered by changes to the Api configuration";

/// An API loaded for modification.
pub(crate) struct ApiUpdate {
    pub(crate) api: StoredDocument<Api>,
    pub(crate) definition: StoredDocument<Definition>,
    pub(crate) stages: Vec<StoredDocument<Stage>>,
    /// The roles that the stored definition uses, to detect which changes need `iam:PassRole`.
    stored_roles: RoleUses,
}

impl ApiUpdate {
    /// Reads an API with its definition and its stages.
    pub(crate) async fn read(cx: &Context, id: &str) -> Result<Self, Error> {
        let api = cx.get::<Api>(id).await?;
        let definition = cx.get::<Definition>(id).await?;
        let (Some(api), Some(definition)) = (api, definition) else {
            return Err(not_found("API", id));
        };
        let (stages, _) = cx
            .scan::<Stage>(&format!("{id}/"), None, STAGES_MAX)
            .await?;
        Ok(Self {
            stored_roles: definition.value.role_uses(),
            api,
            definition,
            stages,
        })
    }

    pub(crate) fn is_websocket(&self) -> bool {
        text(&self.api.value.0, "ProtocolType") == Some("WEBSOCKET")
    }

    /// Adds the new definition to a transaction, with a deployment for stages that deploy
    /// automatically. The caller needs `iam:PassRole` for the uses of roles that it has changed.
    pub(crate) fn write(
        &mut self,
        cx: &Context,
        plan: &mut TransactionBuilder,
    ) -> Result<(), Error> {
        let uses = self.definition.value.role_uses();
        uses.authorize_changes(cx, &self.stored_roles)?;
        let stored = String::from(self.definition.value.clone());
        if stored.len() > STORED_MAX_BYTES || !self.definition.value.fits() {
            return Err(bad_request("The definition of the API is too large."));
        }
        plan.replace(&self.definition)?;
        let is_automatic = |stage: &MemberMap| stage.get("AutoDeploy") == Some(&Value::Bool(true));
        if self.stages.iter().any(|stage| is_automatic(&stage.value.0)) {
            let id = self.deploy(cx, plan, None)?;
            let mut replaced = BTreeSet::new();
            for stage in &mut self.stages {
                if is_automatic(&stage.value.0) {
                    replaced.extend(text(&stage.value.0, "DeploymentId").map(str::to_owned));
                    stage.value.0.extend(deployed(cx, &id));
                    plan.replace(stage)?;
                }
            }
            self.delete_unused_deployments(plan, &replaced);
        }
        Ok(())
    }

    /// Rewrites the definition unchanged, so that concurrent writers of the API conflict and retry.
    pub(crate) fn touch(&self, plan: &mut TransactionBuilder) -> Result<(), Error> {
        plan.replace(&self.definition)
    }

    /// Adds a deployment of the definition to a transaction. Returns its ID. A deployment without a
    /// description is an automatic one.
    pub(crate) fn deploy(
        &self,
        cx: &Context,
        plan: &mut TransactionBuilder,
        description: Option<Option<&str>>,
    ) -> Result<String, Error> {
        let is_automatic = description.is_none();
        // The ID's first letter marks a deployment as automatic or manual, because an automatic
        // deployment is deleted when the next one replaces it.
        let id = format!("{}{}", if is_automatic { "a" } else { "m" }, id(cx, 5));
        let members = json!({
            "DeploymentId": id,
            "AutoDeployed": is_automatic,
            "CreatedDate": format_timestamp(cx.platform.unix_ms()),
            "DeploymentStatus": "DEPLOYED",
            "Description": description.unwrap_or(Some(AUTOMATIC)),
        });
        let Value::Object(members) = members else {
            return Ok(id);
        };
        let deployment = Deployment {
            members,
            definition: self.definition.value.clone(),
        };
        plan.create(NewDocument::new(
            &format!("{}/{id}", self.api.name),
            &deployment,
        ))?;
        Ok(id)
    }

    /// Deletes automatic deployments that no stage uses any more.
    fn delete_unused_deployments(
        &self,
        plan: &mut TransactionBuilder,
        replaced: &BTreeSet<String>,
    ) {
        let is_used = |id: &String| {
            let mut stages = self.stages.iter();
            stages.any(|stage| text(&stage.value.0, "DeploymentId") == Some(id))
        };
        let old = replaced.iter().filter(|id| id.starts_with('a'));
        for id in old.filter(|id| !is_used(id)) {
            plan.remove::<Deployment>(&format!("{}/{id}", self.api.name));
        }
    }
}

/// Returns the members of a stage that has just received a deployment.
pub(crate) fn deployed(cx: &Context, id: &str) -> MemberMap {
    let message = format!("Successfully deployed stage with deployment ID '{id}'");
    let members = [
        ("DeploymentId", id.into()),
        ("LastDeploymentStatusMessage", message.into()),
        ("LastUpdatedDate", format_timestamp(cx.platform.unix_ms())),
    ];
    let members = members.into_iter();
    members
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

/// Updates an API's definition. `change` computes the update, and runs again after a write
/// conflict.
pub(crate) async fn change<R>(
    cx: &Context,
    api: &str,
    mut change: impl FnMut(&mut ApiUpdate) -> Result<R, Error>,
) -> Result<R, Error> {
    transact!(cx, |plan| {
        let mut changing = ApiUpdate::read(cx, api).await?;
        let result = change(&mut changing)?;
        changing.write(cx, &mut plan)?;
        result
    })
}

/// Returns a random ID of lowercase letters and digits, like AWS's IDs.
pub(crate) fn id(cx: &Context, length: usize) -> String {
    const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz012345";
    let mut bytes = vec![0; length];
    cx.platform.fill_random(&mut bytes);
    let letters = bytes.iter().map(|byte| LETTERS[usize::from(byte & 31)]);
    letters.map(char::from).collect()
}
