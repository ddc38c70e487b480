//! Messages to topics, in SNS's query protocol: requests are forms, and responses are XML.

use hearth_aws_protocol::sigv4::ESCAPED;
use hearth_aws_protocol::xml::first_text;
use hearth_kit::TargetMessage;
use percent_encoding::utf8_percent_encode;

use crate::arn;
use crate::client::UnsignedRequest;
use crate::error::ServiceError;
use crate::role::Sender;
use crate::service::Service;
use crate::services::Services;

const CONTENT_TYPE: &str = "application/x-www-form-urlencoded; charset=utf-8";

impl Services {
    /// Publishes a message to a topic.
    pub(crate) async fn publish(
        &self,
        sender: &Sender<'_>,
        topic_arn: &str,
        message: &TargetMessage<'_>,
    ) -> Result<(), ServiceError> {
        arn::parse(topic_arn, Service::Sns)?;
        let endpoint = &*self
            .endpoint_as(Service::Sns, sender, "sns:Publish", topic_arn)
            .await?;
        let call = UnsignedRequest::post(CONTENT_TYPE, form(topic_arn, message));
        let understand = |response: Vec<u8>| {
            let response = String::from_utf8_lossy(&response);
            match first_text(&response, "MessageId") {
                Some(_) => Ok(()),
                None => Err(endpoint.protocol_error("it tells no MessageId")),
            }
        };
        self.client.call(endpoint, &call, understand).await
    }
}

fn form(topic_arn: &str, message: &TargetMessage<'_>) -> String {
    let mut form = String::from("Action=Publish&Version=2010-03-31");
    let mut field = |name: &str, value: &str| {
        form.push('&');
        form.push_str(name);
        form.push('=');
        form.extend(utf8_percent_encode(value, ESCAPED));
    };
    field("TopicArn", topic_arn);
    field("Message", &String::from_utf8_lossy(message.body));
    for (number, (name, attribute)) in (1..).zip(&message.attributes) {
        let entry = format!("MessageAttributes.entry.{number}");
        field(&format!("{entry}.Name"), name);
        field(&format!("{entry}.Value.DataType"), &attribute.data_type);
        if let Some(value) = &attribute.string_value {
            field(&format!("{entry}.Value.StringValue"), value);
        }
    }
    form
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_form_has_every_attribute_and_nothing_of_a_value_unescaped() {
        let mut message = TargetMessage::new("{\"a\": 1}");
        for (name, data_type, value) in [
            ("ErrorCode", "Number", "200"),
            ("ErrorMessage", "String", "a+b&c=\u{e9}\n"),
        ] {
            let value = hearth_kit::requests::MessageAttribute::text(data_type, value);
            message.attributes.insert(name.to_owned(), value);
        }
        assert_eq!(
            form("arn:aws:sns:r:1:t", &message),
            "Action=Publish&Version=2010-03-31&TopicArn=arn%3Aaws%3Asns%3Ar%3A1%3At&Message=%7B%22a%22%3A%201%7D\
             &MessageAttributes.entry.1.Name=ErrorCode&MessageAttributes.entry.1.Value.DataType=Number\
             &MessageAttributes.entry.1.Value.StringValue=200\
             &MessageAttributes.entry.2.Name=ErrorMessage&MessageAttributes.entry.2.Value.DataType=String\
             &MessageAttributes.entry.2.Value.StringValue=a%2Bb%26c%3D%C3%A9%0A"
        );
        assert!(form("t", &TargetMessage::default()).ends_with("&TopicArn=t&Message="));
    }
}
