resource "aws_iam_role" "support" {
  assume_role_policy = jsonencode({ Version = "2012-10-17", Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = ["states.amazonaws.com"] } }] })
}

resource "aws_iam_role_policy" "support" {
  role   = aws_iam_role.support.id
  policy = jsonencode({ Version = "2012-10-17", Statement = [{ Effect = "Allow", Action = ["logs:*", "kms:*"], Resource = "*" }] })
}

resource "aws_kms_key" "support" {
  deletion_window_in_days = 7
}

resource "aws_cloudwatch_log_group" "support" {
  name = "workflows"
}

resource "aws_sfn_activity" "minimal" {
  name = "minimal"
}

resource "aws_sfn_activity" "full" {
  name = "full"
  tags = { step = local.updated ? "two" : "one" }
  encryption_configuration {
    type                              = "CUSTOMER_MANAGED_KMS_KEY"
    kms_key_id                        = aws_kms_key.support.arn
    kms_data_key_reuse_period_seconds = 60
  }
}

resource "aws_sfn_state_machine" "minimal" {
  role_arn   = aws_iam_role.support.arn
  definition = jsonencode({ StartAt = "A", States = { A = { Type = "Succeed" } } })
}

resource "aws_sfn_state_machine" "published" {
  role_arn   = aws_iam_role.support.arn
  definition = jsonencode({ StartAt = "A", States = { A = { Type = "Succeed" } } })
  publish    = true
}

# not imported: publish
resource "aws_sfn_state_machine" "full" {
  name       = "full"
  type       = "EXPRESS"
  role_arn   = aws_iam_role.support.arn
  definition = jsonencode({ StartAt = "A", States = { A = { Type = "Pass", Result = local.updated, End = true } } })
  tags       = { step = local.updated ? "two" : "one" }
  depends_on = [aws_iam_role_policy.support]
  logging_configuration {
    log_destination        = "${aws_cloudwatch_log_group.support.arn}:*"
    include_execution_data = local.updated
    level                  = local.updated ? "ALL" : "ERROR"
  }
  tracing_configuration {
    enabled = local.updated
  }
  encryption_configuration {
    type                              = "CUSTOMER_MANAGED_KMS_KEY"
    kms_key_id                        = aws_kms_key.support.arn
    kms_data_key_reuse_period_seconds = local.updated ? 120 : 60
  }
}

resource "aws_sfn_alias" "full" {
  name        = "live"
  description = local.updated ? "two" : "one"
  routing_configuration {
    state_machine_version_arn = aws_sfn_state_machine.published.state_machine_version_arn
    weight                    = 100
  }
}

data "aws_sfn_activity" "full" {
  name = aws_sfn_activity.full.name
  lifecycle {
    postcondition {
      condition     = self.arn == aws_sfn_activity.full.id
      error_message = "the ARN differs"
    }
  }
}

data "aws_sfn_state_machine" "full" {
  name = aws_sfn_state_machine.full.name
  lifecycle {
    postcondition {
      condition     = self.status == "ACTIVE"
      error_message = "the state machine is not active"
    }
  }
}

data "aws_sfn_state_machine_versions" "full" {
  statemachine_arn = aws_sfn_state_machine.published.arn
  lifecycle {
    postcondition {
      condition     = length(self.statemachine_versions) == 1
      error_message = "the version is missing"
    }
  }
}

data "aws_sfn_alias" "full" {
  name             = aws_sfn_alias.full.name
  statemachine_arn = aws_sfn_state_machine.published.arn
  lifecycle {
    postcondition {
      condition     = self.routing_configuration[0].weight == 100
      error_message = "the route differs"
    }
  }
}
