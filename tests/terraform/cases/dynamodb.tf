resource "aws_dynamodb_table" "minimal" {
  name         = "minimal"
  hash_key     = "pk"
  billing_mode = "PAY_PER_REQUEST"
  attribute {
    name = "pk"
    type = "S"
  }
}

resource "aws_kms_key" "table" {}

resource "aws_dynamodb_table" "full" {
  name                        = "full"
  hash_key                    = "pk"
  range_key                   = "sk"
  read_capacity               = local.updated ? 10 : 5
  write_capacity              = 5
  deletion_protection_enabled = !local.updated
  stream_enabled              = true
  stream_view_type            = local.updated ? "KEYS_ONLY" : "NEW_AND_OLD_IMAGES"
  table_class                 = local.updated ? "STANDARD_INFREQUENT_ACCESS" : "STANDARD"
  tags                        = local.updated ? { team = "b", tier = "1" } : { team = "a", old = "x" }
  attribute {
    name = "pk"
    type = "S"
  }
  attribute {
    name = "sk"
    type = "S"
  }
  attribute {
    name = "owner"
    type = "S"
  }
  attribute {
    name = "created"
    type = "S"
  }
  global_secondary_index {
    name               = "by-owner"
    projection_type    = "INCLUDE"
    non_key_attributes = ["title"]
    read_capacity      = local.updated ? 4 : 2
    write_capacity     = 2
    key_schema {
      attribute_name = "owner"
      key_type       = "HASH"
    }
  }
  local_secondary_index {
    name            = "by-created"
    range_key       = "created"
    projection_type = "KEYS_ONLY"
  }
  point_in_time_recovery {
    enabled                 = true
    recovery_period_in_days = local.updated ? 7 : 35
  }
  server_side_encryption {
    enabled     = true
    kms_key_arn = aws_kms_key.table.arn
  }
  ttl {
    attribute_name = "expires"
    enabled        = true
  }
}

resource "aws_dynamodb_table" "on_demand" {
  name         = "on-demand"
  hash_key     = "pk"
  billing_mode = "PAY_PER_REQUEST"
  attribute {
    name = "pk"
    type = "S"
  }
  attribute {
    name = "owner"
    type = "S"
  }
  global_secondary_index {
    name            = local.updated ? "second" : "first"
    hash_key        = "owner"
    projection_type = "ALL"
    on_demand_throughput {
      max_read_request_units  = 50
      max_write_request_units = 50
    }
  }
  warm_throughput {
    read_units_per_second  = local.updated ? 14000 : 13000
    write_units_per_second = 5000
  }
  on_demand_throughput {
    max_read_request_units  = local.updated ? 200 : 100
    max_write_request_units = 100
  }
  server_side_encryption {
    enabled = true
  }
}

resource "aws_dynamodb_table" "shared" {
  name         = "shared"
  hash_key     = "pk"
  billing_mode = "PAY_PER_REQUEST"
  attribute {
    name = "pk"
    type = "S"
  }
  lifecycle {
    ignore_changes = [tags, tags_all, attribute, global_secondary_index]
  }
}

# import: ${aws_dynamodb_global_secondary_index.full.table_name},${aws_dynamodb_global_secondary_index.full.index_name}
resource "aws_dynamodb_global_secondary_index" "full" {
  table_name = aws_dynamodb_table.shared.name
  index_name = "by-owner"
  key_schema {
    attribute_name = "owner"
    attribute_type = "S"
    key_type       = "HASH"
  }
  projection {
    projection_type = "ALL"
  }
}

resource "aws_dynamodb_tag" "full" {
  resource_arn = aws_dynamodb_table.shared.arn
  key          = "team"
  value        = local.updated ? "b" : "a"
}

# not imported: confirm_remove_self_resource_access policy
resource "aws_dynamodb_resource_policy" "full" {
  resource_arn = aws_dynamodb_table.minimal.arn
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Principal = { AWS = "arn:aws:iam::${local.account}:root" }, Action = local.updated ? "dynamodb:Query" : "dynamodb:GetItem", Resource = aws_dynamodb_table.minimal.arn }]
  })
}

resource "aws_dynamodb_table_item" "minimal" {
  table_name = aws_dynamodb_table.minimal.name
  hash_key   = "pk"
  item       = jsonencode({ pk = { S = "a" } })
}

# import: none
resource "aws_dynamodb_table_item" "full" {
  table_name = aws_dynamodb_table.full.name
  hash_key   = "pk"
  range_key  = "sk"
  item       = jsonencode({ pk = { S = "a" }, sk = { S = "b" }, count = { N = local.updated ? "2" : "1" } })
}

data "aws_dynamodb_table" "full" {
  name = aws_dynamodb_table.full.id
  lifecycle {
    postcondition {
      condition     = self.range_key == "sk"
      error_message = "unexpected value"
    }
  }
}

data "aws_dynamodb_table_item" "full" {
  table_name = aws_dynamodb_table.minimal.name
  key        = jsonencode({ pk = { S = "a" } })
  depends_on = [aws_dynamodb_table_item.minimal]
  lifecycle {
    postcondition {
      condition     = jsondecode(self.item).pk.S == "a"
      error_message = "unexpected value"
    }
  }
}

data "aws_dynamodb_tables" "full" {
  depends_on = [aws_dynamodb_table.minimal]
  lifecycle {
    postcondition {
      condition     = contains(self.names, "minimal")
      error_message = "unexpected value"
    }
  }
}

# not imported: restore_source_name restore_to_latest_time
resource "aws_dynamodb_table" "restored" {
  name                   = "restored"
  restore_source_name    = aws_dynamodb_table.full.name
  restore_to_latest_time = true
  lifecycle {
    ignore_changes = all
  }
}

resource "aws_s3_bucket" "exports" {
  bucket        = "table-exports"
  force_destroy = true
}

resource "aws_dynamodb_table_export" "full" {
  table_arn = aws_dynamodb_table.full.arn
  s3_bucket = aws_s3_bucket.exports.id
  s3_prefix = "full"
}

# not imported: import_table
resource "aws_dynamodb_table" "imported" {
  name         = "imported"
  hash_key     = "pk"
  billing_mode = "PAY_PER_REQUEST"
  attribute {
    name = "pk"
    type = "S"
  }
  import_table {
    input_format           = "DYNAMODB_JSON"
    input_compression_type = "GZIP"
    s3_bucket_source {
      bucket     = aws_s3_bucket.exports.id
      key_prefix = "${dirname(aws_dynamodb_table_export.full.manifest_files_s3_key)}/data/"
    }
  }
}

data "aws_dynamodb_backups" "full" {
  table_name = aws_dynamodb_table.full.name
  lifecycle {
    postcondition {
      condition     = try(length(self.backup_summaries), 0) == 0
      error_message = "A new table has no backups."
    }
  }
}
