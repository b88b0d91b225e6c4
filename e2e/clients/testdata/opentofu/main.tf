# The provider gets its endpoint and credentials from the environment. It needs no skip_* settings.
terraform {
  required_providers {
    aws = { source = "hashicorp/aws", version = "6.46.0" }
  }
}

variable "changed" {
  description = "Selects the second version, which changes, adds and removes attributes."
  default     = false
}

data "aws_caller_identity" "current" {}

locals {
  account = data.aws_caller_identity.current.account_id
  role    = "arn:aws:iam::${local.account}:role/feedback"
}

resource "aws_sns_topic" "orders" {
  name              = "orders"
  display_name      = var.changed ? null : "Orders"
  signature_version = var.changed ? 2 : 1
  tracing_config    = "PassThrough"
  kms_master_key_id = var.changed ? null : "alias/aws/sns"
  tags              = var.changed ? { team = "billing", tier = "1" } : { team = "shop", stage = "test" }

  sqs_success_feedback_role_arn     = local.role
  sqs_success_feedback_sample_rate  = var.changed ? 0 : 50
  http_failure_feedback_role_arn    = var.changed ? null : local.role
  http_success_feedback_sample_rate = 100

  delivery_policy = jsonencode({
    http = {
      defaultHealthyRetryPolicy = {
        minDelayTarget     = 5
        maxDelayTarget     = 20
        numRetries         = var.changed ? 5 : 3
        numMaxDelayRetries = 0
        numNoDelayRetries  = 0
        numMinDelayRetries = 0
        backoffFunction    = "linear"
      }
      disableSubscriptionOverrides = false
      defaultThrottlePolicy        = { maxReceivesPerSecond = 10 }
    }
  })
}

resource "aws_sns_topic_policy" "orders" {
  count = var.changed ? 0 : 1
  arn   = aws_sns_topic.orders.arn
  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Principal = { AWS = "arn:aws:iam::${local.account}:root" }
      Action    = ["SNS:Publish", "SNS:Subscribe"]
      Resource  = aws_sns_topic.orders.arn
    }]
  })
}

resource "aws_sns_topic" "ledger" {
  name                        = "ledger.fifo"
  fifo_topic                  = true
  content_based_deduplication = !var.changed
  fifo_throughput_scope       = var.changed ? "MessageGroup" : "Topic"
}

resource "aws_sqs_queue" "all" {
  for_each   = toset(["shipping", "dead-letters", "ledger.fifo"])
  name       = each.key
  fifo_queue = endswith(each.key, ".fifo")
}

resource "aws_sns_topic_subscription" "shipping" {
  topic_arn            = aws_sns_topic.orders.arn
  protocol             = "sqs"
  endpoint             = aws_sqs_queue.all["shipping"].arn
  raw_message_delivery = var.changed
  filter_policy_scope  = var.changed ? "MessageBody" : "MessageAttributes"
  filter_policy        = var.changed ? jsonencode({ order = { total = [{ numeric = [">", 10] }] } }) : jsonencode({ region = ["eu"] })
  redrive_policy       = var.changed ? null : jsonencode({ deadLetterTargetArn = aws_sqs_queue.all["dead-letters"].arn })
}

resource "aws_sns_topic_subscription" "ledger" {
  topic_arn           = aws_sns_topic.ledger.arn
  protocol            = "sqs"
  endpoint            = aws_sqs_queue.all["ledger.fifo"].arn
  filter_policy_scope = var.changed ? null : "MessageBody"
  filter_policy       = var.changed ? null : jsonencode({ entry = { kind = ["debit"] } })
}

variable "webhook" {
  description = "URL of an endpoint that confirms its subscription."
}

resource "aws_sns_topic_subscription" "webhook" {
  topic_arn              = aws_sns_topic.orders.arn
  protocol               = "http"
  endpoint               = var.webhook
  endpoint_auto_confirms = true
  delivery_policy = jsonencode({
    healthyRetryPolicy = { minDelayTarget = 1, maxDelayTarget = 10, numRetries = var.changed ? 4 : 2 }
  })
}

data "aws_sns_topic" "found" {
  name = aws_sns_topic.ledger.name
}

output "found" {
  value = "${local.account} ${data.aws_sns_topic.found.arn}"
}
