//! Sends events to the event buses of an external EventBridge server. Each request carries one
//! event, although the API accepts several.

use hearth_kit::TargetMessage;
use hearth_kit::requests::{PutEvents, PutEventsResponse};

use crate::client::UnsignedRequest;
use crate::error::ServiceError;
use crate::role::Sender;
use crate::service::Service;
use crate::services::Services;
use crate::{arn, error_response};

impl Services {
    /// Puts an event on a bus. The server may reject the event in a response with the status 200.
    pub(crate) async fn put_event(
        &self,
        sender: &Sender<'_>,
        bus_arn: &str,
        message: &TargetMessage<'_>,
    ) -> Result<(), ServiceError> {
        arn::parse(bus_arn, Service::EventBridge)?;
        let endpoint = &*self
            .endpoint_as(Service::EventBridge, sender, "events:PutEvents", bus_arn)
            .await?;
        let request = PutEvents {
            entries: &[message.for_bus(bus_arn)],
        };
        let check = |response: PutEventsResponse| {
            if response.failed_entry_count == 0 {
                return Ok(());
            }
            let failed = response
                .entries
                .into_iter()
                .find(|entry| entry.error_code.is_some());
            let failed = failed.unwrap_or_default();
            Err(error_response::rejected(
                endpoint.service,
                200,
                &failed.error_code.unwrap_or_default(),
                &failed.error_message.unwrap_or_default(),
            ))
        };
        let call = UnsignedRequest::json(&request);
        self.client
            .call(endpoint, &call, |body| check(endpoint.parse(&body)?))
            .await
    }
}
