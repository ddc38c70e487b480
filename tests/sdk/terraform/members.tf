# Members that a function may have, all or none of them.
terraform {
  required_providers {
    aws = { source = "hashicorp/aws" }
  }
}
variable "endpoint" {}
provider "aws" {
  endpoints {
    lambda = var.endpoint
    ec2    = var.endpoint
    iam    = var.endpoint
    sts    = var.endpoint
  }
}

variable "all" {
  default = true
  type    = bool
}

locals {
  each  = var.all ? [1] : []
  queue = "arn:aws:sqs:us-east-1:000000000000:nowhere"
}

resource "aws_iam_role" "function" {
  name        = "members"
  description = var.all ? "of a function" : null
  assume_role_policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "sts:AssumeRole", Principal = { Service = "lambda.amazonaws.com" } }]
  })
}

resource "aws_lambda_function" "function" {
  function_name                  = "members"
  role                           = aws_iam_role.function.arn
  runtime                        = "python3.11"
  handler                        = "app.handler"
  filename                       = "function.zip"
  publish                        = true
  description                    = var.all ? "has all" : null
  reserved_concurrent_executions = var.all ? 3 : null
  tags                           = var.all ? { a = "b" } : null

  dynamic "environment" {
    for_each = local.each
    content {
      variables = { KEY = "value" }
    }
  }

  dynamic "dead_letter_config" {
    for_each = local.each
    content {
      target_arn = local.queue
    }
  }

  dynamic "ephemeral_storage" {
    for_each = local.each
    content {
      size = 1024
    }
  }

  dynamic "tracing_config" {
    for_each = local.each
    content {
      mode = "Active"
    }
  }

  # The provider itself never settles when this is taken away.
  logging_config {
    log_format            = "JSON"
    application_log_level = "DEBUG"
    system_log_level      = "WARN"
  }

  dynamic "vpc_config" {
    for_each = local.each
    content {
      subnet_ids         = data.aws_subnets.default.ids
      security_group_ids = [aws_security_group.function.id]
    }
  }
}

data "aws_vpc" "default" {
  default = true
}

data "aws_subnets" "default" {
  filter {
    name   = "vpc-id"
    values = [data.aws_vpc.default.id]
  }
}

resource "aws_security_group" "function" {
  name_prefix = "function"
  vpc_id      = data.aws_vpc.default.id
  tags        = { all = var.all }

  egress {
    protocol    = "tcp"
    from_port   = 443
    to_port     = var.all ? 444 : 443
    cidr_blocks = ["10.0.0.0/8"]
  }
}

resource "aws_security_group" "database" {
  name_prefix = "database"
}

resource "aws_vpc_security_group_ingress_rule" "database" {
  security_group_id            = aws_security_group.database.id
  referenced_security_group_id = aws_security_group.function.id
  ip_protocol                  = "tcp"
  from_port                    = 5432
  to_port                      = var.all ? 5433 : 5432
}

resource "aws_lambda_function_event_invoke_config" "function" {
  function_name          = aws_lambda_function.function.function_name
  maximum_retry_attempts = var.all ? 0 : 1

  dynamic "destination_config" {
    for_each = local.each
    content {
      on_failure {
        destination = local.queue
      }
    }
  }
}

resource "aws_lambda_function_url" "function" {
  function_name      = aws_lambda_function.function.function_name
  authorization_type = var.all ? "AWS_IAM" : "NONE"
  invoke_mode        = var.all ? "RESPONSE_STREAM" : null
}
