resource "aws_iam_role" "support" {
  assume_role_policy = jsonencode({ Version = "2012-10-17", Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = ["events.amazonaws.com"] } }] })
}

resource "aws_sqs_queue" "support" {
  name = "events-support"
}

resource "aws_kms_key" "support" {
  deletion_window_in_days = 7
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [for principal in [{ AWS = "arn:aws:iam::000000000000:root" }, { Service = "events.amazonaws.com" }] :
      { Effect = "Allow", Principal = principal, Action = "kms:*", Resource = "*" }
    ]
  })
}

resource "aws_cloudwatch_event_bus" "minimal" {
  name = "minimal"
}

resource "aws_cloudwatch_event_bus" "full" {
  name               = "full"
  description        = local.updated ? "two" : "one"
  kms_key_identifier = aws_kms_key.support.arn
  tags               = { step = local.updated ? "two" : "one" }
  dead_letter_config {
    arn = aws_sqs_queue.support.arn
  }
  log_config {
    include_detail = local.updated ? "NONE" : "FULL"
    level          = local.updated ? "OFF" : "ERROR"
  }
}

resource "aws_cloudwatch_event_bus" "shared" {
  name = "shared"
}

resource "aws_cloudwatch_event_bus_policy" "full" {
  event_bus_name = aws_cloudwatch_event_bus.shared.name
  policy         = jsonencode({ Version = "2012-10-17", Statement = [{ Sid = local.updated ? "two" : "one", Effect = "Allow", Principal = { AWS = "arn:aws:iam::${local.account}:root" }, Action = "events:PutEvents", Resource = aws_cloudwatch_event_bus.shared.arn }] })
}

resource "aws_cloudwatch_event_permission" "minimal" {
  principal    = "111122223333"
  statement_id = "minimal"
}

resource "aws_cloudwatch_event_permission" "full" {
  event_bus_name = aws_cloudwatch_event_bus.full.name
  principal      = "*"
  statement_id   = "full"
  action         = "events:PutEvents"
  condition {
    key   = "aws:PrincipalOrgID"
    type  = "StringEquals"
    value = local.updated ? "o-2222222222" : "o-1111111111"
  }
}

resource "aws_cloudwatch_event_rule" "minimal" {
  name                = "minimal"
  schedule_expression = "rate(1 day)"
}

# not imported: force_destroy
resource "aws_cloudwatch_event_rule" "full" {
  name           = "full"
  event_bus_name = aws_cloudwatch_event_bus.full.name
  description    = local.updated ? "two" : "one"
  event_pattern  = jsonencode({ source = [local.updated ? "two" : "one"] })
  role_arn       = aws_iam_role.support.arn
  state          = local.updated ? "ENABLED" : "DISABLED"
  tags           = { step = local.updated ? "two" : "one" }
}

resource "aws_cloudwatch_event_target" "minimal" {
  rule = aws_cloudwatch_event_rule.minimal.name
  arn  = aws_sqs_queue.support.arn
}

# import: full/full/full
# not imported: force_destroy
resource "aws_cloudwatch_event_target" "full" {
  target_id      = "full"
  rule           = aws_cloudwatch_event_rule.full.name
  event_bus_name = aws_cloudwatch_event_bus.full.name
  arn            = aws_cloudwatch_event_api_destination.full.arn
  role_arn       = aws_iam_role.support.arn
  dead_letter_config {
    arn = aws_sqs_queue.support.arn
  }
  http_target {
    header_parameters       = { h = "1" }
    path_parameter_values   = ["a"]
    query_string_parameters = { q = "2" }
  }
  input_transformer {
    input_paths    = { id = "$.id" }
    input_template = local.updated ? "{\"two\": <id>}" : "{\"one\": <id>}"
  }
  retry_policy {
    maximum_event_age_in_seconds = 60
    maximum_retry_attempts       = local.updated ? 0 : 2
  }
}

resource "aws_cloudwatch_event_target" "fifo" {
  rule  = aws_cloudwatch_event_rule.minimal.name
  arn   = "${aws_sqs_queue.support.arn}.fifo"
  input = jsonencode({ updated = local.updated })
  sqs_target {
    message_group_id = "group"
  }
}

resource "aws_cloudwatch_event_target" "stream" {
  rule       = aws_cloudwatch_event_rule.minimal.name
  arn        = "arn:aws:kinesis:${local.region}:${local.account}:stream/events"
  role_arn   = aws_iam_role.support.arn
  input_path = "$.detail"
  kinesis_target {
    partition_key_path = "$.id"
  }
}

resource "aws_cloudwatch_event_archive" "minimal" {
  name             = "minimal"
  event_source_arn = aws_cloudwatch_event_bus.minimal.arn
}

resource "aws_cloudwatch_event_archive" "full" {
  name               = "full"
  event_source_arn   = aws_cloudwatch_event_bus.minimal.arn
  description        = local.updated ? "two" : "one"
  event_pattern      = jsonencode({ source = [local.updated ? "two" : "one"] })
  kms_key_identifier = aws_kms_key.support.arn
  retention_days     = local.updated ? 2 : 1
}

resource "aws_cloudwatch_event_connection" "minimal" {
  name               = "minimal"
  authorization_type = "API_KEY"
  auth_parameters {
    api_key {
      key   = "key"
      value = "secret"
    }
  }
}

# not imported: auth_parameters
resource "aws_cloudwatch_event_connection" "full" {
  name               = "full"
  authorization_type = "BASIC"
  description        = local.updated ? "two" : "one"
  auth_parameters {
    basic {
      username = "ada"
      password = local.updated ? "two" : "one"
    }
    invocation_http_parameters {
      header {
        key   = "h"
        value = "1"
      }
      query_string {
        key             = "q"
        value           = "2"
        is_value_secret = true
      }
      body {
        key   = "b"
        value = "3"
      }
    }
  }
}

resource "aws_cloudwatch_event_api_destination" "minimal" {
  name                = "minimal"
  connection_arn      = aws_cloudwatch_event_connection.minimal.arn
  invocation_endpoint = "https://example.com/*"
  http_method         = "GET"
}

resource "aws_cloudwatch_event_api_destination" "full" {
  name                             = "full"
  connection_arn                   = aws_cloudwatch_event_connection.minimal.arn
  invocation_endpoint              = "https://example.com/*"
  http_method                      = local.updated ? "PUT" : "POST"
  description                      = local.updated ? "two" : "one"
  invocation_rate_limit_per_second = local.updated ? 20 : 10
}

data "aws_cloudwatch_event_bus" "full" {
  name = aws_cloudwatch_event_bus.full.name
  lifecycle {
    postcondition {
      condition     = self.arn == aws_cloudwatch_event_bus.full.arn
      error_message = "Unexpected value."
    }
  }
}

data "aws_cloudwatch_event_buses" "full" {
  name_prefix = aws_cloudwatch_event_bus.full.name
  lifecycle {
    postcondition {
      condition     = self.event_buses[0].arn == aws_cloudwatch_event_bus.full.arn
      error_message = "Unexpected value."
    }
  }
}

data "aws_cloudwatch_event_connection" "full" {
  name = aws_cloudwatch_event_connection.full.name
  lifecycle {
    postcondition {
      condition     = self.secret_arn == aws_cloudwatch_event_connection.full.secret_arn
      error_message = "Unexpected value."
    }
  }
}
