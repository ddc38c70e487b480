//! Log groups in which another service stores its own records. No permissions are checked, so such
//! a group belongs in the platform's account, which no client can reach.

use hearth_aws_protocol::ApiError;
use hearth_kit::Context;

use crate::{
    CreateLogGroupRequest, CreateLogStreamRequest, DeleteLogGroupRequest, FilterLogEventsRequest,
    FilterLogEventsResponse, InputLogEvent, PutLogEventsRequest, PutRetentionPolicyRequest, codes,
    events, groups, put,
};

const STREAM: &str = "events";

/// A log group that is created with its first events.
#[derive(Debug)]
pub struct ManagedLogGroup {
    /// A context of the account that has the group.
    pub cx: Context,
    pub name: String,
    pub retention_days: i32,
}

impl ManagedLogGroup {
    /// Stores events, with the limits of `PutLogEvents`.
    ///
    /// # Errors
    /// No worker or no controller responds. Some events may have been stored.
    pub async fn append(&self, log_events: Vec<InputLogEvent>) -> Result<(), ApiError> {
        let request = PutLogEventsRequest {
            log_group_name: self.name.clone(),
            log_stream_name: STREAM.to_owned(),
            log_events,
            ..PutLogEventsRequest::default()
        };
        match put::put(&self.cx, request.clone()).await {
            Ok(_) => return Ok(()),
            // While a worker is missing, a missing stream is reported as an outage.
            // Harmless: the second attempt returns the error if it persists.
            Err(_) => self.create().await?,
        }
        put::put(&self.cx, request).await.map(drop)
    }

    /// Creates the stream last, so that no event is stored before the group has its retention.
    async fn create(&self) -> Result<(), ApiError> {
        let unless_present = |result: Result<(), ApiError>| match result {
            Err(error) if error.code() == codes::RESOURCE_ALREADY_EXISTS => Ok(()),
            result => result,
        };
        let group = CreateLogGroupRequest {
            log_group_name: self.name.clone(),
            ..CreateLogGroupRequest::default()
        };
        let known = crate::settings::group(&self.cx, crate::group_name(&self.cx, &self.name)?);
        if known
            .await?
            .agreed
            .is_none_or(|group| group.retention.is_none())
        {
            unless_present(groups::create(&self.cx, group).await)?;
            let retention = PutRetentionPolicyRequest {
                log_group_name: self.name.clone(),
                retention_in_days: self.retention_days,
            };
            groups::put_retention(&self.cx, retention).await?;
        }
        let stream = CreateLogStreamRequest {
            log_group_name: self.name.clone(),
            log_stream_name: STREAM.to_owned(),
        };
        unless_present(put::create(&self.cx, stream).await)
    }

    /// Deletes the group with its events, if it exists.
    ///
    /// # Errors
    /// No controller responds.
    pub async fn delete(&self) -> Result<(), ApiError> {
        let request = DeleteLogGroupRequest {
            log_group_name: self.name.clone(),
        };
        match groups::delete(&self.cx, request).await {
            Err(error) if error.code() == codes::RESOURCE_NOT_FOUND => Ok(()),
            result => result,
        }
    }

    /// Runs `FilterLogEvents` on the group. A group that does not exist yet has no events.
    ///
    /// # Errors
    /// The errors of that operation.
    pub async fn filter(
        &self,
        mut request: FilterLogEventsRequest,
    ) -> Result<FilterLogEventsResponse, ApiError> {
        request.log_group_name = Some(self.name.clone());
        match events::filter(&self.cx, request).await {
            Err(error) if error.code() == codes::RESOURCE_NOT_FOUND => {
                Ok(FilterLogEventsResponse::default())
            }
            result => result,
        }
    }
}
